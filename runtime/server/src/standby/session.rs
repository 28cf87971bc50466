//! Holds the state of one driver from its claim until its first error, and applies staged batches.
//!
//! Every step can be interrupted. The next driver finishes a batch that the note lists as pending, and
//! discards any other staged changes.
//!
//! *Invariant (C3):* no tablet serves a read with a change of a batch before every tablet that the batch
//! concerns has stopped serving the state before it.

use std::sync::Arc;

use dkc_base::ids::ClusterName;
use dkc_cluster::feed::{FeedReply, FeedRequest, Marker, Pairing};
use dkc_kv::change::Slots;
use dkc_kv::codec::pack;
use dkc_kv::standby::{Mode, StandbyAction};
use futures::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::link::Link;
use super::note::{Note, Pending, Regions};
use super::queue::{Queue, Staged, segment_key};
use super::tablets::Tablets;
use crate::feed::Feed;

/// A segment's number has the driver's epoch in the bits above these, so the numbers grow across drivers.
const SEGMENT_BITS: u32 = 36;
const DELETIONS_AT_ONCE: usize = 64;

/// The facts about the driver that are not in its note.
#[derive(Debug, Clone, Default)]
pub struct Activity {
    /// The time of the newest marker. The note has it only after a few seconds if nothing has changed.
    pub moment_ms: Option<u64>,
    pub copied_percent: Option<u8>,
    pub trouble: Option<String>,
}

/// The parts of a server that its driver uses.
pub struct Context {
    pub name: ClusterName,
    pub feed: Arc<Feed>,
    pub link: Link,
    pub activity: Mutex<Activity>,
}

impl Context {
    /// Records why the driver's last attempt failed, or that it succeeded. Only a new reason is logged.
    pub fn report_trouble(&self, trouble: Option<String>) {
        let before = std::mem::replace(&mut self.activity.lock().trouble, trouble.clone());
        if let Some(why) = trouble.filter(|why| before.as_ref() != Some(why)) {
            tracing::warn!(why, "standby: an attempt failed and will be repeated");
        }
    }
}

pub struct Session<'c> {
    pub context: &'c Context,
    pub tablets: Tablets,
    pub note: Note,
    pub saved_at: Instant,
    /// False while a step has written to the tablets and is not finished. After an error in such a step, the
    /// driver must start over from the stored note.
    pub is_clean: bool,
    /// The changes after the note's marker that were read while the last batch was applied.
    pub staged: Option<Staged>,
    /// The number of segments that this driver has numbered.
    segments: u64,
}

impl<'c> Session<'c> {
    pub fn new(context: &'c Context, tablets: Tablets, note: Note) -> Session<'c> {
        Session {
            context,
            tablets,
            note,
            saved_at: Instant::now(),
            is_clean: true,
            staged: None,
            segments: 0,
        }
    }

    /// Shuts out the previous driver in every tablet, and finishes its work.
    pub async fn take_over(&mut self) -> Result<(), String> {
        if self.note.pending.is_some() {
            self.set_mode(Mode::Applying).await?;
            self.apply_pending(&|_| true).await?;
        } else {
            self.set_mode(self.note.resting_mode()).await?;
        }
        self.staged = None;
        self.tablets.write_each(&|_| Some(StandbyAction::ClearStaging)).await.map(drop)
    }

    pub async fn set_mode(&self, mode: Mode) -> Result<(), String> {
        self.tablets.set(&self.note.settings(mode), &|_| true).await
    }

    pub async fn save(&mut self) -> Result<(), String> {
        if let Some(pairing) = &mut self.note.pairing {
            pairing.token = self.context.link.refreshed(&pairing.token);
        }
        self.tablets.write_first(StandbyAction::Note(pack(&self.note))).await?;
        self.saved_at = Instant::now();
        Ok(())
    }

    pub fn pairing(&self) -> Result<&Pairing, String> {
        self.note.pairing.as_ref().ok_or_else(|| "the cluster has no partner".into())
    }

    pub async fn ask_partner(&self, request: &FeedRequest) -> Result<FeedReply, String> {
        let pairing = self.pairing()?;
        let reply = self.context.link.ask(&pairing.token, request).await;
        reply.map_err(|why| format!("{} does not answer: {why}", pairing.name))
    }

    /// Reserves numbers for this many segments, and returns the first.
    pub fn number_segments(&mut self, count: u64) -> u64 {
        self.segments += count;
        (self.tablets.epoch << SEGMENT_BITS) + self.segments - count
    }

    /// Makes the standby show `marker`, by applying these queues in order.
    pub async fn commit(&mut self, queues: &[Queue], marker: Marker) -> Result<(), String> {
        let mut regions = Regions::default();
        queues.iter().for_each(|queue| regions.extend(&queue.regions));
        let first_segment = self.number_segments(queues.iter().map(|queue| u64::from(queue.segments)).sum());
        let queues = queues.iter().map(|queue| (queue.id, queue.segments)).collect();
        self.note.pending = Some(Pending { queues, first_segment });
        let was_loading = self.note.marker.replace(marker).is_none();
        self.note.must_compare = false;
        self.save().await?;
        let is_concerned = |slots| was_loading || regions.touches(slots);
        // A tablet that is split meanwhile passes its mode on, even to a child that is not concerned. So the
        // closed slots are recorded, to open exactly those again.
        let closed = Mutex::new(Vec::new());
        let close = |slots| is_concerned(slots).then(|| closed.lock().push(slots)).is_some();
        self.tablets.set(&self.note.settings(Mode::Applying), &close).await?;
        let closed = closed.into_inner();
        self.apply_pending(&|slots| closed.iter().any(|closed| closed.common(slots).is_some())).await
    }

    /// Applies the pending batch, and opens the tablets that `is_closed` selects.
    async fn apply_pending(&mut self, is_closed: &(dyn Fn(Slots) -> bool + Sync)) -> Result<(), String> {
        let Some(pending) = self.note.pending.take() else { return Ok(()) };
        let keys =
            pending.queues.iter().flat_map(|(id, count)| (0..*count).map(|number| segment_key(*id, number)));
        let keys: Vec<_> = keys.collect();
        let is_done = Notify::new();
        let applying = async {
            let mut fits = true;
            for (number, key) in (pending.first_segment..).zip(&keys) {
                fits &= self.tablets.apply(number, &self.tablets.staged(key.clone()).await?).await?;
            }
            self.tablets.set(&self.note.settings(Mode::Following), is_closed).await?;
            is_done.notify_one();
            Ok::<_, String>(fits)
        };
        let reading = async { Ok(self.read_ahead(&is_done).await) };
        let (fits, staged) = tokio::try_join!(biased; applying, reading)?;
        if !fits {
            tracing::warn!("a change of the primary does not fit this standby's data; comparing all keys");
        }
        (self.note.must_compare, self.staged) = (self.note.must_compare || !fits, staged);
        self.save().await?;
        let deleting = stream::iter(keys).map(|key| self.tablets.stage(key, None));
        deleting.buffer_unordered(DELETIONS_AT_ONCE).try_collect().await
    }
}
