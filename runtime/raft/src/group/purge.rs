//! Decides how far a group's log may be purged, and asks openraft to purge it.
//!
//! *Invariant (D1):* an entry is purged only after the state store has made its effects durable.

use std::time::Duration;

use dkc_base::mutant::Mutant;
use openraft::RaftMetrics;
use openraft::async_runtime::watch::WatchReceiver;

use super::Group;
use crate::replication::catch_up::{FollowerPosition, LogSize};
use crate::types::{LogId, Types};

/// Unless space is short, a log is purged only once it has this many durable entries in addition to
/// `KEEP_ENTRIES`.
const PURGE_ENTRIES: u64 = if cfg!(feature = "simulation") { 30 } else { 20_000 };
/// Unless space is short, a purge keeps this many durable entries, so that a follower needs no snapshot after
/// a short absence.
const KEEP_ENTRIES: u64 = if cfg!(feature = "simulation") { 10 } else { 2_000 };

/// The most that a purge keeps for a follower in a group without an assigned room, such as the meta group.
const BACKLOG_MAX: LogSize = LogSize { entries: 250_000, bytes: u64::MAX };

/// [`Group::shorten_log`] does not purge a log whose last durable index is below this. A new replica then
/// replays that log instead of receiving a snapshot.
const SHORT_LOG_ENTRIES: u64 = if cfg!(feature = "simulation") { 10 } else { 100 };
/// How long [`Group::shorten_log`] waits for openraft to record a snapshot position, and then for the purge.
/// After a timeout it gives up, and a new replica may replay the whole log.
const SHORTEN_TIMEOUT: Duration = Duration::from_secs(2);

impl Group {
    /// Lets the next [`Group::purge`] reach the entries that are applied now. It does not wait for that.
    pub async fn prepare_purge(&self) {
        let has_new_entries = {
            let metrics = self.metrics.borrow_watched();
            metrics.snapshot < metrics.last_applied
        };
        if has_new_entries {
            let _ = self.raft.trigger().snapshot().await;
        }
    }

    /// Purges the log, at most up to `persisted`, the last entry that the state store has made durable.
    ///
    /// Normally the log must have grown by `PURGE_ENTRIES` first, and keeps its last `KEEP_ENTRIES`. If
    /// `is_pressed`, the log is short of space and neither rule applies. If `may_wait`, the disk has room, so
    /// the leader also keeps the entries that connected followers still need.
    pub async fn purge(&self, persisted: LogId, is_pressed: bool, may_wait: bool) {
        let (purged, snapshot) = {
            let metrics = self.metrics.borrow_watched();
            (metrics.purged.map_or(0, |id| id.index), metrics.snapshot.map_or(0, |id| id.index))
        };
        let (grown, keep) = if is_pressed { (1, 0) } else { (PURGE_ENTRIES, KEEP_ENTRIES) };
        if persisted.index < purged + grown + keep {
            return;
        }
        let needed = self.min_follower_index(purged, persisted.index).filter(|_| may_wait);
        let upto = (persisted.index - keep).min(needed.unwrap_or(u64::MAX));
        if upto <= purged {
            return;
        }
        if snapshot < upto {
            // Building a snapshot copies no data here. It only records the index up to which openraft may
            // purge.
            let _ = self.raft.trigger().snapshot().await;
        }
        // openraft never purges beyond the recorded index. Without `prepare_purge`, a call therefore purges
        // only up to the index that the previous call recorded.
        if snapshot > purged {
            let _ = self.raft.trigger().purge_log(upto).await;
            let target = upto.min(snapshot);
            let is_given_up = |follower: &FollowerPosition| (purged..target).contains(&follower.index);
            for follower in self.followers_behind().into_iter().filter(is_given_up) {
                tracing::warn!(group = %self.id, node = %follower.node, "follower too far behind; it needs a snapshot");
                self.log_ends.abandon_up_to(target);
            }
        }
    }

    /// Returns the highest index that every connected follower has, or will have from a snapshot that is
    /// being sent. Followers that are behind `purged`, or whose backlog is too large to keep, are ignored.
    /// Only the leader knows this index.
    ///
    /// The entries after this index must be kept. Otherwise a follower that has just installed a snapshot
    /// would need another, and would never catch up under load.
    fn min_follower_index(&self, purged: u64, persisted: u64) -> Option<u64> {
        let followers = self.followers();
        let catch_up = self.catch_up.lock();
        let most = catch_up.backlog_max().unwrap_or(BACKLOG_MAX);
        let fits = |has: &u64| {
            persisted.saturating_sub(*has) <= most.entries && catch_up.backlog(*has).bytes <= most.bytes
        };
        // A follower that needs purged entries gets a snapshot anyway, so keeping more would not help it.
        let min_index =
            followers.iter().map(|follower| follower.index).filter(|has| *has >= purged && fits(has)).min();
        min_index.filter(|_| !Mutant::PurgeBehindSnapshot.is_active())
    }

    /// Purges the log if it was never purged and is not short, so that a new replica receives a snapshot and
    /// does not replay the whole history. openraft sends a snapshot only if the log lacks entries that a
    /// follower needs.
    pub async fn shorten_log(&self) {
        let is_unpurged = self.metrics.borrow_watched().purged.is_none();
        // An error is ignored here, because the server's periodic purge makes the same call and reports it.
        let Ok(Some(persisted)) = self.machine.persisted() else { return };
        if !is_unpurged || persisted.index < SHORT_LOG_ENTRIES {
            return;
        }
        let upto = Some(persisted.index);
        let shortening = async {
            self.raft.trigger().snapshot().await.ok()?;
            let is_named = |metrics: &RaftMetrics<Types>| metrics.snapshot.map(|id| id.index) >= upto;
            self.raft.wait(Some(SHORTEN_TIMEOUT)).metrics(is_named, "an index to purge to").await.ok()?;
            self.raft.trigger().purge_log(persisted.index).await.ok()?;
            let is_purged = |metrics: &RaftMetrics<Types>| metrics.purged.is_some();
            self.raft.wait(Some(SHORTEN_TIMEOUT)).metrics(is_purged, "a purged log").await.ok()
        };
        if shortening.await.is_none() {
            tracing::debug!(group = %self.id, "log not purged; a new replica applies all of it");
        }
    }
}
