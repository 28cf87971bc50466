//! Commands that follow from what the first ones of a batch were answered: a reader of memcached's `mg` may
//! have to make a record that is missing or stale. Those of a batch go together.

use std::ops::Range;

use dkc_router::Call;
use tokio::io::{AsyncRead, AsyncWrite};

use super::Connection;
use crate::batch::PipelineBatch;
use crate::protocol::{Outcome, Protocol};

/// A record may be made and deleted by others between two commands. What is known then is answered.
const ROUNDS_MAX: usize = 6;

/// For the commands at these places.
pub(super) async fn carry_out<P: Protocol, S: AsyncRead + AsyncWrite + Unpin>(
    connection: &Connection<'_, P, S>,
    batch: &PipelineBatch<P>,
    among: Range<usize>,
    outcomes: &mut [Outcome],
) {
    let mut failed = Vec::new();
    for _ in 0..ROUNDS_MAX {
        let (mut places, mut calls) = (Vec::new(), Vec::new());
        for pending in batch.answers() {
            for place in
                pending.places.clone().filter(|place| among.contains(place) && !failed.contains(place))
            {
                let Ok(reply) = &outcomes[place] else { continue };
                if let Some(next) = P::next(&pending.answer, batch.touched(place), reply) {
                    places.push((place, &pending.answer));
                    calls.push(Call::from(next));
                }
            }
        }
        if calls.is_empty() {
            return;
        }
        let told = connection.execute_through(calls, std::iter::empty()).await;
        for ((place, answer), next) in places.into_iter().zip(told) {
            if next.is_err() {
                failed.push(place);
            }
            P::follow(answer, &mut outcomes[place], next);
        }
    }
}
