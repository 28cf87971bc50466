//! Judges the programs that a plan links and starts.

use super::{Case, Verdict};
use crate::error_ids;
use crate::plan::Refusal;

/// Refuses a program that could not read its server's disk, or communicate with the other programs.
pub(super) fn judge(case: &Case<'_>, verdict: &mut Verdict) {
    let (name, before, after) = (&case.course.cluster, &case.course.before, &case.course.after.assessment);
    for (node, why) in &after.unreadable {
        // A server that is already linked to such a program survives only as long as nothing restarts it.
        let stays_up = before.unreadable.get(node) == Some(why) && !case.course.started.contains(node);
        if let Some(host) = case.inventory.host_of(node).filter(|_| !stays_up) {
            verdict.refusals.push(Refusal::disk_format(&host, node, why));
        }
    }
    if let Some(why) = after.wire_conflict.as_ref().filter(|_| before.wire_conflict.is_none()) {
        let what = format!("the programs of {name} would be unable to communicate: {why}");
        let advice = "upgrade to an intermediate release first".into();
        verdict.refusals.push(Refusal::new(error_ids::WIRE_VERSIONS, what).advise([advice]));
    }
}

/// Names releases that the plan mixes, and a return to an earlier release that it only prepares.
pub(super) fn judge_releases(case: &Case<'_>, verdict: &mut Verdict) {
    let (name, before, after) = (&case.course.cluster, &case.course.before, &case.course.after.assessment);
    if let Some(releases) = after.mixed_releases().filter(|_| after.releases != before.releases) {
        verdict.impact.push(format!("{name} then has mixed releases: {releases}"));
        verdict.impact.push(format!(
            "upgrade -n {name} ends the mixture; --rollback skips a server that has had no other program"
        ));
    }
    let mut going_back = after.going_back.iter().filter(|(node, _)| !before.going_back.contains_key(*node));
    if let Some((_, release)) = going_back.next() {
        verdict
            .impact
            .push(format!("nodes of {name} go back to the earlier release {release} at their next start"));
    }
}
