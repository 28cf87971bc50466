//! Executes a batch on a pair with an upstream. Plain gets go to the cluster first, and to the upstream only
//! after a miss. For all other commands the slave first copies the keys that they need from the upstream. If
//! a key cannot be fetched, the requests that need it are refused and the others are executed.
//!
//! The upstream cannot be asked in the middle of a run, so a batch with dependencies fetches its keys first.

use std::ops::Range;

use dkc_kv::{Command, Key, Operations, Read, Reply};
use dkc_router::{Call, RouteError};

use super::{Connection, lanes};
use crate::batch::{PipelineBatch, Plan};
use crate::protocol::{Outcome, Protocol};
use crate::upstream::Upstream;

/// Executes a batch whose commands are independent of each other. `requests` holds the positions of each
/// request's calls.
pub(super) async fn execute<P: Protocol>(
    connection: &Connection<'_, P>,
    upstream: &Upstream,
    calls: Vec<Call>,
    requests: &[Range<usize>],
) -> Vec<Outcome> {
    let refused = prepare_calls(upstream, &calls, requests).await;
    let left: Vec<usize> = (0..calls.len()).filter(|at| refused[*at].is_none()).collect();
    let results = connection.execute(left.iter().map(|at| calls[*at].clone()).collect()).await;
    let mut outcomes: Vec<Outcome> =
        refused.into_iter().map(|reason| reason.map_or(Ok(Reply::NotFound), Err)).collect();
    left.into_iter().zip(results).for_each(|(at, outcome)| outcomes[at] = outcome);
    finish(connection, upstream, &calls, |_| true, &mut outcomes).await;
    outcomes
}

/// Fetches the keys of a batch with dependencies from the upstream. If a command would be refused because
/// that fails, the batch is executed in parts. Each part then tries to fetch its own keys, which it may no
/// longer need if an earlier part has overwritten them.
pub(super) async fn prepare<P: Protocol>(upstream: &Upstream, batch: &mut PipelineBatch<P>) {
    let calls = batch.calls();
    let is_written_before = |place: usize, key: &Key| {
        let writes_key = |call: &Call| matches!(&call.command, Command::Write(it) if it.key() == Some(key));
        calls[..place].iter().any(writes_key)
    };
    // A plain get normally fetches its key only after a miss, and is then repeated. If a later command
    // depends on the get, the repetition would see that command's write, so fetch the key now. Do so before
    // `refused`, which marks the keys of writes as settled and so prevents their fetch.
    let unrepeatable = calls.iter().enumerate().filter_map(|(place, call)| {
        plain_read(&call.command).filter(|key| batch.has_dependent(place) && !is_written_before(place, key))
    });
    let keys: Vec<Key> = unrepeatable.cloned().collect();
    if upstream.fetch_for_gets(keys.into_iter()).await.failed.is_empty()
        && prepare_calls(upstream, calls, &[]).await.iter().all(Option::is_none)
    {
        batch.is_prepared = true;
    } else {
        batch.separate_dependents();
    }
}

/// Executes a batch with dependent commands whose keys `prepare` has fetched, or a single barrier, whose keys
/// it fetches first.
pub(super) async fn execute_plan<P: Protocol>(
    connection: &Connection<'_, P>,
    upstream: &Upstream,
    batch: &PipelineBatch<P>,
    calls: Vec<Call>,
    plan: Plan,
) -> Vec<Outcome> {
    if !batch.is_prepared
        && let Some(reason) = prepare_calls(upstream, &calls, &[]).await.into_iter().flatten().next()
    {
        return vec![Err(reason); calls.len()];
    }
    let mut outcomes = lanes::execute(connection, batch, calls.clone(), plan, Vec::new()).await;
    // A repeated get would come after the later commands of a sequence. `prepare` has fetched their keys.
    let is_repeatable = |place: usize| {
        batch.target_at(place).is_repeatable() && (!batch.is_sequence || place + 1 == calls.len())
    };
    finish(connection, upstream, &calls, is_repeatable, &mut outcomes).await;
    outcomes
}

/// Completes a batch that the cluster has executed. If a plain get has found no key, it fetches the key from
/// the upstream and repeats the get, provided that `is_repeatable` is true for its position. It then marks
/// the keys of plain sets as settled, and mirrors the writes if the pair is configured to.
async fn finish<P: Protocol>(
    connection: &Connection<'_, P>,
    upstream: &Upstream,
    calls: &[Call],
    is_repeatable: impl Fn(usize) -> bool,
    outcomes: &mut [Outcome],
) {
    let read_key = |at: usize| plain_read(&calls[at].command).filter(|_| is_repeatable(at));
    let missed = (0..calls.len()).filter(|at| matches!(outcomes[*at], Ok(Reply::NotFound)));
    let missing: Vec<Key> = missed.filter_map(read_key).cloned().collect();
    if !missing.is_empty() {
        let fetched = upstream.fetch_for_gets(missing.into_iter()).await;
        for (at, outcome) in
            outcomes.iter_mut().enumerate().filter(|(_, it)| matches!(it, Ok(Reply::NotFound)))
        {
            if let Some(reason) = read_key(at).and_then(|key| fetched.failed.get(key)) {
                *outcome = Err(reason.clone());
            }
        }
        let is_fetched = |at: &usize| read_key(*at).is_some_and(|key| fetched.to_reread.contains(key));
        let positions: Vec<usize> = (0..calls.len()).filter(is_fetched).collect();
        let again = connection.execute(positions.iter().map(|at| calls[*at].clone()).collect()).await;
        positions.into_iter().zip(again).for_each(|(at, outcome)| outcomes[at] = outcome);
    }
    upstream.settle(calls.iter().map(|call| &call.command).zip(&mut *outcomes)).await;
    upstream.copy_written(calls.iter().map(|call| &call.command).zip(&*outcomes)).await;
}

/// Prepares all calls except plain gets with [`Upstream::prepare`], which fetches the keys that they read and
/// marks the keys that they write. Returns an error for each call that must not run because that has failed.
/// The other calls of the same request get that error too, so that no part of the request is executed.
async fn prepare_calls(
    upstream: &Upstream,
    calls: &[Call],
    requests: &[Range<usize>],
) -> Vec<Option<RouteError>> {
    let mut refused = Vec::from_iter(calls.iter().map(|call| refusal_of_own_key(&call.command)));
    let others: Vec<usize> = (0..calls.len())
        .filter(|at| refused[*at].is_none() && plain_read(&calls[*at].command).is_none())
        .collect();
    let commands: Vec<&Command> = others.iter().map(|at| &calls[*at].command).collect();
    for (at, prepared) in others.into_iter().zip(upstream.prepare(&commands).await) {
        refused[at] = prepared.err();
    }
    for positions in requests {
        let of_request = &mut refused[positions.clone()];
        if let Some(reason) = of_request.iter().flatten().next().cloned() {
            of_request.fill(Some(reason));
        }
    }
    refused
}

/// Refuses a command that names a key of the migration, because it would read or destroy a mark.
fn refusal_of_own_key(command: &Command) -> Option<RouteError> {
    let named = command.operations().into_iter().flat_map(Operations::named_keys);
    let mut keys = named.chain(command.key().map(|key| &key.bytes));
    keys.any(|key| Upstream::is_own(key))
        .then(|| RouteError::Refused("a pair with an upstream keeps this key name for its own use".into()))
}

fn plain_read(command: &Command) -> Option<&Key> {
    match command {
        Command::Read(Read::Get { key }) => Some(key),
        _ => None,
    }
}
