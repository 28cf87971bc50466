//! `replace --apps-to` gives a cluster's applications to another cluster, with their addresses and passwords.

use std::collections::BTreeSet;

use dkc_base::ids::{ClusterName, HostAddress};
use dkc_inventory::edit::{self, MovedPairs};
use dkc_inventory::model::{Inventory, NodeName};
use dkc_inventory::observed::ObservedState;
use dkc_inventory::planning;
use dkc_inventory::ring_facts::RingFacts;
use uuid::Uuid;

use crate::commands::deploy;
use crate::errors::{CommandError, codes};
use crate::execution::operation::{self, InventoryChanges};
use crate::execution::session::Session;

const VERB: &str = "replace";

pub(crate) async fn run(
    session: &mut Session,
    from: &ClusterName,
    to: &ClusterName,
) -> Result<(), CommandError> {
    let inventory = session.inventory()?;
    let all_hosts = operation::hosts_of_clusters(VERB, &inventory, &[from, to])?;
    let slaves = inventory.proxies_of(from).into_iter().map(|id| NodeName::Slave(from.clone(), id));
    let of_applications = inventory.hosts_of(slaves);
    if from == to {
        return Err(CommandError::usage(format!("{from} cannot replace itself")).next("help replace"));
    }
    if of_applications.is_empty() {
        session.ui.say(&format!("{from} has no applications to move"));
        return Ok(());
    }
    // The hosts of a lost site must not keep the other applications from moving.
    let (inventory, of_both) = operation::observe(session, all_hosts).await?;
    let (mut hosts, mut left) = (BTreeSet::new(), Vec::new());
    for host in of_applications {
        match obstacle(&inventory, &of_both, (from, to), &host) {
            Some(reason) => left.push(format!("{} is left out, because {reason}", inventory.name_of(&host))),
            None => drop(hosts.insert(host)),
        }
    }
    if hosts.is_empty() {
        return Err(CommandError::unchanged(
            &codes::REFUSED,
            format!("no application of {from} can be moved"),
        )
        .causes(left)
        .next(format!("status -n {from}")));
    }
    let MovedPairs { outcome, changed, retired } =
        edit::hand_over_pairs(&inventory, (from, to), &hosts, &mut Uuid::new_v4)?;
    let (outcome, mut observed, mut request) =
        deploy::observe_for_slave_plan(session, VERB, to, outcome, Vec::new()).await?;
    for (host, view) in of_both.hosts {
        observed.hosts.entry(host).or_insert(view);
    }
    (request.retired, request.allow_silent) = (retired.clone(), false);
    let moved = MovedPairs { outcome, changed, retired };
    let mut plan = planning::hand_over_applications(&observed, &request, from, &moved)
        .map_err(operation::refused(VERB))?;
    plan.impact.extend(left);
    let mut record = InventoryChanges { first: Some(moved.outcome), ..InventoryChanges::of_plan(&plan) };
    // An interrupted run may have completed some of them.
    record.deployed.extend(moved.changed);
    operation::carry_out(session, plan, record).await
}

/// Returns why the applications of a host must stay. A revoked slave would get a valid certificate again.
fn obstacle(
    inventory: &Inventory,
    observed: &ObservedState,
    (from, to): (&ClusterName, &ClusterName),
    host: &HostAddress,
) -> Option<String> {
    if observed.facts(host).is_none() {
        return Some("it does not answer".into());
    }
    let rings =
        Vec::from_iter([from, to].into_iter().filter_map(|name| RingFacts::of(inventory, observed, name)));
    let is_revoked = |id: &_| {
        let slave = &inventory.slaves[id];
        inventory.host_of(&NodeName::Slave(from.clone(), *id)).as_ref() == Some(host)
            && !slave.pairs.is_empty()
            && rings.iter().any(|ring| ring.view.revoked.contains_key(&slave.node_uuid))
    };
    inventory.proxies_of(from).into_iter().find(is_revoked).map(|id| format!("its slave {id} is revoked"))
}
