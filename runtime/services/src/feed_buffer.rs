//! Keeps the recent changes of a server's replicas in memory, for the consumers of the change feed.
//!
//! Every replica records the same changes, so a consumer continues at another replica after a restart, an
//! election or a move. Nothing is recorded unless a consumer has recently asked for a marker, which is a set
//! of log positions that all tablets had at one moment.
//!
//! *Invariant (C1):* a replica returns every change in a range of its log, or says that it lacks some.
//!
//! *Invariant:* the changes of all replicas together take at most `feed_buffer_bytes`, plus the room for one
//! large entry. The oldest are dropped first, and a write never waits for a consumer.

mod recording;

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use dkc_base::ids::TabletId;
use dkc_base::mutant::Mutant;
use dkc_kv::OPERATIONS_MAX_BYTES;
use dkc_kv::change::{ChangeForm, Slots};
use dkc_platform::blocking::free;
use dkc_tablet::{Captured, CapturedChanges};
use parking_lot::Mutex;
use tokio::time::Instant;

pub use self::recording::Recording;
use crate::feed_gate::FeedGate;

/// A server stops recording changes once no consumer has asked for a marker for this long.
const IDLE_MAX: Duration = Duration::from_secs(3600);
/// After a consumer was removed, the server records for it at most this much longer. A consumer that is still
/// running asks for a marker within this time, which prolongs the recording.
const REMOVED_IDLE_MAX: Duration = Duration::from_secs(10);
/// The bytes that each recorded entry counts towards the buffer's limit in addition to its changes.
const ENTRY_BYTES: u64 = 128;
/// The newest entry above this size does not count towards the buffer's limit. Otherwise one transaction or
/// value could empty the buffer, and every consumer would have to copy again.
pub const LARGE_ENTRY_BYTES: u64 = 16 * 1024 * 1024;
/// The most bytes of a large entry that do not count.
const UNCOUNTED_MAX_BYTES: u64 = 2 * OPERATIONS_MAX_BYTES as u64;
/// A page, which is one reply to a consumer, ends with the change that brings it to this size.
const PAGE_BYTES: usize = if cfg!(test) { 1024 } else { 2 * 1024 * 1024 };
/// The maximum number of recorded entries in one page. Entries without changes do not count.
const PAGE_ENTRIES_MAX: usize = 16 * 1024;

/// The memory limit, the recording switch and the gate of the change feed, which all replicas of a server
/// share.
#[derive(Default)]
pub struct FeedBuffer {
    pub gate: FeedGate,
    is_recording: AtomicBool,
    /// See [`FeedBuffer::is_recovering`].
    is_recovering: AtomicBool,
    /// After a crash, the last log index that each tablet need not record again, until its replica opens.
    unneeded_through: Mutex<BTreeMap<TabletId, u64>>,
    limit_bytes: AtomicU64,
    queue: Mutex<Queue>,
}

#[derive(Default)]
struct Queue {
    /// The recorded entries of all replicas, oldest first, each with its index and size.
    entries: VecDeque<(Weak<ReplicaFeed>, u64, u64)>,
    bytes: u64,
    /// The number of entries that are larger than [`LARGE_ENTRY_BYTES`].
    large_count: usize,
    /// The bytes by which the queue may exceed the buffer's limit. This is the size of the newest large
    /// entry, at most `UNCOUNTED_MAX_BYTES`, or 0 if the queue has no large entry.
    uncounted_bytes: u64,
    /// The time until which each consumer wants the recording. Consumers without a name share one entry.
    wanted_until: BTreeMap<String, Instant>,
}

impl Queue {
    fn shrink_to(&mut self, bytes_max: u64) {
        while self.bytes > bytes_max
            && let Some((replica, index, bytes)) = self.entries.pop_front()
        {
            self.bytes -= bytes;
            self.large_count = self.large_count.saturating_sub(usize::from(bytes > LARGE_ENTRY_BYTES));
            if self.large_count == 0 {
                self.uncounted_bytes = 0;
            }
            replica.upgrade().inspect(|replica| replica.state.lock().forget_through(index));
        }
    }
}

/// The queue of a recording that has ended. Dropping it frees the changes in the replicas.
struct StoppedQueue(Queue);

impl Drop for StoppedQueue {
    fn drop(&mut self) {
        self.0.shrink_to(0);
    }
}

impl FeedBuffer {
    pub fn set_limit(&self, bytes: u64) {
        self.limit_bytes.store(bytes, Ordering::Relaxed);
    }

    pub fn limit_bytes(&self) -> u64 {
        self.limit_bytes.load(Ordering::Relaxed)
    }

    pub fn bytes(&self) -> u64 {
        self.queue.lock().bytes
    }

    /// Starts or prolongs the recording for the consumer with this name, which may be empty.
    pub fn want(&self, consumer: &str) {
        let mut queue = self.queue.lock();
        queue.wanted_until.insert(consumer.into(), Instant::now() + IDLE_MAX);
        self.is_recovering.store(false, Ordering::SeqCst);
        self.is_recording.store(true, Ordering::SeqCst);
    }

    /// Returns whether a consumer has recently wanted copies.
    pub fn wants_copies(&self) -> bool {
        self.queue.lock().wanted_until.contains_key("")
    }

    /// Ends the recording for a removed consumer after `REMOVED_IDLE_MAX` at the latest. Recording continues
    /// while another consumer wants it.
    pub fn release(&self, consumer: &str) {
        if let Some(until) = self.queue.lock().wanted_until.get_mut(consumer) {
            *until = (*until).min(Instant::now() + REMOVED_IDLE_MAX);
        }
    }

    pub fn is_recording(&self) -> bool {
        self.is_recording.load(Ordering::SeqCst)
    }

    /// Stops the recording and frees its memory if no consumer wants it any more.
    pub fn stop_if_idle(&self) {
        let mut queue = self.queue.lock();
        queue.wanted_until.retain(|_, until| Instant::now() < *until);
        if queue.wanted_until.is_empty() && self.is_recording.swap(false, Ordering::SeqCst) {
            let stopped = StoppedQueue(std::mem::take(&mut *queue));
            drop(queue);
            free(stopped.0.entries.len(), stopped);
        }
    }
}

/// The log position and the slots of a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplicaPosition {
    pub term: u64,
    pub index: u64,
    pub slots: Slots,
}

/// The recorded changes of one replica.
pub struct ReplicaFeed {
    pub buffer: Arc<FeedBuffer>,
    /// The reference by which the buffer's queue names this replica.
    this: Weak<ReplicaFeed>,
    state: Mutex<State>,
}

struct State {
    /// The index of the last entry that [`ReplicaFeed::admit`] has allowed the replica to apply. That entry
    /// is committed, and readers of this replica see no later one.
    admitted: u64,
    applied: ReplicaPosition,
    /// `entries` has the changes of all applied entries after this index.
    complete_after: u64,
    /// See [`ReplicaFeed::recovered_through`].
    recovered_through: u64,
    entries: VecDeque<(u64, CapturedChanges)>,
}

impl State {
    fn forget_through(&mut self, index: u64) {
        self.complete_after = self.complete_after.max(index);
        if self.entries.back().is_some_and(|(last, _)| *last <= index) {
            return free(self.entries.len(), std::mem::take(&mut self.entries));
        }
        while self.entries.pop_front_if(|(first, _)| *first <= index).is_some() {}
    }
}

/// The reason why a replica cannot return a range of changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Missing {
    /// The replica has not applied the last entry of the range yet.
    NotYet,
    /// The replica has dropped some of the changes, or never recorded them.
    Lost,
}

/// Recorded changes, each with the index of its entry.
#[derive(Debug, Default)]
pub struct Page {
    pub changes: Vec<(u64, Captured)>,
    /// Where the next page starts: a log index, and the number of that entry's changes to skip. `None` if
    /// this page completes the range.
    pub next: Option<(u64, u32)>,
}

impl ReplicaFeed {
    pub fn new(buffer: Arc<FeedBuffer>, applied: ReplicaPosition) -> Arc<ReplicaFeed> {
        let state = State {
            admitted: applied.index,
            applied,
            complete_after: applied.index,
            recovered_through: if buffer.is_recovering() { applied.index } else { 0 },
            entries: VecDeque::new(),
        };
        Arc::new_cyclic(|this| ReplicaFeed { buffer, this: this.clone(), state: Mutex::new(state) })
    }

    /// Waits while a marker is being taken (see [`FeedGate`]), and then records that the entry at `index` may
    /// become visible. The replica must call this before it applies the entry.
    pub async fn admit(&self, index: u64) {
        if self.buffer.is_recording() {
            self.buffer.gate.pass().await;
        }
        let mut state = self.state.lock();
        state.admitted = state.admitted.max(index);
    }

    /// Returns the index of the last admitted entry, and the position of the last applied one.
    pub fn progress(&self) -> (u64, ReplicaPosition) {
        let state = self.state.lock();
        (state.admitted, state.applied)
    }

    /// Records that the replica has reached a position. `changes` are the changes since the previous call, or
    /// `None` if they are not known. In that case all recorded changes are dropped, and consumers that are
    /// behind this position get a gap.
    pub fn advance(self: &Arc<Self>, applied: ReplicaPosition, changes: Option<CapturedChanges>) {
        let is_skipped = Mutant::FeedSkipsEntry.is_active() && applied.index.is_multiple_of(16);
        let mut state = self.state.lock();
        state.applied = applied;
        let Some(changes) = changes else { return state.forget_through(applied.index) };
        if changes.size_bytes() == 0 || is_skipped || applied.index <= state.complete_after {
            return;
        }
        if self.buffer.is_recovering() {
            state.recovered_through = applied.index;
        }
        let bytes = ENTRY_BYTES + changes.size_bytes() as u64;
        state.entries.push_back((applied.index, changes));
        drop(state);
        let mut queue = self.buffer.queue.lock();
        queue.entries.push_back((Arc::downgrade(self), applied.index, bytes));
        queue.bytes += bytes;
        if bytes > LARGE_ENTRY_BYTES {
            queue.large_count += 1;
            queue.uncounted_bytes = bytes.min(UNCOUNTED_MAX_BYTES);
        }
        let bytes_max = self.buffer.limit_bytes().saturating_add(queue.uncounted_bytes);
        queue.shrink_to(bytes_max);
    }

    /// Returns one page of the changes in the entries `first..=last`, skipping the first `offset` changes of
    /// entry `first`. A change is left out if a later one in the page replaces its key.
    pub fn page(&self, form: ChangeForm, (first, offset): (u64, u32), last: u64) -> Result<Page, Missing> {
        let state = self.state.lock();
        if first <= state.complete_after {
            return Err(Missing::Lost);
        }
        if state.applied.index < last {
            return Err(Missing::NotYet);
        }
        let wanted = state.entries.range(state.entries.partition_point(|(index, _)| *index < first)..);
        let mut entries: Vec<_> =
            wanted.take_while(|(index, _)| *index <= last).take(PAGE_ENTRIES_MAX + 1).cloned().collect();
        drop(state);
        let mut next = entries.get(PAGE_ENTRIES_MAX).map(|(index, _)| (*index, 0));
        entries.truncate(PAGE_ENTRIES_MAX);
        for (index, changes) in &mut entries {
            *changes = changes.best_form_for(form, *index == first && offset > 0).ok_or(Missing::Lost)?;
        }

        let numbered = entries.iter().flat_map(|(index, changes)| {
            let all = (0..).zip(changes.iter()).map(move |(number, change)| (*index, number, change));
            all.skip(if *index == first { offset as usize } else { 0 })
        });
        let (mut kept, mut positions, mut bytes) = (Vec::<Option<(u64, Captured)>>::new(), HashMap::new(), 0);
        for (index, number, change) in numbered {
            if bytes >= PAGE_BYTES {
                next = Some((index, number));
                break;
            }
            match &change {
                Captured::Row(row, _) => {
                    let replaced =
                        positions.insert(row.clone(), kept.len()).and_then(|place| kept[place].take());
                    bytes -= replaced.map_or(0, |(_, replaced)| replaced.size_bytes());
                }
                // This change may be a partial edit that builds on an earlier change in the page, so no
                // earlier change may be left out from here on.
                Captured::Packed(_) | Captured::Compact(_) => positions.clear(),
            }
            bytes += change.size_bytes();
            kept.push(Some((index, change)));
        }
        Ok(Page { changes: kept.into_iter().flatten().collect(), next })
    }
}

#[cfg(test)]
mod tests {
    use dkc_kv::change::Change;
    use dkc_tablet::CapturedWriter;

    use super::*;

    fn at(index: u64) -> ReplicaPosition {
        ReplicaPosition { term: 1, index, slots: Slots { first: 0, last: 9 } }
    }

    fn rows(keys: &[&str], value_bytes: usize) -> Option<CapturedChanges> {
        let mut writer = CapturedWriter::default();
        keys.iter().for_each(|key| writer.push_row(key.as_bytes(), Some(&vec![0; value_bytes])));
        Some(writer.finish())
    }

    fn replicas(limit_bytes: u64) -> [Arc<ReplicaFeed>; 2] {
        let buffer = Arc::<FeedBuffer>::default();
        buffer.set_limit(limit_bytes);
        buffer.want("");
        [(); 2].map(|()| ReplicaFeed::new(buffer.clone(), at(0)))
    }

    fn indexes(replica: &ReplicaFeed, first: u64, last: u64) -> Result<Vec<u64>, Missing> {
        replica
            .page(ChangeForm::Full, (first, 0), last)
            .map(|page| page.changes.iter().map(|(index, _)| *index).collect())
    }

    #[test]
    fn a_feed_page_omits_overwritten_rows_unless_a_later_change_may_depend_on_them() {
        let [replica, _] = replicas(u64::MAX);
        let mut other = CapturedWriter::default();
        other.push_change(&Change::Flush(Default::default(), at(0).slots));
        let row = |key| rows(&[key], 1);
        let changes = [row("a"), row("b"), row("a"), Some(other.finish()), row("a")];
        (1..).zip(changes).for_each(|(index, changes)| replica.advance(at(index), changes));
        assert_eq!(indexes(&replica, 1, 5), Ok(vec![2, 3, 4, 5]));
        assert_eq!(indexes(&replica, 1, 2), Ok(vec![1, 2]));
        assert_eq!(indexes(&replica, 1, 6), Err(Missing::NotYet));
    }

    #[test]
    fn a_feed_cursor_inside_an_entry_counts_full_changes_and_not_compact_ones() {
        let [replica, _] = replicas(u64::MAX);
        for (index, keys) in [(1, &["a", "b", "c"][..]), (2, &[])] {
            let mut writer = CapturedWriter::default();
            writer.push_compact(&[Change::Flush(Default::default(), at(0).slots)]);
            keys.iter().for_each(|key| writer.push_row(key.as_bytes(), None));
            replica.advance(at(index), Some(writer.finish()));
        }
        let count =
            |form, index, offset| replica.page(form, (index, offset), index).map(|item| item.changes.len());
        assert_eq!((count(ChangeForm::Compact, 1, 0), count(ChangeForm::Full, 1, 0)), (Ok(1), Ok(3)));
        assert_eq!((count(ChangeForm::Compact, 1, 1), count(ChangeForm::Full, 2, 0)), (Ok(2), Ok(1)));
        assert_eq!(count(ChangeForm::Full, 2, 1), Err(Missing::Lost));
    }

    #[test]
    fn the_newest_large_entry_does_not_count_towards_the_limit() {
        let [replica, _] = replicas(1 << 20);
        let large = LARGE_ENTRY_BYTES as usize;
        for (index, bytes) in [(1, 1), (2, large), (3, 1)] {
            replica.advance(at(index), rows(&[&index.to_string()], bytes));
        }
        assert_eq!(indexes(&replica, 1, 1), Ok(vec![1]));
        replica.advance(at(4), rows(&["4"], large));
        assert_eq!(indexes(&replica, 2, 2), Err(Missing::Lost));
        assert_eq!(indexes(&replica, 3, 4), Ok(vec![3, 4]));
    }

    #[test]
    fn a_large_entry_takes_several_pages() {
        let [replica, _] = replicas(u64::MAX);
        replica.advance(at(1), rows(&["a", "b", "c"], PAGE_BYTES / 2));
        let first = replica.page(ChangeForm::Full, (1, 0), 1).unwrap();
        let second = replica.page(ChangeForm::Full, first.next.unwrap(), 1).unwrap();
        assert_eq!((first.changes.len(), second.changes.len(), second.next), (2, 1, None));
    }

    #[test]
    fn a_reopened_replica_restores_saved_feed_changes_only_if_they_leave_no_gap() {
        let [first, second] = replicas(u64::MAX);
        for index in 1..=3 {
            first.advance(at(index), rows(&[&index.to_string()], 1));
            second.advance(at(index), rows(&[&index.to_string()], 1));
        }
        let entry_bytes = first.buffer.bytes() / 6;
        let both = [(TabletId(0), &*first), (TabletId(1), &*second)].into();
        let recording = first.buffer.export(&both, u64::MAX);
        // Both replicas open at this index, and apply the next entry before they get the saved changes.
        let reopened = |index: u64, entries_max: u64| {
            let buffer = Arc::<FeedBuffer>::default();
            buffer.set_limit(entries_max * entry_bytes);
            buffer.resume(first.buffer.requests());
            assert!(buffer.is_recording());
            let pair = [(); 2].map(|()| ReplicaFeed::new(buffer.clone(), at(index)));
            pair.iter().for_each(|replica| replica.advance(at(index + 1), rows(&["n"], 1)));
            buffer.import(&[(TabletId(0), &*pair[0]), (TabletId(1), &*pair[1])].into(), recording.clone());
            pair
        };
        assert_eq!(indexes(&reopened(3, 100)[0], 1, 4), Ok(vec![1, 2, 3, 4]));
        assert_eq!(indexes(&reopened(2, 100)[0], 1, 3), Ok(vec![1, 2, 3]), "entry 3 was applied again");
        assert_eq!(indexes(&reopened(4, 100)[0], 4, 5), Err(Missing::Lost), "nobody recorded entry 4");
        for replica in reopened(3, 4) {
            assert_eq!(indexes(&replica, 3, 4), Ok(vec![3, 4]), "a small buffer keeps the newest changes");
            assert_eq!(indexes(&replica, 2, 4), Err(Missing::Lost));
        }
        assert_eq!(first.buffer.export(&both, 2 * entry_bytes).ranges[&TabletId(1)], (2, 3));
    }

    #[test]
    fn a_replay_of_stored_changes_does_not_evict_those_that_a_backup_needs() {
        let buffer = Arc::<FeedBuffer>::default();
        buffer.set_limit(10_000);
        buffer.recover(vec!["backup".into()], [(TabletId(1), 99)].into());
        let [quiet, busy] = [0, 1].map(|tablet| {
            let replica = ReplicaFeed::new(buffer.clone(), at(0));
            replica.skip_unneeded(TabletId(tablet));
            replica
        });
        let entries = vec![(TabletId(1), 99, rows(&["a"], 500).unwrap())];
        let saved = Recording { ranges: [(TabletId(1), (98, 99))].into(), entries };
        buffer.import(&[(TabletId(1), &*busy)].into(), saved);
        quiet.advance(at(1), rows(&["a"], 1));
        (1..=100).for_each(|index| busy.advance(at(index), rows(&["a"], 500)));
        assert_eq!((indexes(&quiet, 1, 1), indexes(&busy, 100, 100)), (Ok(vec![1]), Ok(vec![100])));
        assert_eq!(indexes(&busy, 99, 100), Err(Missing::Lost));

        buffer.want("backup");
        busy.advance(at(101), rows(&["a"], 1));
        busy.note_recovered(7);
        quiet.note_recovered(7);
        assert_eq!((busy.recovered_through(), quiet.recovered_through()), (100, 7));
    }

    #[test]
    fn a_saved_large_entry_does_not_count_towards_the_limit() {
        let [replica, _] = replicas(1 << 20);
        replica.advance(at(1), None);
        let entries = vec![(TabletId(0), 1, rows(&["a"], LARGE_ENTRY_BYTES as usize).unwrap())];
        let recording = Recording { ranges: [(TabletId(0), (0, 1))].into(), entries };
        replica.buffer.import(&[(TabletId(0), &*replica)].into(), recording);
        assert_eq!(indexes(&replica, 1, 1), Ok(vec![1]));
    }

    #[tokio::test(start_paused = true)]
    async fn the_recording_ends_soon_after_the_last_consumer_is_removed() {
        let buffer = FeedBuffer::default();
        let is_recording_later = async || {
            tokio::time::advance(REMOVED_IDLE_MAX).await;
            buffer.stop_if_idle();
            buffer.is_recording()
        };
        ["backup", "standby"].into_iter().for_each(|name| buffer.want(name));
        buffer.release("backup");
        assert!(is_recording_later().await, "the standby still follows");
        buffer.release("standby");
        buffer.want("standby");
        assert!(is_recording_later().await, "the standby has asked again");
        buffer.release("standby");
        assert!(!is_recording_later().await);
    }

    #[tokio::test(start_paused = true)]
    async fn the_oldest_changes_of_any_replica_are_evicted_and_leave_a_gap() {
        let [quiet, busy] = replicas(10_000);
        quiet.advance(at(1), rows(&["a"], 1));
        (1..=100).for_each(|index| busy.advance(at(index), rows(&["a"], 500)));
        assert!(busy.buffer.bytes() <= 10_000);
        assert_eq!((indexes(&quiet, 1, 1), indexes(&busy, 1, 100)), (Err(Missing::Lost), Err(Missing::Lost)));
        assert_eq!(indexes(&busy, 99, 100), Ok(vec![100]));
        quiet.advance(at(2), None);
        quiet.advance(at(3), rows(&[], 0));
        assert_eq!((indexes(&quiet, 2, 3), indexes(&quiet, 3, 3)), (Err(Missing::Lost), Ok(Vec::new())));

        tokio::time::advance(IDLE_MAX * 2).await;
        busy.buffer.stop_if_idle();
        assert_eq!((busy.buffer.bytes(), busy.buffer.is_recording()), (0, false));
        assert_eq!(indexes(&busy, 99, 100), Err(Missing::Lost));
    }
}
