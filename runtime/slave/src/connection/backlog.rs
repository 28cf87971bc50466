//! Buffers the requests and replies of a client that is not reading yet.
//!
//! *Invariant:* bytes stay in a backlog only if `reserve` has succeeded for them, and an empty backlog holds
//! no memory.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::{Buf, BytesMut};

use crate::memory::{Memory, MemoryShare};

/// A queue stores its bytes in chunks of at most this size, so that it can free memory as it drains.
pub(super) const CHUNK_BYTES: usize = 16 * 1024;
/// A backlog up to this size needs no reservation, because it is a small, fixed part of a connection.
pub(super) const UNCOUNTED_BYTES: usize = 1024;
/// Memory that is reserved beyond the queued bytes, because each of the two queues may have a partly used
/// chunk at both ends.
const SLACK_BYTES: usize = 4 * CHUNK_BYTES;
/// One backlog may use `slave_memory_bytes` divided by this. Beyond that, `reserve` fails.
const MEMORY_DIVISOR: usize = 2;

/// A queue of bytes.
#[derive(Default)]
pub(super) struct Queue {
    chunks: VecDeque<BytesMut>,
    len: usize,
}

impl Queue {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(crate) fn push(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            match self.chunks.back_mut().filter(|last| last.len() < last.capacity()) {
                Some(last) => {
                    let (fitting, rest) = bytes.split_at(bytes.len().min(last.capacity() - last.len()));
                    last.extend_from_slice(fitting);
                    self.len += fitting.len();
                    bytes = rest;
                }
                None => {
                    let capacity = (self.len + bytes.len()).min(CHUNK_BYTES);
                    self.chunks.push_back(BytesMut::with_capacity(capacity));
                }
            }
        }
    }

    /// Returns the oldest chunk of bytes, which is empty only if the queue is empty.
    pub(crate) fn front(&self) -> &[u8] {
        self.chunks.front().map_or(&[], |chunk| chunk)
    }

    /// Removes `count` bytes, which must not exceed the length of [`Self::front`].
    pub(crate) fn advance(&mut self, count: usize) {
        let Some(chunk) = self.chunks.front_mut() else { return };
        chunk.advance(count);
        self.len -= count;
        if self.len == 0 {
            self.chunks = VecDeque::new();
        } else if chunk.is_empty() {
            self.chunks.pop_front();
        }
    }
}

#[derive(Default)]
pub(super) struct Backlog {
    /// Input that was received but not yet parsed.
    pub requests: Queue,
    /// Replies that are sent before the connection's current output.
    pub replies: Queue,
    /// The backlog's memory. It is separate from the connection's share, which is released after every batch.
    share: Option<Arc<MemoryShare>>,
}

impl Backlog {
    fn len(&self) -> usize {
        self.requests.len() + self.replies.len()
    }

    /// Reserves memory for this many more bytes. Returns false if the backlog would exceed half of
    /// `slave_memory_bytes`, or if the slave has no free memory.
    pub(crate) fn reserve(&mut self, memory: &Arc<Memory>, bytes: usize) -> bool {
        if self.len() + bytes <= UNCOUNTED_BYTES {
            return true;
        }
        let wanted = self.len() + bytes + SLACK_BYTES;
        if wanted > memory.total_bytes() / MEMORY_DIVISOR {
            return false;
        }
        let share = self.share.get_or_insert_with(|| memory.share());
        share.try_take(wanted.saturating_sub(share.used_bytes()))
    }

    /// Releases the memory of bytes that have left the queues.
    pub(crate) fn release(&mut self) {
        match &self.share {
            Some(share) if self.len() > 0 => share.settle(share.used_bytes().min(self.len() + SLACK_BYTES)),
            _ => self.share = None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backlog_keeps_order_stops_at_half_of_the_memory_and_returns_all_of_it() {
        const MEMORY_BYTES: usize = 4 << 20;
        let (memory, mut backlog, mut pushed) = (Memory::new(MEMORY_BYTES), Backlog::default(), Vec::new());
        for round in 1_usize.. {
            let bytes = vec![round as u8; round * 97];
            if !backlog.reserve(&memory, bytes.len()) {
                break;
            }
            backlog.requests.push(&bytes);
            pushed.extend(bytes);
        }
        assert!((MEMORY_BYTES * 2 / 5..=MEMORY_BYTES / 2).contains(&pushed.len()), "{}", pushed.len());
        assert!(memory.free_bytes() + pushed.len() <= MEMORY_BYTES);
        let mut taken = Vec::new();
        while !backlog.requests.is_empty() {
            let count = backlog.requests.front().len().min(5000);
            taken.extend_from_slice(&backlog.requests.front()[..count]);
            backlog.requests.advance(count);
            backlog.release();
        }
        assert!(taken == pushed);
        assert_eq!(memory.free_bytes(), MEMORY_BYTES);
    }
}
