//! The messages that wait for one subscriber. They count for the slave's memory; a subscriber that has too
//! many is closed, as by Redis's `client-output-buffer-limit`.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use dkc_core::kv::channels::Message;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::slave::memory::Share;

/// Beside the newest message.
const WAITING_MAX_BYTES: usize = 32 * 1024 * 1024;
/// What is written to the connection at once ends with the message that reaches this.
const TAKEN_BYTES: usize = 64 * 1024;

pub struct Letter {
    /// Through which it came.
    pub pattern: Option<Bytes>,
    pub message: Arc<Message>,
    /// This subscriber's part of the memory, which all receivers share.
    pub counted_bytes: usize,
}

pub struct Inbox {
    waiting: Mutex<Waiting>,
    share: Arc<Share>,
    changed: Notify,
}

#[derive(Default)]
struct Waiting {
    letters: VecDeque<Letter>,
    bytes: usize,
    counted_bytes: usize,
    is_closed: bool,
}

impl Inbox {
    pub fn new(share: Arc<Share>) -> Inbox {
        Inbox { waiting: Mutex::default(), share, changed: Notify::new() }
    }

    pub fn put(&self, letter: Letter) {
        let mut waiting = self.waiting.lock();
        if waiting.is_closed {
            return;
        }
        if waiting.bytes <= WAITING_MAX_BYTES && self.share.try_take(letter.counted_bytes) {
            waiting.bytes += letter.message.size_bytes();
            waiting.counted_bytes += letter.counted_bytes;
            waiting.letters.push_back(letter);
        } else {
            tracing::warn!(
                bytes = waiting.bytes,
                "subscriber closed: no room for the messages that it has not read"
            );
            *waiting = Waiting { is_closed: true, ..Waiting::default() };
            self.share.settle(0);
        }
        self.changed.notify_one();
    }

    /// It would miss a message: the connection ends behind those that wait.
    pub fn close(&self) {
        self.waiting.lock().is_closed = true;
        self.changed.notify_one();
    }

    /// The oldest ones, perhaps none; `None` at the end.
    pub fn take(&self) -> Option<Vec<Letter>> {
        let mut waiting = self.waiting.lock();
        let (mut letters, before) = (Vec::new(), waiting.bytes);
        while before - waiting.bytes < TAKEN_BYTES
            && let Some(letter) = waiting.letters.pop_front()
        {
            waiting.bytes -= letter.message.size_bytes();
            waiting.counted_bytes -= letter.counted_bytes;
            letters.push(letter);
        }
        self.share.settle(waiting.counted_bytes);
        (!letters.is_empty() || !waiting.is_closed).then_some(letters)
    }

    /// The same, once there are some.
    pub async fn next(&self) -> Option<Vec<Letter>> {
        loop {
            match self.take() {
                Some(none) if none.is_empty() => self.changed.notified().await,
                taken => return taken,
            }
        }
    }
}
