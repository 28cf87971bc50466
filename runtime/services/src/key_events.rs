//! Key events on their way to the tablet that has their namespace's channels.
//!
//! *Invariant:* a write never waits for its events; those that find no room are lost.

use dkc_kv::channels::Published;
use parking_lot::Mutex;
use tokio::sync::Notify;

const WAITING_MAX_BYTES: usize = 8 * 1024 * 1024;

/// Of one server.
#[derive(Default)]
pub struct Outbox {
    waiting: Mutex<Waiting>,
    filled: Notify,
}

#[derive(Default)]
pub struct Waiting {
    pub events: Vec<Published>,
    pub lost: u64,
    bytes: usize,
}

impl Outbox {
    pub fn put(&self, events: Vec<Published>) {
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

    pub async fn take(&self) -> Waiting {
        self.filled.notified().await;
        std::mem::take(&mut self.waiting.lock())
    }
}
