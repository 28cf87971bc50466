//! Watches the followers that are far behind, and carries out the measures of `replication/catch_up.rs`.

use dkc_base::ids::NodeId;
use dkc_cluster::control::Transfer;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::Instant;

use super::Group;
use crate::replication::catch_up::{FollowerPosition, LogSize};
use crate::types::LogId;

impl Group {
    /// Returns the followers that are connected or receive a snapshot. Only the leader knows them.
    pub(super) fn followers(&self) -> Vec<FollowerPosition> {
        let (metrics, sending) = (self.metrics.borrow_watched(), &self.transport.sending);
        let position = |(node, matched): (&u64, &Option<LogId>)| {
            let node = NodeId(*node);
            let index = matched.map_or(0, |id| id.index).max(sending.covered(self.id, node).unwrap_or(0));
            let snapshot = sending.progress(self.id, node);
            let is_connected = self.transport.link(node).is_some_and(|link| link.state().is_connected);
            (is_connected || snapshot.is_some()).then_some(FollowerPosition { node, index, snapshot })
        };
        metrics
            .replication
            .iter()
            .flatten()
            .filter(|(node, _)| **node != self.node.0)
            .filter_map(position)
            .collect()
    }

    pub(super) fn followers_behind(&self) -> Vec<FollowerPosition> {
        let (mut followers, term, now) = (self.followers(), self.progress().term, Instant::now());
        let catch_up = self.catch_up.lock();
        followers.retain(|follower| catch_up.is_behind(follower, term, now));
        followers
    }

    /// Adjusts the speed of writes and snapshots, so that no follower lacks more log than the given room or
    /// than `disk_bytes`. Call it several times a second.
    pub fn pace_for_followers(&self, room_entries: u64, room_bytes: u64, disk_bytes: u64) {
        let (progress, now) = (self.progress(), Instant::now());
        let end = LogSize { entries: progress.last_index, bytes: self.log_ends.growth.bytes() };
        let led_term = progress.is_leader.then_some(progress.term);
        self.catch_up.lock().note_log(end, progress.purged_index, led_term, now);
        let (behind, room) = (self.followers_behind(), LogSize { entries: room_entries, bytes: room_bytes });
        let measures = self.catch_up.lock().plan(&behind, room, disk_bytes, now);
        self.log_ends.growth.set_limit(measures.write_limit);
        measures.urgent.into_iter().for_each(|node| self.transport.sending.lift_limit(self.id, node));
    }

    /// Returns whether a follower was far behind at the last call of [`Group::pace_for_followers`].
    pub fn has_backlog(&self) -> bool {
        self.catch_up.lock().has_backlog()
    }

    /// Returns whether this leader limits its writes, so that a follower catches up.
    pub fn is_slowing_writes(&self) -> bool {
        self.log_ends.growth.is_limited()
    }

    /// Returns the connected followers that are too far behind to acknowledge a write soon. Only the leader
    /// knows them.
    pub fn incomplete_replicas(&self) -> Vec<NodeId> {
        self.followers_behind().iter().map(|follower| follower.node).collect()
    }

    /// Returns the progress of the incomplete voters that receive no snapshot.
    pub fn log_transfers(&self) -> Vec<Transfer> {
        let mut behind = self.followers_behind();
        behind.retain(|follower| follower.snapshot.is_none() && self.voters().contains(&follower.node));
        let catch_up = self.catch_up.lock();
        let transfer = |follower: &FollowerPosition| {
            let (bytes_sent, bytes_per_s) = catch_up.received(follower);
            let backlog = catch_up.backlog(follower.index);
            let bytes_total = bytes_sent + backlog.bytes.max(backlog.entries);
            Some(Transfer {
                tablet: self.id.tablet()?,
                to: follower.node,
                bytes_sent,
                bytes_total,
                bytes_per_s,
            })
        };
        behind.iter().filter_map(transfer).collect()
    }
}
