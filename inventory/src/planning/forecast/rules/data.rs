//! Requires the confirmation word for a plan that deletes data.

use super::{RuleInputs, Verdict};

pub(super) fn check(case: &RuleInputs<'_>, verdict: &mut Verdict) {
    let (name, deleted) = (&case.timeline.cluster, &case.timeline.deleted);
    verdict.needs_word |= case.timeline.is_promoted_by_force || !deleted.is_empty();
    let members = case.inventory.servers_of(name);
    if members.iter().any(|node| deleted.contains(node)) && !case.timeline.after.assessment.has_ring() {
        verdict.headline.push(format!("all data in {name} is lost"));
        return;
    }
    // After a recovery, the directory of a removed server may hold the last copy of some data.
    verdict.impact.extend(deleted.iter().map(|node| {
        let verb = if members.contains(node) { "holds" } else { "held when it was removed" };
        format!("deletes the data that {node} {verb}")
    }));
}
