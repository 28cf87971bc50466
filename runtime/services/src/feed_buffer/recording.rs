//! Copies the recorded changes out of a server's buffer, and into the buffer of its next process.
//!
//! *Invariant (C1):* a replica takes earlier changes only if they reach the start of its own record.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::atomic::Ordering;
use std::time::Duration;

use dkc_base::ids::TabletId;
use dkc_tablet::CapturedChanges;
use tokio::time::Instant;

use super::{ENTRY_BYTES, FeedBuffer, IDLE_MAX, LARGE_ENTRY_BYTES, ReplicaFeed, UNCOUNTED_MAX_BYTES};

/// The recorded changes of all replicas of a server.
#[derive(Debug, Clone, Default)]
pub struct Recording {
    /// Two log indexes for each tablet. `entries` has all changes after the first, up to the second.
    pub ranges: BTreeMap<TabletId, (u64, u64)>,
    /// The entries of all tablets, oldest first, each with its log index.
    pub entries: Vec<(TabletId, u64, CapturedChanges)>,
}

impl FeedBuffer {
    /// Returns the consumers that want the recording, each with the time until its request expires.
    pub fn requests(&self) -> Vec<(String, Duration)> {
        let (queue, now) = (self.queue.lock(), Instant::now());
        let left = |until: &Instant| until.saturating_duration_since(now);
        queue.wanted_until.iter().map(|(name, until)| (name.clone(), left(until))).collect()
    }

    /// Starts recording for the [`FeedBuffer::requests`] of an earlier process.
    pub fn resume(&self, requests: Vec<(String, Duration)>) {
        let mut queue = self.queue.lock();
        for (name, left) in requests {
            queue.wanted_until.insert(name, Instant::now() + left.min(IDLE_MAX));
            self.is_recording.store(true, Ordering::SeqCst);
        }
    }

    /// Starts recording for the consumers of a process that has crashed. Call it before the replicas open.
    ///
    /// Each tablet leaves out the entries up to its index in `unneeded_through`. Tablets replay their logs at
    /// different speeds, so the old changes of one would otherwise evict the newest changes of another.
    pub fn recover(&self, consumers: Vec<String>, unneeded_through: BTreeMap<TabletId, u64>) {
        *self.unneeded_through.lock() = unneeded_through;
        self.is_recovering.store(true, Ordering::SeqCst);
        self.resume(consumers.into_iter().map(|name| (name, IDLE_MAX)).collect());
    }

    /// Returns whether no consumer has asked for the recording since [`FeedBuffer::recover`].
    pub fn is_recovering(&self) -> bool {
        self.is_recovering.load(Ordering::SeqCst)
    }

    /// Drops the oldest changes beyond `bytes_max`, and returns the remaining changes of these replicas.
    pub fn export(&self, replicas: &BTreeMap<TabletId, &ReplicaFeed>, bytes_max: u64) -> Recording {
        let (mut queue, mut recording) = (self.queue.lock(), Recording::default());
        queue.shrink_to(bytes_max);
        let mut unsorted = HashMap::new();
        for (tablet, replica) in replicas {
            let state = replica.state.lock();
            recording.ranges.insert(*tablet, (state.complete_after, state.applied.index));
            unsorted.insert(std::ptr::from_ref(*replica), (*tablet, state.entries.clone()));
        }
        for (replica, last, _) in &queue.entries {
            let Some((tablet, entries)) = unsorted.get_mut(&replica.as_ptr()) else { continue };
            while let Some((index, changes)) = entries.pop_front_if(|(index, _)| *index <= *last) {
                recording.entries.push((*tablet, index, changes));
            }
        }
        // A replica records an entry just before it adds that entry to the queue.
        for (tablet, entries) in unsorted.into_values() {
            recording.entries.extend(entries.into_iter().map(|(index, changes)| (tablet, index, changes)));
        }
        recording
    }

    /// Puts the changes of an earlier process before those that the replicas have recorded since they opened.
    pub fn import(&self, replicas: &BTreeMap<TabletId, &ReplicaFeed>, recording: Recording) {
        let mut earlier: BTreeMap<TabletId, VecDeque<(u64, CapturedChanges)>> = BTreeMap::new();
        for (tablet, index, changes) in &recording.entries {
            earlier.entry(*tablet).or_default().push_back((*index, changes.clone()));
        }
        let (mut queue, mut taken_through) = (self.queue.lock(), BTreeMap::new());
        for (tablet, (complete_after, last)) in recording.ranges {
            let Some(replica) = replicas.get(&tablet) else { continue };
            let mut state = replica.state.lock();
            let own_start = state.complete_after;
            // A replica that still skips unneeded entries would record them in addition to the saved ones.
            if (complete_after..=last.min(state.applied.index)).contains(&own_start) {
                let mut entries = earlier.remove(&tablet).unwrap_or_default();
                entries.retain(|(index, _)| *index <= own_start);
                entries.append(&mut state.entries);
                (state.entries, state.complete_after) = (entries, complete_after);
                taken_through.insert(tablet, (replica, own_start));
            }
        }
        for (tablet, index, changes) in recording.entries.into_iter().rev() {
            if let Some(&(replica, _)) = taken_through.get(&tablet).filter(|(_, last)| index <= *last) {
                let bytes = ENTRY_BYTES + changes.size_bytes() as u64;
                queue.entries.push_front((replica.this.clone(), index, bytes));
                queue.bytes += bytes;
                if bytes > LARGE_ENTRY_BYTES {
                    queue.large_count += 1;
                    if queue.large_count == 1 {
                        queue.uncounted_bytes = bytes.min(UNCOUNTED_MAX_BYTES);
                    }
                }
            }
        }
        let bytes_max = self.limit_bytes().saturating_add(queue.uncounted_bytes);
        queue.shrink_to(bytes_max);
    }
}

impl ReplicaFeed {
    /// Leaves out the entries that [`FeedBuffer::recover`] has named for this tablet.
    pub fn skip_unneeded(&self, tablet: TabletId) {
        let Some(index) = self.buffer.unneeded_through.lock().remove(&tablet) else { return };
        self.state.lock().forget_through(index);
    }

    /// Returns the last index whose changes the replica has only because of [`FeedBuffer::recover`], or 0.
    pub fn recovered_through(&self) -> u64 {
        self.state.lock().recovered_through
    }

    /// Takes over the [`ReplicaFeed::recovered_through`] of an earlier process, whose changes were imported.
    pub fn note_recovered(&self, index: u64) {
        let mut state = self.state.lock();
        state.recovered_through = state.recovered_through.max(index);
    }

    /// Returns the index after which the replica records all changes.
    pub fn complete_after(&self) -> u64 {
        self.state.lock().complete_after
    }

    /// Returns the changes that this replica of `tablet` has after an index.
    pub fn export_after(&self, tablet: TabletId, index: u64) -> Recording {
        let state = self.state.lock();
        let after = index.max(state.complete_after);
        if after >= state.applied.index {
            return Recording::default();
        }
        let later = state.entries.range(state.entries.partition_point(|(index, _)| *index <= after)..);
        Recording {
            ranges: [(tablet, (after, state.applied.index))].into(),
            entries: later.map(|(index, changes)| (tablet, *index, changes.clone())).collect(),
        }
    }
}
