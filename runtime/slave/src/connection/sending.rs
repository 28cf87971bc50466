//! Sends replies without a deadlock when the client reads only after it has sent its whole pipeline.
//!
//! While such a client does not read, the connection keeps receiving its requests into the backlog. It
//! executes more of them only while the queued requests are larger than the unsent replies. So reads, whose
//! replies are large, mostly wait unexecuted, and writes, whose replies are small, are mostly executed. The
//! backlog thus stays below about twice the pipeline's requests or twice its replies, whichever is smaller.
//!
//! When the backlog is full and the client still does not read, the rest of the pipeline is skipped. The
//! client gets the replies to all executed requests, then errors, and the connection is closed.
//!
//! In a restart, a connection does not wait for its client. Its replies move to the backlog, and the next
//! program sends them.

use std::future::poll_fn;
use std::io;
use std::task::Poll;
use std::time::Duration;

use bytes::BytesMut;

use super::backlog::{CHUNK_BYTES, UNCOUNTED_BYTES};
use super::{BUFFER_KEEP_BYTES, Connection, INPUT_COPIES, READ_BYTES};
use crate::protocol::Protocol;
use crate::statistics::add;
use crate::timeouts::WaitReason;

/// If no reply byte can be sent for this long, the client counts as not reading, and the connection starts to
/// receive its requests into the backlog. A client that reads steadily gets no backlog. TCP flow control
/// slows it down instead, which costs no memory.
const STALL_DELAY: Duration = Duration::from_millis(20);
/// How long a client with a full backlog may take to start reading. After that, the rest of its pipeline is
/// skipped.
const FULL_TIMEOUT: Duration = Duration::from_secs(3);
/// While replies are unsent, `client_stall_timeout_ms` starts over each time this many bytes have been sent
/// to the client or received into its backlog. A slower client times out.
const PROGRESS_BYTES: usize = 1024 * 1024;
/// The number of errors for skipped requests that one write sends.
const ERRORS_PER_WRITE: usize = 32;

enum Event {
    Sent(usize),
    Received(usize),
    TimedOut,
    /// The pair has stopped, and nothing can be sent now.
    Ending,
}

impl<P: Protocol> Connection<'_, P> {
    /// Sends the replies and releases their memory. If the client is not reading, it may move them to the
    /// backlog instead. It does so only if the backlog also holds requests, so that the connection never
    /// waits for new input while it has unsent replies.
    pub(super) async fn write(&mut self) {
        self.send(true, true).await;
    }

    /// Like [`Self::write`], but waits until all replies are sent, including those in the backlog, or are
    /// kept for the next program.
    pub(super) async fn flush(&mut self) {
        self.send(false, true).await;
    }

    /// Sends the remaining replies and errors, and ends the stream.
    pub(super) async fn close(&mut self) -> io::Result<()> {
        self.send(false, false).await;
        while let Some(unanswered @ 1..) = self.skipped.filter(|_| !self.socket.is_broken()) {
            let count = unanswered.min(ERRORS_PER_WRITE);
            (0..count).for_each(|_| self.protocol.write_skipped(&mut self.output));
            self.skipped = Some(unanswered - count);
            self.send(false, false).await;
        }
        self.socket.shutdown().await?;
        if self.skipped.is_some() {
            // Closing with unread input would reset the connection and could destroy the errors in transit.
            self.input = BytesMut::with_capacity(READ_BYTES);
            while self.socket.read(&mut self.input).await? > 0 {
                self.input.clear();
            }
        } else if self.wait_state.is_ending() {
            self.note(WaitReason::Taking);
            self.socket.until_delivered().await?;
        }
        Ok(())
    }

    async fn send(&mut self, may_queue: bool, mut may_hand_over: bool) {
        let mut progress_bytes = 0;
        while self.socket.has_unsent(&self.output) {
            self.note(WaitReason::Taking);
            if may_queue && self.queue_output() {
                break;
            }
            match self.next_event(may_hand_over).await {
                Event::Sent(count) => {
                    add(&self.service.traffic.counters.bytes_written, count as u64);
                    add(&self.protocol.meter().totals.bytes_written, count as u64);
                    progress_bytes += count;
                }
                Event::Received(_) if self.skipped.is_some() => self.skip_requests().await,
                Event::Received(count) => progress_bytes += count,
                Event::TimedOut if self.socket.is_stalled => {
                    tracing::warn!(
                        listen = self.service.listen,
                        "pipeline too long: the client reads no replies and its backlog is full"
                    );
                    self.skip_requests().await;
                }
                Event::TimedOut => self.socket.is_stalled = true,
                Event::Ending => {
                    if self.keep_output_for_restart() {
                        break;
                    }
                    may_hand_over = false;
                }
            }
            if progress_bytes >= PROGRESS_BYTES {
                progress_bytes = 0;
                self.note(WaitReason::NotWaiting);
            }
        }
        self.socket.backlog.release();
        let input_bytes = self.input.capacity() + self.later_bytes;
        let is_large = input_bytes > BUFFER_KEEP_BYTES;
        self.share.settle(if is_large { input_bytes * INPUT_COPIES } else { 0 });
    }

    /// Moves the output to the backlog if the client is not reading and its waiting requests are larger than
    /// the unsent replies. Returns whether it did.
    fn queue_output(&mut self) -> bool {
        if !self.socket.is_stalled || self.socket.is_broken() {
            return false;
        }
        let (backlog, bytes) = (&mut self.socket.backlog, self.output.len());
        // After queueing, the connection executes more requests, which restarts `client_stall_timeout_ms`.
        // Require a whole extra chunk of requests, so that a client cannot avoid that timeout by sending
        // single bytes.
        let should_queue = backlog.requests.len() > backlog.replies.len() + bytes + CHUNK_BYTES
            && backlog.reserve(&self.service.memory, bytes);
        if should_queue {
            self.output.drain(|bytes| backlog.replies.push(bytes));
        }
        should_queue
    }

    /// Moves the output to the backlog if the next program can send it. Returns whether it did.
    fn keep_output_for_restart(&mut self) -> bool {
        let is_kept = self.service.handover.is_under_way()
            && self.skipped.is_none()
            && self.socket.backlog.reserve(&self.service.memory, self.output.len());
        if is_kept {
            let backlog = &mut self.socket.backlog;
            self.output.drain(|bytes| backlog.replies.push(bytes));
            self.note(WaitReason::NotWaiting);
        }
        is_kept
    }

    /// Waits until bytes are sent or, if the client is not reading, received. It times out after
    /// `STALL_DELAY` if the client has counted as reading so far, and after `FULL_TIMEOUT` if the backlog is
    /// full. With `may_hand_over`, it also ends when the pair stops.
    async fn next_event(&mut self, may_hand_over: bool) -> Event {
        let (socket, is_skipping) = (&mut self.socket, self.skipped.is_some());
        let may_receive = !socket.has_ended() && self.protocol.admission().is_admitted();
        // The first read is small, so that a client without further requests needs no reservation.
        let bytes =
            if socket.backlog.requests.is_empty() && !is_skipping { UNCOUNTED_BYTES } else { CHUNK_BYTES };
        let (receives, timeout) = match (may_receive, is_skipping, socket.is_stalled) {
            (false, _, _) => (false, None),
            (true, true, _) => (true, None),
            (true, false, false) => (false, Some(STALL_DELAY)),
            (true, false, true) if socket.backlog.reserve(&self.service.memory, bytes) => (true, None),
            (true, false, true) => (false, Some(FULL_TIMEOUT)),
        };
        let mut event = poll_fn(|context| {
            // While requests are being skipped, receive before sending. All skipped requests must be counted
            // before the last error is sent.
            if !is_skipping && let Poll::Ready(count) = socket.poll_send(context, &mut self.output) {
                return Poll::Ready(Event::Sent(count));
            }
            if receives && let Poll::Ready(count) = socket.poll_read_ahead(context, bytes) {
                return Poll::Ready(Event::Received(count));
            }
            if is_skipping {
                socket.poll_send(context, &mut self.output).map(Event::Sent)
            } else if may_hand_over && self.wait_state.watch_ending(context) {
                Poll::Ready(Event::Ending)
            } else {
                Poll::Pending
            }
        });
        // Most writes succeed at once, and need no timer.
        if let Poll::Ready(event) = futures::poll!(&mut event) {
            return event;
        }
        match timeout {
            Some(timeout) => tokio::time::timeout(timeout, event).await.unwrap_or(Event::TimedOut),
            None => event.await,
        }
    }

    /// Discards all received requests, and counts the errors that the client gets for them.
    async fn skip_requests(&mut self) {
        let mut count = self.protocol.skip(&mut self.input);
        while !self.socket.backlog.requests.is_empty() {
            let requests = &mut self.socket.backlog.requests;
            let chunk_bytes = requests.front().len();
            self.input.extend_from_slice(requests.front());
            requests.advance(chunk_bytes);
            self.count_read(chunk_bytes);
            count += self.protocol.skip(&mut self.input);
            tokio::task::coop::consume_budget().await;
        }
        self.socket.backlog.release();
        *self.skipped.get_or_insert(0) += count;
    }
}
