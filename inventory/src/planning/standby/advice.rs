//! Finds the next step from any state of a primary and its standby towards a pair that follows.
//!
//! *Invariant:* the advice depends on both clusters, and not on the one that the operator asked about.
//! `status`, `standby status` and the refusals of `standby` all use it, so they never contradict each other.

use dkc_base::ids::ClusterName;
use dkc_cluster::feed::{ClusterRole, LAG_WARNING_MS, StandbyStatus};
use dkc_cluster::promotion::OrderStage;

use crate::facts::observed::ObservedState;
use crate::facts::ring_facts::RingFacts;
use crate::wanted::model::{Inventory, NodeName};

/// A cluster that has reported its role.
#[derive(Clone, Copy)]
struct Side<'a> {
    name: &'a ClusterName,
    status: &'a StandbyStatus,
}

/// The observed state of a [`Side`]'s partner cluster.
enum Partner<'a> {
    /// It answers, and names that side as its partner.
    Paired(Side<'a>),
    /// It has another partner or none, or a new cluster has taken its name.
    Estranged,
    /// It does not report a role, and some of its servers are missing.
    Down,
    Unregistered,
    /// Its hosts were not queried.
    Unknown,
}

impl ObservedState {
    /// Returns the next step for the pair to which a cluster belongs. Alternatives follow after
    /// semicolons. Returns `None` for a pair that needs nothing, and without a pair.
    pub fn pair_advice(&self, inventory: &Inventory, cluster: &ClusterName) -> Option<String> {
        let id = inventory.clusters.get(cluster)?.id;
        // A silent cluster cannot name its partner, but the partner names it.
        let mut sides = inventory.clusters.keys().filter_map(|name| observed_side(inventory, self, name));
        let own = observed_side(inventory, self, cluster)
            .or_else(|| sides.find(|item| item.status.partner_id == id))?;
        let name = inventory.name_of_cluster(own.status.partner_id).unwrap_or(&own.status.partner);
        let is_healthy_side = is_healthy(own.status);
        match find_partner(inventory, self, own) {
            Partner::Paired(other) => connected_advice(own, other),
            Partner::Estranged => Some(separated_advice(own)),
            Partner::Down => Some(format!("start cluster -n {name}; {}", without_partner(own, name))),
            Partner::Unknown | Partner::Unregistered if is_healthy_side => None,
            Partner::Unknown => Some(format!("standby status -n {}", own.name)),
            Partner::Unregistered => {
                Some(format!("fetch HOST, with a server of {name}; {}", without_partner(own, name)))
            }
        }
    }
}

fn observed_side<'a>(
    inventory: &Inventory,
    observed: &'a ObservedState,
    name: &'a ClusterName,
) -> Option<Side<'a>> {
    Some(Side { name, status: RingFacts::of(inventory, observed, name)?.standby()? })
}

fn find_partner<'a>(inventory: &'a Inventory, observed: &'a ObservedState, own: Side<'_>) -> Partner<'a> {
    let Some(name) = inventory.name_of_cluster(own.status.partner_id) else {
        if inventory.is_ring_view() {
            return Partner::Unknown;
        }
        // `recover` gives a cluster a new id. A standby that still follows has a partner elsewhere.
        let follows = own.status.role == ClusterRole::Standby && own.status.trouble.is_none();
        let is_replaced = inventory.clusters.contains_key(&own.status.partner) && !follows;
        return if is_replaced { Partner::Estranged } else { Partner::Unregistered };
    };
    if let Some(other) = observed_side(inventory, observed, name) {
        let is_mutual = inventory.name_of_cluster(other.status.partner_id) == Some(own.name);
        return if is_mutual { Partner::Paired(other) } else { Partner::Estranged };
    }
    let servers = inventory.servers_of(name);
    let is_queried =
        |node: &NodeName| inventory.host_of(node).is_some_and(|item| observed.hosts.contains_key(&item));
    // Only one server reports the role, so its absence means something only if all of them answer.
    let all_answer = |ring: RingFacts<'_>| ring.statuses.len() == servers.len() && !ring.lacks_leader();
    if RingFacts::of(inventory, observed, name).is_some_and(all_answer) {
        Partner::Estranged
    } else if servers.iter().all(is_queried) {
        Partner::Down
    } else {
        Partner::Unknown
    }
}

/// Returns whether a cluster sees no problem on its own side.
fn is_healthy(status: &StandbyStatus) -> bool {
    status.order.is_none()
        && match status.role {
            ClusterRole::Primary => !status.must_fence,
            ClusterRole::Standby => status.trouble.is_none() && !is_behind(status),
            ClusterRole::Fenced => false,
        }
}

fn is_behind(status: &StandbyStatus) -> bool {
    status.lag_ms.is_some_and(|lag_ms| lag_ms > LAG_WARNING_MS)
}

/// Returns whether the cluster could serve all keys if it were promoted.
fn has_data(status: &StandbyStatus) -> bool {
    status.role != ClusterRole::Standby || status.moment_ms.is_some()
}

fn force_promote_command(name: &ClusterName) -> String {
    format!("standby promote -n {name} --force")
}

fn allow_connections_advice(from: Side<'_>, to: Side<'_>) -> String {
    format!("allow connections from the servers of {} to those of {}", from.name, to.name)
}

/// Returns the way out if the partner does not come back.
fn without_partner(own: Side<'_>, partner: &ClusterName) -> String {
    let command = match own.status.role {
        ClusterRole::Primary => format!("standby remove -n {}", own.name),
        ClusterRole::Standby if !has_data(own.status) => format!("recover -n {partner} --dry-run"),
        ClusterRole::Standby | ClusterRole::Fenced => force_promote_command(own.name),
    };
    format!("if {partner} is lost: {command}")
}

/// Advises a cluster whose partner was separated from it or rebuilt. It may have the only copy of the data.
fn separated_advice(Side { name, status }: Side<'_>) -> String {
    match status.role {
        ClusterRole::Primary => format!("standby remove -n {name}"),
        ClusterRole::Standby if !has_data(status) => format!("destroy cluster -n {name}"),
        ClusterRole::Standby | ClusterRole::Fenced => {
            format!("to keep its data: standby remove -n {name}; to discard it: destroy cluster -n {name}")
        }
    }
}

/// Advises two clusters that answer and name each other.
fn connected_advice(one: Side<'_>, other: Side<'_>) -> Option<String> {
    use ClusterRole::{Fenced, Primary, Standby};
    // `first` has the better claim to accept writes.
    let rank = |side: Side<'_>| {
        let role = match side.status.role {
            Primary => 2,
            Fenced => 1,
            Standby => 0,
        };
        (role, has_data(side.status), side.status.generation, std::cmp::Reverse(side.name.clone()))
    };
    let (first, second) = if rank(one) > rank(other) { (one, other) } else { (other, one) };
    if let Some(advice) =
        unfinished_order_advice(second, first).or_else(|| unfinished_order_advice(first, second))
    {
        return Some(advice);
    }
    let follow = format!("standby create -n {} --as {}", first.name, second.name);
    let is_following = second.status.trouble.is_none() && second.status.copied_percent.is_none();
    Some(match (first.status.role, second.status.role) {
        (Primary, Primary)
            if first.status.must_fence && first.status.generation > second.status.generation =>
        {
            allow_connections_advice(first, second)
        }
        // Neither cluster will fence the other, and each may have writes that the other lacks.
        (Primary, Primary) => format!("standby remove -n {}", first.name),
        (Primary, Fenced) => follow,
        (Primary, Standby) if first.status.must_fence => allow_connections_advice(first, second),
        (Primary, Standby) if second.status.trouble.is_some() => {
            format!(
                "{}; if they are allowed, renew the link: {follow}",
                allow_connections_advice(second, first)
            )
        }
        (Primary, Standby) if is_following && is_behind(second.status) => {
            format!("reduce the writes to {}; or: grow -n {} HOST:PORT", first.name, second.name)
        }
        (Primary, Standby) => return None,
        (Fenced, Standby) if is_following => format!("standby promote -n {}", second.name),
        (Fenced | Standby, _) if has_data(first.status) => force_promote_command(first.name),
        (Fenced | Standby, _) => format!("destroy cluster -n {}", first.name),
    })
}

/// Advises a cluster that has not finished an order.
fn unfinished_order_advice(own: Side<'_>, other: Side<'_>) -> Option<String> {
    let name = own.name;
    Some(match own.status.order?.stage {
        OrderStage::CatchingUp => {
            format!("wait; to cancel the promotion: standby promote -n {name} --cancel")
        }
        // The standby cannot give up here, because the fence may already be permanent.
        OrderStage::TakingOver if own.status.role == ClusterRole::Standby && own.status.trouble.is_some() => {
            format!(
                "{}; if you cannot wait: {}",
                allow_connections_advice(own, other),
                force_promote_command(name)
            )
        }
        _ => format!("wait until {name} has finished; if it does not: status cluster -n {name}"),
    })
}
