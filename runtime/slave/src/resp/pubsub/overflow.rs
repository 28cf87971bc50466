//! Covers the guests whose topics do not fit into the hub of an unused database (see `hub.rs`).
//!
//! Copies of all topics in all databases would take 16 times the memory, although most applications publish
//! in only one. So the hub omits these topics, and checks after each poll that its database still has had no
//! message. Otherwise it disconnects the guests, and takes all their topics when they subscribe again.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::time::Instant;

use crate::resp::inbox::Inbox;

#[derive(Default)]
pub(crate) struct Overflow {
    /// The guests with omitted topics, keyed by the address of their inbox.
    guests: HashMap<usize, Arc<Inbox>>,
    /// The guests have missed nothing before this time.
    checked_until: Option<Instant>,
    /// Whether the database may have had a message. The flag outlives the hub.
    is_database_used: Arc<AtomicBool>,
}

impl Overflow {
    pub(crate) fn new(is_database_used: Arc<AtomicBool>) -> Overflow {
        Overflow { is_database_used, ..Overflow::default() }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.guests.is_empty()
    }

    /// Takes a guest whose topics the hub wants to omit. Returns false if the hub must take the topics.
    pub(crate) fn try_add(&mut self, inbox: &Arc<Inbox>, asked_at: Instant) -> bool {
        if self.is_database_used.load(Ordering::Relaxed) {
            return false;
        }
        self.guests.insert(Arc::as_ptr(inbox).addr(), inbox.clone());
        self.checked_until = self.checked_until.into_iter().chain([asked_at]).min();
        true
    }

    pub(crate) fn note_message(&self) {
        self.is_database_used.store(true, Ordering::Relaxed);
    }

    /// Disconnects the guests unless the database has been quiet since the last check. `quiet_time` is the
    /// leader's answer to a query that was sent at `asked_at`.
    pub(crate) fn check(&mut self, asked_at: Instant, quiet_time: Duration) {
        if self.checked_until.is_some_and(|until| until.elapsed() >= quiet_time) {
            self.note_message();
            self.close();
        }
        self.checked_until = Some(asked_at);
        self.forget_closed();
    }

    pub(crate) fn close(&mut self) {
        if !self.is_empty() {
            tracing::warn!(
                count = self.guests.len(),
                "subscribers closed: another database may have messages"
            );
        }
        self.guests.values().for_each(|inbox| inbox.close());
        self.forget_closed();
    }

    pub(crate) fn forget_closed(&mut self) {
        self.guests.retain(|_, inbox| !inbox.is_closed());
        self.checked_until = self.checked_until.filter(|_| !self.is_empty());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::Memory;

    #[tokio::test(start_paused = true)]
    async fn a_guest_stays_until_the_database_has_a_message() {
        let (mut overflow, second) = (Overflow::default(), Duration::from_secs(1));
        let inbox = Arc::new(Inbox::new(Memory::new(16 << 20).share()));
        assert!(overflow.try_add(&inbox, Instant::now()));
        for (quiet_time, is_closed) in [(2 * second, false), (2 * second, false), (second / 2, true)] {
            tokio::time::advance(second).await;
            overflow.check(Instant::now(), quiet_time);
            assert_eq!((inbox.is_closed(), overflow.is_empty()), (is_closed, is_closed));
        }
        assert!(!overflow.try_add(&inbox, Instant::now()));
    }
}
