//! Receives the snapshots that a leader streams on its snapshot connection. [`crate::snapshot`] describes the
//! format.
//!
//! *Invariant (D6):* a snapshot is installed completely or not at all. A broken stream leaves the old state.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::{Buf, Bytes};
use dkc_base::ids::GroupId;
use dkc_cluster::wire::{Frame, Kind};
use dkc_net::Connection;
use dkc_storage::{Install, StorageError};

use crate::codec;
use crate::group::Group;
use crate::snapshot::{SnapshotData, answer, rows_of, step};
use crate::types::{SnapshotMeta, Vote};

/// A snapshot that is being received.
struct IncomingSnapshot {
    group: Arc<Group>,
    vote: Vote,
    meta: SnapshotMeta,
    install: Box<Install>,
    chunks: u64,
}

/// The unfinished snapshots of one connection, by group. The peer may lead several groups and send their
/// snapshots concurrently. The map has at most one entry for each group that is open here.
type IncomingSnapshots = BTreeMap<GroupId, IncomingSnapshot>;

/// Serves one snapshot connection until it closes. The connection carries one snapshot per group at a time.
/// The head of a new snapshot discards an unfinished snapshot of the same group.
pub async fn receive(mut connection: Connection, group_of: impl Fn(GroupId) -> Option<Arc<Group>>) {
    let (mut unfinished, mut frames) = (IncomingSnapshots::new(), VecDeque::new());
    loop {
        let Some(frame): Option<Frame> = frames.pop_front() else {
            let Ok(batch) = connection.frames.next_batch().await else { return };
            frames.extend(batch);
            continue;
        };
        let (id, group) = (frame.id, frame.group);
        // Keep reading, so that the sender's Pings are answered during a long install. It limits its chunks.
        let read_ahead = async {
            while let Ok(batch) = connection.frames.next_batch().await {
                frames.extend(batch);
            }
            std::future::pending().await
        };
        let handled = tokio::select! {
            biased;
            handled = handle_frame(&mut unfinished, frame, &group_of) => handled,
            never = read_ahead => never,
        };
        let body = match handled {
            Ok(None) => vec![answer::CONTINUE],
            Ok(Some(vote)) => [&[answer::VOTE], &codec::encode_vote(&vote)[..]].concat(),
            Err(reason) => {
                tracing::warn!(%group, peer = %connection.peer, why = %reason, "snapshot not received");
                unfinished.remove(&group);
                [&[answer::FAILED], reason.as_bytes()].concat()
            }
        };
        if connection.sender.send(Kind::PeerAnswer, id, group, &body).is_err() {
            return;
        }
    }
}

async fn handle_frame(
    unfinished: &mut IncomingSnapshots,
    frame: Frame,
    group_of: &impl Fn(GroupId) -> Option<Arc<Group>>,
) -> Result<Option<Vote>, String> {
    let (id, mut body) = (frame.group, frame.body);
    if frame.kind != Kind::RaftSnapshot {
        return Err(format!("unexpected frame on a snapshot connection: {:?}", frame.kind));
    }
    match body.try_get_u8() {
        Ok(step::HEAD) => {
            unfinished.remove(&id);
            let group = group_of(id).ok_or("the group is not open here")?;
            let (vote, meta) = codec::decode_snapshot_head(body).map_err(|error| error.to_string())?;
            let machine = group.machine.clone();
            let beginning = dkc_platform::task::spawn_blocking(move || machine.begin_install());
            let started = beginning.await.map_err(|error| error.to_string())?;
            let install = started.map_err(|error| error.to_string())?;
            tracing::info!(group = %id, upto = ?meta.last_log_id, "receiving snapshot");
            unfinished
                .insert(id, IncomingSnapshot { group, vote, meta, install: Box::new(install), chunks: 0 });
            Ok(None)
        }
        Ok(step::CHUNK) => {
            let current = unfinished.remove(&id).ok_or("a chunk without a head")?;
            unfinished.insert(id, add_chunk(current, body).await?);
            Ok(None)
        }
        Ok(step::END) => {
            install(unfinished.remove(&id).ok_or("an end without header")?, body).await.map(Some)
        }
        _ => Err("unknown step".into()),
    }
}

/// Writes a chunk's rows to the unfinished snapshot on disk, on a blocking thread.
async fn add_chunk(mut incoming: IncomingSnapshot, chunk: Bytes) -> Result<IncomingSnapshot, String> {
    let rows = rows_of(chunk).ok_or("the chunk ends inside a row")?;
    let adding = dkc_platform::task::spawn_blocking(move || {
        incoming.install.add_chunk(rows)?;
        incoming.chunks += 1;
        Ok::<_, StorageError>(incoming)
    });
    adding.await.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
}

async fn install(incoming: IncomingSnapshot, mut end: Bytes) -> Result<Vote, String> {
    let chunks = end.try_get_u64().map_err(|_| "the end does not say how many chunks there were")?;
    if chunks != incoming.chunks {
        return Err(format!("{} of {chunks} chunks arrived", incoming.chunks));
    }
    install_durably(&incoming.group, incoming.vote, incoming.meta, incoming.install).await
}

/// Installs the snapshot and returns this node's vote. If that equals the leader's vote, everything that the
/// snapshot covers is on disk. Any other vote tells the sender that it is no longer the leader.
async fn install_durably(
    group: &Group,
    vote: Vote,
    meta: SnapshotMeta,
    install: Box<Install>,
) -> Result<Vote, String> {
    let snapshot = openraft::storage::Snapshot { meta, snapshot: SnapshotData::incoming(install) };
    let answer = group.raft.install_full_snapshot(vote, snapshot).await.map_err(|error| error.to_string())?;
    Ok(answer.vote)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::inbound::messages::tests::Follower;
    use crate::types::log_id;

    #[tokio::test]
    async fn a_snapshot_that_the_log_covers_is_acknowledged_only_after_the_sync() {
        let follower = Follower::open().await;
        let vote = Vote::new_committed(1, 1);
        follower.append(vote, &[], None).await;
        let stall = follower.stall_log().await;
        let mut appending = Box::pin(follower.append(vote, &[0, 1, 1], Some(log_id(1, 2))));
        assert!(futures::poll!(&mut appending).is_pending());
        assert_eq!(follower.committed().await, Some(log_id(1, 2)));

        let install = |vote| {
            let meta = SnapshotMeta { last_log_id: Some(log_id(1, 2)), ..SnapshotMeta::default() };
            let install = Box::new(follower.group.machine.begin_install().unwrap());
            install_durably(&follower.group, vote, meta, install)
        };
        let mut installing = Box::pin(install(vote));
        let early = tokio::time::timeout(Duration::from_millis(200), &mut installing).await;
        assert!(early.is_err(), "acknowledged while the log was not synced");
        drop(stall);
        assert_eq!(installing.await, Ok(vote));
        appending.await;

        let later = Vote::new_committed(2, 2);
        assert_eq!(install(later).await, Ok(later), "a new leader's first message can be a snapshot");
        assert_eq!(install(vote).await, Ok(later), "a deposed leader learns of the new vote");
    }
}
