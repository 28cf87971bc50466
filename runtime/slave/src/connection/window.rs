//! Limits the number of commands that one connection has in flight. The limit shrinks when replies are large.
//!
//! The limit aims at [`IN_FLIGHT_MAX_BYTES`] of values per batch. It is an estimate from recent replies, so a
//! batch can exceed that size if its values are suddenly larger.
//!
//! *Invariant:* unless the connection has reserved memory, a server sends at most `REPLY_BOUNDED_MAX_BYTES`
//! for one get, and only the size of a larger value. The replies of a run are the exception, because they
//! cannot be fetched again.

use dkc_cluster::wire::REPLY_BOUNDED_MAX_BYTES;
use dkc_router::{Call, RouteError};

use crate::batch::BATCH_MAX;
use crate::output::SHARED_MIN_BYTES;
use crate::protocol::Outcome;

/// The target for the total size of the values that one connection requests at a time. A larger value is
/// requested on its own.
pub(super) const IN_FLIGHT_MAX_BYTES: usize = 1024 * 1024;

/// Up to this size, a value costs less in the log than a round trip for its read.
const LOGGED_VALUE_MAX_BYTES: usize = 1024;

/// One connection's estimate of its reply sizes, from which the batch size follows.
pub(super) struct Window {
    /// The size of the largest recent value. It halves with every batch of smaller values.
    value_bytes: usize,
    /// Like `value_bytes`, but it starts at 0 instead of at a pessimistic guess.
    seen_bytes: usize,
}

impl Default for Window {
    /// Initially assumes values of `REPLY_BOUNDED_MAX_BYTES`, the largest that a server sends to a connection
    /// that has not reserved memory.
    fn default() -> Window {
        Window { value_bytes: REPLY_BOUNDED_MAX_BYTES, seen_bytes: 0 }
    }
}

impl Window {
    /// Returns the most commands that the next batch may have while it contains no write.
    pub(crate) fn calls_max(&self) -> usize {
        (IN_FLIGHT_MAX_BYTES / self.value_bytes.max(1)).clamp(1, BATCH_MAX)
    }

    /// Returns the most commands that a batch with writes may have. Every additional batch would cost a log
    /// entry, so this limit follows only the observed value sizes and not the pessimistic initial guess.
    pub(crate) fn calls_with_writes_max(&self) -> usize {
        (IN_FLIGHT_MAX_BYTES / self.seen_bytes.max(1)).clamp(1, BATCH_MAX)
    }

    /// Updates the estimate. A large value raises it at once, and later batches without one let it decay.
    pub(crate) fn learn(&mut self, outcomes: &[Outcome]) {
        self.learn_size(outcomes.iter().map(value_bytes).max().unwrap_or(0));
    }

    /// Returns the size of the largest recent value.
    pub(crate) fn recent_bytes(&self) -> usize {
        self.seen_bytes
    }

    /// Returns whether recent values took about as long to transfer as a round of replication.
    pub(crate) fn has_seen_large_values(&self) -> bool {
        self.seen_bytes >= 64 * 1024
    }

    /// Returns whether the connection has read enough small values, and no others lately, to expect more.
    pub(crate) fn expects_small_values(&self) -> bool {
        self.value_bytes <= LOGGED_VALUE_MAX_BYTES
    }

    /// Returns whether recent values were so small that the output would have copied them anyway.
    pub(crate) fn has_seen_only_small_values(&self) -> bool {
        self.seen_bytes < SHARED_MIN_BYTES
    }

    /// Like [`Self::learn`], with the size of the batch's largest value.
    pub(crate) fn learn_size(&mut self, largest: usize) {
        self.value_bytes = largest.max(self.value_bytes / 2);
        self.seen_bytes = largest.max(self.seen_bytes / 2);
    }

    /// Returns the memory to reserve for the values of these calls, assuming that each is as large as the
    /// largest recent one. Returns `None` if no call fetches a value, or if that size is at most
    /// `REPLY_BOUNDED_MAX_BYTES`.
    pub(crate) fn expected_bytes(&self, calls: &[Call]) -> Option<usize> {
        let reads = calls.iter().filter(|call| call.reply_is_bounded).count();
        (self.value_bytes > REPLY_BOUNDED_MAX_BYTES && reads > 0).then(|| reads * self.value_bytes)
    }
}

/// Returns the size of an outcome's value, even if the value itself was not received.
pub(super) fn value_bytes(outcome: &Outcome) -> usize {
    match outcome {
        Ok(reply) => reply.value_bytes(),
        Err(RouteError::NoRoom { bytes }) => *bytes,
        Err(_) => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_values_narrow_the_window_and_small_ones_widen_it_again() {
        let mut window = Window::default();
        assert_eq!(window.calls_max(), 16, "not known yet");
        let mut check = |bytes: usize, want: usize| {
            window.learn(&[Err(RouteError::NoRoom { bytes: 1 }), Err(RouteError::NoRoom { bytes })]);
            assert_eq!(window.calls_max(), want, "after a value of {bytes} bytes");
        };
        check(10, 32);
        check(10, 64);
        check(10, BATCH_MAX);
        check(IN_FLIGHT_MAX_BYTES * 2, 1);
        check(0, 1);
        check(100 * 1024, 2);
        check(100 * 1024, 4);
        check(100 * 1024, 8);
        check(100 * 1024, 10);
        check(100 * 1024, 10);
    }
}
