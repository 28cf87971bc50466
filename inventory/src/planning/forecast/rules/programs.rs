//! Judges the programs that a plan links and starts.

use super::{RuleInputs, Verdict};
use crate::planning::Refusal;
use crate::wording::error_ids;

/// Refuses a program that could not read its server's disk, or communicate with the other programs.
pub(super) fn check(case: &RuleInputs<'_>, verdict: &mut Verdict) {
    let (name, before, after) =
        (&case.timeline.cluster, &case.timeline.before, &case.timeline.after.assessment);
    for (node, reason) in &after.unreadable {
        // A server that is already linked to such a program survives only as long as nothing restarts it.
        let stays_up = before.unreadable.get(node) == Some(reason) && !case.timeline.started.contains(node);
        if let Some(host) = case.inventory.host_of(node).filter(|_| !stays_up) {
            let is_linked = before.unreadable.contains_key(node);
            let refuse = if is_linked { Refusal::disk_format } else { Refusal::switch_of_program };
            verdict.refusals.push(refuse(&host, node, reason));
        }
    }
    if let Some(reason) = after.wire_conflict.as_ref().filter(|_| before.wire_conflict.is_none()) {
        let message = format!("the programs of {name} would be unable to communicate: {reason}");
        let advice = "upgrade to an intermediate release first".into();
        verdict.refusals.push(Refusal::new(error_ids::WIRE_VERSIONS, message).advise([advice]));
    }
}

/// Names releases that the plan mixes, and a return to an earlier release that it only prepares.
pub(super) fn check_releases(case: &RuleInputs<'_>, verdict: &mut Verdict) {
    let (name, before, after) =
        (&case.timeline.cluster, &case.timeline.before, &case.timeline.after.assessment);
    // A merge or a first start may give data to a server that an interrupted plan has installed.
    let is_founded = after.has_ring() && !before.has_ring();
    let is_affected = after.releases != before.releases || !case.timeline.merges.is_empty() || is_founded;
    if let Some(releases) = after.mixed_releases().filter(|_| is_affected) {
        verdict.impact.push(format!("{name} then has mixed releases: {releases}"));
        verdict.impact.push(format!(
            "upgrade -n {name} ends the mixture; --rollback skips a server that has had no other program"
        ));
    }
    let mut rolling_back =
        after.rolling_back.iter().filter(|(node, _)| !before.rolling_back.contains_key(*node));
    if let Some((_, release)) = rolling_back.next() {
        verdict
            .impact
            .push(format!("nodes of {name} go back to the earlier release {release} at their next start"));
    }
}
