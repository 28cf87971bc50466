//! Takes consistent snapshots of the whole cluster for backups. The code calls such a snapshot a *cut*. The
//! leader of each tablet keeps its part while the backup reads it.
//!
//! The coordinating server first has all servers pause and drain their transactions across tablets. A tablet
//! with a commit record is not confirmed, so the result has only whole transactions (N5). Two rounds follow:
//!
//! 1. Every leader pauses the writes of its tablets and takes a snapshot of each.
//! 2. Every leader confirms that its snapshots are still current, and resumes the writes.
//!
//! If all tablets are confirmed, the result is the state of the cluster at a moment between the rounds. It
//! contains the writes that were acknowledged before that moment and none that began after it. If it contains
//! a write, it also contains every write that the same application had seen acknowledged.
//!
//! If a leader changed or a write pause expired, the coordinator tries again. Correctness depends only on the
//! second round, and the pauses only make success likely (`read/consistent_snapshot.rs` in `dkc-raft`). Each
//! attempt has its own id, so a late message from an earlier attempt cannot replace a confirmed snapshot.
//!
//! *Invariant:* a server keeps at most one consistent snapshot, and drops it after `IDLE_MAX` without a read
//! on any server. A backup reads one server after another, so the server that is being read tells the others.
//!
//! Two other designs were rejected. Selecting log entries by timestamp would be only as accurate as the
//! clocks. A barrier that the meta group coordinates would write to every tablet's log, whereas these rounds
//! only read.

pub(crate) mod snapshots;

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use dkc_base::ids::{NodeId, TabletId};
use dkc_base::ordering::Order;
use dkc_cluster::control::{SNAPSHOT_IN_USE, SnapshotPart};
use dkc_cluster::feed::{TabletPosition, feed_slots};
use dkc_cluster::ring::{RingMap, SLOTS};
use dkc_cluster::wire::PeerMessage;
use dkc_platform::concurrent::join_all;
use dkc_platform::retry::{Retry, backoff};
use dkc_platform::worker;
use dkc_raft::Transport;
use dkc_raft::read::consistent_snapshot::{FrozenTablet, FrozenTabletReader};
use parking_lot::Mutex;
use tokio::time::Instant;

use self::snapshots::Snapshots;
use crate::state::known_ring::KnownRing;
use crate::state::local_node::LocalNode;
use crate::state::replicas::Replicas;

/// How long the coordinating server waits for another server's reply in one round.
const ROUND_WAIT: Duration = Duration::from_secs(4);
/// The limit on attempts, including the first, to take one consistent snapshot. After that the request fails.
/// Retrying helps because attempts fail during elections and leadership transfers, which are short.
const ATTEMPTS_MAX: u32 = 10;
/// A backup reads this many tablets at once.
const OPEN_READERS_MAX: usize = 4;
/// The number of low bits in a snapshot id that count the attempts.
const ATTEMPT_BITS: u32 = 8;
const ATTEMPT_PAUSE: Duration = Duration::from_millis(300);
/// The wait for unfinished transactions doubles with each attempt, from the first to the second value.
const DRAIN_LIMITS: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(2));
/// A server refuses to take a snapshot for another backup if the current one was taken, or read on any
/// server, within this time. After that, a new snapshot replaces it.
const IN_USE_WINDOW: Duration = Duration::from_secs(20);
/// A consistent snapshot is dropped after this time without a read. Until then, an interrupted backup can be
/// resumed.
pub(crate) const IDLE_MAX: Duration = Duration::from_secs(600);
/// The interval at which a server drops idle snapshots and reports reads. Together with `ROUND_WAIT`, it must
/// be shorter than `IN_USE_WINDOW`.
const IDLE_POLL_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    /// Pause the writes of the tablets that this server leads, and take their snapshots.
    Take = 1,
    /// Resume the writes, and report the tablets that this server still leads and that have not changed since
    /// `Take`.
    Confirm = 2,
    /// Drop this server's part of the consistent snapshot.
    Drop = 3,
    /// Restart the idle timeout, because the backup is reading another server.
    Keep = 4,
    /// Pause the decisions of transactions until `Confirm`, and resolve the committed ones.
    Drain = 5,
}

#[derive(Debug, thiserror::Error)]
pub enum ConsistentSnapshotError {
    #[error("this server knows no ring map yet")]
    NoRing,
    #[error("no consistent snapshot of the cluster after {ATTEMPTS_MAX} attempts: {0}")]
    Failed(String),
    #[error("{SNAPSHOT_IN_USE}, or has just ended")]
    InUse,
    #[error(
        "this server no longer has that snapshot: it has restarted, or the snapshot was idle for {} minutes",
        IDLE_MAX.as_secs() / 60
    )]
    Gone,
    #[error("the state cannot be read: {0}")]
    Storage(#[from] dkc_storage::StorageError),
}

/// This server's part of a consistent snapshot.
struct LocalSnapshotPart {
    id: u64,
    tablets: BTreeMap<TabletId, Arc<FrozenTablet>>,
    /// The readers that were opened last, oldest first, so that the next page need not open its tablet again.
    open: Vec<(TabletId, Arc<FrozenTabletReader>)>,
    used_at: Instant,
    /// Whether this part was read since this server last sent [`Step::Keep`].
    was_read: bool,
}

/// Coordinates consistent snapshots, and keeps this server's part of the current one.
pub struct ConsistentSnapshots {
    local: Arc<LocalNode>,
    ring: Arc<KnownRing>,
    replicas: Arc<Replicas>,
    transport: Arc<Transport>,
    kept: Mutex<Option<LocalSnapshotPart>>,
    snapshots: Snapshots,
}

impl ConsistentSnapshots {
    pub fn new(
        local: Arc<LocalNode>,
        ring: Arc<KnownRing>,
        replicas: Arc<Replicas>,
        transport: Arc<Transport>,
    ) -> ConsistentSnapshots {
        let snapshots = Snapshots::new(replicas.clone(), transport.clone());
        ConsistentSnapshots { local, ring, replicas, transport, kept: Mutex::default(), snapshots }
    }

    /// Returns the snapshots of single tablets, from which exports and standbys read.
    pub fn snapshots(&self) -> &Snapshots {
        &self.snapshots
    }

    /// Takes a consistent snapshot of the cluster. Returns its id and the server that keeps each tablet. The
    /// id consists of `request`, a random number from the shell, and the number of the attempt.
    pub async fn take(&self, request: u64) -> Result<(u64, Vec<SnapshotPart>), ConsistentSnapshotError> {
        let (mut cause, mut retry) = (String::new(), Retry::times(ATTEMPTS_MAX, ATTEMPT_PAUSE));
        for attempt in 0..ATTEMPTS_MAX {
            let id = (request << ATTEMPT_BITS) | u64::from(attempt);
            let ring = self.ring.map().ok_or(ConsistentSnapshotError::NoRing)?;
            match self.try_take(&ring, id).await {
                Ok(parts) => return Ok((id, parts)),
                Err(SnapshotFailure::InUse) => {
                    // A server without a part of the other snapshot has accepted this one.
                    self.end(id).await;
                    return Err(ConsistentSnapshotError::InUse);
                }
                Err(SnapshotFailure::Failed(reason)) => cause = reason,
            }
            retry.pause().await;
        }
        self.end(request << ATTEMPT_BITS).await;
        Err(ConsistentSnapshotError::Failed(cause))
    }

    async fn try_take(&self, ring: &RingMap, id: u64) -> Result<Vec<SnapshotPart>, SnapshotFailure> {
        let drained = tokio::time::timeout(drain_limit(id), self.round(ring, Step::Drain, id)).await;
        // A server without a part of the other snapshot would pause its writes for nothing.
        if drained.iter().flatten().any(|(_, answer)| matches!(answer, Err(SnapshotFailure::InUse))) {
            return Err(SnapshotFailure::InUse);
        }
        let taken = self.round(ring, Step::Take, id).await;
        let mut parts: Vec<(SnapshotRange, NodeId)> = Vec::new();
        let mut failures = Vec::new();
        for (node, answer) in taken {
            match answer {
                Ok(tablets) => parts.extend(tablets.into_iter().map(|taken| (taken, node))),
                Err(SnapshotFailure::InUse) => return Err(SnapshotFailure::InUse),
                Err(SnapshotFailure::Failed(reason)) => failures.push(reason),
            }
        }
        let confirmed: Vec<(SnapshotRange, NodeId)> = self
            .round(ring, Step::Confirm, id)
            .await
            .into_iter()
            .flat_map(|(node, answer)| answer.unwrap_or_default().into_iter().map(move |taken| (taken, node)))
            .collect();
        parts.retain(|part| confirmed.contains(part));
        if let Some(slot) = first_bad_slot(&parts) {
            let reason = failures.first().cloned();
            let reason = reason
                .unwrap_or_else(|| "its leader is changing, it was written or split meanwhile, or a transaction is unfinished".into());
            return Err(SnapshotFailure::Failed(format!("the tablet of slot {slot}: {reason}")));
        }
        Ok(parts.into_iter().map(|(taken, node)| SnapshotPart { tablet: taken.tablet, node }).collect())
    }

    /// Asks all servers to drop the consistent snapshot `id`, including parts left by its other attempts.
    pub async fn end(&self, id: u64) {
        if let Some(ring) = self.ring.map() {
            self.round(&ring, Step::Drop, id).await;
        }
    }

    async fn round(
        &self,
        ring: &RingMap,
        step: Step,
        id: u64,
    ) -> Vec<(NodeId, Result<Vec<SnapshotRange>, SnapshotFailure>)> {
        let each = ring
            .nodes
            .iter()
            .map(|node| async move { (node.node_id, self.send_step(node.node_id, step, id).await) });
        join_all(each).await
    }

    async fn send_step(
        &self,
        node: NodeId,
        step: Step,
        id: u64,
    ) -> Result<Vec<SnapshotRange>, SnapshotFailure> {
        if node == self.local.id() {
            return self.run_step(step, id).await;
        }
        let body = encode(step, id);
        match self.transport.ask_control(node, body, ROUND_WAIT).await {
            Ok(answer) => decode_answer(&answer).unwrap_or_else(|| {
                Err(SnapshotFailure::Failed(format!("node {node} has a release that cannot be backed up")))
            }),
            Err(error) => Err(SnapshotFailure::Failed(format!("node {node}: {error}"))),
        }
    }

    /// Answers another server's request about a consistent snapshot or a single-tablet snapshot. Returns
    /// `None` for other messages.
    pub async fn answer(self: &Arc<ConsistentSnapshots>, body: &[u8]) -> Option<Bytes> {
        let Some((step, id)) = decode(body) else { return self.snapshots.answer(body).await };
        Some(encode_answer(&self.run_step(step, id).await))
    }

    async fn run_step(&self, step: Step, id: u64) -> Result<Vec<SnapshotRange>, SnapshotFailure> {
        match step {
            Step::Take => self.take_local(id).await,
            Step::Drain => {
                self.may_take(id)?;
                self.replicas.pause_decisions(id, drain_limit(id)).await;
                Ok(Vec::new())
            }
            Step::Confirm => {
                let confirmed = self.confirm_local(id).await;
                self.replicas.resume_decisions(id);
                Ok(confirmed)
            }
            Step::Drop => {
                self.replicas.resume_decisions(id);
                self.kept.lock().take_if(|kept| belong_to_same_request(kept.id, id));
                Ok(Vec::new())
            }
            Step::Keep => {
                if let Some(kept) = self.kept.lock().as_mut().filter(|kept| kept.id == id) {
                    kept.used_at = Instant::now();
                }
                Ok(Vec::new())
            }
        }
    }

    async fn take_local(&self, id: u64) -> Result<Vec<SnapshotRange>, SnapshotFailure> {
        self.may_take(id)?;
        let led: Vec<_> = self.replicas.tablets().into_iter().filter(|group| group.is_leader()).collect();
        let snapshots = led.iter().map(|group| async { (group.id, group.cut().await) });
        let mut tablets = BTreeMap::new();
        for (group, snapshot) in join_all(snapshots).await {
            match (group.tablet(), snapshot) {
                (Some(tablet), Ok(Some(snapshot))) => drop(tablets.insert(tablet, Arc::new(snapshot))),
                (_, Ok(_)) => {}
                (_, Err(error)) => return Err(SnapshotFailure::Failed(error.to_string())),
            }
        }
        let taken = tablets.iter().map(|(tablet, snapshot)| SnapshotRange::new(*tablet, snapshot)).collect();
        self.may_take(id)?;
        *self.kept.lock() = Some(LocalSnapshotPart {
            id,
            tablets,
            open: Vec::new(),
            used_at: Instant::now(),
            was_read: false,
        });
        Ok(taken)
    }

    fn may_take(&self, id: u64) -> Result<(), SnapshotFailure> {
        match &*self.kept.lock() {
            Some(kept) if belong_to_same_request(kept.id, id) && kept.id > id => {
                Err(SnapshotFailure::Failed("a later attempt has begun".into()))
            }
            Some(kept) if !belong_to_same_request(kept.id, id) && kept.used_at.elapsed() < IN_USE_WINDOW => {
                Err(SnapshotFailure::InUse)
            }
            _ => Ok(()),
        }
    }

    async fn confirm_local(&self, id: u64) -> Vec<SnapshotRange> {
        let tablets = match &*self.kept.lock() {
            Some(kept) if kept.id == id => kept.tablets.clone(),
            _ => return Vec::new(),
        };
        let each = tablets.into_iter().map(|(tablet, snapshot)| async move {
            let group = self.replicas.get(tablet.group())?;
            group.confirm_and_resume(&snapshot).await.then(|| SnapshotRange::new(tablet, &snapshot))
        });
        join_all(each).await.into_iter().flatten().collect()
    }

    /// Opens one tablet of the consistent snapshot `id` for reading, and restarts the idle timeout. Fails
    /// with `Gone` if this server does not keep that tablet of that snapshot.
    pub fn open(
        &self,
        id: u64,
        tablet: TabletId,
    ) -> Result<Arc<FrozenTabletReader>, ConsistentSnapshotError> {
        let snapshot = {
            let mut kept = self.kept.lock();
            let kept = kept.as_mut().filter(|kept| kept.id == id).ok_or(ConsistentSnapshotError::Gone)?;
            (kept.used_at, kept.was_read) = (Instant::now(), true);
            match kept.open.iter().find(|(open, _)| *open == tablet) {
                Some((_, snapshot)) => return Ok(snapshot.clone()),
                None => kept.tablets.get(&tablet).ok_or(ConsistentSnapshotError::Gone)?.clone(),
            }
        };
        let open = Arc::new(snapshot.open()?);
        if let Some(kept) = self.kept.lock().as_mut().filter(|kept| kept.id == id) {
            if kept.open.len() == OPEN_READERS_MAX {
                kept.open.remove(0);
            }
            kept.open.push((tablet, open.clone()));
        }
        Ok(open)
    }

    /// Returns the change feed position of each tablet in this server's part of the consistent snapshot `id`.
    /// The list is empty if this server does not keep that snapshot.
    pub fn positions(&self, id: u64) -> Vec<TabletPosition> {
        let position = |(tablet, snapshot): (&TabletId, &Arc<FrozenTablet>)| {
            let slots = feed_slots(&snapshot.slots());
            TabletPosition { tablet: *tablet, slots, index: snapshot.index() }
        };
        self.kept
            .lock()
            .iter()
            .filter(|kept| kept.id == id)
            .flat_map(|kept| &kept.tablets)
            .map(position)
            .collect()
    }

    /// Tells all servers to keep their parts, if this server's part was read since the last call.
    async fn report_reads(&self) {
        let read =
            self.kept.lock().as_mut().and_then(|kept| std::mem::take(&mut kept.was_read).then_some(kept.id));
        if let Some((id, ring)) = read.zip(self.ring.map()) {
            self.round(&ring, Step::Keep, id).await;
        }
    }

    /// Periodically drops consistent snapshots and single-tablet snapshots that are idle, and frees the
    /// change feed's buffer once no consumer needs it. Returns when the `ConsistentSnapshots` has been
    /// dropped.
    pub(crate) async fn keep_tidy(snapshots: Weak<ConsistentSnapshots>) {
        loop {
            worker::sleep(IDLE_POLL_INTERVAL).await;
            let Some(snapshots) = snapshots.upgrade() else { return };
            snapshots.report_reads().await;
            snapshots.kept.lock().take_if(|kept| kept.used_at.elapsed() > IDLE_MAX);
            snapshots.snapshots.drop_idle();
            snapshots.local.tuning().feed.stop_if_idle();
        }
    }
}

/// Returns how long the attempt with this id waits for transactions. Distant servers need later attempts.
fn drain_limit(id: u64) -> Duration {
    backoff(DRAIN_LIMITS.0, (id % (1 << ATTEMPT_BITS)) as u32, DRAIN_LIMITS.1)
}

fn belong_to_same_request(a: u64, b: u64) -> bool {
    a >> ATTEMPT_BITS == b >> ATTEMPT_BITS
}

/// A tablet and the slots that it had when its snapshot was taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct SnapshotRange {
    tablet: TabletId,
    first_slot: u16,
    last_slot: u16,
}

impl SnapshotRange {
    fn new(tablet: TabletId, snapshot: &FrozenTablet) -> SnapshotRange {
        let slots = snapshot.slots();
        SnapshotRange { tablet, first_slot: slots.start().0, last_slot: slots.end().0 }
    }
}

/// Returns the first slot that is covered by no tablet or by two. The ranges come from the tablets
/// themselves, because the ring map may not show a recent split yet.
fn first_bad_slot(parts: &[(SnapshotRange, NodeId)]) -> Option<u16> {
    let mut ranges: Vec<(u16, u16)> =
        parts.iter().map(|(taken, _)| (taken.first_slot, taken.last_slot)).collect();
    ranges.order();
    let mut next = 0;
    for (first, last) in ranges {
        if first != next || last < first {
            return Some(next.min(first));
        }
        next = last + 1;
    }
    (u32::from(next) != SLOTS).then_some(next)
}

/// The reason why an attempt to take a snapshot failed.
#[derive(Debug, Clone, PartialEq, Eq)]
enum SnapshotFailure {
    InUse,
    Failed(String),
}

fn encode(step: Step, id: u64) -> Bytes {
    let mut body = BytesMut::from(PeerMessage::Cut.tag());
    body.put_u8(step as u8);
    body.put_u64(id);
    body.freeze()
}

fn decode(body: &[u8]) -> Option<(Step, u64)> {
    let (step, id) = body.strip_prefix(PeerMessage::Cut.tag())?.split_first()?;
    let step = [Step::Take, Step::Confirm, Step::Drop, Step::Keep, Step::Drain]
        .into_iter()
        .find(|known| *known as u8 == *step)?;
    Some((step, u64::from_be_bytes(id.try_into().ok()?)))
}

/// Encodes a reply. Tag 0 is followed by six bytes for each tablet and its slots. Tag 1 means that another
/// snapshot is in use. Tag 2 is followed by an error message.
fn encode_answer(answer: &Result<Vec<SnapshotRange>, SnapshotFailure>) -> Bytes {
    let mut body = BytesMut::from(PeerMessage::Cut.tag());
    match answer {
        Ok(tablets) => {
            body.put_u8(0);
            for taken in tablets {
                [taken.tablet.0, taken.first_slot, taken.last_slot]
                    .into_iter()
                    .for_each(|number| body.put_u16(number));
            }
        }
        Err(SnapshotFailure::InUse) => body.put_u8(1),
        Err(SnapshotFailure::Failed(reason)) => {
            body.put_u8(2);
            body.put_slice(reason.as_bytes());
        }
    }
    body.freeze()
}

/// Decodes a reply. Returns `None` if it is invalid.
fn decode_answer(body: &[u8]) -> Option<Result<Vec<SnapshotRange>, SnapshotFailure>> {
    let (tag, rest) = body.strip_prefix(PeerMessage::Cut.tag())?.split_first()?;
    match tag {
        0 if rest.len() % 6 == 0 => {
            let number = |bytes: &[u8], at: usize| u16::from_be_bytes([bytes[at], bytes[at + 1]]);
            let taken = |six: &[u8; 6]| SnapshotRange {
                tablet: TabletId(number(six, 0)),
                first_slot: number(six, 2),
                last_slot: number(six, 4),
            };
            Some(Ok(rest.as_chunks::<6>().0.iter().map(taken).collect()))
        }
        1 if rest.is_empty() => Some(Err(SnapshotFailure::InUse)),
        2 => Some(Err(SnapshotFailure::Failed(String::from_utf8_lossy(rest).into_owned()))),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn taken(tablet: u16, first_slot: u16, last_slot: u16) -> SnapshotRange {
        SnapshotRange { tablet: TabletId(tablet), first_slot, last_slot }
    }

    #[test]
    fn a_snapshot_has_every_slot_once() {
        let check = |ranges: &[(u16, u16)], want| {
            let parts: Vec<_> =
                ranges.iter().map(|(first, last)| (taken(0, *first, *last), NodeId(1))).collect();
            assert_eq!(first_bad_slot(&parts), want, "{ranges:?}");
        };
        check(&[(0, 16_383)], None);
        check(&[(8_000, 16_383), (0, 7_999)], None);
        check(&[], Some(0));
        check(&[(0, 7_999)], Some(8_000));
        check(&[(0, 7_999), (8_001, 16_383)], Some(8_000));
        // A parent from before its split, and the child from after it.
        check(&[(0, 16_383), (8_000, 16_383)], Some(8_000));
        check(&[(8_000, 16_383)], Some(0));
    }

    #[test]
    fn snapshot_messages_round_trip_and_malformed_ones_are_refused() {
        for step in [Step::Take, Step::Confirm, Step::Drop, Step::Keep, Step::Drain] {
            assert_eq!(decode(&encode(step, u64::MAX - 1)), Some((step, u64::MAX - 1)));
        }
        for bad in [&b""[..], b"\x01cut", b"\x01cut\x01", b"\x01cut\x0900000000", b"\x01done"] {
            assert_eq!(decode(bad), None, "{bad:?}");
        }
        let answers = [
            Ok(vec![taken(0, 0, 9), taken(700, 10, 16_383)]),
            Err(SnapshotFailure::InUse),
            Err(SnapshotFailure::Failed("why".into())),
        ];
        for answer in answers {
            assert_eq!(decode_answer(&encode_answer(&answer)), Some(answer));
        }
        for bad in [&b"\x01done"[..], b"", b"\x01cut", b"\x01cut\x00\x01", b"\x01cut\x03"] {
            assert_eq!(decode_answer(bad), None, "{bad:?}");
        }
    }
}
