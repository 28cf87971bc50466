//! Finds the reasons why a namespace cannot move, apart from the commands of its application.

use std::collections::BTreeMap;

use dkc_base::ids::{ClusterName, HostAddress, Namespace};
use dkc_base::text::join;
use dkc_cluster::feed::ClusterRole;
use dkc_cluster::ring::{SLOTS, TabletPlace, slot_of};
use dkc_kv::layout::{Serving, Twins};

use super::{MoveSurvey, NamespaceMove};
use crate::facts::enrolled;
use crate::facts::ring_facts::RingFacts;
use crate::facts::situation::{DiskSpace, KEY_OVERHEAD_BYTES};
use crate::planning::Refusal;
use crate::planning::grants::may_have_slaves;
use crate::wanted::twins::MovedNamespace;
use crate::wording::error_ids;
use crate::wording::remedy::{Advice, Remedy};

fn refusal(message: String, advice: String) -> Refusal {
    Refusal::new(error_ids::LAYOUT, message).advise([advice])
}

pub(super) fn all(case: &NamespaceMove<'_>, ring: &RingFacts<'_>, survey: &MoveSurvey) -> Vec<Refusal> {
    let cluster = case.cluster;
    if let Some(pairing) = ring.standby().filter(|pairing| pairing.role != ClusterRole::Primary) {
        let message =
            format!("{cluster} is not the primary, so it gets its layouts from {}", pairing.partner);
        return vec![refusal(message, case.moved.command(&pairing.partner))];
    }
    let mut refusals = Vec::new();
    for name in std::iter::once(cluster).chain(ring.partner(case.inventory)) {
        refusals.extend(taken_name(case, name, survey));
        refusals.extend(pairs(case, name, survey));
        refusals.extend(disks(case, name, survey.bytes + survey.keys * KEY_OVERHEAD_BYTES));
    }
    let outdated = case.outdated_nodes();
    if !outdated.is_empty() {
        let message = format!("the inventory has changes that are not applied to {}", join(outdated, ", "));
        refusals.push(refusal(message, format!("apply config -c {cluster}")));
    }
    // The servers repeat some of these checks but give no advice, so their refusal is only a fallback.
    if let Some(reason) = survey.refusal.as_ref().filter(|_| refusals.is_empty()) {
        refusals.push(refusal(reason.clone(), format!("status cluster -n {cluster}")));
    }
    refusals
}

/// Refuses a new name that anyone else uses, because they would get access to the keys.
fn taken_name(case: &NamespaceMove<'_>, cluster: &ClusterName, survey: &MoveSurvey) -> Option<Refusal> {
    let NamespaceMove { inventory, observed, moved, .. } = *case;
    if case.record.link_of(&moved.from).is_some() {
        return None;
    }
    let back = moved.reversed();
    let is_new = |name: &Namespace| back.rename(name).is_some();
    let mut pairs = inventory.pairs_of(cluster);
    let pair = pairs.find(|pair| is_new(&pair.namespace) || pair.other_databases().any(|name| is_new(&name)));
    let has_token = enrolled::views(inventory, observed, cluster).any(|view| {
        let of_tokens = view.tokens.iter().filter(|token| may_have_slaves(token)).map(|it| &it.namespaces);
        of_tokens.chain(view.enrolled.values().map(|slave| &slave.namespaces)).flatten().any(is_new)
    });
    // An interrupted plan may have copied the quotas already.
    let quotas = inventory.quotas_of(cluster);
    let has_quota = quotas
        .iter()
        .any(|(name, quota)| back.rename(name).is_some_and(|old| quotas.get(&old) != Some(quota)));
    // Commands accept a name with or without its braces.
    let namesake =
        Twins::of(&moved.to).ok().map(|usual| MovedNamespace::towards(&usual, Serving::of(&moved.to)));
    let namesake = namesake.filter(|usual| {
        let mut used = inventory.pairs_of(cluster).map(|pair| &pair.namespace);
        usual.from != moved.from && used.any(|name| usual.rename(name).is_some())
    });
    let user = match pair {
        Some(pair) => format!("the {} pair on {} uses it", pair.protocol, pair.listen),
        None if has_token => "a token allows it".to_owned(),
        None if has_quota => "it has a quota of its own".to_owned(),
        None if survey.is_target_filled => "it has keys".to_owned(),
        None => format!("commands would confuse it with {}", namesake?.from),
    };
    let MovedNamespace { from, to } = moved;
    let other = format!("{}_2", to.as_str().replace(['{', '}'], ""));
    let advice =
        Remedy::Set("--as", other.clone()).described(format!("choose another name, such as --as {other}"));
    Some(
        Refusal::new(error_ids::LAYOUT, format!("{from} cannot become {to}, because {user}")).offer([advice]),
    )
}

fn pairs(case: &NamespaceMove<'_>, cluster: &ClusterName, survey: &MoveSurvey) -> Vec<Refusal> {
    let from = &case.moved.from;
    let mut refusals = Vec::new();
    if let Some(pair) =
        case.inventory.pairs_of(cluster).find(|it| it.other_databases().any(|name| name == *from))
    {
        let message = format!("{from} is a database of {}, and moves only together with it", pair.namespace);
        let whole = MovedNamespace { from: pair.namespace.clone(), to: case.moved.to.clone() };
        refusals.push(refusal(message, whole.command(case.cluster)));
    }
    for (id, pair) in case.pairs_in(cluster) {
        let listen = &pair.listen;
        if pair.upstream.is_some() {
            refusals.push(refusal(
                format!("the pair on {listen} of slave {id} is still migrating from an upstream"),
                format!(
                    "finish the migration, then: modify pair --id {id} --listen {listen} --reset upstream"
                ),
            ));
        }
        // A pair on database 1 has databases of its own, such as `app-1-2`.
        if let Some(left) =
            pair.other_databases().find(|name| !case.reaches(name) && survey.stored.contains(name))
        {
            let message = format!("the pair on {listen} of slave {id} would lose its database {left}");
            refusals.push(refusal(message, format!("list namespace -n {cluster}")));
        }
    }
    refusals
}

/// Refuses the hosts that have no room for their part of a second copy.
fn disks(case: &NamespaceMove<'_>, cluster: &ClusterName, bytes: u64) -> Vec<Refusal> {
    let Some(ring) = RingFacts::of(case.inventory, case.observed, cluster) else { return Vec::new() };
    let slot = (!case.moved.spreads()).then(|| slot_of(&case.moved.to, b""));
    let share = |place: &TabletPlace| match slot {
        Some(slot) => bytes * u64::from((place.first_slot..=place.last_slot).contains(&slot)),
        None => bytes.div_ceil(u64::from(SLOTS)) * (u64::from(place.last_slot.0 - place.first_slot.0) + 1),
    };
    let mut hosts: BTreeMap<&HostAddress, DiskSpace> = BTreeMap::new();
    for status in &ring.statuses {
        let Some(server) = case.inventory.server(cluster, status.number) else { continue };
        let held = ring.view.ring.tablets.iter().filter(|place| place.voters.contains(&server.node_id));
        let (free_bytes, reserve_bytes) = (status.disk_free_bytes, status.state.reserve_bytes);
        let unused = DiskSpace { free_bytes, used_bytes: 0, reserve_bytes, stored_bytes: 0 };
        hosts.entry(&server.address.host).or_insert(unused).used_bytes += held.map(share).sum::<u64>();
    }
    hosts.retain(|_, space| space.used_bytes > 0 && space.left_bytes().is_none());
    let refusals = hosts.into_iter().map(|(host, space)| {
        let root = case.observed.facts(host).map_or("", |facts| &facts.root);
        let mut refusal = Refusal::disk_space(host, root, space.free_bytes, space.needed_bytes())
            .because("the keys are stored twice until the move ends");
        let grow = format!("or add servers first, so that each gets less: grow -n {cluster} HOST:PORT");
        refusal.advice.extend(slot.is_none().then(|| Advice::from(grow)));
        refusal
    });
    refusals.collect()
}
