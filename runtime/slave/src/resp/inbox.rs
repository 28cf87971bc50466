//! Queues the pushed messages for one client. They count against the slave's memory budget. A client with too
//! many unread messages is disconnected, as with Redis's `client-output-buffer-limit`.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use dkc_kv::channels::Message;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::memory::MemoryShare;

/// If a message arrives while more than this many bytes are already queued for a client, the slave drops the
/// queue and disconnects the client. A single message may therefore be larger.
const WAITING_MAX_BYTES: usize = 32 * 1024 * 1024;
/// [`Inbox::take`] stops after the message that reaches this size, which bounds one write to the client.
const BYTES_PER_TAKE: usize = 64 * 1024;

/// An item that is pushed to a client.
pub(crate) enum PushItem {
    Message {
        /// The pattern that matched the channel, for a pattern subscription.
        pattern: Option<Bytes>,
        message: Arc<Message>,
        /// The bytes that are charged to this subscriber's memory budget. The subscribers of a topic share
        /// one copy of the message, so each is charged a fraction of it.
        counted_bytes: usize,
    },
    /// A line of `MONITOR`.
    Command(Bytes),
    /// An invalidation for `CLIENT TRACKING`. `None` invalidates all keys.
    Invalid(Option<Bytes>),
}

impl PushItem {
    /// Returns the item's size, and the part of it that is charged to this receiver.
    fn bytes(&self) -> (usize, usize) {
        let own = |bytes| (size_of::<PushItem>() + bytes, size_of::<PushItem>() + bytes);
        match self {
            PushItem::Message { message, counted_bytes, .. } => (message.size_bytes(), *counted_bytes),
            PushItem::Command(text) | PushItem::Invalid(Some(text)) => own(text.len()),
            PushItem::Invalid(None) => own(0),
        }
    }
}

pub(crate) struct Inbox {
    waiting: Mutex<InboxQueue>,
    share: Arc<MemoryShare>,
    changed: Notify,
}

#[derive(Default)]
struct InboxQueue {
    letters: VecDeque<PushItem>,
    bytes: usize,
    counted_bytes: usize,
    is_closed: bool,
}

impl Inbox {
    pub(crate) fn new(share: Arc<MemoryShare>) -> Inbox {
        Inbox { waiting: Mutex::default(), share, changed: Notify::new() }
    }

    pub(crate) fn put(&self, letter: PushItem) {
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
            *waiting = InboxQueue { is_closed: true, ..InboxQueue::default() };
            self.share.settle(0);
        }
        self.changed.notify_one();
    }

    /// Refuses further messages. The connection ends after it has sent the queued ones.
    pub(crate) fn close(&self) {
        self.waiting.lock().is_closed = true;
        self.changed.notify_one();
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.waiting.lock().is_closed
    }

    /// Removes and returns the oldest messages, up to about [`BYTES_PER_TAKE`]. The list is empty if none are
    /// queued. Returns `None` once the inbox is closed and empty.
    pub(crate) fn take(&self) -> Option<Vec<PushItem>> {
        let mut waiting = self.waiting.lock();
        let (mut letters, before) = (Vec::new(), waiting.bytes);
        while before - waiting.bytes < BYTES_PER_TAKE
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

    /// Waits until the inbox has a message or is closed.
    pub(crate) async fn until_ready(&self) {
        let is_empty = |waiting: &InboxQueue| waiting.letters.is_empty() && !waiting.is_closed;
        while is_empty(&self.waiting.lock()) {
            self.changed.notified().await;
        }
    }
}
