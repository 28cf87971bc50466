//! Detects a server whose data directory was rolled back, for example by restoring an old disk image.
//!
//! Each start of a server is a *run*, with a number, a random id and the position at which the log ended when
//! it began. A server reports its runs and its synced log position to other servers, which remember the
//! latest report. After a restart, the server compares their records with its own runs. A rolled-back
//! directory lacks the runs or log entries that were reported after the image was taken.
//!
//! *Invariant:* a server reports only synced positions, so a crash never leaves it behind the other servers'
//! records.
//!
//! *Invariant:* a record is replaced only by a report that continues it, so a rolled-back server cannot erase
//! the evidence.
//!
//! # Limits
//!
//! A rollback is not detected in these cases:
//!
//! - The disk image was taken after the last report. Reports are sent every 250 ms. Their receivers write
//!   them to disk every 5 s, and so lose the newest ones if they also lose power.
//! - The cluster has only one server.
//! - The only server with a newer record is down. Waiting for all servers would close this gap, but would
//!   block every restart while another server is down.
//!
//! There is no option to discard the records, because replicas could then diverge. Each server stores them
//! itself, because the meta group may have no quorum when they are needed most.

use std::collections::BTreeMap;

use dkc_base::ids::NodeUuid;
use dkc_base::mutant::Mutant;
use serde::{Deserialize, Serialize};

use crate::meta::BadBytes;
use crate::meta::codec::{decode_versioned, encode_versioned};

#[cfg(test)]
mod tests;
mod text;

pub use text::{BadLineage, FORMAT_VERSION};

/// The number of its own runs (starts) that a server keeps. If another server remembers an older run, only
/// the log position is compared.
pub(crate) const RUNS_MAX: usize = 32;

/// A position in a server's log, which all its Raft groups share. It only grows, even when entries are
/// truncated or purged.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LogEnd(pub u64);

/// One start of a server.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerRun {
    /// The number of this start of the data directory, counted from 1.
    pub number: u64,
    /// A random id. It distinguishes the runs of two copies of a directory, which would have the same
    /// `number`.
    pub id: u64,
    /// The end of the log when this run began, which is also where the previous run ended.
    pub begins: LogEnd,
}

/// The record that one server keeps of another: its latest reported run and its synced log position.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunMark {
    /// The [`ServerRun::number`] of the latest reported run.
    pub number: u64,
    /// The [`ServerRun::id`] of that run.
    pub id: u64,
    /// The end of the synced log.
    pub end: LogEnd,
}

/// The report of its own runs that a server sends to other servers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LineageReport {
    /// The server's runs, oldest first. The last one is the current run.
    pub runs: Vec<ServerRun>,
    /// The end of the synced log.
    pub end: LogEnd,
}

/// The evidence that a data directory was rolled back.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RollbackEvidence {
    /// Another server remembers the run with this number, but the directory does not have it.
    #[error("start {0} of this server, which is missing from this directory")]
    Unknown(u64),
    /// The directory has the run, but with a shorter log than another server remembers.
    #[error(
        "a log up to {end} from this server's start {number}, but this directory has it only up to {here}"
    )]
    Shorter {
        /// The number of the run.
        number: u64,
        /// The log position that the other server remembers.
        end: u64,
        /// The log position at which the run ends in this directory.
        here: u64,
    },
}

/// The effect of another server's report on the `RunMark` that this server keeps of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReportOutcome {
    /// The stored `RunMark` is unchanged, because the report is a duplicate, is older, or lacks the history
    /// that the mark records.
    Nothing,
    /// The run is the same, and its log has grown.
    Further,
    /// The reporting server has started again, or was unknown so far. The caller must store the lineage
    /// durably before it replies.
    NewRun,
}

/// This server's own runs (starts), and the latest run and log position that each other server has reported.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Lineage {
    runs: Vec<ServerRun>,
    others: BTreeMap<NodeUuid, RunMark>,
}

/// Checks that `runs` contain the history that `mark` records. `end` is the synced position of the last run.
fn check_history(runs: &[ServerRun], end: LogEnd, mark: &RunMark) -> Result<(), RollbackEvidence> {
    let Some(at) = runs.iter().position(|run| (run.number, run.id) == (mark.number, mark.id)) else {
        return match runs.first() {
            // The recorded run is older than all runs that are kept, so only its log position can be checked.
            Some(oldest) if mark.number < oldest.number && mark.end <= oldest.begins => Ok(()),
            _ => Err(RollbackEvidence::Unknown(mark.number)),
        };
    };
    let run_end = runs.get(at + 1).map_or(end, |next| next.begins);
    if run_end >= mark.end || Mutant::ShorterLogAdmitted.is_active() {
        Ok(())
    } else {
        Err(RollbackEvidence::Shorter { number: mark.number, end: mark.end.0, here: run_end.0 })
    }
}

impl Lineage {
    /// Starts a new run. `begins` is the end of the log, which must be fully synced.
    pub fn begin(&mut self, id: u64, begins: LogEnd) {
        let number = self.runs.last().map_or(1, |run| run.number + 1);
        self.runs.push(ServerRun { number, id, begins });
        let surplus = self.runs.len().saturating_sub(RUNS_MAX);
        self.runs.drain(..surplus);
    }

    /// Returns the report for other servers. `end` is the end of the synced log.
    pub fn tell(&self, end: LogEnd) -> LineageReport {
        LineageReport { runs: self.runs.clone(), end }
    }

    /// Checks another server's record of this server against the local runs. An error means a rollback.
    pub fn check(&self, remembered: &RunMark, end: LogEnd) -> Result<(), RollbackEvidence> {
        check_history(&self.runs, end, remembered)
    }

    /// Returns this server's record of another server.
    pub fn remembered(&self, node: NodeUuid) -> Option<RunMark> {
        self.others.get(&node).copied()
    }

    /// Stores the latest run and log position from the report of `node`. A report that lacks the history
    /// stored so far is ignored, so that a rolled-back server cannot erase the evidence.
    pub fn hear(&mut self, node: NodeUuid, report: &LineageReport) -> ReportOutcome {
        let Some(run) = report.runs.last() else { return ReportOutcome::Nothing };
        let mark = RunMark { number: run.number, id: run.id, end: report.end };
        let before = self.remembered(node);
        let follows = before.is_none_or(|before| check_history(&report.runs, report.end, &before).is_ok());
        if before == Some(mark) || !follows {
            return ReportOutcome::Nothing;
        }
        self.others.insert(node, mark);
        if before.is_some_and(|before| before.id == mark.id) {
            ReportOutcome::Further
        } else {
            ReportOutcome::NewRun
        }
    }

    /// Discards the records of the servers that `is_kept` rejects, such as removed members.
    pub fn retain(&mut self, is_kept: impl Fn(NodeUuid) -> bool) {
        self.others.retain(|node, _| is_kept(*node));
    }
}

impl LineageReport {
    /// Encodes the report as a format version followed by postcard.
    pub fn encode(&self) -> Vec<u8> {
        encode_versioned(self)
    }

    /// Decodes a report. Other format versions and trailing bytes are errors.
    pub fn decode(bytes: &[u8]) -> Result<LineageReport, BadBytes> {
        decode_versioned("runs of a server", bytes)
    }
}

impl RunMark {
    /// Encodes the reply to a [`LineageReport`]: the run and log position that the receiver remembered of the
    /// sender before that report, if any.
    pub fn encode_answer(mark: Option<RunMark>) -> Vec<u8> {
        encode_versioned(&mark)
    }

    /// Decodes the reply to a [`LineageReport`]. Other format versions and trailing bytes are errors.
    pub fn decode_answer(bytes: &[u8]) -> Result<Option<RunMark>, BadBytes> {
        decode_versioned("recorded lineage of a server", bytes)
    }
}
