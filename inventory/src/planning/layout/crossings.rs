//! Checks the reports of slaves and servers on the commands that spreading would break or slow down.

use std::collections::{BTreeMap, BTreeSet};

use dkc_base::ids::ClusterName;
use dkc_base::text::{count, join};
use dkc_cluster::control::crossings::{CrossingEffect, OversizedCall, PairCrossings, SpreadLimit};

use super::{MoveSurvey, NamespaceMove};
use crate::facts::enrolled;
use crate::facts::ring_facts::{RingFacts, amount};
use crate::planning::Refusal;
use crate::wanted::model::NodeName;
use crate::wording::duration::duration;
use crate::wording::error_ids;

/// Returns the plan's lines about the application's commands, and adds the reasons to refuse.
pub(super) fn judge(
    case: &NamespaceMove<'_>,
    ring: &RingFacts<'_>,
    survey: &MoveSurvey,
    oversized: &[OversizedCall],
    refusals: &mut Vec<Refusal>,
) -> Vec<String> {
    let command = &case.operation.command;
    let mut lines = Vec::new();
    if case.moved.spreads() {
        let pairs =
            Vec::from_iter(survey.crossings.values().flatten().filter(|it| case.reaches(&it.namespace)));
        let period = period(&pairs);
        lines.push(match pairs.iter().map(|pair| pair.commands).sum::<u64>() {
            0 => "no slave has counted a Redis command, so it is unknown whether any would fail".to_owned(),
            commands => format!("the slaves have counted {} in {period}", count(commands, "Redis command")),
        });
        let counted = format!("; counted in {period}");
        let by_size = oversized_lines(case, oversized).into_iter().map(|line| (true, line, ""));
        let by_names = rows(&pairs).into_iter().map(|(effect, line)| (effect.fails(), line, &counted[..]));
        let rows = Vec::from_iter(by_size.chain(by_names));
        if rows.is_empty() && pairs.iter().any(|pair| pair.commands > 0) {
            lines.push("none of them would fail or become slower".into());
        }
        for (fails, line, remark) in rows {
            if fails && !survey.allow_failing {
                let advice =
                    format!("if the application no longer needs them: {command} --allow-failing-commands");
                let refusal = Refusal::new(error_ids::FAILING_COMMANDS, format!("{line}{remark}"));
                refusals.push(refusal.advise([advice]));
            }
            lines.push(line);
        }
        lines.push("any key events will arrive at most once, because a leader that dies loses some".into());
    }
    let clusters = std::iter::once(case.cluster).chain(ring.partner(case.inventory));
    let uncounted = clusters.flat_map(|cluster| slaves_without_counts(case, cluster, survey));
    for (reason, (is_serving, slaves)) in uncounted {
        let line = format!("cannot ask slave {} ({reason})", join(slaves, ", "));
        if is_serving && !survey.allow_silent {
            let refusal = Refusal::new(error_ids::LAYOUT, line.clone())
                .because("its scripts with undeclared keys would stop working");
            refusals.push(refusal.advise([format!("check them yourself, then: {command} --allow-silent")]));
        }
        lines.push(line);
    }
    lines
}

/// Returns a line for each limit, with the largest call.
fn oversized_lines(case: &NamespaceMove<'_>, calls: &[OversizedCall]) -> Vec<String> {
    let mut largest: BTreeMap<SpreadLimit, &OversizedCall> = BTreeMap::new();
    for call in calls.iter().filter(|call| case.moved.rename(&call.namespace).is_some()) {
        let known = largest.entry(call.limit).or_insert(call);
        *known = if call.size > known.size { call } else { known };
    }
    let line = |OversizedCall { limit, size, example_key, .. }: &OversizedCall| {
        let (copy, sets) = ("RENAME or COPY would fail", "a command on several sets would fail");
        let what = match limit {
            SpreadLimit::MovedBytes => format!("{copy}, because it moves {}", amount(*size)),
            SpreadLimit::MovedElements => format!("{copy}, because it moves {}", count(*size, "element")),
            SpreadLimit::LoadedBytes => format!("{sets}, because it loads {}", amount(*size)),
            SpreadLimit::LoadedElements => format!("{sets}, because it loads {}", count(*size, "member")),
            SpreadLimit::ScriptCalls => {
                format!("a script would probably time out, because it makes {}", count(*size, "call"))
            }
            _ => "a command would exceed a limit".to_owned(),
        };
        format!("{what} across slots (on {example_key})")
    };
    largest.into_values().map(line).collect()
}

fn period(pairs: &[&PairCrossings]) -> String {
    let times = pairs.iter().map(|pair| pair.observed_s);
    let [shortest, longest] = [times.clone().min(), times.max()].map(|it| duration(it.unwrap_or(0)));
    if shortest == longest {
        format!("the last {longest}")
    } else {
        format!("the last {shortest} to {longest}")
    }
}

/// Returns a line for each command and effect, summed over all pairs. Failures come first.
fn rows(pairs: &[&PairCrossings]) -> Vec<(CrossingEffect, String)> {
    let mut sums: BTreeMap<(CrossingEffect, &str), (u64, &str)> = BTreeMap::new();
    for row in pairs.iter().flat_map(|pair| &pair.crossings) {
        sums.entry((row.effect, row.command.as_str())).or_insert((0, row.example_key.as_str())).0 +=
            row.count;
    }
    let lines = sums.into_iter().map(|((effect, command), (calls, key))| {
        let name = if command == "script" { "a script".to_owned() } else { command.to_uppercase() };
        let fate = if effect.fails() { "fail" } else { "become slower" };
        let example = if key.is_empty() { String::new() } else { format!(", such as on {key}") };
        (
            effect,
            format!("{name} would {fate}, because {} ({}{example})", effect.reason(), count(calls, "call")),
        )
    });
    lines.collect()
}

/// Returns the slaves without counts, by reason, and whether they may be serving the application now.
fn slaves_without_counts(
    case: &NamespaceMove<'_>,
    cluster: &ClusterName,
    survey: &MoveSurvey,
) -> BTreeMap<&'static str, (bool, BTreeSet<String>)> {
    let NamespaceMove { inventory, observed, .. } = *case;
    let mut all = BTreeMap::new();
    let mut add = |reason: &'static str, is_serving: bool, slave: String| {
        all.entry(reason).or_insert((is_serving, BTreeSet::new())).1.insert(slave);
    };
    for (id, _) in case.pairs_in(cluster).into_iter().filter(|(id, _)| !survey.crossings.contains_key(id)) {
        let facts =
            inventory.host_of(&NodeName::Slave(cluster.clone(), id)).and_then(|it| observed.facts(&it));
        match facts.map(|facts| facts.node(&NodeName::Slave(cluster.clone(), id)).is_running()) {
            Some(false) => add("not running", false, id.to_string()),
            _ => add("no answer", true, id.to_string()),
        }
    }
    if let Some(view) = enrolled::tokens(inventory, observed, cluster) {
        let connected = view.enrolled.iter().filter(|(uuid, _)| view.connected.contains_key(*uuid));
        for (_, slave) in connected.filter(|(_, slave)| !survey.crossings.contains_key(&slave.id)) {
            if slave.namespaces.iter().any(|name| case.reaches(name)) {
                add("joined with a token", true, slave.id.to_string());
            }
        }
    }
    for slave in enrolled::unknown_slaves(inventory, observed, cluster) {
        add("not in this inventory", true, slave.address);
    }
    all
}
