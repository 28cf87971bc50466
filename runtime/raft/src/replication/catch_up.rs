//! Decides how a leader helps a follower that is far behind.
//!
//! The *backlog* of a follower is the log that it lacks, or that follows its snapshot. The leader keeps the
//! backlog, and aims to hold it within a *room*. Once half of the room is used:
//!
//! - A snapshot may exceed its rate limit, and writes are slowed so that the room lasts until it has arrived.
//! - A follower that receives the log gets twice the speed of the writers, until it has caught up.
//!
//! *Invariant:* writes are never slowed below [`RATE_MIN`], and not at all for a follower that is stuck or
//! too slow to gain on that speed. A purge gives up a backlog that exceeds twice its room.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use dkc_base::ids::NodeId;
use tokio::time::Instant;

use super::log_growth::LogRate;

const RATE_MIN: LogRate = LogRate { entries_per_s: 50.0, bytes_per_s: 1024.0 * 1024.0 };
/// A snapshot keeps its rate limit while this many entries a second fit. Writers hardly notice that, because
/// each entry then carries more writes.
const HARMLESS_ENTRIES_PER_S: f64 = 200.0;
/// A follower is behind if it lacks an entry of this age, unless its backlog is smaller than `SMALL_BACKLOG`.
const BEHIND_AFTER: Duration = Duration::from_secs(2);
const SMALL_BACKLOG: LogSize = LogSize { entries: 5_000, bytes: 4 * 1024 * 1024 };
/// A speed is measured over at least this time.
const MEASURE_TIME: Duration = Duration::from_secs(1);
/// A follower without progress for this long is stuck.
const STUCK_AFTER: Duration = Duration::from_secs(5);
/// The time that is allowed for installing a snapshot after its last chunk.
const INSTALL_S: f64 = 5.0;
/// With more samples than this, every second one is dropped.
const SAMPLES_MAX: usize = 1024;

/// An amount of log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct LogSize {
    pub entries: u64,
    pub bytes: u64,
}

impl LogSize {
    fn reaches(self, other: LogSize) -> bool {
        self.entries >= other.entries || self.bytes >= other.bytes
    }
}

/// A connected follower, as the leader sees it now.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FollowerPosition {
    pub node: NodeId,
    /// The last entry that it has, or will have from its snapshot.
    pub index: u64,
    /// The bytes sent and the estimated size of a snapshot in transit.
    pub snapshot: Option<(u64, u64)>,
}

/// The measures that the followers need now.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Measures {
    pub write_limit: Option<LogRate>,
    /// The followers whose snapshot may exceed its rate limit.
    pub urgent: Vec<NodeId>,
}

/// The progress of one follower, in bytes of a snapshot or in entries.
struct Progress {
    /// The index of the snapshot in transit.
    snapshot_index: Option<u64>,
    first: u64,
    latest: (Instant, u64),
    per_s: f64,
    is_short_of_room: bool,
}

impl Progress {
    fn note(&mut self, count: u64, now: Instant) {
        let (elapsed, gained) = (now - self.latest.0, count.saturating_sub(self.latest.1));
        if (gained > 0 && elapsed >= MEASURE_TIME) || elapsed >= STUCK_AFTER {
            (self.latest, self.per_s) = ((now, count), gained as f64 / elapsed.as_secs_f64());
        }
    }
}

/// A leader's record of its log and of the followers that are behind.
#[derive(Default)]
pub(crate) struct CatchUp {
    /// Earlier ends of the log, oldest first: the time, the last index and the bytes appended until then.
    samples: VecDeque<(Instant, LogSize)>,
    purged: u64,
    /// The term that this node leads, and the time at which that was first seen.
    leading: Option<(u64, Instant)>,
    behind: BTreeMap<NodeId, Progress>,
    /// `None` until the server has assigned a room.
    room: Option<LogSize>,
}

impl CatchUp {
    /// Records the state of the log. A follower does so too, because it may become the leader.
    pub(crate) fn note_log(&mut self, end: LogSize, purged: u64, led_term: Option<u64>, now: Instant) {
        if self.leading.map(|(term, _)| term) != led_term {
            self.leading = led_term.map(|term| (term, now));
            self.behind.clear();
        }
        self.purged = purged;
        self.samples.truncate(self.samples.partition_point(|(_, old)| old.entries <= end.entries));
        self.samples
            .drain(..self.samples.partition_point(|(_, old)| old.entries <= purged).saturating_sub(1));
        if self.samples.len() > SAMPLES_MAX {
            self.samples = self.samples.iter().copied().step_by(2).collect();
        }
        if self.samples.back().is_none_or(|(_, last)| last.entries < end.entries) {
            self.samples.push_back((now, end));
        }
    }

    /// Estimates the log after `index`. Entries from before the group was opened count with no bytes.
    pub(crate) fn backlog(&self, index: u64) -> LogSize {
        let next = self.samples.partition_point(|(_, end)| end.entries <= index);
        let (Some((_, after)), Some((_, last))) = (self.samples.get(next), self.samples.back()) else {
            return LogSize::default();
        };
        let before = self.samples[next.saturating_sub(1)].1;
        let entry_bytes = (after.bytes - before.bytes) / (after.entries - before.entries).max(1);
        let bytes = last.bytes - after.bytes + (after.entries - index) * entry_bytes;
        LogSize { entries: last.entries - index, bytes }
    }

    /// Returns whether a follower could not acknowledge a new write soon. A new leader does not know the
    /// positions of its followers yet, so it gives them time to answer.
    pub(crate) fn is_behind(&self, follower: &FollowerPosition, term: u64, now: Instant) -> bool {
        let is_old = |at: Instant| at + BEHIND_AFTER <= now;
        let missing =
            self.samples.get(self.samples.partition_point(|(_, end)| end.entries <= follower.index));
        let lags =
            missing.is_some_and(|(at, _)| is_old(*at)) && self.backlog(follower.index).reaches(SMALL_BACKLOG);
        let is_known = self.leading.is_some_and(|(led, since)| led == term && is_old(since));
        follower.snapshot.is_some() || (is_known && (lags || follower.index < self.purged))
    }

    pub(crate) fn has_backlog(&self) -> bool {
        !self.behind.is_empty()
    }

    /// Returns the most that a purge keeps for a follower.
    pub(crate) fn backlog_max(&self) -> Option<LogSize> {
        self.room.map(|room| LogSize { entries: 2 * room.entries, bytes: 2 * room.bytes })
    }

    /// Returns the bytes of log that a follower has received since it fell behind, and its bytes a second.
    pub(crate) fn received(&self, follower: &FollowerPosition) -> (u64, u64) {
        let backlog = self.backlog(follower.index);
        let entry_bytes = (backlog.bytes / backlog.entries.max(1)).max(1);
        let progress = self.behind.get(&follower.node).filter(|progress| progress.snapshot_index.is_none());
        progress.map_or((0, 0), |progress| {
            let entries = progress.latest.1.saturating_sub(progress.first);
            (entries * entry_bytes, (progress.per_s * entry_bytes as f64) as u64)
        })
    }

    /// Records the progress of the followers that are behind, and returns the measures that they need.
    /// `disk_bytes` can make the room smaller, but a purge has its own rule for a full disk.
    pub(crate) fn plan(
        &mut self,
        behind: &[FollowerPosition],
        room: LogSize,
        disk_bytes: u64,
        now: Instant,
    ) -> Measures {
        self.room = Some(room);
        let room = LogSize { bytes: room.bytes.min(disk_bytes), ..room };
        let half = LogSize { entries: room.entries / 2, bytes: room.bytes / 2 };
        let (mut known, mut measures) = (std::mem::take(&mut self.behind), Measures::default());
        for follower in behind {
            let backlog = self.backlog(follower.index);
            let count = follower.snapshot.map_or(follower.index, |(sent, _)| sent);
            let snapshot_index = follower.snapshot.map(|_| follower.index);
            let fresh = Progress {
                snapshot_index,
                first: count,
                latest: (now, count),
                per_s: 0.0,
                is_short_of_room: false,
            };
            let earlier = known.remove(&follower.node).filter(|old| old.snapshot_index == snapshot_index);
            let mut progress = earlier.unwrap_or(fresh);
            progress.note(count, now);
            progress.is_short_of_room |= backlog.reaches(half);
            if progress.is_short_of_room {
                let limit = match follower.snapshot {
                    Some((sent, total)) => {
                        let rate =
                            rate_beside_snapshot(backlog, room, total.saturating_sub(sent), progress.per_s);
                        if backlog.bytes >= half.bytes || rate.entries_per_s < HARMLESS_ENTRIES_PER_S {
                            measures.urgent.push(follower.node);
                        }
                        (progress.per_s >= 2.0 * RATE_MIN.bytes_per_s).then_some(rate)
                    }
                    None => rate_beside_log(backlog, progress.per_s),
                };
                if let Some(limit) = limit.filter(|_| follower.index >= self.purged) {
                    measures.limit_to(limit);
                }
            }
            self.behind.insert(follower.node, progress);
        }
        measures
    }
}

impl Measures {
    fn limit_to(&mut self, rate: LogRate) {
        let other = self.write_limit.unwrap_or(rate);
        self.write_limit = Some(LogRate {
            entries_per_s: rate.entries_per_s.min(other.entries_per_s).max(RATE_MIN.entries_per_s),
            bytes_per_s: rate.bytes_per_s.min(other.bytes_per_s).max(RATE_MIN.bytes_per_s),
        });
    }
}

/// Returns the speed at which the rest of the room lasts until the snapshot is installed.
fn rate_beside_snapshot(backlog: LogSize, room: LogSize, unsent_bytes: u64, bytes_per_s: f64) -> LogRate {
    let left_s = unsent_bytes as f64 / bytes_per_s.max(1.0) + INSTALL_S;
    LogRate {
        entries_per_s: room.entries.saturating_sub(backlog.entries) as f64 / left_s,
        bytes_per_s: room.bytes.saturating_sub(backlog.bytes) as f64 / left_s,
    }
}

/// Returns half of the follower's speed, or `None` if the follower is too slow to wait for.
fn rate_beside_log(backlog: LogSize, follower_entries_per_s: f64) -> Option<LogRate> {
    let entries_per_s = follower_entries_per_s / 2.0;
    let bytes_per_s = entries_per_s * backlog.bytes as f64 / backlog.entries.max(1) as f64;
    (entries_per_s >= RATE_MIN.entries_per_s || bytes_per_s >= RATE_MIN.bytes_per_s)
        .then_some(LogRate { entries_per_s, bytes_per_s })
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1024 * 1024;
    const TICKS_PER_S: u64 = 4;
    const TABLET_BYTES: u64 = 8192 * MIB;
    const ROOM: LogSize = LogSize { entries: 250_000, bytes: TABLET_BYTES / 4 };

    #[derive(Debug, Default, PartialEq)]
    struct Outcome {
        has_caught_up: bool,
        was_urgent: bool,
        was_slowed: bool,
    }

    /// Copies a tablet at 32 MiB/s under steady writes, until the follower has caught up or is given up.
    fn copy(entries_per_s: u64, entry_bytes: u64, link_bytes_per_s: u64) -> Outcome {
        let (mut catch_up, mut end, mut outcome) =
            (CatchUp::default(), LogSize::default(), Outcome::default());
        let mut follower = FollowerPosition { node: NodeId(2), index: 0, snapshot: Some((0, TABLET_BYTES)) };
        let mut now = Instant::now();
        for _ in 0..3600 * TICKS_PER_S {
            now += Duration::from_millis(1000 / TICKS_PER_S);
            catch_up.note_log(end, follower.index, Some(1), now);
            if !catch_up.is_behind(&follower, 1, now) {
                assert_eq!(catch_up.plan(&[], ROOM, u64::MAX, now), Measures::default());
                return Outcome { has_caught_up: true, ..outcome };
            }
            let measures = catch_up.plan(&[follower], ROOM, u64::MAX, now);
            if catch_up.backlog(follower.index).reaches(catch_up.backlog_max().unwrap()) {
                return outcome;
            }
            let allowed =
                |rate: LogRate| (rate.entries_per_s as u64).min(rate.bytes_per_s as u64 / entry_bytes);
            let written = measures.write_limit.map_or(u64::MAX, allowed).min(entries_per_s);
            outcome.was_slowed |= written < entries_per_s;
            outcome.was_urgent |= !measures.urgent.is_empty();
            end.entries += written / TICKS_PER_S;
            end.bytes = end.entries * entry_bytes;
            if let Some((sent, total)) = follower.snapshot {
                let rate = if outcome.was_urgent { link_bytes_per_s } else { link_bytes_per_s.min(32 * MIB) };
                follower.snapshot = (sent < total).then_some((sent + rate / TICKS_PER_S, total));
            } else {
                follower.index =
                    end.entries.min(follower.index + link_bytes_per_s / entry_bytes / TICKS_PER_S);
            }
        }
        panic!("the copy has no end: {outcome:?}");
    }

    #[test]
    fn a_follower_catches_up_at_any_rate_of_writes() {
        let caught_up = |was_urgent, was_slowed| Outcome { has_caught_up: true, was_urgent, was_slowed };
        assert_eq!(copy(200, 500, 100 * MIB), caught_up(false, false));
        assert_eq!(copy(10_000, 500, 100 * MIB), caught_up(false, true), "many small entries");
        let outrun = copy(400, 100_000, 1000 * MIB);
        assert!(outrun.has_caught_up && outrun.was_urgent, "writes outrun the rate of copies");
        assert_eq!(copy(2_000, 100_000, 20 * MIB), caught_up(true, true), "writes outrun the follower");
    }

    #[test]
    fn a_stuck_or_very_slow_follower_slows_no_writes() {
        for link_bytes_per_s in [0, MIB] {
            let outcome = copy(400, 100_000, link_bytes_per_s);
            assert!(!outcome.has_caught_up && !outcome.was_slowed, "{outcome:?}");
        }
        assert_eq!(rate_beside_log(ROOM, 10.0), None);
    }

    #[test]
    fn a_follower_is_behind_only_with_an_old_and_large_backlog() {
        let (mut catch_up, start) = (CatchUp::default(), Instant::now());
        catch_up.note_log(LogSize { entries: 10, bytes: 0 }, 10, Some(1), start);
        catch_up.note_log(LogSize { entries: 20, bytes: 10 * MIB }, 10, Some(1), start + BEHIND_AFTER);
        let behind = |term, periods: u32| {
            let follower = |index| FollowerPosition { node: NodeId(2), index, snapshot: None };
            [9, 10, 19, 20]
                .map(|index| catch_up.is_behind(&follower(index), term, start + BEHIND_AFTER * periods))
        };
        assert_eq!(behind(1, 1), [true, false, false, false]);
        assert_eq!(behind(1, 2), [true, true, false, false]);
        assert_eq!(behind(2, 2), [false; 4], "a new leader waits for the first replies");
    }
}
