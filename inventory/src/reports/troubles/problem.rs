//! Defines a problem and its severity.

use dkc_base::ids::ClusterName;
use dkc_cluster::backup_node::consumer_name;
use serde::{Deserialize, Serialize};

use super::Kind;
use crate::wanted::model::NodeName;
use crate::wording::duration::duration;

/// A problem's effect on applications. The worst severity sorts first.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, derive_more::Display,
)]
#[serde(rename_all = "lowercase")]
#[display(rename_all = "lowercase")]
pub enum Severity {
    /// Some application requests fail.
    Outage,
    /// All requests are served, but the cluster tolerates fewer failures.
    Weak,
    /// Everything works, but more slowly than it should.
    Slow,
    /// Everything works, but the problem needs attention soon.
    Notice,
}

/// A problem of a cluster, a node or a link between servers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    /// The problem's effect on applications.
    pub severity: Severity,
    /// The affected nodes, such as `No.3`, `slave 0` or `No.3 and No.5`. It is empty for the whole cluster.
    pub subject: String,
    /// A description of the problem, including its cause if known.
    pub what: String,
    /// How long the problem has lasted, in seconds, if known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since_s: Option<u64>,
    /// The command to run, or a manual task if no command can fix the problem.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub advice: Option<String>,
    /// What is wrong.
    #[serde(default)]
    pub kind: Kind,
    /// Identifies the problem within its cluster, such as `disk_full:No.3`. It stays the same while the
    /// description and the severity change.
    #[serde(default)]
    pub id: String,
}

impl Problem {
    /// Returns a problem without a duration or advice.
    pub fn new(
        kind: Kind,
        severity: Severity,
        subject: impl Into<String>,
        what: impl Into<String>,
    ) -> Problem {
        let (subject, what, id) = (subject.into(), what.into(), kind.name().to_owned());
        Problem { severity, subject: subject.clone(), what, since_s: None, advice: None, kind, id }
            .about(subject)
    }

    /// Extends the id, for a subject that can have several problems of one kind.
    pub fn about(mut self, detail: impl ToString) -> Problem {
        let detail = detail.to_string();
        if !detail.is_empty() {
            self.id = format!("{}:{}", self.id, detail.replace(char::is_whitespace, "-"));
        }
        self
    }

    /// Sets the advice.
    pub fn advise(self, advice: impl Into<String>) -> Problem {
        Problem { advice: Some(advice.into()), ..self }
    }

    /// Returns the id of the problem that the continuous backup to `place` lacks the newest writes.
    pub(crate) fn id_of_backup_behind(place: &str) -> String {
        Problem::new(Kind::BackupBehind, Severity::Notice, "", "").about(consumer_name(place)).id
    }

    pub(super) fn since(self, since_s: Option<u64>) -> Problem {
        Problem { since_s, ..self }
    }

    /// Returns the first node that `subject` names, or `None` for a problem of the whole cluster.
    pub fn node(&self, cluster: &ClusterName) -> Option<NodeName> {
        let mut parts = self.subject.split_whitespace();
        match (parts.next()?, parts.next()) {
            ("slave", Some(id)) => Some(NodeName::Slave(cluster.clone(), id.parse().ok()?)),
            (word, _) => Some(NodeName::Server(cluster.clone(), word.strip_prefix("No.")?.parse().ok()?)),
        }
    }

    /// Formats the problem without its advice, for example as `No.3: refuses writes: its disk is full (0 MiB
    /// free), for 4 min`.
    pub fn sentence(&self) -> String {
        let since = self.since_s.filter(|since_s| *since_s > 0);
        let since = since.map(|since_s| format!(", for {}", duration(since_s))).unwrap_or_default();
        if self.subject.is_empty() {
            format!("{}{since}", self.what)
        } else {
            format!("{}: {}{since}", self.subject, self.what)
        }
    }
}
