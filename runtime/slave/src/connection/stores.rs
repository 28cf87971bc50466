//! Sends a pipeline of plain stores to a one-slot namespace as a run. They need no order, but one frame costs
//! the slave and the leader less than a frame for each.

use dkc_base::mutant::Mutant;
use dkc_kv::{Command, Key, Write};
use dkc_router::{Call, RouteError, Router};

use crate::output::SHARED_MIN_BYTES;
use crate::protocol::Outcome;

/// A pipeline with fewer stores is sent as single requests.
const STORES_MIN: usize = 4;

fn small_store_key(call: &Call) -> Option<&Key> {
    let Command::Write(Write::Store { key, value, .. }) = &call.command else { return None };
    (value.len() < SHARED_MIN_BYTES).then_some(key)
}

pub(super) fn may_share_a_frame(router: &Router, calls: &[Call]) -> bool {
    let Some(first) = calls.first().and_then(small_store_key) else { return false };
    calls.len() >= STORES_MIN
        && first.namespace.tag().is_some()
        && calls.iter().all(|call| small_store_key(call).is_some_and(|key| key.namespace == first.namespace))
        && router.placement().is_some_and(|placement| placement.takes_runs(first))
}

pub(super) async fn execute(router: &Router, calls: Vec<Call>) -> Vec<Outcome> {
    let commands = calls.iter().map(|call| call.command.clone()).collect();
    let mut outcomes = router.execute_in_order(commands, None).await;
    // A refusal ends the run, and the later stores get the same error without having been tried.
    let refused =
        outcomes.iter_mut().zip(calls).filter(|(outcome, _)| matches!(outcome, Err(RouteError::Refused(_))));
    let (untried, calls): (Vec<_>, Vec<_>) = refused.skip(1).unzip();
    if !calls.is_empty() && !Mutant::RefusalFailsLaterStores.is_active() {
        untried.into_iter().zip(router.execute_all(calls).await).for_each(|(outcome, own)| *outcome = own);
    }
    outcomes
}
