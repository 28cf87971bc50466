//! Overlaps the reading of a restore's batches with storing them.
//!
//! *Invariant:* batches that share a key are stored in order.
//!
//! *Invariant:* memory holds at most `BATCHES_AT_ONCE` batches in flight, plus one read-ahead batch.

use std::cell::RefCell;

use dkc_cluster::control::ExportedRecord;
use futures::stream::FuturesUnordered;
use futures::{StreamExt, TryStreamExt};

use super::StepError;

/// The batches that are in flight. The cluster stores one while the server parses the next.
const BATCHES_AT_ONCE: usize = 2;

/// Stores the batches. `store` gets a function that reads ahead. That function blocks, so `store` calls it
/// only when it has sent its batch.
pub(super) async fn store_overlapping(
    batches: impl Iterator<Item = Result<Vec<ExportedRecord>, StepError>>,
    is_undo: bool,
    store: impl AsyncFn(Vec<ExportedRecord>, &dyn Fn()) -> Result<(), StepError>,
) -> Result<(), StepError> {
    // An undo backup may hold a key twice, and the later copy must replace the earlier one.
    let at_once = if is_undo { 1 } else { BATCHES_AT_ONCE };
    let batches = RefCell::new(batches.fuse().peekable());
    let next_batch = || batches.borrow_mut().next().transpose();
    let read_ahead = || {
        let _ = batches.borrow_mut().peek();
    };
    let mut in_flight = FuturesUnordered::new();
    let sending = async {
        while let Some(batch) = next_batch()? {
            while batch[0].continues && in_flight.try_next().await?.is_some() {}
            in_flight.push(store(batch, &read_ahead));
            if in_flight.len() == at_once {
                in_flight.try_next().await?;
            }
        }
        Ok::<(), StepError>(())
    };
    let mut outcome = sending.await;
    // Wait even after an error, so that no batch is still being written when the restore starts over.
    while let Some(stored) = in_flight.next().await {
        outcome = outcome.and(stored);
    }
    outcome
}

#[cfg(test)]
mod tests {
    use dkc_cluster::control::Blob;

    use super::*;
    use dkc_archive::live::tombstone;

    /// Stores four batches. In the result, `r` is a read, and brackets enclose the cluster's work on a batch.
    async fn events_of(is_undo: bool, is_one_collection: bool) -> String {
        let events = RefCell::new(String::new());
        let note = |event: char| events.borrow_mut().push(event);
        let batches = (0..4).map(|number| {
            note('r');
            let continues = is_one_collection && number > 0;
            Ok(vec![ExportedRecord { continues, ..tombstone(Blob::Text("k".into())) }])
        });
        let store = async |_: Vec<ExportedRecord>, read_ahead: &dyn Fn()| -> Result<(), StepError> {
            note('[');
            read_ahead();
            tokio::task::yield_now().await;
            note(']');
            Ok(())
        };
        store_overlapping(batches, is_undo, store).await.unwrap();
        events.take()
    }

    #[tokio::test]
    async fn dependent_batches_are_stored_one_by_one_while_the_next_is_read() {
        assert_eq!(events_of(true, false).await, "r[r][r][r][]");
        assert_eq!(events_of(false, true).await, "rr[r][r][][]");
    }

    #[tokio::test]
    async fn independent_batches_are_stored_concurrently() {
        let events = events_of(false, false).await;
        assert!(events.starts_with("rr[r[]"), "{events}");
    }
}
