//! A batch of a pair with an upstream. Plain reads go to the cluster first, and to the upstream only for what
//! is missing there; for everything else the upstream is looked at before. What needs a value that cannot be
//! had is refused, and the rest is carried out.

use std::ops::Range;

use dkc_core::kv::{Command, Key, Read, Reply};
use tokio::io::{AsyncRead, AsyncWrite};

use super::Connection;
use crate::router::{Call, RouteError};
use crate::slave::protocol::{Outcome, Protocol};
use crate::slave::upstream::Upstream;

/// `requests`: the places of their calls.
pub(super) async fn execute<P: Protocol, S: AsyncRead + AsyncWrite + Unpin>(
    connection: &Connection<'_, P, S>,
    upstream: &Upstream,
    calls: Vec<Call>,
    requests: &[Range<usize>],
) -> Vec<Outcome> {
    let refused = refused(upstream, &calls, requests).await;
    let left: Vec<usize> = (0..calls.len()).filter(|at| refused[*at].is_none()).collect();
    let told = connection.execute(left.iter().map(|at| calls[*at].clone()).collect()).await;
    let mut outcomes: Vec<Outcome> =
        refused.into_iter().map(|why| why.map_or(Ok(Reply::NotFound), Err)).collect();
    left.into_iter().zip(told).for_each(|(at, outcome)| outcomes[at] = outcome);
    let missed = |(call, outcome): (&Call, &Outcome)| {
        plain_read(&call.command).filter(|_| matches!(outcome, Ok(Reply::NotFound))).cloned()
    };
    let missing: Vec<Key> = calls.iter().zip(&outcomes).filter_map(missed).collect();
    if !missing.is_empty() {
        let brought = upstream.look_up(missing.into_iter()).await;
        let is_brought = |call: &Call| plain_read(&call.command).is_some_and(|key| brought.contains(key));
        let places: Vec<usize> = (0..calls.len()).filter(|at| is_brought(&calls[*at])).collect();
        let again = connection.execute(places.iter().map(|at| calls[*at].clone()).collect()).await;
        places.into_iter().zip(again).for_each(|(at, outcome)| outcomes[at] = outcome);
    }
    upstream.settle(calls.iter().map(|call| &call.command).zip(&mut outcomes)).await;
    upstream.tell_written(calls.iter().map(|call| &call.command).zip(&outcomes)).await;
    outcomes
}

/// Why a call may not be carried out. One of them refuses its request as a whole: nothing of it has begun.
async fn refused(upstream: &Upstream, calls: &[Call], requests: &[Range<usize>]) -> Vec<Option<RouteError>> {
    let others: Vec<usize> =
        (0..calls.len()).filter(|at| plain_read(&calls[*at].command).is_none()).collect();
    let commands: Vec<&Command> = others.iter().map(|at| &calls[*at].command).collect();
    let mut refused = vec![None; calls.len()];
    for (at, prepared) in others.into_iter().zip(upstream.prepare(&commands).await) {
        refused[at] = prepared.err();
    }
    for places in requests {
        let of_request = &mut refused[places.clone()];
        if let Some(why) = of_request.iter().flatten().next().cloned() {
            of_request.fill(Some(why));
        }
    }
    refused
}

fn plain_read(command: &Command) -> Option<&Key> {
    match command {
        Command::Read(Read::Get { key }) => Some(key),
        _ => None,
    }
}
