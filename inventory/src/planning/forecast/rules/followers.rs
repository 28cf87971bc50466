//! Names the continuous backups and the partner that a plan leaves without their cluster.

use dkc_cluster::feed::ClusterRole;

use super::{RuleInputs, Verdict};
use crate::planning::Step;

pub(super) fn check(case: &RuleInputs<'_>, verdict: &mut Verdict) {
    let (name, before, after) =
        (&case.timeline.cluster, &case.timeline.before, &case.timeline.after.assessment);
    if let Some((role, partner)) =
        case.timeline.pairing.as_ref().filter(|_| before.running > 0 && after.running == 0)
    {
        let effect = match role {
            ClusterRole::Primary => {
                format!("{partner} does not take over, and slaves of {partner} may be using {name}")
            }
            ClusterRole::Standby | ClusterRole::Fenced => {
                let stops = |step: &Step| {
                    step.node.as_ref().is_some_and(|node| !node.is_server() && node.cluster() == name)
                };
                if case.plan.steps.iter().any(stops) && case.inventory.pairs_of(name).next().is_some() {
                    verdict.impact.push(format!(
                        "applications may reach {partner} through the slaves of {name}; to keep them, first: replace {name} {partner}"
                    ));
                }
                format!("{partner} keeps serving, without a standby")
            }
        };
        verdict.impact.push(format!("{name} is paired with {partner}: {effect}"));
    }
    let lost = before.followers.difference(&after.followers);
    verdict.impact.extend(lost.map(|follower| format!("{follower} stops following {name}")));
}
