//! Interprets the ring's lock: which membership change holds it, and whether its holder is still active.
//!
//! All shell messages about another operator's operation are built from this module.

use dkc_base::ids::ClusterName;
use dkc_base::text::join;
use dkc_cluster::meta::{HOLDER_SILENT_MS, MembershipOperation};

use crate::facts::lock_purpose::LockPurpose;
pub use crate::facts::lock_purpose::MembershipChange;
use crate::facts::ring_facts::RingFacts;
use crate::wording::remedy::{Advice, Remedy};

impl MembershipChange {
    /// Returns the command that makes this change. Running it continues an interrupted operation.
    fn command(&self, cluster: &ClusterName) -> String {
        let numbers: String = self.leave.iter().map(|number| format!(" --no {number}")).collect();
        match (self.come.as_slice(), self.leave.as_slice()) {
            ([], _) if self.is_detached => format!("detach -n {cluster}{numbers}"),
            ([], _) => format!("shrink -n {cluster}{numbers}"),
            (_, []) => format!("grow -n {cluster} {}", join(&self.come, " ")),
            ([address], [_]) => format!("replace -n {cluster}{numbers} --address {address}"),
            _ => "the same apply or plan apply".into(),
        }
    }
}

/// Returns the command that starts or continues the operation with this text.
pub(super) fn command_for(text: &str, cluster: &ClusterName) -> String {
    match LockPurpose::of(text) {
        LockPurpose::Members(change) => change.command(cluster),
        LockPurpose::Replicas(_) | LockPurpose::Zones => format!("apply config -c {cluster}"),
    }
}

/// Whether the operator who started an operation is still working on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HolderState {
    /// A server has recently received a heartbeat from the holder's shell.
    Lives,
    /// No server has received a heartbeat for `HOLDER_SILENT_MS`, so the operation counts as abandoned.
    Silent {
        /// The milliseconds since the latest heartbeat that any server received.
        for_ms: u64,
    },
    /// No operation holds the lock, or the servers or the holder run a release without heartbeats.
    Unknown,
}

impl RingFacts<'_> {
    /// Returns the state of the holder of the ring's lock.
    pub fn holder_state(&self) -> HolderState {
        let Some(id) = self.view.operation.as_ref().map(|running| running.id) else {
            return HolderState::Unknown;
        };
        let reporting = self
            .statuses
            .iter()
            .filter(|status| status.operation.as_ref().is_some_and(|running| running.id == id));
        match reporting.filter_map(|status| status.holder_silent_ms).min() {
            Some(for_ms) if for_ms >= HOLDER_SILENT_MS => HolderState::Silent { for_ms },
            Some(_) => HolderState::Lives,
            // All servers have just started and cannot report a heartbeat yet. Assume that the holder is
            // active.
            None if id.has_speaking_holder() => HolderState::Lives,
            None => HolderState::Unknown,
        }
    }
}

impl RingFacts<'_> {
    /// Returns a description and advice if the operation that holds the ring's lock is abandoned.
    pub(crate) fn abandoned_operation(&self, cluster: &ClusterName) -> Option<(String, String)> {
        let MembershipOperation { holder, what, .. } = self.view.operation.as_ref()?;
        let HolderState::Silent { for_ms } = self.holder_state() else { return None };
        let advice = resume_or_abort_advice(what, cluster).map(|line| line.text);
        Some((describe_abandoned(what, holder, for_ms), advice.join("; ")))
    }
}

/// Describes an abandoned operation: the change, who started it and the time since the last heartbeat.
pub(super) fn describe_abandoned(text: &str, holder: &str, silent_ms: u64) -> String {
    format!("{text}, started by {holder}, silent for {}", format_age(silent_ms))
}

/// Returns two lines of advice: how to continue an abandoned operation, and how to abort it.
pub(super) fn resume_or_abort_advice(text: &str, cluster: &ClusterName) -> [Advice; 2] {
    let advice =
        |command: String, effect| Remedy::Run(command.clone()).described(format!("{command} {effect}"));
    [
        advice(command_for(text, cluster), "continues it"),
        advice(format!("ring abortmerge -n {cluster}"), "undoes it"),
    ]
}

fn format_age(ms: u64) -> String {
    match ms / 1000 {
        seconds @ 0..120 => format!("{seconds} s"),
        seconds @ 120..7_200 => format!("{} min", seconds / 60),
        seconds => format!("{} h", seconds / 3_600),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lock_description_parses_and_yields_the_command_that_resumes_it() {
        let check = |text: &str, command: &str| {
            let cluster = "c0".parse().unwrap();
            let doing = MembershipChange::parse(text);
            assert_eq!(
                (doing.words(&cluster), doing.command(&cluster)),
                (text.to_owned(), command.to_owned())
            );
        };
        check("grow c0 by 10.0.0.14:8020 h5:8021", "grow -n c0 10.0.0.14:8020 h5:8021");
        check("shrink c0 by No.2 No.3", "shrink -n c0 --no 2 --no 3");
        check("detach No.2 of c0", "detach -n c0 --no 2");
        check("replace No.2 of c0 by h5:8020", "replace -n c0 --no 2 --address h5:8020");
        check("replace No.1 No.2 of c0 by h5:8020 h6:8020", "the same apply or plan apply");
    }

    #[test]
    fn an_age_is_formatted_in_a_single_unit() {
        let ages: Vec<String> = [0, 119_999, 120_000, 7_199_000, 7_200_000].map(format_age).to_vec();
        assert_eq!(ages, ["0 s", "119 s", "2 min", "119 min", "2 h"]);
    }
}
