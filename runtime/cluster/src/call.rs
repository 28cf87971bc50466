//! Defines the *calls* of the control socket, which are typed requests with typed replies.
//!
//! Every new request is a [`Call`], and every new fact about a node is a field of [`Figures`]. Each message
//! is one line of JSON:
//!
//! ```text
//! {"call":"first_start"}
//! {"reply":{"first_start":1798761600000}}
//! ```
//!
//! *Invariant:* a variant or field never changes its name or its meaning, and a new field has a default.

use std::collections::BTreeMap;

use dkc_base::ids::{NodeId, TabletId};
use serde::{Deserialize, Serialize};

use crate::backup_node::{Findings, Report};
use crate::control::RestartProgress;
use crate::control::crossings::{OversizedCall, PairCrossings};
use crate::layout::{LayoutError, LayoutRecord, LayoutReply, LayoutRequest};

const UNREADABLE: &str = "the server's reply is unreadable";
const CALL_START: &str = r#"{"call":"#;
const REPLY_START: &str = r#"{"reply":"#;

/// A request to one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Call {
    /// Returns the node's [`Figures`].
    Figures,
    /// Asks an initial member when it first started.
    FirstStart,
    /// Asks a server about layouts, or changes one.
    Layout(LayoutRequest),
    /// Asks a slave which commands would cross slots if their namespace were spread.
    Crossings,
    /// Asks a server which calls would exceed a limit if their namespace were spread.
    OversizedCalls,
    /// Makes a slave begin a restart in place. It does not wait for the result.
    Restart,
    /// Asks a slave about that restart. Nothing answers at the moment when the program is replaced.
    RestartProgress,
    /// Returns the report of a backup node.
    BackupReport,
    /// Makes a backup node begin as it does with new settings, and returns its report.
    BackupStartOver,
    /// Asks `dkcd salvage` for the attempts of which these tablets have commit records.
    SalvageCommits(Vec<TabletId>),
    /// Makes later pages of `dkcd salvage` include the prepared parts of these attempts. Idempotent.
    SalvageResolve(Vec<String>),
    /// Asks `dkcd salvage` which twins served in this tablet.
    SalvageLinks(TabletId),
}

/// The reply to a [`Call`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CallReply {
    /// The reply to [`Call::Figures`].
    Figures(Figures),
    /// The time of the first start, in milliseconds since the Unix epoch.
    FirstStart(u64),
    /// The reply to [`Call::Layout`].
    Layout(Box<LayoutReply>),
    /// The counts of each Redis pair.
    Crossings(Vec<PairCrossings>),
    /// The findings of all replicas on a server, since each was opened.
    OversizedCalls(Vec<OversizedCall>),
    /// The reply to [`Call::Restart`] and [`Call::RestartProgress`].
    Restart(RestartProgress),
    /// The report, or `None` from a slave that is no backup node.
    BackupReport(Option<Box<Report>>),
    /// The names of committed attempts.
    Commits(Vec<String>),
    /// The tablets in which [`Call::SalvageResolve`] has failed.
    Unresolved(Vec<TabletId>),
    /// The reply to [`Call::SalvageLinks`].
    Links(Vec<dkc_kv::layout::Link>),
    /// The node does not know the call, because of its role or its release. Nothing has changed.
    Unknown,
    /// The call has failed. The text is only for people.
    Failed(String),
}

/// The facts about a node that its status lacks. Each role fills its own fields.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Figures {
    /// The time of the cluster's last backup in seconds since the Unix epoch, or 0 if a server knows of none.
    pub last_backup_s: Option<u64>,
    /// The bytes that a server's compaction has yet to rewrite.
    pub compaction_debt_bytes: Option<u64>,
    /// Whether the server slows writes because of that debt.
    pub is_slowed_by_compaction: bool,
    /// The number of tablets whose writes the server slows, so that a replica catches up.
    pub slowed_tablets: u64,
    /// A jump of the host's clock that the server does not follow yet. A jump backwards is negative.
    pub held_clock_jump_ms: Option<i64>,
    /// The time until the server follows that jump.
    pub clock_hold_left_ms: u64,
    /// The largest lead of a tablet's clock over the agreed time that the server, as its leader, cannot undo.
    pub tablet_clock_ahead_ms: Option<u64>,
    /// The memory of a server's host.
    pub host_memory_bytes: Option<u64>,
    /// A message for each fact that the node cannot read from its host, such as the boot id. Each message
    /// also says what does not work without that fact.
    pub unreadable_host_facts: Vec<String>,
    /// The speed of each link to another server that is too slow for the data that waits.
    pub slow_links_bytes_per_s: BTreeMap<NodeId, u64>,
    /// When a server last refused a write to each namespace at its quota, in seconds since the Unix epoch.
    pub quota_refusals_s: BTreeMap<String, u64>,
    /// The findings of a backup node about its stored backups and its cluster.
    pub backup_findings: Option<Box<Findings>>,
    /// A slave's refusals of commands that Redis would accept, by the label of their reason.
    pub refusals: BTreeMap<String, Refusals>,
    /// The number of a slave's connections that have logged in with the old password of any pair.
    pub old_password_connections: u64,
}

/// The refusals for one reason since a slave has started.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Refusals {
    /// Their number.
    pub count: u64,
    /// The time of the latest, in seconds since the Unix epoch.
    pub latest_s: u64,
}

impl Call {
    /// Returns the call as one line, without a line break.
    pub fn to_line(&self) -> String {
        format!("{CALL_START}{}}}", serde_json::to_string(self).expect("a call is plain data"))
    }

    /// Parses a line. Returns `None` if it is no call, and the reply if this program does not know the call.
    pub fn of_line(line: &str) -> Option<Result<Call, CallReply>> {
        let call = line.trim().strip_prefix(CALL_START)?.strip_suffix('}')?;
        Some(serde_json::from_str(call).map_err(|_| CallReply::Unknown))
    }

    /// Returns whether the call can change the cluster's data.
    pub fn is_write(&self) -> bool {
        use LayoutRequest::{Abort, Adopt, Start};
        matches!(self, Call::Layout(Start(..) | Abort(_) | Adopt(_)))
    }
}

impl CallReply {
    /// Returns the reply as one line, without a line break.
    pub fn to_line(&self) -> String {
        format!("{REPLY_START}{}}}", serde_json::to_string(self).expect("a reply is plain data"))
    }

    /// Parses a line. Returns `None` for any other line.
    pub fn of_line(line: &str) -> Option<CallReply> {
        let reply = line.trim().strip_prefix(REPLY_START)?.strip_suffix('}')?;
        serde_json::from_str(reply).ok()
    }

    /// Returns the figures, if the node has sent them.
    pub fn into_figures(self) -> Option<Figures> {
        if let CallReply::Figures(figures) = self { Some(figures) } else { None }
    }

    /// Returns the outcome of a [`Call::Layout`].
    pub fn into_layout(self) -> LayoutReply {
        match self {
            CallReply::Layout(reply) => *reply,
            CallReply::Unknown => Err(LayoutError::Refused(dkc_kv::NOT_EVERYWHERE.into())),
            CallReply::Failed(reason) => Err(LayoutError::Unavailable(reason)),
            _ => Err(LayoutError::Refused(UNREADABLE.into())),
        }
    }
}

/// Returns the record in a reply to [`LayoutRequest::Status`], or the reason why there is none.
pub fn layout_record(reply: LayoutReply) -> Result<LayoutRecord, String> {
    reply.map_err(|(LayoutError::Refused(reason) | LayoutError::Unavailable(reason))| reason)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_and_replies_are_single_lines_of_json() {
        let call = Call::SalvageCommits(vec![TabletId(3)]);
        assert_eq!(call.to_line(), r#"{"call":{"salvage_commits":[3]}}"#);
        assert_eq!(Call::of_line(&(call.to_line() + "\n")), Some(Ok(call)));
        assert_eq!(CallReply::FirstStart(5).to_line(), r#"{"reply":{"first_start":5}}"#);
        assert_eq!(Call::of_line(r#"{"do":"ring"}"#), None);
        assert_eq!(CallReply::of_line(r#"{"error":{"message":"invalid request"}}"#), None);
    }

    #[test]
    fn a_server_that_does_not_know_the_call_is_not_taken_to_have_no_twins() {
        assert_eq!(layout_record(CallReply::Unknown.into_layout()), Err(dkc_kv::NOT_EVERYWHERE.into()));
    }

    #[test]
    fn a_later_release_may_add_calls_and_figures() {
        assert_eq!(Call::of_line(r#"{"call":{"later":1}}"#), Some(Err(CallReply::Unknown)));
        let reply = CallReply::of_line(r#"{"reply":{"figures":{"slowed_tablets":2,"later":1}}}"#);
        assert_eq!(reply, Some(CallReply::Figures(Figures { slowed_tablets: 2, ..Figures::default() })));
    }
}
