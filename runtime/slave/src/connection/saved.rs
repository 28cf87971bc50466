//! Saves a plain connection for the slave's next program, and restores it there.

use std::io;

use super::Connection;
use super::backlog::Queue;
use crate::handover::{SavedBytes, SavedConnection};
use crate::protocol::Protocol;

fn move_bytes(queue: &mut Queue, bytes: &mut Vec<u8>) {
    while !queue.is_empty() {
        let count = queue.front().len();
        bytes.extend_from_slice(queue.front());
        queue.advance(count);
    }
}

impl<P: Protocol> Connection<'_, P> {
    /// Takes the connection's state if the slave is restarting. Returns `None` and changes nothing if the
    /// connection must be closed instead.
    pub(super) fn save(&mut self) -> Option<SavedConnection> {
        if !self.service.handover.is_under_way() || self.skipped.is_some() || self.socket.is_broken() {
            return None;
        }
        let socket = self.socket.duplicate()?;
        let (mut input, protocol) = self.protocol.save()?;
        input.extend_from_slice(&self.input);
        move_bytes(&mut self.socket.backlog.requests, &mut input);
        let mut output = Vec::new();
        move_bytes(&mut self.socket.backlog.replies, &mut output);
        self.output.drain(|bytes| output.extend_from_slice(bytes));
        let (input, output) = (SavedBytes(input.into()), SavedBytes(output.into()));
        Some(SavedConnection { socket: Some(socket), input, output, protocol })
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
