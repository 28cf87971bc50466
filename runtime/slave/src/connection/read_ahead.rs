//! Reads the rest of a pipeline before its first writes are sent, so that all of them share one log entry.
//!
//! Single commands are not delayed: a connection reads ahead only if there is a sign of more input.

use std::time::Duration;

use futures::FutureExt;

use super::{BUFFER_KEEP_BYTES, COPIES, Connection, READ_AHEAD_MAX_BYTES};
use crate::protocol::Protocol;

/// The most bytes that one batch reads ahead.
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
    /// Reads more input for a batch that has writes, and returns whether any has arrived. It waits only in
    /// the middle of a long pipeline, for at most `WAIT_MAX` per batch. The next ordinary read notices the
    /// end of the stream.
    pub(super) async fn read_ahead(&mut self, ahead: &mut ReadAhead, bytes_min: usize) -> bool {
        let is_begun = !self.input.is_empty() || bytes_min > 1;
        let is_allowed = ahead.bytes + bytes_min <= TOTAL_MAX_BYTES
            && self.skipped.is_none()
            && !self.service.memory.is_short();
        if !is_allowed || !(is_begun || self.has_filled_input || ahead.bytes > 0) {
            return false;
        }
        if self.input.capacity() - self.input.len() < bytes_min.max(1) {
            let wanted = (2 * ahead.bytes).max(bytes_min).clamp(BUFFER_KEEP_BYTES, READ_AHEAD_MAX_BYTES);
            if !self.share.try_take(wanted * COPIES) {
                return false;
            }
            self.input.reserve(wanted);
        }
        let before = self.input.len();
        let reading = self.socket.read(&mut self.input);
        let result = if is_begun && ahead.bytes >= BUFFER_KEEP_BYTES {
            let until = *ahead.wait_until.get_or_insert_with(|| tokio::time::Instant::now() + WAIT_MAX);
            tokio::time::timeout_at(until, reading).await.ok()
        } else {
            reading.now_or_never()
        };
        if matches!(result, Some(Err(_))) {
            self.socket.end_input();
        }
        let count = self.input.len() - before;
        ahead.bytes += count;
        self.count_read(count);
        count > 0
    }
}
