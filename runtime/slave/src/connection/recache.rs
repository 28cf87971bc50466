//! Runs the follow-up commands that the replies of a batch require. For example, memcached's `mg` may have to
//! create a missing record, or claim the right to recompute a stale one. The follow-ups of a batch are sent
//! together.

use std::ops::Range;

use dkc_router::Call;

use super::Connection;
use crate::batch::PipelineBatch;
use crate::protocol::{Outcome, Protocol};

/// The most follow-ups for one command. Without a limit they might never end while other clients keep
/// creating and deleting the record. After the last one, the client receives the latest reply.
const ROUNDS_MAX: usize = 6;

/// Runs the follow-ups of the commands at the positions `among`, and merges their results into `outcomes`.
pub(super) async fn carry_out<P: Protocol>(
    connection: &Connection<'_, P>,
    batch: &PipelineBatch<P>,
    among: Range<usize>,
    outcomes: &mut [Outcome],
) {
    let mut failed = Vec::new();
    for _ in 0..ROUNDS_MAX {
        let (mut positions, mut calls) = (Vec::new(), Vec::new());
        for pending in batch.answers() {
            for place in
                pending.positions.clone().filter(|place| among.contains(place) && !failed.contains(place))
            {
                let Ok(reply) = &outcomes[place] else { continue };
                if let Some(next) = P::next(&pending.answer, batch.target_at(place), reply) {
                    positions.push((place, &pending.answer));
                    calls.push(Call::from(next));
                }
            }
        }
        if calls.is_empty() {
            return;
        }
        let results = connection.execute_with_upstream(calls, std::iter::empty()).await;
        for ((place, answer), next) in positions.into_iter().zip(results) {
            if next.is_err() {
                failed.push(place);
            }
            P::follow(answer, &mut outcomes[place], next);
        }
    }
}
