//! Decides when the leader evaluates scripts ahead, while the entry of the last ones is being replicated.
//!
//! The entries still follow each other one at a time. Two halves of the waiting scripts therefore finish
//! sooner than the whole only if evaluating the whole takes longer than replicating an entry.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

/// The durations that the proposer measured for its last entry with scripts.
#[derive(Clone, Copy, Default)]
struct Times {
    /// The average time to evaluate one script, or zero if that evaluation did not keep its state.
    for_script: Duration,
    replication: Duration,
}

#[derive(Default)]
pub(crate) struct Overlap {
    times: Mutex<Times>,
    /// Whether an entry is being replicated from whose evaluation another can continue.
    is_open: watch::Sender<bool>,
}

/// Lets scripts be evaluated ahead until it is dropped.
pub(super) struct Replication<'o> {
    overlap: &'o Overlap,
    started: Instant,
}

impl Drop for Replication<'_> {
    fn drop(&mut self) {
        self.overlap.times.lock().replication = self.started.elapsed();
        self.overlap.is_open.send_replace(false);
    }
}

impl Overlap {
    /// Records that this many scripts were evaluated, and whether another evaluation can continue from them.
    pub(super) fn note_evaluation(&self, scripts: usize, took: Duration, is_kept: bool) {
        if scripts > 0 {
            self.times.lock().for_script = if is_kept { took / scripts as u32 } else { Duration::ZERO };
        }
    }

    pub(super) fn begin_replication(&self) -> Replication<'_> {
        self.is_open.send_replace(true);
        Replication { overlap: self, started: Instant::now() }
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<bool> {
        self.is_open.subscribe()
    }

    pub(super) async fn until_replicated(&self) {
        // The sender is a field of `self`.
        let _ = self.subscribe().wait_for(|is_open| !is_open).await;
    }

    /// Returns whether evaluating this many scripts takes more than half as long as replicating an entry.
    pub(super) fn is_worth_an_entry(&self, scripts: usize) -> bool {
        let Times { for_script, replication } = *self.times.lock();
        // A simulated evaluation takes no time.
        scripts > 0 && (cfg!(feature = "simulation") || for_script * 2 * scripts as u32 > replication)
    }

    /// Returns whether requests with these numbers of scripts should be evaluated ahead now.
    pub(super) fn may_go_ahead(&self, scripts: impl Iterator<Item = usize>) -> bool {
        *self.is_open.borrow() && self.is_worth_an_entry(scripts.sum())
    }

    /// Returns how many of these requests an idle proposer should take. The others can be evaluated ahead.
    pub(super) fn first_part(&self, scripts: impl ExactSizeIterator<Item = usize> + Clone) -> usize {
        let (requests, total, mut taken) = (scripts.len(), scripts.clone().sum::<usize>(), 0);
        let lacks_half = |count: &usize| {
            let is_needed = 2 * taken < total;
            taken += if is_needed { *count } else { 0 };
            is_needed
        };
        let count = scripts.take_while(lacks_half).count();
        if self.is_worth_an_entry(total - taken) { count } else { requests }
    }
}

#[cfg(all(test, not(feature = "simulation")))]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn scripts_are_divided_only_if_they_take_longer_than_their_replication() {
        let overlap = Overlap::default();
        let first_part = |scripts: &[usize]| overlap.first_part(scripts.iter().copied());
        assert_eq!(first_part(&[9, 9]), 2, "nothing has been measured");
        overlap.note_evaluation(10, Duration::from_millis(10), true);
        let replication = overlap.begin_replication();
        tokio::time::advance(Duration::from_millis(10)).await;
        drop(replication);
        assert_eq!(
            [&[5, 5][..], &[6, 6], &[0, 3, 3, 3, 3], &[50], &[50, 1], &[0]].map(first_part),
            [2, 1, 3, 1, 2, 1]
        );
        assert!(!overlap.may_go_ahead([50].into_iter()), "no entry is being replicated");
        let _replication = overlap.begin_replication();
        assert_eq!([5, 6].map(|scripts| overlap.may_go_ahead([scripts].into_iter())), [false, true]);
        overlap.note_evaluation(10, Duration::from_millis(10), false);
        assert_eq!(first_part(&[50, 50]), 2);
    }
}
