//! Judges the servers that a plan stops or restarts.
//!
//! Stopping all servers is a deliberate outage, and so is a restart that the cluster could not survive even
//! in full health. Any other loss of the quorum is refused, unless `--allow-no-quorum` accepts it.

use super::{RuleInputs, Verdict, planned_absence};
use crate::error_ids;
use crate::plan::Refusal;
use crate::plan::cluster_state::failure_count_text;
use crate::plan::forecast::timeline::Moment;

/// The end of the impact line of a plan that stops a whole cluster.
const STOPPED: &str = "becomes unavailable; its data stays on disk";

/// Returns whether this rule has written the impact line.
pub fn is_availability_line(line: &str) -> bool {
    let phrases = [
        STOPPED,
        " keeps serving; it tolerates ",
        " loses its quorum: ",
        " unavailable until ",
        " unavailable while ",
    ];
    phrases.iter().any(|phrase| line.contains(phrase))
}

pub(super) fn check(case: &RuleInputs<'_>, verdict: &mut Verdict) {
    let after = &case.timeline.after;
    let outage = case.timeline.interruptions.iter().chain([after]).find(|moment| loses_quorum(case, moment));
    if let Some(moment) = outage.filter(|_| case.accepted.requires_service) {
        verdict.refusals.push(refuse_quorum(case, moment));
    } else if after.stopped > 0 {
        check_stop(case, after, verdict);
    } else if after.assessment.has_ring() {
        check_restarts(case, verdict);
    }
}

fn loses_quorum(case: &RuleInputs<'_>, moment: &Moment) -> bool {
    moment.assessment.groups_without_quorum > case.timeline.before.groups_without_quorum
}

fn check_stop(case: &RuleInputs<'_>, after: &Moment, verdict: &mut Verdict) {
    let name = &case.timeline.cluster;
    if !loses_quorum(case, after) {
        verdict.impact.extend(after.assessment.tolerates.map(|count| {
            let count = failure_count_text(count as usize);
            format!("{name} keeps serving; it tolerates {count} until the servers are started again")
        }));
    } else if after.assessment.running == 0 || case.accepted.partial_stop {
        verdict.impact.push(format!("{name} {STOPPED}"));
    } else if case.accepted.no_quorum == Some(true) {
        verdict.confirm(format!("{name} loses its quorum: some or all keys become unavailable"));
    } else {
        verdict.refusals.push(refuse_quorum(case, after));
    }
}

fn check_restarts(case: &RuleInputs<'_>, verdict: &mut Verdict) {
    let (name, moments) = (&case.timeline.cluster, &case.timeline.interruptions);
    let outages: Vec<&Moment> = moments.iter().filter(|moment| loses_quorum(case, moment)).collect();
    let is_avoidable = |moment: &&&Moment| {
        moment.assessment.unable > moment.stopped
            && (moment.assessment.running > 0 || case.accepted.is_rolling)
    };
    if let Some(moment) = outages.iter().find(is_avoidable).filter(|_| case.accepted.no_quorum != Some(true))
    {
        verdict.refusals.push(refuse_quorum(case, moment));
    } else if outages.iter().any(|moment| moment.stopped > 1) {
        verdict.impact.push(format!("{name} is unavailable until its servers are back"));
    } else if !outages.is_empty() {
        verdict.impact.push(format!("{name}: keys on a server are unavailable while it restarts"));
    } else if let Some(count) = moments.iter().map(|moment| moment.assessment.tolerates).min().flatten() {
        let count = failure_count_text(count as usize);
        verdict.impact.push(format!("{name} keeps serving; it tolerates {count} while a server restarts"));
    }
}

fn refuse_quorum(case: &RuleInputs<'_>, Moment { assessment, .. }: &Moment) -> Refusal {
    let (name, before) = (&case.timeline.cluster, &case.timeline.before);
    let (unable, members, tolerates) = (assessment.unable, assessment.members, assessment.tolerates_at_best);
    let has_unwritable = unable + assessment.running > members;
    let state = if has_unwritable { "down or refusing writes" } else { "down" };
    let message = format!(
        "{name} would lose its quorum: {unable} of {members} servers {state}, it tolerates {tolerates}"
    );
    let refusal = Refusal::new(error_ids::QUORUM, message);
    if case.accepted.requires_service {
        return refusal.advise(maintenance_advice(case));
    }
    let advice = [
        (before.running < before.members)
            .then(|| format!("start cluster -n {name}   (start the others first)")),
        (before.unable > 0).then(|| format!("status cluster -n {name}   (says what the others need)")),
        (before.unable == 0 && tolerates > 0 && case.timeline.after.stopped > 1)
            .then(|| "name fewer servers".into()),
    ];
    let flag = case.accepted.no_quorum.map(|_| "or add --allow-no-quorum".into());
    refusal.advise(planned_absence::advice(case, advice.into_iter().flatten()).into_iter().chain(flag))
}

/// Returns what to do if the cluster needs the hosts of a maintenance. Stopping it is never the advice.
fn maintenance_advice(case: &RuleInputs<'_>) -> impl Iterator<Item = String> {
    let hosts = planned_absence::hosts_entering(case);
    let singly = hosts.first().filter(|_| hosts.len() > 1 && case.timeline.after.stopped > 0);
    let singly = singly.map(|host| format!("maintenance enter {host}     (one host at a time)"));
    let exit = planned_absence::find(case).map(|(_, exit)| exit);
    exit.or(singly).into_iter().chain([format!("status cluster -n {}", case.timeline.cluster)])
}
