//! Judges the placement of replicas: while they move, and afterwards.

use dkc_base::ids::MemberNo;

use super::{RuleInputs, Verdict, planned_absence};
use crate::edit::counted;
use crate::facts::replicas::listed;
use crate::facts::situation::{Assessment, Domain};
use crate::planning::Refusal;
use crate::planning::cluster_state::failure_count_text;
use crate::planning::forecast::timeline::Merge;
use crate::wording::error_ids;

pub(super) fn check(case: &RuleInputs<'_>, verdict: &mut Verdict) {
    let (name, before, after) =
        (&case.timeline.cluster, &case.timeline.before, &case.timeline.after.assessment);
    let tolerates = failure_count_text(after.tolerates.unwrap_or(0) as usize);
    let servers = counted(after.in_service, "server");
    if case.timeline.is_bootstrapped {
        let (tablets, replicas) = (counted(after.tablets, "tablet"), counted(after.replicas, "replica"));
        verdict
            .headline
            .push(format!("creates {name}: {servers}, {tablets}, {replicas} each; tolerates {tolerates}"));
    }
    let merges = &case.timeline.merges;
    merges.iter().for_each(|merge| check_merge(case, merge, verdict));
    let (replicas, wanted) = (after.replicas, after.replicas_wanted);
    if merges.iter().any(|merge| merge.steps.is_some()) {
        let mut line = format!("{name} then has {servers} and tolerates {tolerates}");
        if replicas < wanted {
            line += &format!("; {wanted} replicas configured, so every server has all data");
        }
        verdict.impact.push(line);
        if replicas < before.replicas {
            let lost = match before.replicas - replicas {
                1 => "a replica".into(),
                count => format!("{count} replicas"),
            };
            let cause =
                if replicas < wanted { format!("{servers} for {wanted} replicas: ") } else { String::new() };
            verdict.headline.push(format!("{cause}every tablet loses {lost}"));
            verdict.needs_word = true;
        }
    } else if !merges.is_empty() && (replicas < before.replicas || after.tolerates < before.tolerates) {
        // The `ring` commands only begin a merge, which can still be aborted, so they need no word.
        verdict
            .impact
            .push(format!("{name} then has {replicas} of {wanted} replicas and tolerates {tolerates}"));
    }
}

fn check_merge(
    case: &RuleInputs<'_>,
    Merge { steps, was_running, absent, before, after }: &Merge,
    verdict: &mut Verdict,
) {
    // A merge that the plan waits for needs the old replicas too.
    let mut needed = [Some(after), steps.map(|_| before)].into_iter().flatten();
    if let Some(weak) = needed.find(|state| state.tablets_without_quorum > 0) {
        verdict.refusals.push(refuse_ring_quorum(case, weak));
    }
    if steps.is_none() {
        return;
    }
    let worst = before.tolerates.min(after.tolerates).unwrap_or(0);
    // A refusal would not stop a merge that is running already.
    if worst == 0 && !was_running && !after.down.is_empty() && case.accepted.no_tolerance != Some(true) {
        verdict.refusals.push(refuse_degraded(case, before, after));
    } else if !was_running && !absent.is_empty() {
        let (name, absent) = (&case.timeline.cluster, listed(absent));
        let message = format!(
            "the merge of {name} could not end, because it copies replicas to {absent}, which is down"
        );
        let advice = planned_absence::advice(case, revive_or_remove(case, before, after));
        verdict.refusals.push(Refusal::new(error_ids::DEGRADED, message).advise(advice));
    }
    let further = counted(worst, "further failure");
    verdict.impact.push(format!("while the data moves, the cluster tolerates {further}"));
}

/// Names each host and zone that the cluster needs after the plan, and did not need before.
pub(super) fn check_domains(case: &RuleInputs<'_>, verdict: &mut Verdict) {
    let (name, before, after) =
        (&case.timeline.cluster, &case.timeline.before, &case.timeline.after.assessment);
    // A cluster that has always been on one host or in one zone evidently needs it.
    let is_new = |domain: &&Domain| match (before.only.contains(domain), after.only.contains(domain)) {
        (true, is_only) => !is_only,
        (false, true) if !before.has_ring() => false,
        (false, _) => !before.critical.contains(domain),
    };
    let mut critical = after.critical.clone();
    // A full server may accept writes again as soon as a merge has taken replicas from it.
    if !case.timeline.merges.is_empty() {
        critical.extend(after.critical_once_writable.iter().cloned());
    }
    let new = critical.iter().filter(is_new);
    let new: Vec<String> = new.map(ToString::to_string).collect();
    if !new.is_empty() {
        verdict.impact.push(format!("{name} then does not survive the loss of {}", new.join(" or ")));
    }
}

fn refuse_ring_quorum(case: &RuleInputs<'_>, after: &Assessment) -> Refusal {
    let (name, tablets) = (&case.timeline.cluster, counted(after.tablets_without_quorum, "tablet"));
    let message = format!("{name} would lose its quorum: {tablets} would have too few running replicas");
    let has_unwritable = after.unable + after.running > after.members;
    let advice = [
        (!after.down.is_empty()).then(|| format!("start cluster -n {name}   (start the others first)")),
        has_unwritable.then(|| format!("status cluster -n {name}   (says why servers refuse writes)")),
    ];
    Refusal::new(error_ids::RING_QUORUM, message)
        .advise(planned_absence::advice(case, advice.into_iter().flatten()))
}

fn refuse_degraded(case: &RuleInputs<'_>, before: &Assessment, after: &Assessment) -> Refusal {
    let (name, down) = (&case.timeline.cluster, Vec::from_iter(after.down.iter().map(ToString::to_string)));
    let message = format!(
        "No.{} of {name} is down; {name} would tolerate 0 failures while data moves",
        down.join(", ")
    );
    let flag = case.accepted.no_tolerance.map(|_| "or add --allow-no-tolerance".into());
    Refusal::new(error_ids::DEGRADED, message)
        .advise(planned_absence::advice(case, revive_or_remove(case, before, after)).into_iter().chain(flag))
}

/// Advises what to do with the servers that are down. Several must leave together, because each would block
/// the replacement of the others.
fn revive_or_remove(case: &RuleInputs<'_>, before: &Assessment, after: &Assessment) -> [String; 2] {
    let name = &case.timeline.cluster;
    let flags =
        |numbers: &[MemberNo]| String::from_iter(numbers.iter().map(|number| format!(" --no {number}")));
    let remove = match before.down[..] {
        [] | [_] => format!("or: replace -n {name}{} --address HOST:PORT", flags(&after.down[..1])),
        _ => format!("or, if they are lost: shrink -n {name}{}   (then grow)", flags(&before.down)),
    };
    [format!("start cluster -n {name}{}", flags(&after.down)), remove]
}
