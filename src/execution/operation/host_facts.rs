//! Records each host's data directory and machine id in the inventory, and leaves a [`HostRecord`] on it.
//!
//! *Invariant:* only a completed plan records anything, and only where the inventory's nodes were seen or
//! installed. A failure to record these facts never fails the command.

use std::collections::BTreeSet;

use dkc_base::ids::ClusterName;
use dkc_base::ordering::Gather;
use dkc_inventory::edit::ConfirmedHosts;
use dkc_inventory::model::{Inventory, NodeName};
use dkc_inventory::observed::{HostFacts, ObservedState};
use dkc_inventory::planning::{HostAction, Plan, Step};
use dkc_platform::concurrent::join_limited;

use super::host_record::{HostRecord, RecordedHost, SCRIPT_TIMEOUT, is_machine_id};
use super::journal::JournalContent;
use crate::execution::session::Session;
use crate::hosts::observe::{self, WIDTH, playground};
use crate::local::store::Sighting;
use crate::ui::numbers;

/// Remembers the hosts' answers. Warns once if a host lacks its nodes because it is another machine.
pub(super) fn note(session: &Session, inventory: &Inventory, observed: &ObservedState) {
    for (address, view) in &observed.hosts {
        let Some(facts) = view.facts() else {
            session.store.sightings().hosts.remove(address);
            continue;
        };
        // A host that answered only a roll call has no root.
        if facts.root.is_empty() {
            continue;
        }
        let seen = sighting(inventory, facts);
        let earlier = session.store.sightings().hosts.insert(address.clone(), seen.clone());
        let recorded = inventory.hosts.get(address).and_then(|host| host.machine_id.clone());
        if let (None, Some(recorded), Some(now)) = (earlier, recorded, seen.machine)
            && recorded != now
            && !seen.has_nodes
            && facts.nodes.keys().any(|node| inventory.deployed_of(node).is_some())
        {
            session.ui.warn(&format!(
                "{address} is another machine than dkc installed on: its machine id is {now}, not {recorded}; \
                 it was reinstalled, or its address now leads elsewhere"
            ));
        }
    }
}

fn sighting(inventory: &Inventory, facts: &HostFacts) -> Sighting {
    let mut nodes = facts.nodes.iter();
    Sighting {
        root: facts.root.clone(),
        machine: facts.machine_id.clone().filter(|id| is_machine_id(id)),
        has_nodes: nodes.any(|(node, view)| view.marker.is_some() && view.marker == inventory.uuid_of(node)),
    }
}

/// Returns whether the plan installs, configures or removes a node. Such a plan is refused if the inventory
/// is out of date, so its inventory may replace the hosts' records.
pub(super) fn changes_nodes(plan: &Plan) -> bool {
    let writes = |step: &Step| matches!(step.action.on_host(), Some(HostAction::WriteFile { .. }));
    !plan.leaves.is_empty() || plan.steps.iter().any(writes)
}

/// Notes the facts that a completed plan has confirmed. Returns the clusters whose hosts need new records.
pub(super) fn confirm(session: &Session, plan: &Plan, after: &Inventory) -> BTreeSet<ClusterName> {
    let mut seen = session.store.sightings().hosts.clone();
    for step in &plan.steps {
        if let (Some(action @ HostAction::MakeNode { .. }), Some(host)) =
            (step.action.on_host(), seen.get_mut(&step.host))
        {
            (host.root, host.has_nodes) = (action.root().to_owned(), true);
        }
    }
    let deployed =
        Vec::from_iter(after.node_names().into_iter().filter(|node| after.deployed_of(node).is_some()));
    let in_use = after.hosts_of(&deployed);
    seen.retain(|address, host| host.has_nodes && in_use.contains(address));
    let mut completed = BTreeSet::new();
    for (address, host) in &seen {
        let Some(entry) = after.hosts.get(address) else { continue };
        if playground::data_dir(after, address).is_none() {
            session.store.sightings().confirmed.data_dirs.insert(address.clone(), host.root.clone());
            completed.insert(address.clone());
        }
        if let Some(id) = host.machine.clone().filter(|_| !entry.local && entry.machine_id != host.machine) {
            session.store.sightings().confirmed.machine_ids.insert(address.clone(), id);
            completed.insert(address.clone());
        }
    }
    session.store.sightings().hosts.extend(seen);
    let changed = if changes_nodes(plan) { [plan.nodes(), plan.leaves.clone()].concat() } else { Vec::new() };
    let is_completed = |node: &&NodeName| after.host_of(node).is_some_and(|host| completed.contains(&host));
    let nodes = deployed.iter().filter(is_completed).chain(&changed);
    nodes.map(|node| node.cluster().clone()).gather()
}

/// Replaces the record on each host of the cluster that has answered this command.
pub(super) async fn write_records(session: &Session, inventory: &Inventory, cluster: &ClusterName) {
    let addresses = inventory.hosts_of(inventory.nodes_of(cluster));
    let hosts = Vec::from_iter(addresses.iter().filter_map(|address| RecordedHost::of(inventory, address)));
    let mut seen = session.store.sightings().hosts.clone();
    seen.retain(|address, host| !hosts.is_empty() && host.has_nodes && addresses.contains(address));
    let mut writes = Vec::new();
    for (address, host) in &seen {
        let hosts = &hosts;
        let write = async move {
            let record = HostRecord { own: address.clone(), hosts: hosts.clone() };
            record.write(&observe::open(&session.fleet, inventory, address).await?, &host.root, cluster).await
        };
        writes.push(async move {
            let cause = match tokio::time::timeout(SCRIPT_TIMEOUT, write).await {
                Ok(Ok(())) => return,
                Ok(Err(error)) => error.to_string(),
                Err(_) => "no reply".into(),
            };
            session.ui.warn(&format!("the list of hosts on {address} is out of date ({cause})"));
        });
    }
    join_limited(WIDTH, writes).await;
}

/// Saves the confirmed facts that no plan has saved with its result. This waits for the end of the command,
/// because a new generation would make the command's next plan stale.
pub(crate) fn complete_inventory(session: &Session, has_succeeded: bool) {
    let confirmed = std::mem::take(&mut *session.store.sightings()).confirmed;
    // The advice of a failed command may contain the present generation.
    if !has_succeeded || confirmed == ConfirmedHosts::default() {
        return;
    }
    // After a failure here, the next plan finds the facts again.
    let Ok(locked) = session.lock() else { return };
    let Ok(now) = locked.load() else { return };
    let completed = confirmed.added_to(now.clone());
    // An unfinished operation can be resumed only in its own generation.
    if completed == now || JournalContent::last_open(&session.store.journal_dir(), now.generation).is_some() {
        return;
    }
    let generation = now.generation.next();
    if locked.save(&Inventory { generation, ..completed }).is_ok() {
        let (fact, hosts) = match confirmed.data_dirs.len() {
            0 => ("machine id", confirmed.machine_ids.len()),
            count => ("data directory", count),
        };
        let hosts = numbers::count(hosts, "host");
        session.ui.say(&format!("recorded the {fact} of {hosts} in generation {generation}"));
    }
}
