//! Defines the reports of stopped or diverged replicas, and the requests that repair them.

use dkc_base::ids::{Namespace, NodeId, TabletId};
use serde::{Deserialize, Serialize};

use super::Blob;

/// A request about one server's replica of a tablet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReplicaRequest {
    /// Returns the log entry at which the replica has stopped.
    ReadEntry {
        /// The entry's log index. The request is refused unless the replica has stopped there.
        index: u64,
    },
    /// Makes every replica skip a log entry. Only the tablet's leader accepts it.
    SkipEntry {
        /// The entry's log index. The request is refused unless the leader has stopped there and no reachable
        /// replica has passed it.
        index: u64,
    },
    /// Replaces the replica's data with a copy of another replica's.
    Rebuild {
        /// The server to copy from.
        from: NodeId,
    },
    /// Compares all replicas at one log index. Only the tablet's leader accepts it.
    Compare,
}

/// The problems that one server knows of in the tablets that it holds.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaProblems {
    /// This server's replicas that apply no entries.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stopped: Vec<StoppedReplica>,
    /// The latest comparison of each tablet whose replicas differ.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub differences: Vec<Comparison>,
    /// How often one group has replaced a leader that was still connected, in the last
    /// [`RECENT_ELECTIONS_S`]. It is the highest count of any group, and is set only from
    /// [`FREQUENT_ELECTIONS`] on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub frequent_elections: Option<u32>,
    /// The keys that have stayed locked in the tablets that this server leads.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub locked_keys: Vec<LockedKeys>,
}

/// Keys that stay locked, because their tablet cannot learn the outcome of their transactions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockedKeys {
    /// The tablet of the keys.
    pub tablet: TabletId,
    /// The tablet that decides the transactions.
    pub deciding_tablet: TabletId,
    /// The namespace of the keys.
    pub namespace: Namespace,
    /// The number of locked keys.
    pub count: u64,
    /// The first few keys. A long key is shortened.
    pub keys: Vec<Blob>,
    /// The age of the oldest lock in seconds.
    pub locked_s: u64,
}

/// The time in seconds for which a needless election lengthens the election timeout and is reported.
pub const RECENT_ELECTIONS_S: u64 = 60;
/// This many recent needless elections in one group are a problem. A network partition causes one.
pub const FREQUENT_ELECTIONS: u32 = 3;

impl ReplicaProblems {
    /// True if there are no problems.
    pub fn is_empty(&self) -> bool {
        self.stopped.is_empty()
            && self.differences.is_empty()
            && self.frequent_elections.is_none()
            && self.locked_keys.is_empty()
    }
}

/// A replica that applies no entries. It still votes and stores the log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoppedReplica {
    /// The replica's tablet.
    pub tablet: TabletId,
    /// The first log entry that it has not applied.
    pub index: u64,
    /// The reason why that entry could not be applied, or why the replica's data cannot be read. `None` if
    /// the replica only pauses while it is rebuilt.
    pub failure: Option<String>,
    /// Whether the replica has lost rows. `None` from a server of 0.5.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub is_unreadable: Option<bool>,
}

/// The start of [`StoppedReplica::failure`] if the replica has lost rows. A shell of 0.5.0 compares it.
pub const UNREADABLE: &str = "its data cannot be read";

/// A log entry that could not be applied.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedEntry {
    /// The tablet whose log holds the entry.
    pub tablet: TabletId,
    /// The entry's position in that log.
    pub index: u64,
    /// The reason why the entry could not be applied.
    pub failure: String,
    /// A readable description of each write in it. Long ones are shortened.
    pub writes: Vec<String>,
    /// The complete entry as the log stores it.
    pub entry: Blob,
}

impl FailedEntry {
    /// The start of a write's description if it is a step of a transaction across slots.
    pub const STEP_PREFIX: &str = "transaction step ";
}

/// The checksums of a tablet's replicas at one log index.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Comparison {
    /// The compared tablet.
    pub tablet: TabletId,
    /// The log index at which every checksum was taken.
    pub index: u64,
    /// The checksum of each replica that answered.
    pub checksums: Vec<ReplicaChecksum>,
    /// Replicas that gave no checksum, for example because their server is down.
    pub missing: Vec<NodeId>,
}

/// The checksum of one replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaChecksum {
    /// The server that holds the replica.
    pub node: NodeId,
    /// The checksum in hex.
    pub checksum: String,
}

impl Comparison {
    /// True if at least two checksums differ.
    pub fn differs(&self) -> bool {
        self.checksums.windows(2).any(|pair| pair[0].checksum != pair[1].checksum)
    }

    /// Returns the servers whose checksum is shared by more than half of the compared replicas. The list is
    /// empty if there is no such majority.
    pub fn majority(&self) -> Vec<NodeId> {
        let sharing = |one: &ReplicaChecksum| -> Vec<NodeId> {
            let equal = self.checksums.iter().filter(|other| other.checksum == one.checksum);
            equal.map(|other| other.node).collect()
        };
        let mut groups = self.checksums.iter().map(sharing);
        groups.find(|nodes| nodes.len() * 2 > self.checksums.len()).unwrap_or_default()
    }

    /// Returns whether this comparison replaces `earlier`. It must have a higher log index. If `earlier`
    /// found a difference, equal checksums clear it only if none of its replicas is missing now.
    pub fn supersedes(&self, earlier: &Comparison) -> bool {
        let covers = earlier.checksums.iter().all(|replica| !self.missing.contains(&replica.node));
        self.index > earlier.index && (covers || self.differs() || !earlier.differs())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One letter for each replica's checksum, or `-` for a replica that gave none.
    fn comparison_of(index: u64, letters: &str) -> Comparison {
        let all = || (1..).map(NodeId).zip(letters.chars());
        let checksums = all().filter(|(_, letter)| *letter != '-');
        Comparison {
            tablet: TabletId(0),
            index,
            checksums: checksums
                .map(|(node, item)| ReplicaChecksum { node, checksum: item.into() })
                .collect(),
            missing: all().filter(|(_, letter)| *letter == '-').map(|(node, _)| node).collect(),
        }
    }

    #[test]
    fn a_majority_needs_more_than_half_of_the_checksums() {
        let check = |letters: &str, differs: bool, majority: &[u64]| {
            let comparison = comparison_of(1, letters);
            let found: Vec<u64> = comparison.majority().iter().map(|node| node.0).collect();
            assert_eq!((comparison.differs(), &found[..]), (differs, majority), "{letters}");
        };
        check("aaa", false, &[1, 2, 3]);
        check("baa", true, &[2, 3]);
        check("aba", true, &[1, 3]);
        check("ab-", true, &[]);
        check("abc", true, &[]);
        check("aabb", true, &[]);
    }

    #[test]
    fn a_difference_is_kept_until_the_same_replicas_are_compared_again() {
        let difference = comparison_of(5, "aab");
        assert!(comparison_of(6, "aaa").supersedes(&difference));
        assert!(comparison_of(6, "-ab").supersedes(&difference));
        assert!(!comparison_of(6, "aa-").supersedes(&difference));
        assert!(!comparison_of(4, "aaa").supersedes(&difference));
        assert!(comparison_of(6, "aa-").supersedes(&comparison_of(5, "aaa")));
    }
}
