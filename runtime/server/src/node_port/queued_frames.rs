//! Queues the Raft messages that arrive before the rollback check lets this server participate in Raft
//! ([`crate::rollback_check`]). They keep their order, so to their sender this server only looks like one
//! with a slow disk.

use dkc_cluster::wire::Frame;
use dkc_raft::inbound::messages;

/// The limit on queued messages per connection. The server closes the connection if more messages than this,
/// or more bytes than `QUEUED_MAX_BYTES`, are queued.
const QUEUED_MAX: usize = 1_024;
const QUEUED_MAX_BYTES: usize = 64 * 1024 * 1024;

#[derive(Default)]
pub(crate) struct QueuedFrames {
    frames: Vec<Frame>,
    bytes: usize,
}

impl QueuedFrames {
    pub(crate) fn is_empty(&self) -> bool {
        self.frames.is_empty()
    }

    /// Returns the frames that can be handled now. If `takes_part` is true, the rollback check has passed,
    /// and these are the queued frames followed by `batch`. Otherwise the Raft messages are queued and the
    /// other frames are returned.
    pub(crate) fn pass(&mut self, batch: Vec<Frame>, takes_part: bool) -> Vec<Frame> {
        if takes_part && self.is_empty() {
            return batch;
        }
        if takes_part {
            self.bytes = 0;
            return std::mem::take(&mut self.frames).into_iter().chain(batch).collect();
        }
        let (held, others): (Vec<Frame>, _) =
            batch.into_iter().partition(|frame| messages::is_raft_message(frame.kind));
        self.bytes += held.iter().map(|frame| frame.body.len()).sum::<usize>();
        self.frames.extend(held);
        others
    }

    pub(crate) fn is_full(&self) -> bool {
        self.frames.len() > QUEUED_MAX || self.bytes > QUEUED_MAX_BYTES
    }
}

#[cfg(test)]
mod tests {
    use dkc_base::ids::GroupId;
    use dkc_cluster::wire::Kind;

    use super::*;

    fn frame(kind: Kind, id: u64) -> Frame {
        Frame { kind, id, group: GroupId::META, body: bytes::Bytes::new() }
    }

    fn ids(frames: Vec<Frame>) -> Vec<u64> {
        frames.into_iter().map(|frame| frame.id).collect()
    }

    #[test]
    fn only_raft_messages_are_queued_and_they_keep_their_order() {
        let mut held = QueuedFrames::default();
        let batch = vec![frame(Kind::RaftAppend, 1), frame(Kind::PeerControl, 2), frame(Kind::RaftVote, 3)];
        assert_eq!(ids(held.pass(batch, false)), [2]);
        assert_eq!(ids(held.pass(vec![frame(Kind::RaftTransfer, 4)], false)), [0; 0]);
        assert_eq!(ids(held.pass(vec![frame(Kind::RaftAppend, 5)], true)), [1, 3, 4, 5]);
        assert_eq!(ids(held.pass(vec![frame(Kind::RaftAppend, 6)], true)), [6]);
    }

    #[test]
    fn the_frame_queue_is_bounded() {
        let mut held = QueuedFrames::default();
        for id in 0..QUEUED_MAX as u64 {
            held.pass(vec![frame(Kind::RaftAppend, id)], false);
        }
        assert!(!held.is_full());
        held.pass(vec![frame(Kind::RaftAppend, 0)], false);
        assert!(held.is_full());
    }
}
