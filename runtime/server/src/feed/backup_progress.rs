//! Translates the time up to which the continuous backups have stored the changes into log indexes.
//!
//! A marker includes every entry that a replica had applied before it. If a wrong clock makes an index too
//! high, a crash causes a gap, which is reported like any other.

use std::collections::{BTreeMap, VecDeque};

use dkc_base::ids::TabletId;
use dkc_base::ordering::Gather;
use dkc_services::feed_buffer::ReplicaFeed;

/// The allowed clock skew between this server and the server that took a marker.
const CLOCK_MARGIN_MS: u64 = 2_000;
const SAMPLES_MAX: usize = 64;

#[derive(Default)]
pub struct BackupProgress {
    /// For each tablet, a log index up to which all backups have stored the changes.
    pub(super) unneeded_through: BTreeMap<TabletId, u64>,
    /// The applied indexes at times that the backups have not passed yet, oldest first.
    samples: VecDeque<(u64, BTreeMap<TabletId, u64>)>,
}

impl BackupProgress {
    /// Notes the indexes that were applied by `now_ms`, and the time that all backups have reached.
    pub fn advance(&mut self, applied: BTreeMap<TabletId, u64>, now_ms: u64, backed_up_ms: u64) {
        let passed_ms = backed_up_ms.saturating_sub(CLOCK_MARGIN_MS);
        while let Some((_, passed)) = self.samples.pop_front_if(|(at_ms, _)| *at_ms <= passed_ms) {
            self.unneeded_through = passed;
        }
        // After the clock has gone back, a sample from the future would hold up all later ones.
        self.samples.retain(|(at_ms, _)| *at_ms <= now_ms);
        if self.samples.len() < SAMPLES_MAX {
            self.samples.push_back((now_ms, applied));
        }
    }

    /// Returns for each replica the index up to which its changes are backed up or have left the buffer.
    pub(crate) fn unneeded_in(&self, replicas: &BTreeMap<TabletId, &ReplicaFeed>) -> BTreeMap<TabletId, u64> {
        let stored = |tablet: &TabletId| self.unneeded_through.get(tablet).copied().unwrap_or(0);
        replicas.iter().map(|(tablet, feed)| (*tablet, feed.complete_after().max(stored(tablet)))).gather()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_is_needed_until_the_backups_have_stored_a_clearly_later_marker() {
        let mut progress = BackupProgress::default();
        let mut unneeded_at = |second: u64, backed_up_s: u64| {
            progress.advance([(TabletId(0), second)].into(), second * 1000, backed_up_s * 1000);
            progress.unneeded_through.get(&TabletId(0)).copied()
        };
        (10..200).for_each(|second| assert_eq!(unneeded_at(second, 11), None));
        assert_eq!(unneeded_at(200, 20), Some(18));
        assert_eq!(unneeded_at(205, 202), Some(200));
    }
}
