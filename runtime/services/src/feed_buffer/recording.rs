//! Copies the recorded changes out of a buffer when a server stops, and into the buffer of its next process.
//!
//! *Invariant (C1):* a replica takes earlier changes only if they reach the start of its own record.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::atomic::Ordering;
use std::time::Duration;

use dkc_base::ids::TabletId;
use dkc_tablet::CapturedChanges;
use tokio::time::Instant;

use super::{ENTRY_BYTES, FeedBuffer, IDLE_MAX, ReplicaFeed};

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
            if (complete_after..=last).contains(&own_start) {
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
            }
        }
        queue.shrink_to(self.limit_bytes());
    }
}
