//! Reads more of a pipeline before its first writes are sent, so that more writes share one batch and log
//! entry.
//!
//! Single commands are not delayed. A batch starts reading ahead only if the input ends in the middle of a
//! request, or if the last read has filled the buffer.

use std::time::Duration;

use futures::FutureExt;

use super::{BUFFER_KEEP_BYTES, Connection, INPUT_COPIES, READ_AHEAD_MAX_BYTES};
use crate::protocol::Protocol;

/// A batch stops reading ahead at about this many bytes. The remaining input goes into later batches.
const TOTAL_MAX_BYTES: usize = 1024 * 1024;
/// The total time that a batch waits for the rest of a long pipeline that arrives in pieces.
const WAIT_MAX: Duration = Duration::from_millis(10);

/// How much one batch has read ahead, and until when it may wait.
#[derive(Default)]
pub(super) struct ReadAhead {
    bytes: usize,
    wait_until: Option<tokio::time::Instant>,
}

impl<P: Protocol> Connection<'_, P> {
    /// Reads more input for a batch that has writes, and returns whether any has arrived. It waits for input
    /// only if a request is incomplete and the batch has already read `BUFFER_KEEP_BYTES` ahead, and then for
    /// at most `WAIT_MAX` per batch. At the end of the stream it just returns false, and `read` later ends
    /// the connection.
    pub(super) async fn read_ahead(&mut self, state: &mut ReadAhead, bytes_min: usize) -> bool {
        let has_partial_request = !self.input.is_empty() || bytes_min > 1;
        let is_allowed = state.bytes + bytes_min <= TOTAL_MAX_BYTES
            && self.skipped.is_none()
            && !self.service.memory.is_short();
        if !is_allowed || !(has_partial_request || self.has_filled_input || state.bytes > 0) {
            return false;
        }
        if !self.try_make_room(bytes_min, 2 * state.bytes) {
            return false;
        }
        let before = self.input.len();
        let reading = self.socket.read(&mut self.input);
        let result = if has_partial_request && state.bytes >= BUFFER_KEEP_BYTES {
            let until = *state.wait_until.get_or_insert_with(|| tokio::time::Instant::now() + WAIT_MAX);
            tokio::time::timeout_at(until, reading).await.ok()
        } else {
            reading.now_or_never()
        };
        if matches!(result, Some(Err(_))) {
            self.socket.end_input();
        }
        let count = self.input.len() - before;
        state.bytes += count;
        self.count_read(count);
        count > 0
    }

    /// Waits for more input while a batch is in flight. Returns its size, which is 0 if there is no memory
    /// for it or the stream has ended. The future is cancel safe.
    pub(super) async fn read_beside_batch(&mut self, bytes_min: usize) -> usize {
        if self.service.memory.is_short() || !self.try_make_room(bytes_min, 0) {
            return 0;
        }
        // A read from the backlog may yield after it has appended the bytes.
        let read = tokio::task::unconstrained(self.socket.read(&mut self.input)).await;
        let count = read.inspect_err(|_| self.socket.end_input()).unwrap_or(0);
        self.has_filled_input = self.input.len() == self.input.capacity();
        self.count_read(count);
        count
    }

    /// Grows the input by about `wanted` bytes unless `bytes_min` fit. Returns false if no memory is free.
    fn try_make_room(&mut self, bytes_min: usize, wanted: usize) -> bool {
        if self.input.capacity() - self.input.len() < bytes_min.max(1) {
            let wanted = wanted.max(bytes_min).clamp(BUFFER_KEEP_BYTES, READ_AHEAD_MAX_BYTES);
            if !self.share.try_take(wanted * INPUT_COPIES) {
                return false;
            }
            self.input.reserve(wanted);
        }
        true
    }
}
