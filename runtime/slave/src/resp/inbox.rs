//! The messages that wait for one subscriber. They count for the slave's memory; a subscriber that has too
//! many is closed, as by Redis's `client-output-buffer-limit`.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use dkc_kv::channels::Message;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::memory::Share;

/// Beside the newest message.
const WAITING_MAX_BYTES: usize = 32 * 1024 * 1024;
/// What is written to the connection at once ends with the message that reaches this.
const TAKEN_BYTES: usize = 64 * 1024;

pub enum Letter {
    Message {
        /// Through which it came.
        pattern: Option<Bytes>,
        message: Arc<Message>,
        /// This subscriber's part of the memory, which all receivers share.
        counted_bytes: usize,
    },
    /// A line of `MONITOR`.
    Command(Bytes),
    /// `CLIENT TRACKING`: this key has changed, or any may have.
    Invalid(Option<Bytes>),
}

impl Letter {
    /// What it takes, and how much of that counts for its receiver.
    fn bytes(&self) -> (usize, usize) {
        let own = |bytes| (size_of::<Letter>() + bytes, size_of::<Letter>() + bytes);
        match self {
            Letter::Message { message, counted_bytes, .. } => (message.size_bytes(), *counted_bytes),
            Letter::Command(text) | Letter::Invalid(Some(text)) => own(text.len()),
            Letter::Invalid(None) => own(0),
        }
    }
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
        let (bytes, counted_bytes) = letter.bytes();
        if waiting.bytes <= WAITING_MAX_BYTES && self.share.try_take(counted_bytes) {
            waiting.bytes += bytes;
            waiting.counted_bytes += counted_bytes;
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
            let (bytes, counted_bytes) = letter.bytes();
            waiting.bytes -= bytes;
            waiting.counted_bytes -= counted_bytes;
            letters.push(letter);
        }
        self.share.settle(waiting.counted_bytes);
        (!letters.is_empty() || !waiting.is_closed).then_some(letters)
    }

    /// Returns once there are some, or the end.
    pub async fn filled(&self) {
        let is_empty = |waiting: &Waiting| waiting.letters.is_empty() && !waiting.is_closed;
        while is_empty(&self.waiting.lock()) {
            self.changed.notified().await;
        }
    }
}
