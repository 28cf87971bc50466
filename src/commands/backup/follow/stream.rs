//! Reads the change feed and divides it into segments.
//!
//! *Invariant (C1):* changes that are missing always end the chain, so no restore passes over them.

use std::sync::Arc;
use std::time::Duration;

use dkc_base::ids::{ClusterId, ClusterName};
use dkc_cluster::control::FeedHistoryId;
use dkc_cluster::feed::{ConsumerKind, ConsumerReport};
use dkc_kv::change::ChangeForm;
use tokio::time::Instant;

use super::base::Base;
use super::upload::Uploads;
use crate::archive::continuous::{Segment, Step, directory_name};
use crate::archive::{self, BackupLocation};
use crate::commands::backup::create::{HowArgs, recipients};
use crate::commands::backup::history::ChainHistory;
use crate::commands::backup::{archive_error, windows};
use crate::commands::feed_client::{Checkpoint, FeedClient, Marked, Page, Pages};
use crate::error::{CommandError, codes};
use crate::moment;
use crate::session::Session;

/// A segment ends before it would span more than this time, or when it has this size.
const SEGMENT_SPAN: Duration = Duration::from_millis(5_500);
const SEGMENT_BYTES: usize = 16 * 1024 * 1024;
/// While the location fails, the feed is read until this much waits in memory.
const WAITING_BYTES_MAX: usize = 256 * 1024 * 1024;
const FULL_PAUSE: Duration = Duration::from_secs(1);

pub struct Stream<'a> {
    pub session: &'a Session,
    pub cluster: &'a ClusterName,
    pub cluster_id: ClusterId,
    pub place: &'a BackupLocation,
    pub how: &'a HowArgs,
    /// The name under which the servers report the lag.
    pub consumer: String,
}

/// The state of a running stream.
struct Progress {
    /// The segment that is being filled.
    open: Segment,
    /// The history to which the last marker of `open` belongs.
    history: Option<FeedHistoryId>,
    open_bytes: usize,
    opened_at: Instant,
    uploads: Uploads,
    base: Base,
    /// The last stored moment that can be restored.
    restorable_ms: Option<u64>,
    is_failing: bool,
}

impl Progress {
    fn end_segment(&mut self) {
        let next = Segment { start: self.open.end().clone(), steps: Vec::new(), ..self.open };
        let mut ended = std::mem::replace(&mut self.open, next);
        let bytes = std::mem::take(&mut self.open_bytes);
        self.opened_at = Instant::now();
        if ended.name().is_idle {
            ended.steps.drain(..ended.steps.len().saturating_sub(1));
        }
        if !ended.steps.is_empty() {
            self.uploads.push(ended, self.history, bytes);
        }
    }
}

fn new_chain() -> u32 {
    uuid::Uuid::new_v4().as_fields().0
}

impl Stream<'_> {
    /// Follows until an error, which is normally the operator's interruption. It then stores the changes that
    /// it has read, and returns that error.
    pub async fn run(&self, recipients: Vec<String>, mut base: Base) -> Result<(), CommandError> {
        let mut feed = FeedClient::new(self.session, self.cluster);
        let backups = archive::list(self.place).map_err(archive_error)?;
        let last = windows::runs(self.place, self.cluster, &backups).map_err(archive_error)?.pop();
        let last = last.filter(|run| run.cluster_id == self.cluster_id && run.window().is_some());
        let store = self.place.join(&directory_name(self.cluster)).open().map_err(archive_error)?;
        let stored = ChainHistory::read(&*store).map_err(archive_error)?;
        // The file names another chain only if the last run has already ended with a gap.
        let last = last.filter(|run| stored.is_none_or(|stored| stored.chain == run.segments[0].chain));
        let restorable_ms = last.as_ref().map(|run| run.end.time_ms);
        let (chain, start, history) = match last {
            Some(run) => (run.segments[0].chain, run.end, stored.and_then(|stored| stored.history)),
            None => {
                base.want();
                let Marked { marker, history, .. } = feed.mark(self.report(None)).await?;
                (new_chain(), marker, history)
            }
        };
        let mut progress = Progress {
            open: Segment { chain, cluster_id: self.cluster_id, start, steps: Vec::new() },
            history,
            open_bytes: 0,
            opened_at: Instant::now(),
            uploads: Uploads::new(Arc::from(store), recipients),
            base,
            restorable_ms,
            is_failing: false,
        };
        let outcome = loop {
            if let Err(error) = self.step(&mut feed, &mut progress).await {
                break error;
            }
        };
        progress.end_segment();
        while !progress.uploads.is_empty() {
            progress.uploads.start();
            progress.uploads.finish_one().await.map_err(archive_error)?;
        }
        if let Some(stored_ms) = progress.uploads.stored_ms() {
            self.session.ui.say(&format!("the changes up to {} are stored", moment::text(stored_ms)));
        }
        Err(outcome)
    }

    fn report(&self, stored_ms: Option<u64>) -> Option<ConsumerReport> {
        Some(ConsumerReport { name: self.consumer.clone(), kind: ConsumerKind::Backup, stored_ms })
    }

    /// Reads up to the next marker, and then waits until another one is due.
    async fn step(&self, feed: &mut FeedClient<'_>, progress: &mut Progress) -> Result<(), CommandError> {
        let began = Instant::now();
        progress.base.advance(&self.session.ui);
        if progress.base.is_complete() {
            progress.restorable_ms = progress.uploads.stored_ms().or(progress.restorable_ms);
        }
        let mut interval = FULL_PAUSE;
        if progress.uploads.waiting_bytes() < WAITING_BYTES_MAX {
            let marked = feed.mark(self.report(progress.restorable_ms)).await?;
            interval = marked.interval;
            self.read_to(feed, marked, progress).await?;
        }
        // The first segment is stored at once, so that a location that fails is reported early.
        let is_due =
            progress.uploads.stored_ms().is_none() || progress.opened_at.elapsed() + interval > SEGMENT_SPAN;
        if progress.open_bytes >= SEGMENT_BYTES || is_due && progress.uploads.is_empty() {
            // The file of recipients may change at any time. While it is unreadable, the old keys apply.
            if let Ok(recipients) = recipients(self.session, self.how) {
                progress.uploads.recipients = recipients.into();
            }
            progress.end_segment();
        }
        progress.uploads.start();
        self.wait(began + interval, progress).await
    }

    async fn read_to(
        &self,
        feed: &mut FeedClient<'_>,
        Marked { mut marker, history, .. }: Marked,
        progress: &mut Progress,
    ) -> Result<(), CommandError> {
        let reached = progress.open.end();
        // The next server may have an earlier clock, but the names of segments need rising times.
        marker.time_ms = marker.time_ms.max(reached.time_ms + 1);
        let from = Checkpoint { position: reached.position.clone(), history: progress.history };
        let to = Checkpoint { position: marker.position.clone(), history };
        let (mut pages, mut entries) = (Pages::between(&from, &to, None), Vec::new());
        loop {
            let cause = match feed.next_page(&mut pages, ChangeForm::Compact).await? {
                Page::Changes(more) => {
                    let mut changes = more.iter().flat_map(|entry| &entry.changes);
                    let Some(cause) = changes.find_map(|change| change.gap_cause(ChangeForm::Compact)) else {
                        entries.extend(more);
                        continue;
                    };
                    format!("; {cause}")
                }
                Page::End => break,
                Page::Gap => String::new(),
            };
            self.session.ui.warn(&format!(
                "{} no longer has the changes after {}; the moments until the next base backup cannot be restored{cause}",
                self.cluster,
                moment::text(reached.time_ms)
            ));
            progress.end_segment();
            (progress.open.chain, progress.open.start) = (new_chain(), marker);
            progress.history = history;
            progress.base.want();
            return Ok(());
        }
        let step = Step { marker, entries };
        progress.open_bytes += step.size_bytes();
        progress.open.steps.push(step);
        progress.history = history;
        Ok(())
    }

    async fn wait(&self, until: Instant, progress: &mut Progress) -> Result<(), CommandError> {
        loop {
            let stored = tokio::select! {
                biased;
                () = self.session.interrupt.pressed(1) => return Err(CommandError::new(&codes::INTERRUPTED, "interrupted")),
                stored = progress.uploads.finish_one() => stored,
                () = tokio::time::sleep_until(until) => return Ok(()),
            };
            match (&stored, progress.is_failing) {
                (Err(error), false) => {
                    self.session.ui.warn(&format!("{error}; the changes are kept and retried"))
                }
                (Ok(()), true) => self.session.ui.say(&format!("{} accepts changes again", self.place)),
                _ => {}
            }
            progress.is_failing = stored.is_err();
        }
    }
}
