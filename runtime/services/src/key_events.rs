//! Buffers key events (Redis's keyspace notifications) until the server forwards them to the tablet that
//! holds the channels of their namespace.
//!
//! *Invariant:* a write never waits for its events. Events that do not fit into the buffer are dropped.

use dkc_kv::channels::PublishedMessage;
use parking_lot::Mutex;
use tokio::sync::Notify;

const WAITING_MAX_BYTES: usize = 8 * 1024 * 1024;

/// The buffer of key events that all tablets of a server share.
#[derive(Default)]
pub struct Outbox {
    waiting: Mutex<PendingEvents>,
    filled: Notify,
}

/// The events that have accumulated since the outbox was last emptied.
#[derive(Default)]
pub struct PendingEvents {
    pub events: Vec<PublishedMessage>,
    /// The number of events that were dropped because the buffer was full.
    pub lost: u64,
    bytes: usize,
}

impl Outbox {
    pub fn put(&self, events: Vec<PublishedMessage>) {
        for event in events {
            let mut waiting = self.waiting.lock();
            waiting.bytes += event.message.size_bytes();
            if waiting.bytes > WAITING_MAX_BYTES {
                waiting.lost += 1
            } else {
                waiting.events.push(event)
            }
            self.filled.notify_one();
        }
    }

    /// Waits until an event was added or dropped, and empties the buffer.
    pub async fn take(&self) -> PendingEvents {
        self.filled.notified().await;
        std::mem::take(&mut self.waiting.lock())
    }
}
