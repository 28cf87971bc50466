//! Holds the in-memory state of one run of the standby driver, and applies batches of staged changes. When
//! the driver restarts, it builds a new session from its stored state, the note.
//!
//! Every step can be interrupted. The next driver finishes a batch that the note lists as pending, and
//! discards any other staged changes.
//!
//! *Invariant (C3):* every tablet that a batch affects pauses its reads before any tablet serves a change of
//! that batch. A reader therefore never sees the state before the batch after it has seen a part of it.
//! While a long batch is applied, these tablets answer from snapshots of the earlier state. They pause again
//! when it is done.

use std::sync::Arc;

use dkc_base::ids::ClusterName;
use dkc_cluster::feed::{FeedReply, FeedRequest, Marker, Pairing};
use dkc_kv::change::Slots;
use dkc_kv::codec::pack;
use dkc_kv::standby::{Mode, StandbyAction};
use dkc_platform::worker;
use futures::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::link::Link;
use super::note::{Note, PendingBatch, Regions};
use super::queue::{Queue, StagedChanges, is_long, segment_key};
use super::tablets::Tablets;
use crate::feed::Feed;
use crate::layout::follow_record;

/// The number of low bits in a segment's sequence number that count the segments of one session. The higher
/// bits hold the driver's epoch, so a later driver always uses higher numbers.
const SEGMENT_BITS: u32 = 36;
const DELETIONS_AT_ONCE: usize = 64;

/// The driver's progress and last error, for the status report. They are kept only in memory.
#[derive(Debug, Clone, Default)]
pub(crate) struct Activity {
    /// The time of the newest marker that the standby has reached. The stored note can be some seconds older,
    /// because a marker without changes is not saved at once.
    pub moment_ms: Option<u64>,
    pub copied_percent: Option<u8>,
    pub problem: Option<String>,
}

/// The parts of a server that the standby driver uses.
pub(crate) struct Context {
    pub name: ClusterName,
    pub feed: Arc<Feed>,
    pub link: Link,
    pub activity: Mutex<Activity>,
}

impl Context {
    /// Records why the driver's last attempt failed, or `None` after a success. Logs the reason only if it
    /// differs from the previous one.
    pub(crate) fn report_problem(&self, problem: Option<String>) {
        problem.iter().for_each(worker::record_error);
        let before = std::mem::replace(&mut self.activity.lock().problem, problem.clone());
        if let Some(reason) = problem.filter(|reason| before.as_ref() != Some(reason)) {
            tracing::warn!(why = reason, "standby: an attempt failed and will be repeated");
        }
    }
}

pub(crate) struct Session<'c> {
    pub context: &'c Context,
    pub tablets: Tablets,
    pub note: Note,
    pub saved_at: Instant,
    /// False from the moment `follow_once` may write to the tablets until it succeeds. After an error while
    /// this is false, the driver must restart from its stored note. While it is true, a plain retry is safe.
    pub is_clean: bool,
    /// The primary's changes after `note.marker` that were fetched and staged while the last batch was
    /// applied. The next batch starts with them.
    pub staged: Option<StagedChanges>,
    /// How many segment numbers `number_segments` has handed out in this session.
    segments: u64,
    /// The twins that this session has given to all tablets, or `None` if it must read the layout record.
    twins: Option<Vec<dkc_cluster::layout::Link>>,
}

impl<'c> Session<'c> {
    pub(crate) fn new(context: &'c Context, tablets: Tablets, note: Note) -> Session<'c> {
        Session {
            context,
            tablets,
            note,
            saved_at: Instant::now(),
            is_clean: true,
            staged: None,
            segments: 0,
            twins: None,
        }
    }

    /// Writes this driver's epoch to every tablet, so that they refuse the previous driver's writes. Then
    /// applies the batch that the note lists as pending, if any, and deletes all other staged changes.
    pub(crate) async fn take_over(&mut self) -> Result<(), String> {
        if self.note.pending.is_some() {
            self.set_mode(Mode::Applying).await?;
            self.apply_pending(&|_| true, false).await?;
        } else {
            self.set_mode(self.note.resting_mode()).await?;
            // An earlier release may have copied the record without following it.
            if self.note.marker.is_some() {
                self.twins = Some(follow_record(&self.context.feed, &self.tablets.router, None).await?);
            }
        }
        self.staged = None;
        self.tablets.write_each(&|_| Some(StandbyAction::ClearStaging)).await.map(drop)
    }

    pub(crate) async fn set_mode(&self, mode: Mode) -> Result<(), String> {
        self.tablets.set(&self.note.settings(mode), &|_| true).await
    }

    pub(crate) async fn save(&mut self) -> Result<(), String> {
        if let Some(pairing) = &mut self.note.pairing {
            pairing.token = self.context.link.refresh_token(&pairing.token);
        }
        self.tablets.write_first(StandbyAction::Note(pack(&self.note))).await?;
        self.saved_at = Instant::now();
        Ok(())
    }

    pub(crate) fn pairing(&self) -> Result<&Pairing, String> {
        self.note.pairing.as_ref().ok_or_else(|| "the cluster has no partner".into())
    }

    pub(crate) async fn ask_partner(&self, request: &FeedRequest) -> Result<FeedReply, String> {
        let pairing = self.pairing()?;
        let reply = self.context.link.request(&pairing.token, request).await;
        reply.map_err(|reason| format!("{} does not answer: {reason}", pairing.name))
    }

    /// Reserves `count` consecutive sequence numbers for segments, and returns the first.
    pub(crate) fn number_segments(&mut self, count: u64) -> u64 {
        self.segments += count;
        (self.tablets.epoch << SEGMENT_BITS) + self.segments - count
    }

    /// Applies the staged changes of `queues` in order, which brings the standby to the primary's state at
    /// `marker`. The batch is first recorded in the note, so that another driver can finish it.
    pub(crate) async fn commit(&mut self, queues: &[Queue], marker: Marker) -> Result<(), String> {
        let mut regions = Regions::default();
        queues.iter().for_each(|queue| regions.extend(&queue.regions));
        let (is_long, snapshot_segment) = (is_long(queues), self.number_segments(1));
        let first_segment = self.number_segments(queues.iter().map(|queue| u64::from(queue.segments)).sum());
        let queues = queues.iter().map(|queue| (queue.id, queue.segments)).collect();
        self.note.pending = Some(PendingBatch { queues, first_segment });
        let was_loading = self.note.marker.replace(marker).is_none();
        self.twins.take_if(|_| was_loading);
        self.note.must_compare = false;
        self.save().await?;
        let is_affected = |slots| was_loading || regions.touches(slots);
        // Pause reads in the affected tablets, and record their slot ranges. If such a tablet splits
        // meanwhile, both halves stay paused, even a half that the batch does not affect. The recorded ranges
        // resume both.
        let closed = Mutex::new(Vec::new());
        let close = |slots| is_affected(slots).then(|| closed.lock().push(slots)).is_some();
        self.tablets.set(&self.note.settings(Mode::Applying), &close).await?;
        let closed = closed.into_inner();
        let is_closed = |slots: Slots| closed.iter().any(|closed| closed.common(slots).is_some());
        let has_snapshots = is_long && !was_loading;
        if has_snapshots {
            let snapshot =
                |slots| is_closed(slots).then(|| StandbyAction::Apply(snapshot_segment, Vec::new()));
            self.tablets.write_each(&snapshot).await?;
        }
        self.apply_pending(&is_closed, has_snapshots).await
    }

    /// Applies the batch that the note lists as pending, and deletes its staged segments. Once it is applied,
    /// reads resume in the tablets for whose slot range `is_closed` returns true. `has_snapshots` says
    /// whether these tablets answer reads from snapshots until then.
    async fn apply_pending(
        &mut self,
        is_closed: &(dyn Fn(Slots) -> bool + Sync),
        has_snapshots: bool,
    ) -> Result<(), String> {
        let Some(pending) = self.note.pending.take() else { return Ok(()) };
        let keys =
            pending.queues.iter().flat_map(|(id, count)| (0..*count).map(|number| segment_key(*id, number)));
        let keys: Vec<_> = keys.collect();
        let is_done = Notify::new();
        let applying = async {
            let (mut fits, mut twins, mut has_record) = (true, self.twins.clone(), false);
            for (number, key) in (pending.first_segment..).zip(&keys) {
                let changes = self.tablets.staged_changes(key.clone()).await?;
                has_record |= changes.iter().any(|change| change.namespace() == dkc_kv::layout::records());
                fits &= self.tablets.apply(number, &changes).await?;
            }
            if has_snapshots {
                // Setting the mode again drops the snapshots. All must be gone before any tablet opens (C3).
                self.tablets.set(&self.note.settings(Mode::Applying), is_closed).await?;
            }
            // The batch may have emptied a twin, which must stop serving before its tablets open (C3).
            if has_record || twins.is_none() {
                let following =
                    follow_record(&self.context.feed, &self.tablets.router, self.twins.as_deref());
                twins = Some(Box::pin(following).await?);
            }
            self.tablets.set(&self.note.settings(Mode::Following), is_closed).await?;
            is_done.notify_one();
            Ok::<_, String>((fits, twins))
        };
        let reading = async { Ok(self.read_ahead(&is_done).await) };
        let ((fits, twins), staged) = tokio::try_join!(biased; applying, reading)?;
        self.twins = twins;
        if !fits {
            tracing::warn!("a change of the primary does not fit this standby's data; comparing all keys");
        }
        (self.note.must_compare, self.staged) = (self.note.must_compare || !fits, staged);
        self.save().await?;
        let deleting = stream::iter(keys).map(|key| self.tablets.stage(key, None));
        deleting.buffer_unordered(DELETIONS_AT_ONCE).try_collect().await
    }
}
