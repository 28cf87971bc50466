//! Takes snapshots of single tablets. An export uses one to read a large collection while applications change
//! it, and a standby uses them to copy its primary. The tablet's leader keeps the snapshot, and other servers
//! read it through peer messages.
//!
//! Unlike a consistent snapshot of the whole cluster, this snapshot pauses no writes and can exist during a
//! backup.
//!
//! *Invariant:* a server keeps at most `KEPT_MAX` snapshots, and drops those that are idle for `IDLE_MAX`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use dkc_base::ids::{NodeId, TabletId};
use dkc_cluster::ring::{RingMap, SlotId, slot_of};
use dkc_cluster::wire::PeerMessage;
use dkc_kv::codec::{decode_command, decode_reply, encode_command, encode_reply};
use dkc_kv::{Command, Key, Read, Reply};
use dkc_platform::{blocking, random};
use dkc_raft::Transport;
use dkc_raft::read::consistent_snapshot::FrozenTabletReader;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::state::replicas::Replicas;

/// The step that takes a snapshot. Its arguments are a tablet and a slot that the tablet must contain.
const TAKE: u8 = 1;
/// The step that reads from a snapshot. Its argument is an encoded read command.
const READ: u8 = 2;
const RELEASE: u8 = 3;

/// The limit on single-tablet snapshots per server. At the limit, a new snapshot replaces the least recently
/// used one.
const KEPT_MAX: usize = 32;
const IDLE_MAX: Duration = Duration::from_secs(120);
/// Timeout for connecting, and for taking or releasing a snapshot.
const SHORT_STEP_TIMEOUT: Duration = Duration::from_secs(4);
const READ_TIMEOUT: Duration = Duration::from_secs(20);

/// Identifies a single-tablet snapshot by the server that keeps it and its number there.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SnapshotId {
    pub node: NodeId,
    pub number: u64,
}

/// A snapshot that this server keeps, and its tablet.
pub(crate) type LocalSnapshot = (TabletId, Arc<FrozenTabletReader>);

pub struct Snapshots {
    replicas: Arc<Replicas>,
    transport: Arc<Transport>,
    /// The snapshots by number, each with the time of its last use.
    kept: Mutex<BTreeMap<u64, (LocalSnapshot, Instant)>>,
}

impl Snapshots {
    pub fn new(replicas: Arc<Replicas>, transport: Arc<Transport>) -> Snapshots {
        Snapshots { replicas, transport, kept: Mutex::default() }
    }

    /// Takes a snapshot of the key's tablet on its leader, which it finds by asking each voter in turn.
    /// Returns `None` if no leader is reachable, during a split, or before `ring` shows the split.
    pub async fn take(&self, ring: &RingMap, key: &Key) -> Option<SnapshotId> {
        self.take_slot(ring, slot_of(&key.namespace, &key.bytes)).await
    }

    /// Like [`Self::take`], for the tablet that has this slot.
    pub(crate) async fn take_slot(&self, ring: &RingMap, slot: SlotId) -> Option<SnapshotId> {
        let place = ring.place_of_slot(slot);
        let arguments = [place.tablet.0.to_be_bytes(), slot.0.to_be_bytes()].concat();
        let mut voters = place.voters.clone();
        // A host that is down costs a timeout, which is longer than the pause of a layout change.
        voters.sort_by_cached_key(|node| (!self.is_answering(*node), *node != place.preferred_leader));
        for node in voters {
            let id = SnapshotId { node, number: random::unique_u64() };
            if self.send_step(id, TAKE, &arguments).await.is_some() {
                return Some(id);
            }
        }
        None
    }

    fn is_answering(&self, node: NodeId) -> bool {
        node == self.replicas.node() || self.transport.link(node).and_then(|link| link.answering()).is_some()
    }

    /// Executes a read on the snapshot. Returns `None` if the snapshot is gone, the read fails, or the server
    /// that keeps the snapshot does not answer.
    pub async fn read(&self, id: SnapshotId, read: Read) -> Option<Reply> {
        let mut arguments = BytesMut::new();
        encode_command(&Command::Read(read), &mut arguments);
        decode_reply(&self.send_step(id, READ, &arguments).await?).ok()
    }

    /// Asks the server to drop the snapshot. A failure is harmless, because idle snapshots are dropped
    /// anyway.
    pub async fn release(&self, id: SnapshotId) {
        self.send_step(id, RELEASE, &[]).await;
    }

    /// Returns a snapshot that this server keeps, and restarts its idle timeout.
    pub fn local(&self, number: u64) -> Option<LocalSnapshot> {
        let mut kept = self.kept.lock();
        let (snapshot, used_at) = kept.get_mut(&number)?;
        *used_at = Instant::now();
        Some(snapshot.clone())
    }

    /// Drops a snapshot that this server keeps. Returns `None` if it is gone already.
    pub(crate) fn drop_local(&self, number: u64) -> Option<()> {
        self.kept.lock().remove(&number).map(drop)
    }

    pub(crate) fn drop_idle(&self) {
        self.kept.lock().retain(|_, (_, used_at)| used_at.elapsed() <= IDLE_MAX);
    }

    async fn send_step(&self, id: SnapshotId, step: u8, arguments: &[u8]) -> Option<Bytes> {
        let body: Bytes =
            [PeerMessage::KeySnapshot.tag(), &[step], &id.number.to_be_bytes(), arguments].concat().into();
        let answer = if id.node == self.replicas.node() {
            self.answer(&body).await?
        } else {
            match step {
                READ => self.transport.transfer_control(id.node, body, READ_TIMEOUT).await.ok()?,
                _ => self.transport.ask_control(id.node, body, SHORT_STEP_TIMEOUT).await.ok()?,
            }
        };
        answer
            .starts_with(PeerMessage::KeySnapshot.tag())
            .then(|| answer.slice(PeerMessage::KeySnapshot.tag().len()..))
    }

    /// Answers a request to take, read or release a single-tablet snapshot. Returns `None` for other
    /// messages, and an empty answer if the step failed.
    pub async fn answer(&self, body: &[u8]) -> Option<Bytes> {
        let (step, rest) = body.strip_prefix(PeerMessage::KeySnapshot.tag())?.split_first()?;
        let (number, arguments) = rest.split_first_chunk()?;
        let number = u64::from_be_bytes(*number);
        let mut answer = BytesMut::new();
        answer.put_slice(PeerMessage::KeySnapshot.tag());
        let done = match *step {
            TAKE => self.take_local(number, arguments).await,
            READ => self.read_local(number, arguments).map(|reply| encode_reply(&reply, &mut answer)),
            RELEASE => self.drop_local(number),
            _ => None,
        };
        Some(done.map_or_else(Bytes::new, |()| answer.freeze()))
    }

    async fn take_local(&self, number: u64, arguments: &[u8]) -> Option<()> {
        let ([tablet, slot], []) = arguments.as_chunks() else { return None };
        let tablet = TabletId(u16::from_be_bytes(*tablet));
        let group = self.replicas.get(tablet.group())?;
        let snapshot = group.snapshot_if_leader().await.ok()??;
        // A split may have moved the slot to another tablet before the requesting server's ring map shows it.
        if !snapshot.slots().contains(&SlotId(u16::from_be_bytes(*slot))) {
            return None;
        }
        let open = Arc::new(blocking::in_place(|| snapshot.open()).ok()?);
        let mut kept = self.kept.lock();
        if kept.len() >= KEPT_MAX {
            let oldest = *kept.iter().min_by_key(|(_, (_, used_at))| *used_at)?.0;
            kept.remove(&oldest);
        }
        kept.insert(number, ((tablet, open), Instant::now()));
        Some(())
    }

    fn read_local(&self, number: u64, arguments: &[u8]) -> Option<Reply> {
        let Command::Read(read) = decode_command(&Bytes::copy_from_slice(arguments)).ok()? else {
            return None;
        };
        let (_, open) = self.local(number)?;
        blocking::in_place(|| open.read(&read)).ok()
    }
}
