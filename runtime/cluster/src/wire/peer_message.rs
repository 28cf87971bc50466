//! Lists the requests that nodes exchange outside Raft, in frames of the kind `PeerControl`. The body is a
//! tag and a payload, whose layout belongs to the component that sends the request.
//!
//! *Invariant:* a tag never changes, and none is the beginning of another.

use bytes::Bytes;

macro_rules! peer_messages {
    ($($(#[$doc:meta])+ $name:ident = $tag:literal,)+) => {
        /// The kind of a request between nodes.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum PeerMessage {
            $($(#[$doc])+ $name,)+
        }

        impl PeerMessage {
            const ALL: &[PeerMessage] = &[$(PeerMessage::$name,)+];

            /// Returns the bytes with which the body begins.
            pub const fn tag(self) -> &'static [u8] {
                match self {
                    $(PeerMessage::$name => concat!("\x01", $tag).as_bytes(),)+
                }
            }
        }
    };
}

peer_messages! {
    /// A slave asks for the servers' time. The reply is the Unix time in milliseconds as a u64, or is empty
    /// while the server has not compared clocks.
    AgreedTime = "agreed-time",
    /// Asks for the receiver's own time. The reply is the tag and the Unix time in milliseconds (u64).
    Time = "time",
    /// Compares, inspects or rebuilds a replica. The payload is JSON.
    Replica = "replica",
    /// Asks the receiver to send `Identify` to the sender's registered address, and to pass on the reply.
    CallBack = "call-back",
    /// Asks for the random id of the receiver's process.
    Identify = "identify",
    /// Reports the sender's runs and the ends of its logs, so that it can detect a rolled-back disk.
    Runs = "runs",
    /// A step of a consistent snapshot, and the snapshot's id. The reply has the same tag.
    Cut = "cut",
    /// A step, the id of a snapshot of keys, and the step's arguments. A successful reply has the same tag.
    KeySnapshot = "key-snapshot",
    /// Asks whether the receiver also finds the leave abandoned.
    IsLeaveAbandoned = "is-leave-abandoned",
    /// Asks the receiver to initialise the meta group if it is one of its voters.
    BeginMeta = "begin-meta",
    /// Lists identities and access ids for the receiver to refuse.
    Barred = "barred",
    /// Asks for gossip. The reply is the tag and a summary. A server whose peer set lacks some servers sends
    /// only the tag, because it cannot report on all.
    Gossip = "seen",
    /// Asks a follower to hibernate.
    Hibernate = "rest",
    /// The heartbeat of a leader for all its hibernating groups.
    Beat = "beat",
    /// A packed request about the change feed. The reply has the same tag.
    Feed = "feed",
    /// Asks for a [`RollCallAnswer`](crate::control::RollCallAnswer) in JSON.
    RollCall = "roll-call",
    /// Announces that the server with this node id (u64) declines leadership.
    Stopping = "stopping",
    /// Announces that the disk of the server with this node id is full. That server also sends `Stopping`,
    /// although it keeps running.
    DiskFull = "full",
    /// Announces that the disk of the server with this node id has room again.
    DiskHasRoom = "roomy",
    /// Asks to which servers the receiver is connected. The reply is the tag and their node ids (u64).
    Connected = "connected",
    /// Reports a node id (u64) and that server's operations per second (u64).
    Load = "load",
    /// A coordinator of 0.5.0 asks for a pause of the writes.
    Pause = "pause",
}

impl PeerMessage {
    /// Splits a body into its kind and its payload. Returns `None` for a request of a later release.
    pub fn of(body: &[u8]) -> Option<(PeerMessage, &[u8])> {
        PeerMessage::ALL.iter().find_map(|kind| Some((*kind, body.strip_prefix(kind.tag())?)))
    }

    /// Returns the body with this payload.
    pub fn with(self, payload: &[u8]) -> Bytes {
        [self.tag(), payload].concat().into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tags_never_change_and_each_has_one_meaning() {
        let tags: Vec<&[u8]> = PeerMessage::ALL.iter().map(|kind| kind.tag()).collect();
        let want = "|agreed-time|time|replica|call-back|identify|runs|cut|key-snapshot|is-leave-abandoned\
                    |begin-meta|barred|seen|rest|beat|feed|roll-call|stopping|full|roomy|connected|load|pause";
        assert_eq!(tags.concat(), want.replace('|', "\x01").as_bytes());
        for kind in PeerMessage::ALL {
            assert_eq!(tags.iter().filter(|tag| tag.starts_with(kind.tag())).count(), 1, "{kind:?}");
            assert_eq!(PeerMessage::of(&kind.with(b"x")), Some((*kind, &b"x"[..])));
        }
        assert_eq!(PeerMessage::of(b"\x01later"), None);
    }
}
