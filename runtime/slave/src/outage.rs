//! Remembers for a while that a pair could not reach some keys.
//!
//! After such an outage, pipelines probe their keys first, because a transaction that waits for a dead tablet
//! keeps locking its keys in the healthy ones. After an outage of the ACL users, health checks do not wait
//! for the users.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

#[derive(Default)]
pub(crate) struct Outage(Mutex<Option<Instant>>);

impl Outage {
    /// Records an outage, which counts as recent for `length`.
    pub(crate) fn note(&self, length: Duration) {
        *self.0.lock() = Some(Instant::now() + length);
    }

    pub(crate) fn is_recent(&self) -> bool {
        self.0.lock().is_some_and(|until| Instant::now() < until)
    }
}
