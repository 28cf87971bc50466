//! Finds the partner of a cluster, which is its standby or its primary. The inventory does not record pairs,
//! so only the running servers know them.

use std::collections::BTreeSet;

use dkc_base::ids::{ClusterName, HostAddress, SlaveId};
use dkc_base::ordering::Gather;
use dkc_cluster::feed::ClusterRole;
use dkc_inventory::edit::EditOutcome;
use dkc_inventory::model::Inventory;
use dkc_inventory::observed::ObservedState;
use dkc_inventory::ring_facts::RingFacts;

use crate::errors::CommandError;
use crate::execution::operation;
use crate::execution::session::Session;
use crate::hosts::observe::Scope;

/// Observes a cluster's servers, and the servers and slaves of its partner if it has one. A silent cluster
/// cannot name its partner, so the servers of all other clusters are observed then.
pub(crate) async fn observe_pair(
    session: &mut Session,
    verb: &str,
    cluster: &ClusterName,
) -> Result<(Inventory, ObservedState), CommandError> {
    let (inventory, mut observed) = operation::observe_cluster(session, verb, cluster).await?;
    let serving = RingFacts::of(&inventory, &observed, cluster)
        .filter(|facts| facts.standby().is_some() || !facts.lacks_leader());
    let hosts = match serving.map(|facts| facts.partner(&inventory)) {
        Some(Some(partner)) => unobserved_hosts(&inventory, &observed, partner),
        Some(None) => BTreeSet::new(),
        None => {
            let bootstrapped =
                inventory.clusters.iter().filter(|(_, other)| other.founded).map(|(name, _)| name);
            let mut hosts = server_hosts(&inventory, &bootstrapped.collect::<Vec<_>>());
            hosts.retain(|host| !observed.hosts.contains_key(host));
            hosts
        }
    };
    if hosts.is_empty() {
        return Ok((inventory, observed));
    }
    let (inventory, of_partner) = operation::observe(session, hosts).await?;
    observed.hosts.extend(of_partner.hosts);
    Ok((inventory, observed))
}

/// Returns the hosts of a cluster's nodes that have not been asked yet. The facts of a host cover the nodes
/// of all clusters, and a silent host would only cost another timeout.
pub(crate) fn unobserved_hosts(
    inventory: &Inventory,
    observed: &ObservedState,
    cluster: &ClusterName,
) -> BTreeSet<HostAddress> {
    let hosts = inventory.nodes_of(cluster).into_iter().filter_map(|node| inventory.host_of(&node));
    hosts.filter(|host| !observed.hosts.contains_key(host)).gather()
}

/// Observes `hosts` for an edit that adds or removes slaves. If any are `retired`, it also observes the
/// cluster's partner, which must revoke them too.
pub(crate) async fn observe_for_slaves(
    session: &mut Session,
    verb: &str,
    name: &ClusterName,
    edited: EditOutcome,
    hosts: BTreeSet<HostAddress>,
    retired: &[SlaveId],
) -> Result<(EditOutcome, ObservedState), CommandError> {
    let scope = Scope { wants_manager: true, ..Scope::of(hosts, session.timeout()) };
    let (mut edited, mut observed) = operation::observe_planned(session, verb, edited, scope).await?;
    let inventory = &edited.inventory;
    let partner = RingFacts::of(inventory, &observed, name).and_then(|facts| facts.partner(inventory));
    if let Some(partner) = partner.filter(|_| !retired.is_empty()) {
        let scope = Scope::of(unobserved_hosts(inventory, &observed, partner), session.timeout());
        let (pinned, of_partner) = operation::observe_planned(session, verb, edited, scope).await?;
        edited = pinned;
        observed.hosts.extend(of_partner.hosts);
    }
    Ok((edited, observed))
}

/// Warns before `recover` replaces a cluster that has a standby or a primary. The damaged cluster has no
/// quorum and cannot report its partner, so this function asks all other clusters whether they are paired
/// with it.
pub(crate) async fn warn_before_recovery(
    session: &mut Session,
    cluster: &ClusterName,
) -> Result<(), CommandError> {
    let inventory = session.inventory()?;
    let id = inventory.clusters.get(cluster).map(|known| known.id);
    let others = inventory.clusters.iter().filter(|(name, other)| *name != cluster && other.founded);
    let others: Vec<_> = others.map(|(name, _)| name).collect();
    if others.is_empty() {
        return Ok(());
    }
    let (_, observed) = operation::observe(session, server_hosts(&inventory, &others)).await?;
    let warning = others.into_iter().find_map(|other| {
        let status = RingFacts::of(&inventory, &observed, other)?.standby()?;
        (Some(status.partner_id) == id).then(|| match status.role {
            ClusterRole::Primary => format!(
                "{other} is the primary of {cluster}, and both would accept writes; instead, run destroy cluster -n {cluster} \
                 and standby remove -n {other}, and create a new standby"
            ),
            ClusterRole::Standby => format!(
                "{other} is the standby of {cluster} and cannot follow the recovered cluster; to take over without a \
                 recovery: standby promote -n {other} --force"
            ),
            ClusterRole::Fenced => format!("{other} stays fenced, and cannot follow the recovered cluster"),
        })
    });
    warning.inspect(|warning| session.ui.warn(warning));
    Ok(())
}

/// Returns the hosts of the clusters' servers. Only servers report the role of their cluster.
fn server_hosts(inventory: &Inventory, clusters: &[&ClusterName]) -> BTreeSet<HostAddress> {
    inventory.hosts_of(clusters.iter().flat_map(|cluster| inventory.servers_of(cluster)))
}

#[cfg(test)]
mod tests {
    use dkc_inventory::edit::{self, RegisterCluster, RegisterHosts, RegisterSlave};
    use dkc_inventory::observed::{HostView, Silence};
    use uuid::Uuid;

    use super::*;

    fn host(name: &str) -> HostAddress {
        name.parse().unwrap()
    }

    /// Returns a cluster with servers on h1 and h2, and a slave on h3.
    fn cluster() -> (Inventory, ClusterName) {
        let name: ClusterName = "c1".parse().unwrap();
        let hosts = RegisterHosts { hosts: ["h1", "h2", "h3"].map(host).into(), ..RegisterHosts::default() };
        let inventory = edit::register_hosts(&Inventory::empty(), &hosts).unwrap().inventory;
        let cluster = RegisterCluster {
            name: name.clone(),
            servers: vec!["h1:8020".parse().unwrap(), "h2:8020".parse().unwrap()],
            replicas: None,
            tablets: None,
            config: None,
            parameters: Default::default(),
        };
        let inventory = edit::register_cluster(&inventory, &cluster, &mut Uuid::new_v4).unwrap().inventory;
        let slave = RegisterSlave { cluster: name.clone(), id: None, host: Some(host("h3")) };
        (edit::register_slave(&inventory, &slave, &mut Uuid::new_v4).unwrap().inventory, name)
    }

    #[test]
    fn a_host_that_a_partner_shares_is_not_asked_again() {
        let (inventory, name) = cluster();
        let silent = HostView::Silent { kind: Silence::Timeout, message: String::new() };
        let observed = ObservedState { hosts: [(host("h1"), silent)].into() };
        assert_eq!(unobserved_hosts(&inventory, &observed, &name), BTreeSet::from(["h2", "h3"].map(host)));
    }

    #[test]
    fn a_recovery_does_not_ask_the_slaves_of_other_clusters() {
        let (inventory, name) = cluster();
        assert_eq!(server_hosts(&inventory, &[&name]), BTreeSet::from(["h1", "h2"].map(host)));
    }
}
