//! Reports whether a cluster can return to its previous program, and whether its disk formats are held.

use dkc_base::ids::ClusterName;
use dkc_cluster::config::FormatHold;
use serde::Serialize;

use crate::deployment::config_drift::in_use;
use crate::facts::observed::{HostFacts, NodeView, ObservedState};
use crate::wanted::model::{Inventory, NodeName};

/// The field `rollback` of a cluster's status.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct RollbackReport {
    /// The release or digest of the previous program. It is `None` if no server had another program.
    to: Option<String>,
    /// Whether that program can read the data of every upgraded server. It is `None` if that is unknown.
    is_possible: Option<bool>,
    /// Why the rollback is impossible, or why that is unknown.
    reason: Option<String>,
    /// The release whose formats all answering servers hold.
    held_formats: Option<&'static str>,
    /// Whether a server had started newer formats before the hold began.
    #[serde(skip)]
    is_hold_late: bool,
    /// Whether a server's program has formats that its previous program cannot read.
    #[serde(skip)]
    has_newer_formats: bool,
}

/// Whether one server can return to its previous program. The variants are ordered from best to worst.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Verdict {
    Possible,
    Unknown(String),
    Impossible(String),
}

impl RollbackReport {
    /// Returns `None` if the cluster has no previous program and holds no formats.
    pub fn of(inventory: &Inventory, observed: &ObservedState, name: &ClusterName) -> Option<RollbackReport> {
        let (mut holds, mut verdicts, mut silent) = (Vec::new(), Vec::new(), None);
        let (mut disks, mut has_newer_formats) = (Vec::new(), false);
        for node in inventory.servers_of(name) {
            let facts = inventory.host_of(&node).and_then(|host| observed.facts(&host));
            let Some((facts, view)) = facts.and_then(|facts| Some((facts, facts.nodes.get(&node)?))) else {
                silent = Some(Verdict::Unknown(format!("{node} does not answer")));
                continue;
            };
            holds.extend(in_use(view).map(|file| file.parameters.format_hold()));
            disks.extend(view.running_program().and_then(|program| program.disk));
            has_newer_formats |= can_start_unreadable_format(facts, view);
            verdicts.extend(verdict(&node, facts, view));
        }
        let hold =
            holds.first().copied().flatten().filter(|first| holds.iter().all(|it| *it == Some(*first)));
        let held_formats = hold.map(FormatHold::release);
        let is_hold_late = hold.is_some_and(|hold| {
            disks.iter().any(|disk| !hold.allows_state(disk.state) || !hold.allows_meta(disk.meta))
        });
        let report = RollbackReport {
            to: None,
            is_possible: None,
            reason: None,
            held_formats,
            is_hold_late,
            has_newer_formats,
        };
        let Some((worst, to)) = verdicts.into_iter().max() else {
            return hold.map(|_| report);
        };
        let (is_possible, reason) = match worst.max(silent.unwrap_or(Verdict::Possible)) {
            Verdict::Possible => (Some(true), None),
            Verdict::Unknown(reason) => (None, Some(reason)),
            Verdict::Impossible(reason) => (Some(false), Some(reason)),
        };
        Some(RollbackReport { to: Some(to), is_possible, reason, ..report })
    }

    /// Describes the report in one line.
    pub fn words(&self) -> String {
        let reason = self.reason.as_deref().unwrap_or_default();
        let rollback = self.to.as_ref().map(|to| match self.is_possible {
            Some(true) => format!("a rollback to {to} is possible"),
            Some(false) => format!("a rollback to {to} is no longer possible ({reason})"),
            None => format!("a rollback to {to} may be impossible ({reason})"),
        });
        let hold = match self.held_formats {
            Some(release) if self.is_hold_late => {
                Some(format!("hold_formats is {release}, but the data already has newer formats"))
            }
            Some(release) => Some(format!("the disk formats of {release} are held until upgrade --finish")),
            None if self.is_possible == Some(false) => None,
            None if self.has_newer_formats => {
                Some("disk formats are not held, so the next write can prevent it".to_owned())
            }
            None => Some("disk formats are not held".to_owned()),
        };
        rollback.into_iter().chain(hold).collect::<Vec<_>>().join("; ")
    }
}

fn can_start_unreadable_format(facts: &HostFacts, view: &NodeView) -> bool {
    let before = view.program_before.as_ref().and_then(|digest| facts.program_versions.get(digest));
    before.zip(view.running_program()).is_some_and(|(before, now)| {
        now.versions.state.newest > before.state.newest || now.versions.meta.newest > before.meta.newest
    })
}

/// Returns the verdict and the name of the previous program, or `None` if the server has none.
fn verdict(node: &NodeName, facts: &HostFacts, view: &NodeView) -> Option<(Verdict, String)> {
    let digest = view.program_before.as_ref().filter(|before| view.program.as_ref() != Some(*before))?;
    if !facts.programs.contains_key(digest) {
        return Some((Verdict::Impossible(format!("the host of {node} does not keep it")), digest.clone()));
    }
    let Some(versions) = facts.program_versions.get(digest) else {
        return Some((Verdict::Impossible("it does not report its formats".into()), digest.clone()));
    };
    let judged = match view.running_program().and_then(|program| program.disk) {
        Some(disk) => versions
            .cannot_read(&disk)
            .map_or(Verdict::Possible, |reason| Verdict::Impossible(format!("{node}: {reason}"))),
        None => Verdict::Unknown(format!("{node} does not report its formats")),
    };
    Some((judged, versions.release.clone()))
}
