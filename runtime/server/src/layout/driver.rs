//! Takes the running change through its phases. Every step can be interrupted and repeated.
//!
//! *Invariant:* the driver commits only after a complete round that began when no tablet served the source.
//! Once it has sent the commit, only a driver that has written the record again may reopen the source.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dkc_base::mutant::Mutant;
use dkc_cluster::feed::FeedRequest;
use dkc_cluster::layout::{LayoutChange, Link, Phase, extra_pause};
use dkc_kv::layout::{LayoutAction, NamespaceSettings, Serving};
use dkc_platform::retry::backoff;
use dkc_platform::worker;
use dkc_raft::Group;
use dkc_router::Router;
use tokio::time::{Instant, timeout_at};

use super::check;
use super::copy::{Copier, Stop};
use super::orders::is_adoption;
use super::record::{Step, Stored, twins_of};
use super::snapshots::{Bounds, Snapshots};
use super::tablets::Tablets;
use crate::feed::Feed;

/// The name under which the servers record changes for the driver.
const CONSUMER: &str = "layout change";
/// A server that has restarted or joined begins to record within this time.
const RECORD_INTERVAL: Duration = Duration::from_secs(1);
/// A pause begins only after a write to every tablet and a round have together taken less than this.
const REHEARSAL_MAX: Duration = Duration::from_millis(400);
/// The keys are counted once more during the pause. The count is abandoned once the pause has lasted this
/// long.
const COUNT_MAX: Duration = Duration::from_millis(300);
/// The source reopens unless the commit can be sent within this time. The rest of a second remains for the
/// commit, the opening and the slaves' retries.
const PAUSE_MAX: Duration = Duration::from_millis(650);
/// The bounds on the time between two pauses. That time doubles after each pause.
const PAUSE_SPACING_MIN: Duration = Duration::from_secs(2);
const PAUSE_SPACING_MAX: Duration = Duration::from_secs(30);
/// The time between two rounds while the next pause is not due.
const FOLLOW_INTERVAL: Duration = Duration::from_millis(200);

const GAP: &str = "the copy has started again, because the servers no longer had the latest changes; if \
                   this recurs, raise feed_buffer_bytes";

/// This server's pauses for the running change.
pub(crate) struct Pauses {
    /// The additional time for a pause between distant regions. A rehearsal gets two thirds of it.
    extra: Duration,
    count: u32,
    next_at: Option<Instant>,
    /// Whether tablets may still be paused, so that the next attempt must not wait.
    pub is_unfinished: bool,
}

impl Pauses {
    pub(crate) fn new(round_trip: Duration) -> Pauses {
        Pauses { extra: extra_pause(round_trip), count: 0, next_at: None, is_unfinished: false }
    }

    /// Returns the obstacle if a rehearsal has taken too long.
    fn too_slow(&self, elapsed: Duration) -> Option<String> {
        (elapsed > REHEARSAL_MAX + self.extra * 2 / 3).then(|| {
            format!(
                "copying the latest changes takes {} ms, which is too long for a pause; wait, reduce the \
                 writes, or set round_trip_ms if the servers are far apart",
                elapsed.as_millis()
            )
        })
    }
}

struct Driver<'d> {
    router: &'d Router,
    /// This server's replica of the record.
    group: &'d Group,
    snapshots: Snapshots,
    pauses: &'d mut Pauses,
    /// The record as this driver last wrote it.
    stored: Stored,
    /// The running change. Its phase is the stored one, and its other fields may be newer.
    change: LayoutChange,
}

/// Works on the running change until it ends, a step fails, or another server leads the record's tablet.
pub(crate) async fn drive(
    feed: &Arc<Feed>,
    router: &Router,
    group: &Group,
    pauses: &mut Pauses,
) -> Result<(), String> {
    let stored = Stored::read(router).await.map_err(|error| error.to_string())?;
    let Some(change) = stored.record.running().cloned() else { return Ok(()) };
    let mut driver =
        Driver { router, group, snapshots: Snapshots::new(feed.clone()), pauses, stored, change };
    // This write claims the change.
    driver.save(driver.change.phase).await?;
    let recording = async {
        loop {
            tokio::time::sleep(RECORD_INTERVAL).await;
            feed.record_for(CONSUMER).await;
        }
    };
    let result = tokio::select! {
        biased;
        result = driver.run() => result,
        () = recording => Ok(()),
    };
    driver.snapshots.close_except(&[]);
    if driver.change.phase.is_final() {
        feed.serve(FeedRequest::Forget(CONSUMER.into())).await;
    }
    let (phase, reason) = match result {
        Ok(()) => return Ok(()),
        // An adoption pauses both twins, so the driver undoes it after a failure. `Layouts::order` retries.
        Err(Stop::Failed(reason)) if is_adoption(&driver.stored.record) => (Phase::Unlinking, reason),
        Err(Stop::Failed(reason)) => (driver.change.phase, reason),
        Err(Stop::Differs(reason)) => (Phase::Aborting, reason),
        Err(Stop::Gap) => {
            driver.stored.checkpoint = None;
            (Phase::Copying, GAP.into())
        }
    };
    // An abort keeps its reason.
    if !matches!(driver.change.phase, Phase::Aborting | Phase::Unlinking) {
        driver.change.obstacle = Some(reason.clone());
        let _ = driver.save(phase).await;
    }
    Err(reason)
}

impl Driver<'_> {
    fn tablets(&self, step: Step) -> Tablets {
        let twins = twins_of(&self.change.from, &self.change.to);
        Tablets { router: self.router.clone(), twins, epoch: step.epoch(self.stored.version) }
    }

    /// Stores the change in this phase, with the link that follows from it.
    async fn save(&mut self, phase: Phase) -> Result<(), String> {
        let (mut stored, change) = (self.stored.clone(), &self.change);
        if phase == Phase::CleaningUp {
            stored.record.links.retain(|link| link.serving != change.from && link.serving != change.to);
            stored.record.links.push(Link { serving: change.to.clone(), other: change.from.clone() });
        } else if phase == Phase::Aborted && change.is_first {
            stored.record.links.retain(|link| link.serving != change.from && link.other != change.from);
        }
        if !matches!(phase, Phase::Copying | Phase::CatchingUp) {
            stored.checkpoint = None;
        }
        stored.record.change = Some(LayoutChange { phase, ..change.clone() });
        let written = stored.write(self.router).await.map_err(|error| error.to_string())?;
        self.stored = written.ok_or("an order or another server has changed the layout record")?;
        if std::mem::replace(&mut self.change.phase, phase) != phase {
            tracing::info!(from = %self.change.from, to = %self.change.to, %phase, "layout change");
        }
        Ok(())
    }

    async fn run(&mut self) -> Result<(), Stop> {
        let (source, target) = (Serving::of(&self.change.from), Serving::of(&self.change.to));
        while !self.change.phase.is_final() && self.group.is_leader() {
            let (tablets, phase) = (self.tablets(Step::Work), self.change.phase);
            let adopts = is_adoption(&self.stored.record);
            #[cfg(debug_assertions)]
            if adopts {
                hold_if_injected(phase).await;
            }
            // This ends an earlier driver's pause, and makes the tablets refuse that driver's writes.
            if phase == Phase::Unlinking && self.change.is_first {
                tablets.write_all(LayoutAction::Unlink, 0).await?;
            } else if adopts {
                // No slave may learn of a link that the check could still undo.
                tablets.link(Serving::Neither).await?;
            } else {
                tablets.link(if phase == Phase::CleaningUp { target } else { source }).await?;
            }
            let next = match phase {
                Phase::Linking if self.change.is_first => {
                    // An application may have written to the hidden twin since the order was checked.
                    let (hidden, next) = if adopts {
                        (&self.change.from, Phase::CleaningUp)
                    } else {
                        (&self.change.to, Phase::Copying)
                    };
                    self.change.obstacle = check::occupied(&self.snapshots, &tablets.twins, hidden).await?;
                    if self.change.obstacle.is_some() { Phase::Unlinking } else { next }
                }
                Phase::Linking => Phase::Copying,
                Phase::Copying | Phase::CatchingUp => {
                    Box::pin(self.copy()).await?;
                    continue;
                }
                Phase::CleaningUp => {
                    #[cfg(debug_assertions)]
                    hold_if_injected(phase).await;
                    tablets.write_all(LayoutAction::Flush(source), 0).await?;
                    self.change.obstacle = None;
                    Phase::Done
                }
                Phase::Aborting => {
                    tablets.write_all(LayoutAction::Flush(target), 0).await?;
                    Phase::Unlinking
                }
                _ => Phase::Aborted,
            };
            self.save(next).await?;
        }
        Ok(())
    }

    /// Names this cluster's logs since its role last changed. A checkpoint reaches a standby with the record,
    /// and means nothing there.
    fn history(&self) -> String {
        let cluster = self.snapshots.feed.ring.map().map(|ring| ring.cluster.0).unwrap_or_default();
        let epoch = self.group.machine.standby().borrow().as_ref().map_or(0, |state| state.epoch);
        format!("{cluster} {epoch}")
    }

    /// Continues from the checkpoint, or else empties the target.
    async fn start_copy(&mut self, history: &str) -> Result<Copier, Stop> {
        self.snapshots.feed.record_for(CONSUMER).await;
        let (from, to) = (&self.change.from, &self.change.to);
        let mut copier = Copier::new(&twins_of(from, to), from, to, self.snapshots.ranges_of(from)?);
        if self.stored.checkpoint.as_ref().and_then(|saved| copier.resume(saved, history)).is_none() {
            (self.stored.checkpoint, self.change.copied_keys) = (None, 0);
            self.save(Phase::Copying).await?;
            self.tablets(Step::Work).write_all(LayoutAction::Flush(Serving::of(&copier.to)), 0).await?;
        }
        Ok(copier)
    }

    /// Copies in rounds, compares, and switches as soon as a round is short enough.
    async fn copy(&mut self) -> Result<(), Stop> {
        let history = self.history();
        let mut copier = self.start_copy(&history).await?;
        let (mut is_complete, mut is_compared) = (false, false);
        while self.group.is_leader() {
            let (tablets, started) = (self.tablets(Step::Work), Instant::now());
            let is_due = self.pauses.next_at.is_none_or(|at| at <= started);
            let (compares, rehearses) = (is_complete && !is_compared, is_complete && is_compared && is_due);
            let mut bounds = Bounds::new();
            if compares {
                bounds = check::choose_sample(&self.snapshots, &copier).await?;
            } else if rehearses {
                tablets.set(Serving::of(&copier.from)).await?;
            }
            is_complete = copier.round(&self.snapshots, &tablets, &bounds).await?;
            let elapsed = started.elapsed();
            #[cfg(debug_assertions)]
            if is_complete {
                hold_if_injected(self.change.phase).await;
            }
            if compares && is_complete {
                check::compare(&self.snapshots, &copier, &bounds).await?;
                is_compared = true;
            }
            if rehearses {
                let quota =
                    check::over_quota(&self.snapshots, &copier, &self.group.tuning.quotas.all()).await?;
                self.change.obstacle =
                    quota.or(settings_of(&copier).err()).or_else(|| self.pauses.too_slow(elapsed));
            } else if !is_complete {
                // The round has succeeded, so clear old errors. `GAP` stays, to explain the lost progress.
                let gap = self.change.obstacle.take().filter(|obstacle| obstacle == GAP);
                self.change.obstacle = copier.obstacle()?.or(gap);
            }
            let total = copier.total_keys();
            self.change.total_keys = total;
            self.change.copied_bytes += copier.round_bytes;
            self.change.copied_keys = if is_complete { total } else { copier.listed_keys.min(total) };
            self.stored.checkpoint = copier.checkpoint(&history).or(self.stored.checkpoint.take());
            self.save(if is_complete { Phase::CatchingUp } else { self.change.phase }).await?;
            if rehearses && is_complete && self.change.obstacle.is_none() {
                if Box::pin(self.switch(&mut copier)).await? {
                    return Ok(());
                }
                continue;
            }
            let waits = is_complete && (!is_due || rehearses && elapsed <= REHEARSAL_MAX);
            worker::sleep(if waits { FOLLOW_INTERVAL } else { Duration::ZERO }).await;
        }
        Ok(())
    }

    /// Pauses requests, and then either commits and opens the target, or reopens the source. Returns `false`
    /// if the tablets did not pause in time. The copier is then still valid, so no busy key is copied again.
    async fn switch(&mut self, copier: &mut Copier) -> Result<bool, Stop> {
        let started = Instant::now();
        self.pauses.next_at =
            Some(started + backoff(PAUSE_SPACING_MIN, self.pauses.count, PAUSE_SPACING_MAX));
        self.pauses.count += 1;
        self.pauses.is_unfinished = true;
        let (tablets, mut has_paused) = (self.tablets(Step::Pause), false);
        let finishing = async {
            tablets.set(Serving::Neither).await?;
            has_paused = true;
            self.finish_copy(copier, &tablets, started).await
        };
        let finished = timeout_at(started + PAUSE_MAX + self.pauses.extra, finishing).await;
        let too_long = "the last changes did not fit into a pause, so requests have resumed for now";
        let finished = finished.unwrap_or_else(|_| Err(Stop::Failed(too_long.into())));
        let opened = if finished.is_ok() {
            self.save(Phase::CleaningUp).await?;
            self.tablets(Step::Work).set(Serving::of(&copier.to)).await
        } else {
            self.tablets(Step::Resume).set(Serving::of(&copier.from)).await
        };
        self.pauses.is_unfinished = opened.is_err();
        self.change.pause_ms = self.change.pause_ms.max(Some(started.elapsed().as_millis() as u64));
        match finished {
            Err(Stop::Failed(reason)) if !has_paused && opened.is_ok() => {
                self.change.obstacle = Some(reason);
                // The tablets now refuse epochs below `Step::Resume`. Saving the record raises the driver's
                // epoch, so that they accept the next round.
                self.save(self.change.phase).await?;
                Ok(false)
            }
            finished => finished.and(opened.map_err(Stop::Failed)).map(|()| true),
        }
    }

    async fn finish_copy(
        &self,
        copier: &mut Copier,
        tablets: &Tablets,
        started: Instant,
    ) -> Result<(), Stop> {
        let bounds = Bounds::new();
        let mut is_complete = Mutant::LastCopyRoundSkipped.is_active();
        while !is_complete {
            is_complete = copier.round(&self.snapshots, tablets, &bounds).await? && copier.flushed.is_empty();
        }
        let versions = copier.sources.iter().map(|source| source.report.position).max().unwrap_or(0);
        let configure = LayoutAction::Configure(Serving::of(&copier.to), settings_of(copier)?);
        let counting = timeout_at(started + COUNT_MAX, check::compare(&self.snapshots, copier, &bounds));
        let (configured, counted) =
            futures::future::join(tablets.write_all(configure, versions), counting).await;
        counted.unwrap_or(Ok(())).and(configured.map_err(Stop::Failed))
    }
}

/// Lets a test hold the change before an adoption, or while both twins have keys.
#[cfg(debug_assertions)]
async fn hold_if_injected(phase: Phase) {
    while dkc_raft::injected::word("hold-layout") == Some(phase.to_string()) {
        worker::sleep(FOLLOW_INTERVAL).await;
    }
}

/// Returns the source's settings. Fails if only some tablets have a delayed flush, because the target would
/// also flush the keys of the others.
fn settings_of(copier: &Copier) -> Result<Vec<NamespaceSettings>, String> {
    let mut all = BTreeMap::<_, Vec<&NamespaceSettings>>::new();
    for settings in copier.sources.iter().flat_map(|source| &source.report.settings) {
        if copier.names.contains_key(&settings.namespace) {
            all.entry(&settings.namespace).or_default().push(settings);
        }
    }
    let mut chosen = Vec::new();
    for (namespace, tablets) in all {
        let flushing = tablets.iter().filter(|settings| settings.flush_at_ms != 0).count();
        if (1..copier.sources.len()).contains(&flushing) {
            return Err(format!("only some tablets have a delayed flush of {namespace}; wait for it"));
        }
        chosen.extend(tablets.into_iter().min_by_key(|settings| settings.flush_at_ms).cloned());
    }
    Ok(chosen)
}
