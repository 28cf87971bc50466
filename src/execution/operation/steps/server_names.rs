//! Checks, before the first step of a plan, that the hosts can resolve the names of the servers that it adds.
//! The plan would otherwise fail only when a new server starts or joins.

use std::collections::{BTreeMap, BTreeSet};

use dkc_base::ids::HostAddress;
use dkc_base::ordering::Gather;
use dkc_inventory::check::wanted_reaches;
use dkc_inventory::model::{Inventory, NodeName};
use dkc_inventory::planning::{HostAction, Plan, Step};
use dkc_platform::concurrent::join_limited;

use super::CONCURRENT_HOSTS_MAX;
use crate::errors::{CommandError, codes};
use crate::execution::session::Session;
use crate::hosts::fleet::names;
use crate::hosts::observe;

/// Refuses the plan if a host cannot resolve a new server's name, or if a new server's host cannot resolve
/// the name of another server. `edited` is the inventory that the plan saves before its first step, if any.
pub(crate) async fn check_server_names(
    session: &Session,
    plan: &Plan,
    edited: Option<&Inventory>,
) -> Result<(), CommandError> {
    let new: BTreeSet<&HostAddress> =
        plan.steps.iter().filter(|item| adds_server(item)).map(|item| &item.host).gather();
    if new.is_empty() {
        return Ok(());
    }
    let saved = session.inventory()?;
    let (inventory, fleet) = (edited.unwrap_or(&saved), &session.fleet);
    // Only the plan's own hosts are asked, because they are known to answer.
    let mut hosts: BTreeSet<HostAddress> = plan.steps.iter().map(|step| step.host.clone()).gather();
    hosts.extend(plan.endpoints().into_iter().map(|endpoint| endpoint.host));
    let mut lookups = Vec::new();
    for address in hosts {
        let servers = wanted_reaches(inventory, &address).into_iter().map(|server| server.host);
        let is_needed = |name: &HostAddress| new.contains(name) || new.contains(&address);
        let names: BTreeSet<HostAddress> =
            servers.filter(|item| item.ip().is_none() && is_needed(item)).gather();
        if !names.is_empty() {
            lookups.push(async move {
                let host = observe::open(fleet, inventory, &address).await.ok()?;
                Some((address, names::unresolvable_on(&host, &names).await))
            });
        }
    }
    let answers: Vec<_> = join_limited(CONCURRENT_HOSTS_MAX, lookups).await;
    let mut unknown: BTreeMap<HostAddress, Vec<String>> = BTreeMap::new();
    for (address, found) in answers.into_iter().flatten() {
        found.into_iter().for_each(|name| unknown.entry(name).or_default().push(address.to_string()));
    }
    let Some(first) = unknown.keys().next() else { return Ok(()) };
    let message = format!("{}: the nodes could not connect to {first}", plan.command);
    let causes =
        unknown.iter().map(|(name, hosts)| format!("the name {name} is unknown on {}", hosts.join(", ")));
    let advice = names::advice(&saved, first);
    Err(CommandError::unchanged(&codes::UNRESOLVED_NAME, message).causes(causes).next(advice))
}

fn adds_server(step: &Step) -> bool {
    let is_new = matches!(
        step.action.on_host(),
        Some(HostAction::InitialiseData { .. } | HostAction::WaitJoined { .. })
    );
    is_new && step.node.as_ref().is_some_and(NodeName::is_server)
}
