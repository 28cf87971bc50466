//! Checks Q1: in a list that is used as a queue, every value is popped at most once, no value is lost, and
//! values are popped in the order of their pushes.

use std::collections::BTreeSet;

use dkc_history::Report;

use crate::record::{QueueCall, QueueEvent, Record};

pub fn check(record: &Record, _: &Report) -> Vec<String> {
    let calls = record.queue.borrow();
    [popped_twice(&calls), unknown_values(&calls), out_of_order(&calls), lost(&calls), back_again(&calls)]
        .concat()
}

fn pushed(calls: &[QueueEvent]) -> impl Iterator<Item = (u64, &QueueEvent)> {
    calls.iter().filter_map(|call| match call.call {
        QueueCall::Pushed(value) => Some((value, call)),
        _ => None,
    })
}

fn popped(calls: &[QueueEvent]) -> impl Iterator<Item = (u64, &QueueEvent)> {
    calls.iter().filter_map(|call| match call.call {
        QueueCall::Popped(Some(value)) => Some((value, call)),
        _ => None,
    })
}

fn seen(calls: &[QueueEvent]) -> impl Iterator<Item = (&Vec<u64>, &QueueEvent)> {
    calls.iter().filter_map(|call| match &call.call {
        QueueCall::Seen(values) => Some((values, call)),
        _ => None,
    })
}

fn popped_twice(calls: &[QueueEvent]) -> Vec<String> {
    let mut before = BTreeSet::new();
    let twice = popped(calls).filter(|(value, _)| !before.insert(*value));
    twice.map(|(value, call)| format!("{value} was popped once more at {}", call.end)).collect()
}

fn unknown_values(calls: &[QueueEvent]) -> Vec<String> {
    let tried: BTreeSet<u64> = calls
        .iter()
        .filter_map(|call| match call.call {
            QueueCall::Pushed(value) | QueueCall::PushUnknown(value) => Some(value),
            _ => None,
        })
        .collect();
    let returned = popped(calls).map(|(value, call)| (value, call.end));
    let returned =
        returned.chain(seen(calls).flat_map(|(values, call)| values.iter().map(|value| (*value, call.end))));
    returned
        .filter(|(value, _)| !tried.contains(value))
        .map(|(value, at)| format!("{value} at {at} was never pushed"))
        .collect()
}

/// Finds values that overtook each other. If `first` was pushed before `second`, it must be popped first and
/// must precede `second` in the list.
fn out_of_order(calls: &[QueueEvent]) -> Vec<String> {
    let mut found = Vec::new();
    for (first, push) in pushed(calls) {
        for (second, _) in pushed(calls).filter(|(_, later)| push.end < later.begin) {
            let pop_of =
                |value: u64| popped(calls).find(|(popped, _)| *popped == value).map(|(_, call)| call);
            if let (Some(pop), Some(later)) = (pop_of(second), pop_of(first))
                && pop.end < later.begin
            {
                found.push(format!("{second} was popped at {} before {first}, pushed earlier", pop.end));
            }
            for (values, call) in seen(calls) {
                let place = |value: u64| values.iter().position(|seen| *seen == value);
                if let (Some(first_at), Some(second_at)) = (place(first), place(second))
                    && first_at > second_at
                {
                    found.push(format!("{first} stands behind {second} at {}", call.end));
                }
            }
        }
    }
    found
}

/// Finds lost values. A pushed value that is missing must have been popped. Each pop with an unknown outcome
/// explains at most one missing value.
fn lost(calls: &[QueueEvent]) -> Vec<String> {
    let check = |values: &Vec<u64>, at: &QueueEvent| {
        let started: Vec<&QueueEvent> = calls.iter().filter(|call| call.begin < at.end).collect();
        let unknown = started.iter().filter(|call| call.call == QueueCall::PopUnknown).count();
        let is_gone = |value: u64| started.iter().any(|call| call.call == QueueCall::Popped(Some(value)));
        let missing: Vec<u64> = pushed(calls)
            .filter(|(value, push)| push.end < at.begin && !values.contains(value) && !is_gone(*value))
            .map(|(value, _)| value)
            .collect();
        (missing.len() > unknown)
            .then(|| format!("{missing:?} are missing at {}; {unknown} pops are of unknown outcome", at.end))
    };
    let empty = Vec::new();
    // A pop that found nothing has seen an empty list.
    let empty_pops =
        calls.iter().filter(|call| call.call == QueueCall::Popped(None)).map(|call| (&empty, call));
    seen(calls).chain(empty_pops).filter_map(|(values, at)| check(values, at)).collect()
}

fn back_again(calls: &[QueueEvent]) -> Vec<String> {
    let reappeared = popped(calls).flat_map(|(value, pop)| {
        let later = seen(calls).filter(move |(values, call)| pop.end < call.begin && values.contains(&value));
        later.map(move |(_, call)| format!("{value} was popped at {} and is back at {}", pop.end, call.begin))
    });
    reappeared.collect()
}
