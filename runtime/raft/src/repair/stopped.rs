//! Handles a replica that has stopped applying entries (see `machine/applier.rs`). It answers the clients,
//! transfers its leadership to a working replica, and lets the leader make all replicas skip an entry.

use std::sync::atomic::Ordering;
use std::time::Duration;

use dkc_base::ids::NodeId;
use dkc_cluster::control::{Blob, FailedEntry, StoppedReplica};
use dkc_cluster::wire::Answer;
use dkc_kv::Write;
use dkc_tablet::{Batch, Split};
use tokio::time::Instant;

use crate::codec;
use crate::group::Group;
use crate::group::repair_state::ReplicaView;
use crate::machine::marker::Marker;
use crate::types::{ApplyOutcome, Payload};
use crate::write::propose::propose;

/// How long the leader waits for a skip marker or a checksum marker to be committed. After that it reports
/// the outcome as unconfirmed.
const MARKER_TIMEOUT: Duration = Duration::from_secs(30);
/// A stopped leader transfers its leadership only to a replica whose log is at most this many entries behind
/// its own.
const LAG_MAX_ENTRIES: u64 = 16;
/// When a failed entry is shown to the operator, the description of each write is cut off at this length.
const DESCRIPTION_MAX_CHARS: usize = 1_000;

/// Why a repair was refused, or why its outcome is unknown.
#[derive(Debug, thiserror::Error)]
pub enum RepairError {
    /// The request was refused for this reason, and nothing was changed.
    #[error("{0}")]
    Refused(String),
    /// The request may still take effect.
    #[error("the tablet's replicas did not confirm the request in time")]
    Unconfirmed,
}

impl Group {
    /// Returns where and why this replica has stopped, or `None` if it is running.
    pub fn stopped(&self) -> Option<StoppedReplica> {
        let stop = self.machine.stop()?;
        let is_unreadable = Some(stop.failure.is_some() && !stop.is_entry_bad);
        Some(StoppedReplica {
            tablet: self.id.tablet()?,
            index: stop.index,
            failure: stop.failure,
            is_unreadable,
        })
    }

    /// Returns the answer for every client request while this replica is stopped. It is `Busy` while another
    /// replica may take over, so that clients retry. Once all reachable voters have stopped, it is a refusal,
    /// unless this replica only pauses for a rebuild.
    pub fn answer_while_stopped(&self) -> Option<Answer> {
        let stopped = self.stopped()?;
        let StoppedReplica { tablet, index, .. } = stopped;
        Some(if stopped.failure.is_none() || !self.repair.is_tablet_stopped.load(Ordering::Relaxed) {
            Answer::Busy
        } else if stopped.is_unreadable() {
            Answer::Refused(format!(
                "tablet {tablet} has stopped because its data cannot be read; see dkc status"
            ))
        } else {
            Answer::Refused(format!(
                "tablet {tablet} has stopped because log entry {index} cannot be applied; see dkc status"
            ))
        })
    }

    /// Reports a stop of this replica to the others. A stopped leader also transfers its leadership to a
    /// replica that has applied more entries or, if no entry is at fault, to any running replica.
    pub async fn report_stop(&self) {
        let Some(stop) = self.machine.stop() else {
            return self.repair.is_tablet_stopped.store(false, Ordering::Relaxed);
        };
        let (mut views, voters) = (self.exchange_views().await, self.voters());
        views.retain(|(node, _)| voters.contains(node));
        self.repair.is_tablet_stopped.store(views.iter().all(|(_, item)| item.is_stopped), Ordering::Relaxed);
        let caught_up = self.caught_up(LAG_MAX_ENTRIES);
        let can_lead = |(node, view): &&(NodeId, ReplicaView)| {
            caught_up.contains(node)
                && (view.next_index > stop.index || (!stop.is_entry_bad && !view.is_stopped))
        };
        let best = views.iter().filter(can_lead).max_by_key(|(_, view)| (!view.is_stopped, view.next_index));
        if let Some((to, _)) = best.filter(|_| self.is_leader() && self.machine.is_stopped()) {
            self.transfer_leader(*to).await;
        }
    }

    /// Describes the entry at which this replica has stopped. Fails unless the replica has stopped because
    /// the entry at `index` failed.
    pub fn failed_entry(&self, index: u64) -> Result<FailedEntry, RepairError> {
        let Some(StoppedReplica { tablet, failure: Some(failure), .. }) =
            self.stopped().filter(|stopped| stopped.index == index && !stopped.is_unreadable())
        else {
            return Err(RepairError::Refused(format!("the replica has not stopped at entry {index}")));
        };
        let read = self.repair.applier.read(index, index + 1);
        let entry = read.map_err(|error| RepairError::Refused(error.to_string()))?.remove(0);
        let writes = dkc_platform::contain::catch(|| describe(&entry.payload)).unwrap_or_default();
        Ok(FailedEntry {
            tablet,
            index,
            failure,
            writes,
            entry: Blob::from_bytes(&codec::encode_entry(&entry)),
        })
    }

    /// Commits the decision to skip the entry at which this leader has stopped. Refuses if another replica
    /// reports that it is already past that entry.
    pub async fn skip_entry(&self, index: u64) -> Result<(), RepairError> {
        let views = self.exchange_views().await;
        self.failed_entry(index)?;
        if views.iter().any(|(_, view)| view.next_index > index) {
            return Err(RepairError::Refused(format!("another replica is already past entry {index}")));
        }
        tracing::warn!(group = %self.id, index, "proposing to skip an entry");
        self.propose_marker(Marker::Skip(index)).await.map(drop)
    }

    /// Commits a marker, a log entry that tells all replicas to skip an entry or to keep their state for a
    /// checksum. Returns the marker's index.
    pub(crate) async fn propose_marker(&self, marker: Marker) -> Result<u64, RepairError> {
        self.hibernation.touch();
        let proposing = propose(&self.raft, marker.proposal(), Instant::now() + MARKER_TIMEOUT);
        match tokio::time::timeout(MARKER_TIMEOUT, proposing).await {
            Ok(Ok(ApplyOutcome::Marker(index))) => Ok(index),
            Ok(Err(crate::write::propose::ProposeError::NotLeader(_))) => {
                Err(RepairError::Refused("the server does not lead the tablet".into()))
            }
            _ => Err(RepairError::Unconfirmed),
        }
    }
}

fn describe(payload: &Payload) -> Vec<String> {
    let Payload::Normal(proposal) = payload else { return Vec::new() };
    if let Some(split) = Split::decode(&proposal.0) {
        return split.iter().map(|split| format!("{split:?}")).collect();
    }
    let items = Batch::decode(&proposal.0).unwrap_or_default().items;
    items.iter().map(|item| describe_write(&item.write)).collect()
}

fn describe_write(write: &Write) -> String {
    let shorten = |text: String| text.chars().take(DESCRIPTION_MAX_CHARS).collect::<String>();
    let description = shorten(format!("{write:?}"));
    // A step is the last operation of its write, so shortening may have removed it.
    match write.step() {
        Some(step) => format!("{}{}: {description}", FailedEntry::STEP_PREFIX, shorten(format!("{step:?}"))),
        None => description,
    }
}
