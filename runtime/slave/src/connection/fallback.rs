//! Runs the *fallback* that a protocol requests for a failed command, such as deleting the old value after a
//! refused `set`. Fallbacks finish before the batch is answered, and before the next batch starts.

use dkc_kv::Reply;
use dkc_router::Call;

use super::Connection;
use crate::batch::PipelineBatch;
use crate::protocol::{Fallback, Outcome, Protocol};

/// Runs the fallbacks of failed commands. `is_selected` selects the commands by their position in the batch.
/// The original error stays in `outcomes` if a clean-up succeeds or a retry finds no key. Otherwise the
/// fallback's outcome replaces it.
pub(super) async fn carry_out<P: Protocol>(
    connection: &Connection<'_, P>,
    batch: &PipelineBatch<P>,
    is_selected: impl Fn(usize) -> bool,
    outcomes: &mut [Outcome],
) {
    let (mut positions, mut calls) = (Vec::new(), Vec::new());
    for pending in batch.answers() {
        for place in pending.positions.clone().filter(|place| is_selected(*place)) {
            let Err(error) = &outcomes[place] else { continue };
            let (command, is_retry) = match P::fallback(&pending.answer, batch.target_at(place), error) {
                Some(Fallback::CleanUp(command)) => (command, false),
                Some(Fallback::Retry(command)) => (command, true),
                None => continue,
            };
            positions.push((place, is_retry));
            calls.push(Call::from(command));
        }
    }
    if calls.is_empty() {
        return;
    }
    let results = connection.execute_with_upstream(calls, std::iter::empty()).await;
    for ((place, is_retry), result) in positions.into_iter().zip(results) {
        if result.is_err() || is_retry && !matches!(result, Ok(Reply::NotFound)) {
            outcomes[place] = result;
        }
    }
}
