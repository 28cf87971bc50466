//! Gathers the facts about hosts and rings that planning needs. This is the first stage of an operation.
//!
//! *Invariant:* observing writes nothing except newly accepted host keys.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dkc_base::ids::{ClusterName, HostAddress, RingVersion};
use dkc_cluster::control::NodeStatus;
use dkc_inventory::edit::{self, EditOutcome};
use dkc_inventory::model::Inventory;
use dkc_inventory::observed::{HostView, ObservedState, Silence};
use dkc_inventory::planning::{self, Action, ClusterAction, Endpoint, Plan, PlanRefusals, Refusal};
use dkc_inventory::ring_facts::RingFacts;
use dkc_platform::concurrent::join_all;
use dkc_platform::retry::Retry;

use super::claims::cluster_at;
use crate::errors::{CommandError, remedy};
use crate::execution::session::Session;
use crate::hosts::observe::{self, Scope};

/// How long to keep observing while a tablet has no leader. It exceeds an election with default parameters.
const LEADER_TIMEOUT: Duration = Duration::from_millis(1500);
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A server that does not report its ring version within this time is ignored.
const RING_VERSION_TIMEOUT: Duration = Duration::from_secs(2);

/// Observes the hosts and pins any newly accepted host keys. Returns the updated inventory and the facts.
pub(crate) async fn observe(
    session: &mut Session,
    hosts: impl IntoIterator<Item = HostAddress>,
) -> Result<(Inventory, ObservedState), CommandError> {
    observe_scope(session, Scope::of(hosts, session.timeout())).await
}

pub(crate) async fn observe_scope(
    session: &mut Session,
    scope: Scope,
) -> Result<(Inventory, ObservedState), CommandError> {
    let inventory = session.inventory()?;
    let observed = observe_settled(session, &inventory, scope).await;
    Ok((pin_learned(session)?, observed))
}

/// Observes the hosts, and retries briefly if a tablet has no leader. An election in progress is no reason to
/// report a failure or to refuse a change.
async fn observe_settled(session: &Session, inventory: &Inventory, scope: Scope) -> ObservedState {
    let scope = Scope { is_supervised: session.is_playground || session.store.is_supervised(), ..scope };
    let mut retry = Retry::within(LEADER_TIMEOUT, LEADER_POLL_INTERVAL);
    loop {
        let observed = observe::observe(&session.fleet, inventory, &scope).await;
        let lacks_leader = |name: &ClusterName| {
            RingFacts::of(inventory, &observed, name).is_some_and(|facts| facts.lacks_leader())
        };
        if !inventory.clusters.keys().any(lacks_leader) || !retry.pause().await {
            super::host_facts::note(session, inventory, &observed);
            return observed;
        }
    }
}

/// Observes the hosts for an inventory edit that the command saves together with its plan. Returns the edit,
/// updated with the newly pinned host keys.
///
/// Refuses if the inventory on disk has changed in the meantime, because saving the edit would overwrite that
/// change.
pub(crate) async fn observe_planned(
    session: &mut Session,
    verb: &str,
    edited: EditOutcome,
    scope: Scope,
) -> Result<(EditOutcome, ObservedState), CommandError> {
    let (now, mut inventory, observed) = observe_provisional(session, &edited.inventory, scope).await?;
    planning::check_unchanged(&edited.before, &now).map_err(super::refused(verb))?;
    refuse_unknown_logins(verb, &now, &observed)?;
    refuse_new_roots(verb, &now, &observed)?;
    inventory.generation = now.generation.next_if(edited.is_changed);
    Ok((EditOutcome { before: now, inventory, ..edited }, observed))
}

/// Refuses new hosts that need a host key or another login. The planners would advise `trust update` or
/// `modify host`, which work only for registered hosts.
fn refuse_unknown_logins(
    verb: &str,
    saved: &Inventory,
    observed: &ObservedState,
) -> Result<(), CommandError> {
    for (host, view) in observed.hosts.iter().filter(|(host, _)| saved.host(host).is_none()) {
        let HostView::Silent { kind, message } = view else { continue };
        let advice = match kind {
            Silence::HostKeyUnknown => format!(
                "register host --accept-new {host}     (or --host-key SHA256:…), then run the command again"
            )
            .into(),
            Silence::Login => {
                remedy::repeat(format!("register host --user USER {host}, then run the command again"))
            }
            _ => continue,
        };
        let error = super::unreachable_error(*kind, format!("{verb}: {host}: {message}"));
        return Err(error.now_unchanged().next(advice));
    }
    Ok(())
}

/// Refuses new hosts whose data directory is unusable, with advice that works before they are registered.
fn refuse_new_roots(verb: &str, saved: &Inventory, observed: &ObservedState) -> Result<(), CommandError> {
    let new = observed.hosts.keys().filter(|host| saved.host(host).is_none());
    let reasons =
        Vec::from_iter(new.filter_map(|host| Refusal::root_of_new_host(host, observed.facts(host)?)));
    if reasons.is_empty() {
        return Ok(());
    }
    Err(CommandError::refused(verb, &PlanRefusals { reasons, instead: Vec::new() }))
}

/// Observes the hosts for an inventory that has not been saved. Returns the inventory on disk, `planned` with
/// the newly accepted host keys, and the facts.
pub(crate) async fn observe_provisional(
    session: &mut Session,
    planned: &Inventory,
    scope: Scope,
) -> Result<(Inventory, Inventory, ObservedState), CommandError> {
    let observed = observe_settled(session, planned, scope).await;
    let before = session.inventory()?;
    let learned = session.fleet.take_learned_keys();
    let (registered, new): (BTreeMap<_, _>, BTreeMap<_, _>) =
        learned.into_iter().partition(|(host, _)| before.hosts.contains_key(host));
    let mut planned = planned.clone();
    for (host, fingerprint) in new {
        if let Some(entry) = planned.hosts.get_mut(&host).filter(|entry| entry.host_key.is_empty()) {
            session.ui.say(&format!("{host}: host key {fingerprint} will be pinned with this plan"));
            entry.host_key = vec![fingerprint];
        }
    }
    // New keys of registered hosts are saved now, in a separate generation before the plan's.
    let pinned = pin_host_keys(session, registered)?;
    for (address, host) in &pinned.hosts {
        let entry = planned.hosts.entry(address.clone()).or_insert_with(|| host.clone());
        if !host.host_key.is_empty() {
            entry.host_key.clone_from(&host.host_key);
        }
    }
    planned.jump_hosts.clone_from(&pinned.jump_hosts);
    Ok((pinned, planned, observed))
}

/// Returns the newest ring version that the plan's servers report now. Returns `None` if the plan does not
/// depend on the ring or no server answers.
pub(crate) async fn ring_version_now(
    session: &Session,
    inventory: &Inventory,
    plan: &Plan,
) -> Option<RingVersion> {
    plan.ring_version?;
    let queries = own_endpoints(plan).into_iter().map(|endpoint| async move {
        Some(status_of(session, inventory, &endpoint, RING_VERSION_TIMEOUT).await?.ring_version)
    });
    join_all(queries).await.into_iter().flatten().max()
}

/// Returns the plan's servers without the servers of a partner cluster, whose ring has unrelated versions. A
/// plan revokes a slave first in its own cluster, and then in the partner.
fn own_endpoints(plan: &Plan) -> BTreeSet<Endpoint> {
    let own = plan.steps.iter().find_map(|step| match &step.action {
        Action::Cluster { endpoints, action: ClusterAction::RevokeSlave { .. } } => cluster_at(endpoints),
        _ => None,
    });
    let mut endpoints = plan.endpoints();
    endpoints.retain(|endpoint| own.is_none() || cluster_at(std::slice::from_ref(endpoint)) == own);
    endpoints
}

/// Returns a server's status, or `None` if it does not answer within `limit`.
pub(super) async fn status_of(
    session: &Session,
    inventory: &Inventory,
    endpoint: &Endpoint,
    limit: Duration,
) -> Option<Box<NodeStatus>> {
    let query_all = async {
        let host = observe::open(&session.fleet, inventory, &endpoint.host).await.ok()?;
        host.control(&endpoint.dir).await.ok()?.status(false, limit).await
    };
    tokio::time::timeout(limit, query_all).await.ok().flatten()
}

/// Writes newly accepted host keys into the inventory and returns it.
pub(crate) fn pin_learned(session: &Session) -> Result<Inventory, CommandError> {
    pin_host_keys(session, session.fleet.take_learned_keys())
}

fn pin_host_keys(
    session: &Session,
    learned: BTreeMap<HostAddress, String>,
) -> Result<Inventory, CommandError> {
    // A dry run saves nothing about new hosts, which includes the way to them.
    let is_preview = session.settings.dry_run && session.store.sightings().has_new_hosts;
    let learned_of_jump_hosts =
        if is_preview { BTreeMap::new() } else { session.fleet.take_learned_jump_keys() };
    if learned.is_empty() && learned_of_jump_hosts.is_empty() {
        return session.inventory();
    }
    let locked = session.lock()?;
    let mut inventory = locked.load()?;
    for (host, fingerprint) in learned {
        // The host may have been unregistered meanwhile.
        if inventory.hosts.get(&host).is_some_and(|entry| entry.host_key.is_empty()) {
            inventory = edit::set_pins(&inventory, &host, std::slice::from_ref(&fingerprint))?.inventory;
            session.ui.say(&format!("{host}: pinned host key {fingerprint}"));
        }
    }
    for (name, fingerprint) in learned_of_jump_hosts {
        if !inventory.jump_pins().contains_key(&name) {
            inventory = edit::set_jump_pins(&inventory, &name, std::slice::from_ref(&fingerprint))?.inventory;
            session.ui.say(&format!("jump host {name}: pinned host key {fingerprint}"));
        }
    }
    if locked.load()?.generation != inventory.generation {
        locked.save(&inventory)?;
    }
    Ok(inventory)
}
