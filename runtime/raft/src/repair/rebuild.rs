//! Rebuilds a replica. The replica pauses, copies the state of another replica, and applies the rest of its
//! own log.
//!
//! *Invariant (D4):* the replica keeps its log and its vote throughout. It forgets nothing that it has
//! acknowledged, and keeps counting towards the quorum.
//!
//! *Invariant (D6):* the copy replaces the state completely or not at all.
//!
//! *Invariant:* the copy is at a committed entry of this replica's log, and is not older than the replica's
//! own state.

use std::fmt::Display;
use std::time::Duration;

use bytes::{Buf, Bytes};
use dkc_base::ids::NodeId;
use dkc_platform::retry::Retry;
use dkc_storage::{Install, StorageError};
use tokio::time::Instant;

use super::stopped::RepairError;
use crate::codec;
use crate::group::Group;
use crate::group::repair_state::{OutgoingCopy, RepairQuery};
use crate::snapshot::{SnapshotData, chunk_after, rows_of, step};
use crate::types::{SnapshotMeta, Vote};

/// A rebuild fails if the source replica takes longer than this for one request. It also fails if the source
/// does not catch up with this replica, or this replica's log with the copy, within this time.
const STEP_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a leader waits for its leadership transfer before it pauses its replica anyway.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The source of a rebuild releases its storage snapshot if no rows were requested from it for this long.
const IDLE_MAX: Duration = Duration::from_secs(600);

fn refusal(reason: impl Display) -> RepairError {
    RepairError::Refused(reason.to_string())
}

impl Group {
    /// Rebuilds this replica if it cannot be read, from a voter that runs and is not known to differ from the
    /// majority. Returns `None` if there is nothing to do. The future must not be cancelled.
    pub async fn rebuild_if_unreadable(&self) -> Option<Result<(), RepairError>> {
        self.machine.unreadable()?;
        let machine = self.machine.clone();
        if let Err(error) = off_runtime(move || machine.record_loss()).await {
            return Some(Err(error));
        }
        let (views, voters, difference) = (self.exchange_views().await, self.voters(), self.difference());
        let is_trusted =
            |node: &NodeId| difference.as_ref().is_none_or(|item| item.majority().contains(node));
        let running = views.iter().filter(|(_, view)| !view.is_stopped).map(|(node, _)| *node);
        // A follower has more spare capacity than the leader.
        let source = running
            .filter(|node| voters.contains(node) && is_trusted(node))
            .min_by_key(|node| self.leader() == Some(*node));
        let Some(source) = source else { return Some(Err(refusal("no intact replica answers"))) };
        Some(self.rebuild(source, self.transport.sending.bytes_per_s()).await)
    }

    /// Replaces this replica's state with a copy from the replica on `source`. A leader first tries to
    /// transfer its leadership to `source`. The future must not be cancelled, or the replica stays paused.
    pub async fn rebuild(&self, source: NodeId, bytes_per_s: u64) -> Result<(), RepairError> {
        if source == self.node || !self.voters().contains(&source) {
            return Err(refusal("the source must be another replica of the tablet"));
        }
        let _only = self.repair.rebuilding.try_lock().map_err(|_| refusal("it is already being rebuilt"))?;
        if self.is_leader() && !self.is_stopped_at(source) {
            self.transfer_leader(source).await;
            Retry::within(TRANSFER_TIMEOUT, POLL_INTERVAL).until(|| !self.is_leader()).await;
        }
        tracing::warn!(group = %self.id, %source, "rebuilding the replica");
        let next_index = self.repair.applier.pause().await;
        let installed = match self.fetch_copy(source, next_index, bytes_per_s).await {
            Ok((meta, install)) => {
                self.repair.applier.install(meta, SnapshotData::incoming(install)).await.map(Ok)
            }
            Err(error) => Ok(Err(error)),
        };
        let resumed = match installed {
            Ok(outcome) => self.repair.applier.resume().await.map(|()| outcome),
            Err(error) => Err(error),
        };
        self.exchange_views().await;
        match resumed {
            Ok(Ok(true)) => Ok(()),
            Ok(Ok(false)) => Err(refusal("the replica received newer data meanwhile")),
            Ok(Err(error)) => Err(error),
            Err(_) if self.machine.is_dropped() => Err(refusal("the replica has moved to another server")),
            Err(error) => dkc_platform::fatal::disk(&error),
        }
    }

    /// Downloads the source's state and stores it beside the current state, without installing it. The copy
    /// includes all entries before `next_index`. Returns once this replica knows that the copy's last entry
    /// is committed.
    async fn fetch_copy(
        &self,
        source: NodeId,
        next_index: u64,
        bytes_per_s: u64,
    ) -> Result<(SnapshotMeta, Box<Install>), RepairError> {
        let mut retry = Retry::within(STEP_TIMEOUT, POLL_INTERVAL);
        let meta = loop {
            let head = self.ask_source(source, RepairQuery::BeginCopy { next_index }).await?;
            match codec::decode_snapshot_head(head) {
                Ok((_, meta)) => break meta,
                Err(_) if retry.pause().await => {}
                Err(_) => return Err(refusal("the source replica has stopped or is too far behind")),
            }
        };
        let index = meta.last_log_id.map_or(0, |last| last.index);
        let machine = self.machine.clone();
        let mut install = off_runtime(move || machine.begin_install().map(Box::new)).await?;
        let mut after = None;
        loop {
            let mut chunk = self.ask_source(source, RepairQuery::CopyRows { index, after }).await?;
            let pause = Duration::from_secs_f64(chunk.len() as f64 / bytes_per_s.max(1) as f64);
            let rows = match chunk.try_get_u8() {
                Ok(step::END) => break,
                Ok(step::CHUNK) => rows_of(chunk).filter(|rows| !rows.is_empty()),
                _ => None,
            };
            let rows = rows.ok_or_else(|| refusal("the source ended the copy early"))?;
            after = rows.last().map(|(row, _)| row.to_vec());
            let writing = off_runtime(move || install.add_chunk(rows).map(|()| install));
            install = tokio::join!(writing, tokio::time::sleep(pause)).0?;
        }
        let mut retry = Retry::within(STEP_TIMEOUT, POLL_INTERVAL);
        while !self.repair.applier.is_committed(index).await {
            if !retry.pause().await {
                return Err(refusal("the replica does not receive the log from the tablet's leader"));
            }
        }
        Ok((meta, install))
    }

    /// Sends a request to the source. It uses the connection for relayed requests, so that rows never delay a
    /// heartbeat.
    async fn ask_source(&self, source: NodeId, question: RepairQuery) -> Result<Bytes, RepairError> {
        let answer = self.transport.transfer_control(source, self.message(question), STEP_TIMEOUT).await;
        answer.map_err(|error| refusal(format_args!("the source does not answer: {error}")))
    }

    /// Keeps a storage snapshot for the server `to` to copy, and returns its encoded log id and membership.
    /// Returns `None` if this replica has stopped or has not applied all entries before `next_index`.
    pub(crate) fn begin_copy(&self, to: NodeId, next_index: u64) -> Option<Bytes> {
        if self.machine.is_stopped() || self.machine.next_index() < next_index {
            return None;
        }
        let (meta, snapshot, slots) = self.machine.copy().ok()?;
        let copy =
            OutgoingCopy { index: meta.last_log_id?.index, snapshot, slots, requested_at: Instant::now() };
        self.repair.copies.lock().insert(to, copy);
        // The reply reuses the format of a Raft snapshot's head. Its vote is a placeholder that the receiver
        // ignores.
        Some(codec::encode_snapshot_head(&Vote::new(0, self.node.0), &meta))
    }

    /// Returns the next chunk of a copy, or the end mark after the last chunk. Returns `None` if the copy is
    /// no longer kept or cannot be read.
    pub(crate) async fn copy_rows(&self, to: NodeId, index: u64, after: Option<Vec<u8>>) -> Option<Bytes> {
        let OutgoingCopy { snapshot, slots, .. } = {
            let mut copies = self.repair.copies.lock();
            let copy = copies.get_mut(&to).filter(|copy| copy.index == index)?;
            copy.requested_at = Instant::now();
            copy.clone()
        };
        let chunk = off_runtime(move || chunk_after(&snapshot, after.as_deref(), slots)).await;
        match chunk.inspect_err(|error| tracing::error!(group = %self.id, %error, "copy failed")).ok()? {
            Some((rows, _)) => Some(rows),
            None => self.repair.copies.lock().remove(&to).map(|_| Bytes::from_static(&[step::END])),
        }
    }

    /// Releases storage snapshots that were kept for a copy or a checksum and are no longer read.
    pub fn release_unused_snapshots(&self) {
        self.repair.copies.lock().retain(|_, copy| copy.requested_at.elapsed() < IDLE_MAX);
        self.machine.checksum.release_if_idle();
    }
}

async fn off_runtime<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, StorageError> + Send + 'static,
) -> Result<T, RepairError> {
    dkc_platform::task::spawn_blocking(work).await.map_err(refusal)?.map_err(refusal)
}
