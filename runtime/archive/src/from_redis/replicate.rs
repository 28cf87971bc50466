//! Runs the phases of one attempt: the copy, the comparison, and the wait until the source is idle.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use dkc_base::text::count;
use dkc_platform::retry::Retry;

use super::compare::{Comparison, Finding};
use super::feed::{Feed, SyncKind};
use super::follow::Follower;
use super::interface::{MigrateError, SourceKey};
use super::migration::Migration;
use super::preflight::replication_refusal;
use super::verdict::{Equal, conclude, resharded_error};

/// The interval at which the position is saved and the lag is measured.
const CHECKPOINT_INTERVAL: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The pause between two scans of a source that is still being written.
const SCAN_PAUSE: Duration = Duration::from_millis(500);
const PROGRESS_KEYS: u64 = 1000;
/// The migration fails if an idle source still differs in this many comparisons in a row.
const REPAIRS_MAX: u32 = 5;

const SCAN_LIMITS: &str = "A scan reads each key at another moment and sees no later change. The result is \
    complete only if the applications have stopped writing before the last scan begins";

const STILL_DIFFERS: &str = "keys keep differing although the source is idle; check that no application writes \
    to the namespace, and that its quota evicts no keys";

pub(crate) fn run(migration: &mut Migration<'_>) -> Result<Equal, MigrateError> {
    let keys = migration.claim_all()?;
    let follower = if migration.options.scans { None } else { synchronise(migration, keys)? };
    let Some(follower) = follower else { return scan_until_equal(migration) };
    migration.written_offsets = follower.feeds.iter().map(Feed::offset).collect();
    let outcome =
        Replication { follower, checked: Instant::now(), next_question_at: Instant::now() }.follow(migration);
    if matches!(outcome, Err(MigrateError::Temporary(_))) {
        // The writes since the last checkpoint are the ones that a failover is most likely to lose.
        migration.state.change(|state| state.set_written(&migration.written_offsets))?;
    }
    outcome
}

/// Names the keys that cannot move, before the operator stops the applications.
fn warn_of_left_out(migration: &Migration<'_>) {
    for line in migration.target.describe_left_out() {
        migration.shell.warn(&format!("left out: {line}"));
    }
}

/// Resumes the replication, or stores a snapshot of every shard. Returns `None` if the source accepts no
/// replicas.
fn synchronise(migration: &mut Migration<'_>, keys: u64) -> Result<Option<Follower>, MigrateError> {
    let (shell, saved) = (migration.shell, migration.state.get().clone());
    if !saved.positions.is_empty() && saved.layout != migration.source.layout {
        return Err(resharded_error());
    }
    let fall_back_to_scan = |reason: &str| {
        shell.warn(&format!("dkc cannot follow the source as a replica, and scans it instead: {reason}"));
        Ok(None)
    };
    if let Some(reason) = replication_refusal(migration)? {
        return fall_back_to_scan(&reason);
    }
    let addresses = migration.source.addresses();
    let request = |(shard, address)| Feed::request(address, migration.options, saved.positions.get(shard));
    let mut feeds = addresses.iter().enumerate().map(request).collect::<Result<Vec<_>, _>>()?;
    let mut kinds = Vec::new();
    for feed in &mut feeds {
        match feed.sync_kind(shell)? {
            SyncKind::Refused(reason) => return fall_back_to_scan(&reason),
            kind => kinds.push(kind),
        }
        migration.has_forked = kinds.contains(&SyncKind::Full);
    }
    // A primary takes a new replication id for its first replica.
    let health = migration.record_history()?;
    let offsets = migration.source.offsets()?;
    if !kinds.contains(&SyncKind::Full) {
        shell.say("resuming the interrupted migration");
        return Ok(Some(Follower::new(feeds, offsets)));
    }
    if !saved.positions.is_empty() {
        let is_previous = |id: &String| health.iter().any(|shard| shard.history.previous_id == *id);
        let reason = if saved.positions.iter().any(|position| is_previous(&position.replication_id)) {
            "the source has failed over or restarted, and cannot continue from the saved position"
        } else {
            "the source no longer has the changes since the interruption (its repl-backlog-size \
             or repl-backlog-ttl may be too small)"
        };
        if kinds.contains(&SyncKind::Continued) {
            return Err(MigrateError::StartOver(reason.into()));
        }
        shell.warn(&format!("{reason}; the copy starts over"));
    }
    store_snapshots(migration, &mut feeds, keys)?;
    Ok(Some(Follower::new(feeds, vec![0; offsets.len()])))
}

/// Stores the snapshots on top of an earlier copy, which therefore survives if the source fails meanwhile.
/// The first comparison deletes the keys that the source no longer has.
fn store_snapshots(migration: &mut Migration<'_>, feeds: &mut [Feed], keys: u64) -> Result<(), MigrateError> {
    let (shell, layout, mut copied) = (migration.shell, migration.source.layout.clone(), 0);
    migration.state.change(|state| state.positions.clear())?;
    shell.begin("copy", keys);
    for feed in feeds.iter_mut() {
        feed.read_snapshot(shell, &mut |saved| {
            if migration.claim(saved.database)? {
                migration.target.replace((saved.database, saved.key.clone()), Some(saved))?;
                copied += 1;
                if copied % PROGRESS_KEYS == 0 {
                    shell.advance(copied, "keys".into());
                }
            }
            Ok(())
        })?;
    }
    migration.finish()?;
    migration.state.change(|state| {
        (state.layout, state.positions) = (layout, feeds.iter().map(Feed::position).collect())
    })?;
    shell.end(count(copied, "key"));
    Ok(())
}

/// A follower with the time of its last checkpoint.
struct Replication {
    follower: Follower,
    checked: Instant,
    /// When to ask again whether the source has other clients.
    next_question_at: Instant,
}

impl Replication {
    fn follow(mut self, migration: &mut Migration<'_>) -> Result<Equal, MigrateError> {
        let (shell, idle) = (migration.shell, migration.options.idle);
        self.follower.take_changed();
        self.compare(migration, None)?;
        warn_of_left_out(migration);
        if self.follower.last_write.elapsed() < idle || migration.options.awaits_clients {
            let clients = if migration.options.awaits_clients { ", once they have disconnected" } else { "" };
            shell.say(&format!(
                "dkc is in step with the source. Stop the applications' writes now; the migration ends {} after the last one{clients}",
                dkc_base::units::format_time(idle)
            ));
        }
        let mut repairs = 0;
        loop {
            shell.begin("follow", 0);
            while !self.has_ended(migration)? {
                self.step(migration, None)?;
                self.follower.wait(POLL_INTERVAL);
            }
            shell.end(format!("{}; the source is idle", count(self.follower.commands, "change")));
            let equal = conclude(migration, |migration| {
                let (last_write, changed) = (self.follower.last_write, self.follower.take_changed());
                let is_equal =
                    changed.as_ref().is_some_and(HashSet::is_empty) || self.compare(migration, changed)?;
                let is_idle =
                    self.catches_up_without_writes(migration)? && self.follower.last_write == last_write;
                repairs = if is_idle { repairs + 1 } else { 0 };
                if is_idle && !is_equal && repairs == REPAIRS_MAX {
                    return Err(MigrateError::Refused(STILL_DIFFERS.into()));
                }
                Ok(is_idle && is_equal)
            })?;
            if let Some(equal) = equal {
                return Ok(equal);
            }
        }
    }

    /// Returns whether the source's writes have ended.
    fn has_ended(&mut self, migration: &mut Migration<'_>) -> Result<bool, MigrateError> {
        if self.follower.last_write.elapsed() < migration.options.idle
            || Instant::now() < self.next_question_at
        {
            return Ok(false);
        }
        if !migration.may_end()? {
            self.next_question_at = Instant::now() + CHECKPOINT_INTERVAL;
            return Ok(false);
        }
        self.catches_up_without_writes(migration)
    }

    /// Compares these keys, or all keys for `None`, while it follows the source. A key that changes meanwhile
    /// is left to the next comparison. Returns whether all were equal. Otherwise the next comparison covers
    /// all keys, because the cause may have affected others.
    fn compare(
        &mut self,
        migration: &mut Migration<'_>,
        keys: Option<HashSet<SourceKey>>,
    ) -> Result<bool, MigrateError> {
        let total = keys.as_ref().map_or_else(|| migration.claim_all(), |keys| Ok(keys.len() as u64))?;
        migration.shell.begin("compare", total);
        let (mut comparison, before) = (Comparison::new(migration, keys, true), self.follower.repaired);
        let mut has_more = true;
        while has_more || !self.follower.is_settled() {
            // Following has priority, because most keys would seem to differ while the cluster lags.
            if !self.step(migration, Some(comparison.compared.min(total)))? {
                continue;
            }
            has_more = comparison.step(migration, &mut |_, finding| {
                match finding {
                    Finding::Differs(source_key) => self.follower.suspect(source_key.key, source_key.moment),
                    Finding::Unverified(key) => self.follower.copy_again(key),
                }
                Ok(())
            })?;
            if !has_more {
                self.follower.wait(POLL_INTERVAL);
            }
        }
        let differed = self.follower.repaired - before;
        migration
            .shell
            .end(format!("{}, {differed} differed and were copied again", count(comparison.compared, "key")));
        if differed > 0 {
            self.follower.forget_changed();
        }
        Ok(differed == 0)
    }

    /// Applies the next commands, and now and then saves the position and reports the lag. Returns whether
    /// all commands that have arrived are applied.
    fn step(&mut self, migration: &mut Migration<'_>, compared: Option<u64>) -> Result<bool, MigrateError> {
        migration.shell.check_stop()?;
        let is_drained = self.follower.step(migration)?;
        // The position is not valid while a key waits for its copy.
        if self.checked.elapsed() >= CHECKPOINT_INTERVAL && !self.follower.has_stale() {
            self.checked = Instant::now();
            migration
                .state
                .change(|state| state.positions = self.follower.feeds.iter().map(Feed::position).collect())?;
            let (health, ends) = (migration.record_history()?, migration.source.offsets()?);
            // A server delays its shutdown until its replicas report its offset or leave.
            if health.iter().any(|health| health.is_shutting_down) && self.lag_bytes(&ends) == 0 {
                return Err(MigrateError::Temporary("the source is shutting down".into()));
            }
            let (changes, quiet_s) = (self.follower.commands, self.follower.last_write.elapsed().as_secs());
            let text = format!("changes, lag {} bytes, last write {quiet_s} s ago", self.lag_bytes(&ends));
            match compared {
                Some(keys) => migration.shell.advance(keys, format!("keys; {changes} {text}")),
                None => migration.shell.advance(changes, text),
            }
        }
        Ok(is_drained)
    }

    /// Returns the bytes of commands that the cluster has yet to apply to reach these offsets.
    fn lag_bytes(&self, ends: &[u64]) -> u64 {
        self.follower.feeds.iter().zip(ends).map(|(feed, end)| end.saturating_sub(feed.offset())).sum()
    }

    /// Applies all commands that the source has executed so far. Returns whether none of them was a write.
    fn catches_up_without_writes(&mut self, migration: &mut Migration<'_>) -> Result<bool, MigrateError> {
        let (ends, last_write) = (migration.source.offsets()?, self.follower.last_write);
        while self.lag_bytes(&ends) > 0 || self.follower.has_stale() {
            self.follower.wait(POLL_INTERVAL);
            self.step(migration, None)?;
        }
        Ok(self.follower.last_write == last_write)
    }
}

/// Scans both sides repeatedly and copies each key that differs. Returns once the scans have found no
/// difference for the duration of `--idle`.
fn scan_until_equal(migration: &mut Migration<'_>) -> Result<Equal, MigrateError> {
    let (shell, mut last_difference) = (migration.shell, Instant::now());
    migration.state.change(|state| state.positions.clear())?;
    shell.warn(SCAN_LIMITS);
    let mut is_first = true;
    loop {
        let is_equal = if last_difference.elapsed() < migration.options.idle || !migration.may_end()? {
            scan_once(migration)?
        } else if let Some(equal) = conclude(migration, scan_once)? {
            return Ok(equal);
        } else {
            false
        };
        if !is_equal {
            last_difference = Instant::now();
        }
        if std::mem::take(&mut is_first) {
            warn_of_left_out(migration);
            shell.say("the first copy is complete. Stop the applications' writes now; the scans repeat until nothing differs");
        }
        let left = if is_equal {
            migration.options.idle.saturating_sub(last_difference.elapsed())
        } else {
            Duration::ZERO
        };
        let mut waiting = Retry::within(left.max(SCAN_PAUSE), POLL_INTERVAL);
        while waiting.pause_blocking() {
            shell.check_stop()?;
        }
    }
}

/// Compares all keys, and copies or deletes each key that differs. Returns `true` if all keys were equal.
fn scan_once(migration: &mut Migration<'_>) -> Result<bool, MigrateError> {
    let (shell, total, mut copied) = (migration.shell, migration.claim_all()?, 0_u64);
    shell.begin("scan", total);
    let mut comparison = Comparison::new(migration, None, false);
    while comparison.step(migration, &mut |target, finding| {
        let Finding::Differs(source_key) = finding else { return Ok(()) };
        copied += u64::from(!target.replace(source_key.key, source_key.value)?);
        Ok(())
    })? {
        migration.finish()?;
        shell.check_stop()?;
        shell.advance(comparison.compared.min(total), format!("keys, {copied} copied"));
    }
    shell.end(format!("{}, {copied} copied or deleted", count(comparison.compared, "key")));
    Ok(copied == 0)
}
