//! Judges the servers that a plan stops or restarts.
//!
//! Stopping all servers is a deliberate outage, and so is a restart that the cluster could not survive even
//! in full health. Any other loss of the quorum is refused, unless `--allow-no-quorum` accepts it.

use dkc_base::ids::ClusterName;

use super::{RuleInputs, Verdict, planned_absence};
use crate::facts::replicas::listed;
use crate::planning::Refusal;
use crate::planning::cluster_state::failure_count_text;
use crate::planning::forecast::timeline::Moment;
use crate::wanted::model::Inventory;
use crate::wording::error_ids;

/// The effect of a plan on a cluster's service. A number counts the failures that it still tolerates.
#[derive(Clone, Copy)]
enum Impact {
    Stopped,
    NoQuorum,
    Interrupted,
    PartlyInterrupted,
    ServesAfterStop(usize),
    ServesDuringRestart(usize),
}

impl Impact {
    fn all(servers: usize) -> impl Iterator<Item = Impact> {
        (0..=servers)
            .flat_map(|count| [Impact::ServesAfterStop(count), Impact::ServesDuringRestart(count)])
            .chain([Impact::Stopped, Impact::NoQuorum, Impact::Interrupted, Impact::PartlyInterrupted])
    }

    fn line(self, name: &ClusterName) -> String {
        let serves = |count| format!("{name} keeps serving; it tolerates {}", failure_count_text(count));
        match self {
            Impact::Stopped => format!("{name} becomes unavailable; its data stays on disk"),
            Impact::NoQuorum => format!("{name} loses its quorum: some or all keys become unavailable"),
            Impact::Interrupted => format!("{name} is unavailable until its servers are back"),
            Impact::PartlyInterrupted => {
                format!("{name}: keys on a server are unavailable while it restarts")
            }
            Impact::ServesAfterStop(count) => serves(count) + " until the servers are started again",
            Impact::ServesDuringRestart(count) => serves(count) + " while a server restarts",
        }
    }
}

/// Returns every impact line that this rule can write. A saved plan does not record which rule wrote a line.
pub(crate) fn availability_lines(inventory: &Inventory) -> Vec<String> {
    let clusters = inventory.clusters.iter();
    clusters
        .flat_map(|(name, cluster)| Impact::all(cluster.servers.len()).map(|impact| impact.line(name)))
        .collect()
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
        verdict.impact.extend(
            after.assessment.tolerates.map(|count| Impact::ServesAfterStop(count as usize).line(name)),
        );
    } else if after.assessment.running == 0 || case.accepted.partial_stop {
        verdict.impact.push(Impact::Stopped.line(name));
    } else if case.accepted.no_quorum == Some(true) {
        verdict.confirm(Impact::NoQuorum.line(name));
    } else {
        verdict.refusals.push(refuse_quorum(case, after));
    }
}

fn check_restarts(case: &RuleInputs<'_>, verdict: &mut Verdict) {
    let (name, moments) = (&case.timeline.cluster, &case.timeline.interruptions);
    let outages: Vec<&Moment> = moments.iter().filter(|moment| loses_quorum(case, moment)).collect();
    let is_avoidable = |moment: &&&Moment| {
        moment.assessment.unable + moment.catching_up.len() > moment.stopped
            && (moment.assessment.running > 0 || case.accepted.is_rolling)
    };
    if let Some(moment) = outages.iter().find(is_avoidable).filter(|_| case.accepted.no_quorum != Some(true))
    {
        verdict.refusals.push(refuse_quorum(case, moment));
    } else if outages.iter().any(|moment| moment.stopped > 1) {
        verdict.impact.push(Impact::Interrupted.line(name));
    } else if !outages.is_empty() {
        verdict.impact.push(Impact::PartlyInterrupted.line(name));
    } else if let Some(count) = moments.iter().map(|moment| moment.assessment.tolerates).min().flatten() {
        verdict.impact.push(Impact::ServesDuringRestart(count as usize).line(name));
    }
}

fn refuse_quorum(case: &RuleInputs<'_>, Moment { assessment, catching_up, .. }: &Moment) -> Refusal {
    let (name, before) = (&case.timeline.cluster, &case.timeline.before);
    let (unable, members, tolerates) = (assessment.unable, assessment.members, assessment.tolerates_at_best);
    let has_unwritable = unable + assessment.running > members;
    let state = if has_unwritable { "down or refusing writes" } else { "down" };
    let behind = match &catching_up[..] {
        [] => String::new(),
        numbers => format!(" and {} still catching up", listed(numbers)),
    };
    let message = format!(
        "{name} would lose its quorum: {unable} of {members} servers {state}{behind}, it tolerates {tolerates}"
    );
    let refusal = Refusal::new(error_ids::QUORUM, message);
    if case.accepted.requires_service {
        return refusal.advise(maintenance_advice(case));
    }
    let advice = [
        (before.running < before.members)
            .then(|| format!("start cluster -n {name}   (start the others first)")),
        (before.unable > 0).then(|| format!("status cluster -n {name}   (says what the others need)")),
        (before.unable == 0 && !behind.is_empty())
            .then(|| format!("status cluster -n {name}   (shows the time left)")),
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
