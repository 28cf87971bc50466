//! Injects faults that the seed chooses, one or two at a time, and ends them. Every class of fault is used
//! once before any class is repeated.

use std::time::{Duration, Instant};

use crate::cluster::Cluster;
use crate::faults::{Class, Fault, shape_network};
use crate::options::Options;
use crate::random::Chance;
use crate::{pause, since};

/// The pause between two faults. It lets the cluster recover, and some faults hit it during the recovery.
const REST_MIN_MS: u64 = 300;
const REST_MAX_MS: u64 = 3_000;
/// One in this many faults is combined with a second one.
const TWO_ONE_IN: u64 = 3;

/// A fault that was injected, with its times on the history's clock.
pub struct FaultEvent {
    pub class: Class,
    pub hosts: Vec<&'static str>,
    pub begin: u64,
    pub end: u64,
    pub problem: Option<String>,
}

pub fn run(
    cluster: &Cluster,
    options: &Options,
    epoch: Instant,
    keep_on: &dyn Fn() -> bool,
) -> Vec<FaultEvent> {
    let mut chance = Chance::new(options.seed, 1);
    let mut deck: Vec<Class> = Vec::new();
    let mut events = Vec::new();
    while keep_on() {
        let rest = REST_MIN_MS + chance.below(REST_MAX_MS - REST_MIN_MS);
        pause(Duration::from_millis(rest), keep_on);
        let faults = draw(cluster, &options.classes, &mut deck, &mut chance);
        let lasts = faults.iter().map(|fault| fault.lasts_ms(&mut chance)).max().unwrap_or(0);
        let begin = since(epoch);
        let begin_results = begin_all(cluster, &faults);
        pause(Duration::from_millis(lasts), keep_on);
        let ended = end_all(cluster, &faults);
        let end = since(epoch);
        for (fault, problem) in faults.into_iter().zip(begin_results.into_iter().zip(ended)) {
            let problem = problem.0.err().or(problem.1.err());
            events.push(FaultEvent { class: fault.class, hosts: fault.hosts, begin, end, problem });
        }
    }
    events
}

fn draw(cluster: &Cluster, classes: &[Class], deck: &mut Vec<Class>, chance: &mut Chance) -> Vec<Fault> {
    let mut faults: Vec<Fault> = Vec::new();
    let count = if chance.one_in(TWO_ONE_IN) { 2 } else { 1 };
    while faults.len() < count {
        if deck.is_empty() {
            *deck = classes.to_vec();
            chance.shuffle(deck);
        }
        // A power cut of all servers cannot be combined with another fault.
        if !faults.is_empty() && deck.last() == Some(&Class::PowerCutAll) {
            break;
        }
        let Some(class) = deck.pop() else { break };
        let spared: Vec<&'static str> = faults.iter().flat_map(|fault| fault.hosts.clone()).collect();
        faults.push(Fault::draw(class, cluster, &spared, chance));
        if class == Class::PowerCutAll {
            break;
        }
    }
    faults
}

fn begin_all(cluster: &Cluster, faults: &[Fault]) -> Vec<Result<(), String>> {
    let shaped = shape_network(cluster, faults);
    faults.iter().map(|fault| shaped.clone().and_then(|()| fault.begin(cluster))).collect()
}

/// Undo all faults before restarting any node, so that the shell can reach all hosts.
fn end_all(cluster: &Cluster, faults: &[Fault]) -> Vec<Result<(), String>> {
    let healed = shape_network(cluster, &[]);
    let mut ended: Vec<(usize, Result<(), String>)> = Vec::new();
    let is_started_again =
        |fault: &Fault| matches!(fault.class, Class::KillNode | Class::PowerCut | Class::PowerCutAll);
    let mut order: Vec<usize> = (0..faults.len()).collect();
    order.sort_by_key(|i| is_started_again(&faults[*i]));
    for i in order {
        ended.push((i, healed.clone().and(faults[i].end(cluster))));
    }
    ended.sort_by_key(|(i, _)| *i);
    ended.into_iter().map(|(_, result)| result).collect()
}
