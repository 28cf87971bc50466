//! Decides whether the source's data descends from the data that the migration has copied.
//!
//! Redis names a history of writes with a *replication id*, and a point in it with an offset. A server that
//! is promoted, or that starts from an RDB file, takes a new id. It then reports the previous id, and the
//! offset up to which it has that history.

use serde::{Deserialize, Serialize};

/// The point that one shard has reached. A text is empty if it is unknown.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct History {
    pub address: String,
    /// Identifies the server's process.
    pub run_id: String,
    pub is_replica: bool,
    pub replication_id: String,
    pub offset: u64,
    pub previous_id: String,
    /// The last offset of the previous history that the server has.
    pub previous_offset: u64,
    /// The offset after the last write that dkc has copied, if it follows the stream. The rest of the stream
    /// has only pings and the messages of Sentinels, which a clean failover may lose.
    pub written_offset: Option<u64>,
}

impl History {
    fn continues(&self, earlier: &History) -> bool {
        let is_same_process = self.run_id == earlier.run_id;
        if earlier.replication_id.is_empty() {
            is_same_process
        } else if self.replication_id == earlier.replication_id {
            self.offset >= earlier.offset
        } else if self.previous_id == earlier.replication_id {
            // A replica that lagged lacks the last writes, and so does a server that has loaded an old file.
            self.previous_offset >= earlier.written_offset.unwrap_or(earlier.offset)
        } else {
            // A primary takes an unrelated id when it creates or frees its backlog.
            is_same_process && !self.is_replica && self.previous_id.is_empty()
        }
    }

    /// Returns whether none of the source's present shards has the writes up to this point. `earlier_shards`
    /// is the number of shards that the source had then.
    pub(crate) fn is_lost(&self, earlier_shards: usize, now: &[History]) -> bool {
        let has_left = now.iter().all(|shard| shard.address != self.address);
        // A shard that was removed has given its keys to others. Without ids, a failover cannot be judged.
        let is_explained = has_left && (now.len() < earlier_shards || self.replication_id.is_empty());
        !is_explained && !now.iter().any(|shard| shard.continues(self))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn server(address: &str, run_id: &str, id: &str, offset: u64) -> History {
        let (address, run_id, replication_id) = (address.into(), run_id.into(), id.into());
        History { address, run_id, replication_id, offset, ..History::default() }
    }

    #[test]
    fn a_restart_or_a_failover_ends_a_history_only_if_it_loses_writes() {
        let copied = server("a", "run", "x", 100);
        let is_lost = |now: History| copied.is_lost(1, &[now]);
        let after = |address, previous_offset| History {
            previous_id: "x".into(),
            previous_offset,
            ..server(address, "other", "y", 500)
        };
        assert!(!is_lost(server("a", "run", "x", 100)) && is_lost(server("a", "other", "x", 99)));
        assert!(is_lost(server("a", "other", "y", 500)), "a restart without a file");
        assert!(is_lost(after("a", 99)) && !is_lost(after("a", 100)), "an old and a current file");
        assert!(is_lost(after("b", 90)) && !is_lost(after("b", 100)), "a lagging and a current replica");
        let followed = History { written_offset: Some(90), ..copied.clone() };
        assert!(!followed.is_lost(1, &[after("b", 90)]), "the replica lacks only pings");
        assert!(followed.is_lost(1, &[after("b", 89)]));
        assert!(is_lost(server("b", "other", "y", 500)), "a failover to an unrelated server");
        let renamed = server("a", "run", "y", 100);
        assert!(!is_lost(renamed.clone()), "the backlog has expired");
        assert!(is_lost(History { is_replica: true, ..renamed.clone() }), "its primary has restarted");
        assert!(is_lost(History { previous_id: "z".into(), ..renamed }), "it has copied another server");
    }

    #[test]
    fn a_removed_shard_is_no_data_loss_but_a_restart_without_a_replication_id_is() {
        let (copied, other) = (server("a", "run", "x", 100), server("b", "second", "z", 7));
        assert!(!copied.is_lost(2, std::slice::from_ref(&other)));
        assert!(copied.is_lost(2, &[other, server("a", "other", "y", 0)]));
        let is_lost = |now: History| server("a", "run", "", 0).is_lost(1, &[now]);
        assert!(is_lost(server("a", "other", "", 0)));
        assert!(!is_lost(server("a", "run", "", 0)) && !is_lost(server("b", "other", "", 0)));
    }
}
