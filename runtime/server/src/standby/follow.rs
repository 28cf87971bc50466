//! Keeps a standby up to date. It repeatedly asks the primary for a marker (a consistent position in the
//! change feed), and fetches and applies the changes up to that marker.

use std::time::Duration;

use dkc_cluster::feed::{
    ChangesRequest, ConsumerKind, ConsumerReport, FeedPosition, FeedReply, FeedRequest, Marker,
    marker_interval,
};
use dkc_kv::change::{Change, ChangeForm};
use dkc_platform::retry::Retry;
use tokio::sync::Notify;

use super::queue::{Queue, StagedChanges};
use super::session::Session;

/// While the primary has no new changes, the driver stores its newest marker at most this often.
const SAVE_INTERVAL: Duration = Duration::from_secs(10);

/// The limit on attempts, including the first, at a request that fails temporarily, for example during an
/// election. The last failure is returned to the caller.
pub(crate) const ATTEMPTS_MAX: u32 = 10;
pub(crate) const ATTEMPT_PAUSE: Duration = Duration::from_millis(300);

/// The outcome of fetching the changes between two positions.
#[derive(PartialEq, Eq)]
pub(crate) enum FetchOutcome {
    All,
    /// The primary lacks some of them. If a large key is the cause, the text names it.
    Gap(Option<String>),
}

/// Returns the name under which a primary reports the lag of this standby.
pub(crate) fn consumer_name(standby: &dkc_base::ids::ClusterName) -> String {
    format!("standby {standby}")
}

/// Calls `send` up to `ATTEMPTS_MAX` times, until its result is neither an error nor `Unavailable`.
pub(crate) async fn with_retries<Asking>(send: impl Fn() -> Asking) -> Result<FeedReply, String>
where
    Asking: Future<Output = Result<FeedReply, String>>,
{
    let mut retry = Retry::times(ATTEMPTS_MAX, ATTEMPT_PAUSE);
    loop {
        match send().await {
            Err(_) | Ok(FeedReply::Unavailable(_)) if retry.pause().await => {}
            reply => return reply,
        }
    }
}

impl Session<'_> {
    /// Asks the primary for a new marker, and reports this standby's progress to it. Returns the marker and
    /// the time to wait before asking again. Fails if the marker is behind the position `reached`.
    pub(crate) async fn mark(&self, reached: Option<&FeedPosition>) -> Result<(Marker, Duration), String> {
        let stored_ms = self.note.marker.as_ref().map(|marker| marker.time_ms);
        let report = ConsumerReport {
            name: consumer_name(&self.context.name),
            kind: ConsumerKind::Standby,
            stored_ms,
        };
        match self.ask_partner(&FeedRequest::Mark(Some(report))).await? {
            FeedReply::Marker(marker, pause_ms)
                if reached.is_none_or(|item| marker.position.is_at_least(item)) =>
            {
                Ok((marker, marker_interval(pause_ms)))
            }
            FeedReply::Marker(..) => Err("the primary reports an earlier state than before".into()),
            other => Err(other.into_error()),
        }
    }

    /// Fetches the primary's changes between `from` and `to`, and stages them in `queue`. Drops the changes
    /// that `floor` already includes, and changes in slots that `floor` does not cover.
    pub(crate) async fn fetch(
        &self,
        (from, to): (&FeedPosition, &FeedPosition),
        floor: &FeedPosition,
        queue: &mut Queue,
    ) -> Result<FetchOutcome, String> {
        let mut request =
            ChangesRequest { from: from.clone(), to: to.clone(), cursor: None, namespace: None };
        if from == to {
            return Ok(FetchOutcome::All);
        }
        loop {
            let entries;
            let page = FeedRequest::ChangesIn(ChangeForm::Compact, request.clone());
            (entries, request.cursor) = match with_retries(|| self.ask_partner(&page)).await? {
                FeedReply::Changes(entries, next) => (entries, next),
                FeedReply::Gap => return Ok(FetchOutcome::Gap(None)),
                other => return Err(other.into_error()),
            };
            let changes: Vec<Change> =
                entries.into_iter().flat_map(|entry| floor.later_changes(entry)).collect();
            if let Some(cause) = changes.iter().find_map(|change| change.gap_cause(ChangeForm::Compact)) {
                return Ok(FetchOutcome::Gap(Some(cause)));
            }
            queue.push(&self.tablets, changes).await?;
            if request.cursor.is_none() {
                return Ok(FetchOutcome::All);
            }
        }
    }

    /// Stages the primary's changes up to `marker`, and advances `staged` to it. After a gap or an error,
    /// `staged` keeps its previous marker and segments.
    async fn stage_changes_up_to(
        &self,
        marker: Marker,
        staged: &mut StagedChanges,
    ) -> Result<FetchOutcome, String> {
        let (from, segments) = (&staged.marker.position, staged.queue.segments);
        let fetched = self.fetch((from, &marker.position), from, &mut staged.queue).await;
        if fetched == Ok(FetchOutcome::All) {
            staged.marker = marker;
        } else {
            staged.queue.segments = segments;
        }
        fetched
    }

    /// Keeps fetching and staging the primary's newer changes while a batch is applied, until `is_done` is
    /// notified. During a large batch the primary's buffer would otherwise overflow. The standby would then
    /// have to compare all keys, which would produce the next large batch.
    pub(crate) async fn read_ahead(&self, is_done: &Notify) -> Option<StagedChanges> {
        let (mut staged, mut pause) = (StagedChanges::after(self.note.marker.clone()?), marker_interval(0));
        while tokio::time::timeout(pause, is_done.notified()).await.is_err() {
            let marked = tokio::select! {
                biased;
                () = is_done.notified() => break,
                marked = self.mark(Some(&staged.marker.position)) => marked,
            };
            let Ok((marker, interval)) = marked else { continue };
            pause = interval;
            if let Ok(FetchOutcome::Gap(_)) = self.stage_changes_up_to(marker, &mut staged).await {
                break;
            }
        }
        Some(staged)
    }

    /// Fetches and applies the primary's changes up to a new marker. Returns the time to wait before the next
    /// call, or `None` if the standby cannot follow the feed and must compare all keys with the primary's.
    pub(crate) async fn follow_once(&mut self) -> Result<Option<Duration>, String> {
        let Some(reached) = self.note.marker.clone().filter(|_| !self.note.must_compare) else {
            return Ok(None);
        };
        let mut staged = self.staged.take().unwrap_or_else(|| StagedChanges::after(reached));
        let marked = self.mark(Some(&staged.marker.position)).await;
        let (marker, interval) = match marked {
            Ok(marked) => marked,
            Err(reason) => {
                self.staged = Some(staged);
                return Err(reason);
            }
        };
        self.is_clean = false;
        if let FetchOutcome::Gap(cause) = self.stage_changes_up_to(marker, &mut staged).await? {
            tracing::warn!(
                "the primary no longer has the changes that this standby needs; comparing all keys"
            );
            if cause.is_some() {
                self.context.report_problem(cause);
            }
            self.note.must_compare = true;
            self.save().await?;
        } else if staged.queue.segments > 0 {
            self.commit(&[staged.queue], staged.marker).await?;
        } else {
            self.note.marker = Some(staged.marker);
            if self.saved_at.elapsed() > SAVE_INTERVAL {
                self.save().await?;
            }
        }
        self.is_clean = true;
        Ok((!self.note.must_compare).then_some(interval))
    }
}
