//! Refuses a plan that changes the roles of a primary and its standby once those roles have moved on.
//!
//! The inventory does not record pairs, so its generation does not show a promotion. The servers count the
//! promotions in the *pair's generation*, which the journal records beside the plan.

use std::collections::BTreeSet;

use dkc_base::ordering::Gather;
use dkc_inventory::model::Inventory;
use dkc_inventory::planning::{Action, ClusterAction, Endpoint, Plan, Step};
use dkc_platform::concurrent::join_all;

use super::observe::status_of;
use crate::errors::{CommandError, codes};
use crate::execution::session::Session;

/// Returns the servers whose role the step changes.
fn servers_of(step: &Step) -> Vec<&Endpoint> {
    match &step.action {
        Action::Cluster { endpoints, action: ClusterAction::BecomeStandby { primary_endpoints, .. } } => {
            endpoints.iter().chain(primary_endpoints).collect()
        }
        Action::Cluster {
            endpoints,
            action: ClusterAction::Promote { .. } | ClusterAction::Unpair { .. },
        } => endpoints.iter().collect(),
        _ => Vec::new(),
    }
}

/// Returns whether a step that is not in `done` changes a role.
pub(crate) fn changes_roles(plan: &Plan, done: &BTreeSet<u32>) -> bool {
    plan.steps.iter().any(|step| !done.contains(&step.number) && !servers_of(step).is_empty())
}

/// Asks the servers for the generation of the pair whose roles the plan changes. It is 0 without a pair.
pub(crate) async fn pair_generation(session: &Session, inventory: &Inventory, plan: &Plan) -> u64 {
    let servers: BTreeSet<&Endpoint> = plan.steps.iter().flat_map(servers_of).gather();
    let queries = servers.into_iter().map(|endpoint| async move {
        let status = status_of(session, inventory, endpoint, session.timeout()).await?;
        Some(status.server()?.feed.standby.as_ref()?.generation)
    });
    join_all(queries).await.into_iter().flatten().max().unwrap_or(0)
}

/// Returns the refusal of `verb` for a plan whose pair has moved on.
pub(crate) fn outdated_error(verb: &str, plan: &Plan) -> CommandError {
    CommandError::unchanged(&codes::STALE_RING, format!("{verb}: other role changes have followed this plan"))
        .next(format!("standby status; to make a new plan: {}", plan.command))
}
