//! Saves a connection for the slave's next program, and restores it there.
//!
//! A connection that cannot continue, such as one with TLS, is saved as *closing* if its client has not yet
//! received everything. Its last replies are encrypted in advance, so the next program needs no TLS keys.

use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::task::Poll;

use bytes::Bytes;

use super::backlog::{CHUNK_BYTES, Queue};
use super::socket::{ClientStream, Socket};
use super::{Connection, Served};
use crate::handover::{Handover, SavedBytes, SavedConnection};
use crate::output::Output;
use crate::protocol::Protocol;
use crate::timeouts::WaitState;

fn move_bytes(queue: &mut Queue, bytes: &mut Vec<u8>) {
    while !queue.is_empty() {
        let count = queue.front().len();
        bytes.extend_from_slice(queue.front());
        queue.advance(count);
    }
}

fn take_replies(socket: &mut Socket, output: &mut Output) -> Vec<u8> {
    let mut replies = Vec::new();
    move_bytes(&mut socket.backlog.replies, &mut replies);
    output.drain(|bytes| replies.extend_from_slice(bytes));
    replies
}

/// Completes when the connection's pair has stopped for a restart.
pub(super) async fn until_restart(wait_state: &WaitState, handover: &Handover) {
    poll_fn(|context| {
        let is_restart = wait_state.watch_ending(context) && handover.is_under_way();
        if is_restart { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
}

/// Saves a connection that only has to deliver its last replies.
pub(super) fn save_closing(socket: &mut Socket, output: &mut Output) -> Served {
    let Some(descriptor) = socket.duplicate() else { return Ok(None) };
    let replies = take_replies(socket, output);
    Ok(Some(Box::new(SavedConnection {
        socket: Some(descriptor),
        input: SavedBytes(Bytes::new()),
        output: SavedBytes(socket.last_bytes(replies)?.into()),
        protocol: serde_json::Value::Null,
        is_closing: true,
    })))
}

/// Sends the last bytes of a closing connection, and closes it. In another restart, it saves the rest again.
pub(crate) async fn finish_closing(
    stream: ClientStream,
    last_bytes: Bytes,
    wait_state: Arc<WaitState>,
    handover: Arc<Handover>,
) -> Option<Box<SavedConnection>> {
    let (mut socket, mut output) = (Socket::new(stream), Output::default());
    output.put_value(last_bytes);
    let delivering = async {
        while socket.has_unsent(&output) {
            // Input is discarded, because a client may read only after it has sent its whole pipeline.
            poll_fn(|context| match socket.poll_send(context, &mut output) {
                Poll::Pending if !socket.has_ended() => socket.poll_read_ahead(context, CHUNK_BYTES),
                sent => sent,
            })
            .await;
            socket.backlog.requests = Queue::default();
        }
        socket.shutdown().await?;
        socket.until_delivered().await
    };
    tokio::select! {
        biased;
        _ = delivering => None,
        () = until_restart(&wait_state, &handover) => save_closing(&mut socket, &mut output).ok().flatten(),
    }
}

impl<P: Protocol> Connection<'_, P> {
    /// Takes the connection's state if the slave is restarting. Returns `None` and changes nothing if the
    /// connection must be closed instead.
    pub(super) fn save(&mut self) -> Option<SavedConnection> {
        let can_continue = self.skipped.is_none() && !self.socket.is_broken() && self.socket.is_plain();
        if !self.service.handover.is_under_way() || !can_continue {
            return None;
        }
        let socket = self.socket.duplicate()?;
        let (mut input, protocol) = self.protocol.save()?;
        input.extend_from_slice(&self.input);
        move_bytes(&mut self.socket.backlog.requests, &mut input);
        let output = take_replies(&mut self.socket, &mut self.output);
        let (input, output) = (SavedBytes(input.into()), SavedBytes(output.into()));
        Some(SavedConnection { socket: Some(socket), input, output, protocol, is_closing: false })
    }

    /// Restores the state on a new connection, and sends the saved replies.
    pub(super) async fn restore(&mut self, saved: SavedConnection) -> io::Result<()> {
        self.protocol.restore(saved.protocol).await.map_err(io::Error::other)?;
        self.input.extend_from_slice(&saved.input.0);
        self.output.put_value(saved.output.0);
        // The input is in memory already, so a shortage is no reason to refuse it.
        self.has_room_for(self.input.len()).await;
        self.flush().await;
        Ok(())
    }
}
