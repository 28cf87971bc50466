//! Reads the change feed and divides it into segments.
//!
//! *Invariant (C1):* changes that are missing always end the chain, so no restore passes over them.

use std::sync::Arc;
use std::time::Duration;

use dkc_base::ids::{ClusterId, ClusterName};
use dkc_cluster::control::FeedHistoryId;
use dkc_cluster::feed::{BackupCheck, ConsumerKind, ConsumerReport, FeedRequest, Marker};
use dkc_kv::change::ChangeForm;
use tokio::time::Instant;

use super::base::BaseBackup;
use super::copies::Copies;
use super::evidence::RestorabilityMonitor;
use super::upload::Uploads;
use crate::commands::backup::create::{SharedBackupArgs, recipients};
use crate::commands::backup::history::ChainHistory;
use crate::errors::{CommandError, codes};
use crate::execution::feed_client::{Checkpoint, FeedClient, NewMarker, Page, Pages};
use crate::execution::session::Session;
use crate::ui::Ui;
use crate::words::moment;
use dkc_archive::continuous::{Checker, MARKER_REACH_MS, Run, Segment, Step, directory_name, large_keys};
use dkc_archive::store::Store;
use dkc_archive::{ArchiveError, BackupLocation};

/// A segment ends before it would span more than this time, or when it has this size.
const SEGMENT_SPAN: Duration = Duration::from_millis(5_500);
const SEGMENT_BYTES: usize = 16 * 1024 * 1024;
/// In a bucket, a segment without changes may span this time, because each write leaves a version there.
const IDLE_SPAN_IN_BUCKET: Duration = Duration::from_secs(600);
/// While the location fails, the feed is read until this much waits in memory.
const WAITING_BYTES_MAX: usize = 256 * 1024 * 1024;
const FULL_PAUSE: Duration = Duration::from_secs(1);
/// An unchanged check is reported again after this time, for servers that have missed it.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

pub(crate) struct Stream<'a> {
    pub session: &'a Session,
    pub cluster: &'a ClusterName,
    pub place: &'a BackupLocation,
    pub options: &'a SharedBackupArgs,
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
    base: BaseBackup,
    evidence: RestorabilityMonitor,
    /// The last check that was sent to the servers, and when it was sent.
    reported: Option<(BackupCheck, Instant)>,
    /// The reason why the last upload has failed.
    upload_failure: Option<String>,
    is_in_bucket: bool,
    /// The last span without changes that was not stored at once.
    held_ms: Option<std::ops::Range<u64>>,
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

    /// Adds a step. A long one gets a segment of its own, whose name then shows the hole.
    fn push(&mut self, step: Step, history: Option<FeedHistoryId>) {
        let time_ms = step.marker.time_ms;
        let is_too_long = |open: &Segment| time_ms - open.start.time_ms > MARKER_REACH_MS;
        let is_held = step.entries.is_empty() && self.may_hold();
        if is_too_long(&self.open) && !is_held {
            self.end_segment();
        }
        self.open_bytes += step.size_bytes();
        self.open.steps.push(step);
        self.history = history;
        if is_too_long(&self.open) && !is_held {
            self.end_segment();
        }
    }

    /// Returns whether the open segment need not be stored yet. It has no changes, and the moment before it
    /// can be restored, so that moment stands for the present.
    fn may_hold(&self) -> bool {
        self.is_in_bucket
            && self.open.name().is_idle
            && self.opened_at.elapsed() < IDLE_SPAN_IN_BUCKET
            && self.base.is_confirmed()
            && self.uploads.newest().is_some_and(|stored| stored.is_idle)
            && self.evidence.restorable_ms() == Some(self.open.start.time_ms)
    }

    /// Returns the time up to which no write would be lost.
    fn protected_ms(&mut self) -> Option<u64> {
        let stored_ms = self.evidence.restorable_ms()?;
        if self.may_hold() {
            self.held_ms = Some(self.open.start.time_ms..self.open.end().time_ms);
        }
        // The held time had no changes, so it stays protected while its segment is on its way.
        let held = self.held_ms.as_ref().filter(|held| held.contains(&stored_ms));
        Some(held.map_or(stored_ms, |held| held.end))
    }

    /// Starts a new chain at this marker, and asks for its base.
    fn start_chain(&mut self, start: Marker, history: Option<FeedHistoryId>) {
        self.end_segment();
        (self.open.chain, self.open.start, self.history) = (new_chain(), start, history);
        self.held_ms = None;
        self.base.request_backup();
    }

    /// Advances the base backup and the checks of the files, without waiting.
    fn supervise(&mut self, ui: &Ui) {
        let chain = self.open.chain;
        if let Some(verdict) = self.evidence.finish().filter(|verdict| verdict.segment.chain == chain) {
            self.base.on_verdict(ui, &verdict);
        }
        self.base.advance(ui, &self.open);
        let newest = self.uploads.newest().filter(|name| name.chain == chain);
        self.evidence.start(newest, newest.is_some_and(|name| self.base.awaits_check(name)));
    }

    fn check(&self) -> BackupCheck {
        let mut check = self.evidence.report();
        check.problem = self.upload_failure.clone().or(check.problem).or_else(|| self.base.problem.clone());
        check.lost_ms = self.base.lost_ms;
        check.truncated()
    }
}

/// Returns the history to which the end of a run belongs, or `None` if an old run does not record it.
fn history_of(run: &Run, store: &dyn Store) -> Result<Option<FeedHistoryId>, ArchiveError> {
    let last = run.segments[run.segments.len() - 1];
    if let Some(history) = last.history(store)? {
        return Ok(Some(history));
    }
    Ok(ChainHistory::read(store)?.filter(|file| file.chain == last.chain).and_then(|file| file.history))
}

fn new_chain() -> u32 {
    uuid::Uuid::new_v4().as_fields().0
}

impl Stream<'_> {
    /// Follows until an error, which is normally the operator's interruption. It then stores the changes that
    /// it has read, and returns that error.
    pub(crate) async fn run(
        &self,
        mut cluster_id: ClusterId,
        recipients: Vec<String>,
        mut base: BaseBackup,
    ) -> Result<(), CommandError> {
        let mut feed = FeedClient::new(self.session, self.cluster);
        let mut checker = Checker::new(self.place, self.cluster, cluster_id);
        let mut runs = checker.check(None)?;
        let store = self.place.join(&directory_name(self.cluster)).open()?;
        let (chain, start, history) = match runs.last().filter(|run| run.window().is_some()) {
            Some(run) => (run.segments[0].chain, run.end.clone(), history_of(run, &*store)?),
            None => {
                base.request_backup();
                let NewMarker { marker, history, .. } = feed.mark(self.report(None)).await?;
                if let Some(new_id) = feed.cluster_id().filter(|id| *id != cluster_id) {
                    (cluster_id, runs) = (new_id, Vec::new());
                    checker = Checker::new(self.place, self.cluster, new_id);
                }
                (new_chain(), marker, history)
            }
        };
        let mut progress = Progress {
            open: Segment { chain, cluster_id, start, steps: Vec::new() },
            history,
            open_bytes: 0,
            opened_at: Instant::now(),
            uploads: Uploads::new(Arc::from(store), recipients),
            base,
            evidence: RestorabilityMonitor::new(checker, runs),
            reported: None,
            upload_failure: None,
            held_ms: None,
            is_in_bucket: matches!(self.place, BackupLocation::Bucket { .. }),
        };
        let outcome = loop {
            if let Err(error) = self.step(&mut feed, &mut progress).await {
                break error;
            }
        };
        progress.end_segment();
        while !progress.uploads.is_empty() {
            progress.uploads.start();
            progress.uploads.finish_one().await?;
        }
        if let Some(newest) = progress.uploads.newest() {
            self.session.ui.say(&format!("the changes up to {} are stored", moment::text(newest.to_ms)));
        }
        Err(outcome)
    }

    fn report(&self, stored_ms: Option<u64>) -> Option<ConsumerReport> {
        Some(ConsumerReport { name: self.consumer.clone(), kind: ConsumerKind::Backup, stored_ms })
    }

    /// Reads up to the next marker, and then waits until another one is due.
    async fn step(&self, feed: &mut FeedClient<'_>, progress: &mut Progress) -> Result<(), CommandError> {
        let started = Instant::now();
        progress.supervise(&self.session.ui);
        let mut interval = FULL_PAUSE;
        if progress.uploads.waiting_bytes() < WAITING_BYTES_MAX {
            let marked = feed.mark(self.report(progress.protected_ms())).await?;
            interval = marked.interval;
            match feed.cluster_id().filter(|id| *id != progress.open.cluster_id) {
                Some(new_id) => self.follow_successor(new_id, marked, progress),
                None => self.read_to(feed, marked, progress).await?,
            }
        }
        self.report_check(feed, progress).await?;
        // The first segment is stored at once, so that a location that fails is reported early.
        let is_due =
            progress.uploads.newest().is_none() || progress.opened_at.elapsed() + interval > SEGMENT_SPAN;
        if progress.open_bytes >= SEGMENT_BYTES
            || is_due && progress.uploads.is_empty() && !progress.may_hold()
        {
            // The file of recipients may change at any time. While it is unreadable or absent, the old keys
            // apply.
            if let Some(recipients) = recipients(self.session, self.options).ok().filter(|it| !it.is_empty())
            {
                progress.uploads.recipients = recipients.into();
            }
            progress.end_segment();
        }
        progress.uploads.start();
        self.wait(started + interval, progress).await
    }

    /// Sends the last check to the servers. A failure is ignored, because the report is repeated.
    async fn report_check(
        &self,
        feed: &mut FeedClient<'_>,
        progress: &mut Progress,
    ) -> Result<(), CommandError> {
        let check = progress.check();
        if progress
            .reported
            .as_ref()
            .is_none_or(|(last, at)| *last != check || at.elapsed() > REPORT_INTERVAL)
        {
            let request = FeedRequest::ReportCheck(self.consumer.clone(), check.clone()).to_control();
            let _ = feed.request_once(&request).await?;
            progress.reported = Some((check, Instant::now()));
        }
        Ok(())
    }

    /// Turns to the cluster that has taken over the name, for example after `recover`.
    fn follow_successor(&self, new_id: ClusterId, marked: NewMarker, progress: &mut Progress) {
        self.session.ui.warn(&format!(
            "{} is now the cluster {new_id}; the moments of {} end at {}, and a new base backup follows",
            self.cluster,
            progress.open.cluster_id,
            moment::text(progress.open.end().time_ms)
        ));
        progress.start_chain(marked.marker, marked.history);
        progress.open.cluster_id = new_id;
        progress.evidence =
            RestorabilityMonitor::new(Checker::new(self.place, self.cluster, new_id), Vec::new());
    }

    /// Reads one step. If it has keys that were too large for the feed, it is extended to a later marker, by
    /// which these keys are copied.
    async fn read_to(
        &self,
        feed: &mut FeedClient<'_>,
        NewMarker { mut marker, mut history, .. }: NewMarker,
        progress: &mut Progress,
    ) -> Result<(), CommandError> {
        let reached_ms = progress.open.end().time_ms;
        let mut from =
            Checkpoint { position: progress.open.end().position.clone(), history: progress.history };
        let (mut entries, mut copies) = (Vec::new(), Copies::default());
        let cause = 'step: loop {
            // The next server may have an earlier clock, but the names of segments need rising times.
            marker.time_ms = marker.time_ms.max(reached_ms + 1);
            let to = Checkpoint { position: marker.position.clone(), history };
            let mut pages = Pages::between(&from, &to, None);
            loop {
                match feed.next_page(&mut pages, ChangeForm::Compact).await? {
                    Page::Changes(more) => entries.extend(more),
                    Page::End => break,
                    Page::Gap => break 'step None,
                }
            }
            copies.insert(feed, &self.session.interrupt, &to.position, &mut entries).await;
            if large_keys::unknown_keys(&entries, None).is_empty() {
                large_keys::remove_placeholders(&mut entries);
                progress.push(Step { marker, entries }, history);
                return Ok(());
            }
            if !copies.open(feed, &entries).await {
                let mut changes = entries.iter().flat_map(|entry| &entry.changes).rev();
                break changes.find_map(|change| change.gap_cause(ChangeForm::Compact));
            }
            let next = feed.mark(self.report(progress.protected_ms())).await?;
            (from, marker, history) = (to, next.marker, next.history);
        };
        self.session.ui.warn(&format!(
            "{} no longer has the changes after {}; the moments until the next base backup cannot be restored{}",
            self.cluster,
            moment::text(reached_ms),
            cause.map(|cause| format!("; {cause}")).unwrap_or_default()
        ));
        progress.start_chain(marker, history);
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
            match (&stored, progress.upload_failure.is_some()) {
                (Err(error), false) => {
                    self.session.ui.warn(&format!("{error}; the changes are kept and retried"))
                }
                (Ok(()), true) => self.session.ui.say(&format!("{} accepts changes again", self.place)),
                _ => {}
            }
            if let Some(name) = progress.uploads.newest().filter(|_| stored.is_ok()) {
                progress.evidence.note_stored(name);
            }
            progress.upload_failure = stored.err().map(|error| error.to_string());
        }
    }
}
