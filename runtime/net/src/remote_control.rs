//! Carries a backup node's control requests over the node port, in frames of the kind `PeerControl`.
//!
//! A request is one line of the control socket. A reply can exceed the limit of a frame, so it travels in
//! parts. Each part starts with a *ticket*, which the client sends back to get the next part.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::{Buf, Bytes};
use dkc_base::ids::GroupId;
use dkc_cluster::wire::Kind;

use crate::{Client, NetError};

/// The limit on the requests that a client has in flight on one connection.
pub const REQUESTS_MAX: usize = 16;
/// Most pages of a backup fit into one part.
const PART_BYTES: usize = 4 * 1024 * 1024;
/// The first byte of a request for the next part. No line of JSON starts with it.
const CONTINUE: u8 = 0;
/// The ticket of the last part.
const END: u64 = 0;

/// Sends a request and returns the whole reply. `patience` applies to each part.
pub async fn request(client: &Client, line: &[u8], patience: Duration) -> Result<Vec<u8>, NetError> {
    let (mut body, mut reply) = (line.to_vec(), Vec::new());
    loop {
        let mut part = client.transfer(Kind::PeerControl, GroupId::META, &body, patience).await?.body;
        if part.len() < size_of::<u64>() {
            return Err(NetError::Lost("the server no longer has the rest of its reply".into()));
        }
        let ticket = part.get_u64();
        reply.extend_from_slice(&part);
        if ticket == END {
            return Ok(reply);
        }
        body = [&[CONTINUE][..], &ticket.to_be_bytes()].concat();
    }
}

/// The unsent remainders of the replies on one connection.
#[derive(Default)]
pub struct Remainders {
    last_ticket: u64,
    by_ticket: BTreeMap<u64, Bytes>,
}

impl Remainders {
    /// Returns the first part of a reply and keeps the rest. It may drop the oldest remainder.
    pub fn first_part(&mut self, mut reply: Bytes) -> Vec<u8> {
        let part = reply.split_to(reply.len().min(PART_BYTES));
        let mut ticket = END;
        if !reply.is_empty() {
            self.last_ticket += 1;
            ticket = self.last_ticket;
            self.by_ticket.insert(ticket, reply);
            if self.by_ticket.len() > REQUESTS_MAX {
                self.by_ticket.pop_first();
            }
        }
        [&ticket.to_be_bytes()[..], &part[..]].concat()
    }

    /// Answers a request for the next part, and returns `None` for any other request. The answer to an
    /// unknown ticket is empty.
    pub fn next_part(&mut self, request: &[u8]) -> Option<Vec<u8>> {
        let ticket = u64::from_be_bytes(request.strip_prefix(&[CONTINUE])?.try_into().ok()?);
        Some(self.by_ticket.remove(&ticket).map(|rest| self.first_part(rest)).unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_newest_remainders_are_kept_and_each_is_sent_once() {
        let (mut remainders, reply) = (Remainders::default(), Bytes::from(vec![7_u8; PART_BYTES + 1]));
        let requests: Vec<Vec<u8>> = (0..=REQUESTS_MAX)
            .map(|_| [&[CONTINUE][..], &remainders.first_part(reply.clone())[..8]].concat())
            .collect();
        assert_eq!(remainders.next_part(&requests[0]), Some(Vec::new()));
        assert_eq!(remainders.next_part(&requests[1]), Some(vec![0, 0, 0, 0, 0, 0, 0, 0, 7]));
        assert_eq!(remainders.next_part(&requests[1]), Some(Vec::new()));
        assert_eq!(remainders.next_part(b"{}"), None);
    }
}
