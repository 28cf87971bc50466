//! Combines the stream to a client with its backlog. Bytes in the backlog always come first, in both
//! directions.

use std::future::poll_fn;
use std::io::{self, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::BytesMut;
use dkc_net::redis_client::Stream;
use dkc_platform::send_queue;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream, ReadBuf};
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::server::TlsStream;

use super::backlog::{Backlog, CHUNK_BYTES, Queue};
use crate::memory::Memory;
use crate::output::Output;

/// How long [`Socket::until_closed`] waits before it reads the rest of a long pipeline into the backlog. A
/// blocking command that succeeds within this time thus needs no backlog.
const BLOCKED_AFTER: Duration = Duration::from_millis(200);
/// How often [`Socket::until_delivered`] asks the kernel.
const DELIVERY_INTERVAL: Duration = Duration::from_millis(5);

/// A TCP, TLS or Unix stream. The box hides its type, so that the code of a connection is compiled only once.
pub(crate) type ClientStream = Box<dyn Transport>;

/// A stream to a client.
pub(crate) trait Transport: Stream {
    /// Returns the socket below the stream.
    fn socket(&self) -> Option<BorrowedFd<'_>> {
        None
    }

    /// Returns the state of the encryption, which no other program can continue.
    fn tls(&mut self) -> Option<&mut rustls::ServerConnection> {
        None
    }

    /// Returns whether replies would be lost if the connection were reset now.
    fn has_undelivered(&self) -> bool {
        false
    }
}

impl Transport for TcpStream {
    fn has_undelivered(&self) -> bool {
        send_queue::has_undelivered(self.as_fd())
    }

    fn socket(&self) -> Option<BorrowedFd<'_>> {
        Some(self.as_fd())
    }
}

impl Transport for UnixStream {
    fn socket(&self) -> Option<BorrowedFd<'_>> {
        Some(self.as_fd())
    }
}

impl Transport for TlsStream<TcpStream> {
    fn has_undelivered(&self) -> bool {
        self.get_ref().0.has_undelivered()
    }

    fn socket(&self) -> Option<BorrowedFd<'_>> {
        self.get_ref().0.socket()
    }

    fn tls(&mut self) -> Option<&mut rustls::ServerConnection> {
        Some(self.get_mut().1)
    }
}

impl Transport for DuplexStream {}

pub(super) struct Socket {
    stream: ClientStream,
    pub backlog: Backlog,
    /// The client has stopped reading. The next successful write resets this.
    pub is_stalled: bool,
    /// The last read has found input without waiting, so the client probably does not wait for its replies.
    pub was_input_waiting: bool,
    /// The stream was written to since its last flush, so the TLS layer may still hold unsent bytes.
    needs_flush: bool,
    /// The stream has no more input, but the backlog may.
    has_ended: bool,
    /// The error of the first failed write. All later replies are discarded.
    failure: Option<io::Error>,
}

impl Socket {
    pub(crate) fn new(stream: ClientStream) -> Socket {
        let backlog = Backlog::default();
        Socket {
            stream,
            backlog,
            is_stalled: false,
            was_input_waiting: false,
            needs_flush: false,
            has_ended: false,
            failure: None,
        }
    }

    /// Returns whether replies can no longer reach the client.
    pub(crate) fn is_broken(&self) -> bool {
        self.failure.is_some()
    }

    /// Returns whether another program can continue on the stream.
    pub(crate) fn is_plain(&mut self) -> bool {
        self.stream.tls().is_none()
    }

    /// Ends the stream without sending anything. Returns the bytes that must still be written to its socket,
    /// so that the client receives the `replies` and then the end.
    pub(crate) fn last_bytes(&mut self, replies: Vec<u8>) -> io::Result<Vec<u8>> {
        let Some(tls) = self.stream.tls() else { return Ok(replies) };
        tls.set_buffer_limit(None);
        tls.writer().write_all(&replies)?;
        drop(replies);
        tls.send_close_notify();
        let mut records = Vec::new();
        while tls.wants_write() {
            tls.write_tls(&mut records)?;
        }
        Ok(records)
    }

    /// Returns a descriptor that keeps the connection open after this value is dropped.
    pub(crate) fn duplicate(&self) -> Option<OwnedFd> {
        self.stream.socket()?.try_clone_to_owned().ok()
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// Stops all further reads from the stream. Called after a read has failed.
    pub(crate) fn end_input(&mut self) {
        self.has_ended = true;
    }

    /// Returns whether [`Self::poll_send`] has work to do.
    pub(crate) fn has_unsent(&self, output: &Output) -> bool {
        self.needs_flush || !output.is_empty() || !self.backlog.replies.is_empty()
    }

    /// Appends bytes to `input`, from the backlog if it has any, and otherwise from the stream. Returns their
    /// number, which is 0 at the end of the input.
    pub(crate) async fn read(&mut self, input: &mut BytesMut) -> io::Result<usize> {
        let queued = self.backlog.requests.front();
        if queued.is_empty() {
            if self.has_ended {
                return Ok(0);
            }
            let (mut reading, mut is_first_poll) = (pin!(self.stream.read_buf(input)), true);
            let read = poll_fn(|context| {
                let (read, is_first) = (reading.as_mut().poll(context), std::mem::take(&mut is_first_poll));
                read.map_ok(|count| (count, is_first))
            });
            let count;
            (count, self.was_input_waiting) = read.await?;
            return Ok(count);
        }
        let count = queued.len().min((input.capacity() - input.len()).max(1));
        input.extend_from_slice(&queued[..count]);
        self.backlog.requests.advance(count);
        self.backlog.release();
        // Reading the backlog never blocks, so yield explicitly to other tasks.
        tokio::task::coop::consume_budget().await;
        Ok(count)
    }

    /// Waits until the client disconnects, so that its blocking command can be cancelled. A disconnect shows
    /// only after all input has been read, so this reads into `input` until that holds `input_max_bytes`, and
    /// then into the backlog. If the backlog cannot grow, it stops reading and never completes.
    pub(crate) async fn until_closed(
        &mut self,
        input: &mut BytesMut,
        input_max_bytes: usize,
        memory: &Arc<Memory>,
    ) {
        while input.len() < input_max_bytes {
            input.reserve(1);
            if !matches!(self.read(input).await, Ok(1..)) {
                return;
            }
        }
        tokio::time::sleep(BLOCKED_AFTER).await;
        while !self.has_ended {
            if !self.backlog.reserve(memory, CHUNK_BYTES) {
                return std::future::pending().await;
            }
            poll_fn(|context| self.poll_read_ahead(context, CHUNK_BYTES)).await;
        }
    }

    /// Reads up to `bytes_max` into the backlog, and returns the number of bytes.
    pub(crate) fn poll_read_ahead(&mut self, context: &mut Context<'_>, bytes_max: usize) -> Poll<usize> {
        let mut buffer = [0; CHUNK_BYTES];
        let mut buffer = ReadBuf::new(&mut buffer[..bytes_max]);
        let result = ready!(Pin::new(&mut self.stream).poll_read(context, &mut buffer));
        self.has_ended = result.is_err() || buffer.filled().is_empty();
        self.backlog.requests.push(buffer.filled());
        Poll::Ready(buffer.filled().len())
    }

    /// Sends some of the replies, and returns the number of bytes. A failure discards all replies.
    pub(crate) fn poll_send(&mut self, context: &mut Context<'_>, output: &mut Output) -> Poll<usize> {
        if self.failure.is_none() {
            match ready!(self.poll_write(context, output)) {
                Ok(count) => {
                    self.is_stalled = false;
                    return Poll::Ready(count);
                }
                Err(error) => self.failure = Some(error),
            }
        }
        (*output, self.backlog.replies, self.needs_flush) = (Output::default(), Queue::default(), false);
        Poll::Ready(0)
    }

    fn poll_write(&mut self, context: &mut Context<'_>, output: &mut Output) -> Poll<io::Result<usize>> {
        let replies = &mut self.backlog.replies;
        let count = if !replies.is_empty() {
            let count = ready!(Pin::new(&mut self.stream).poll_write(context, replies.front()))?;
            replies.advance(count);
            self.backlog.release();
            count
        } else if !output.is_empty() {
            ready!(output.poll_write(context, &mut self.stream))?
        } else {
            ready!(Pin::new(&mut self.stream).poll_flush(context))?;
            self.needs_flush = false;
            return Poll::Ready(Ok(0));
        };
        self.needs_flush = true;
        Poll::Ready(if count == 0 { Err(io::ErrorKind::WriteZero.into()) } else { Ok(count) })
    }

    /// Discards input until the client's host has received all replies, or the client has closed its side.
    /// Unread input would make the kernel reset the closed connection and drop the rest of a reply.
    pub(crate) async fn until_delivered(&mut self) -> io::Result<()> {
        while !self.has_ended && self.stream.has_undelivered() {
            let mut discarded = BytesMut::with_capacity(CHUNK_BYTES);
            let reading = tokio::time::timeout(DELIVERY_INTERVAL, self.stream.read_buf(&mut discarded));
            if let Ok(count) = reading.await {
                self.has_ended = count? == 0;
            }
        }
        Ok(())
    }

    /// Ends the output. Returns the error of an earlier write, if there was one.
    pub(crate) async fn shutdown(&mut self) -> io::Result<()> {
        match self.failure.take() {
            Some(error) => Err(error),
            None => self.stream.shutdown().await,
        }
    }
}
