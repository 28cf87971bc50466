//! Checks F1: an acknowledged flush removes all keys that were stored before it, and keys disappear only
//! through a flush. A listing must contain every key that existed throughout the call.

use std::collections::BTreeSet;

use dkc_history::Report;

use crate::record::{FlushEvent, FlushableCall, Record};

pub fn check(record: &Record, _: &Report) -> Vec<String> {
    let calls = record.flushable.borrow();
    calls.iter().flat_map(|call| check_call(call, &calls)).collect()
}

fn check_call(call: &FlushEvent, calls: &[FlushEvent]) -> Vec<String> {
    match &call.call {
        FlushableCall::Found { number, value } => found(*number, *value, call, calls),
        FlushableCall::NotFound { number } => {
            let there = certain_value(*number, call, calls);
            there
                .map(|value| format!("key {number} had {value} and is gone at {}", call.end))
                .into_iter()
                .collect()
        }
        FlushableCall::Listed(numbers) => {
            let stored: BTreeSet<u64> = stored(calls).map(|(number, ..)| number).collect();
            let missing = stored
                .into_iter()
                .filter(|number| !numbers.contains(number) && certain_value(*number, call, calls).is_some());
            missing.map(|number| format!("key {number} is not listed at {}", call.end)).collect()
        }
        _ => Vec::new(),
    }
}

/// Returns the key number, value and call of each acknowledged write.
fn stored(calls: &[FlushEvent]) -> impl Iterator<Item = (u64, u64, &FlushEvent)> {
    calls.iter().filter_map(|call| match call.call {
        FlushableCall::Stored { number, value } => Some((number, value, call)),
        _ => None,
    })
}

/// Returns a value of the key that was stored before the call `at` began, if no flush can have removed it
/// before that call ended.
fn certain_value(number: u64, at: &FlushEvent, calls: &[FlushEvent]) -> Option<u64> {
    let may_remove = |store: &FlushEvent| {
        calls.iter().any(|flush| match flush.call {
            FlushableCall::Flushed { is_done } => {
                flush.begin < at.end && (!is_done || flush.end > store.begin)
            }
            _ => false,
        })
    };
    let before = stored(calls).filter(|(key, _, store)| *key == number && store.end < at.begin);
    before.into_iter().find(|(_, _, store)| !may_remove(store)).map(|(_, value, _)| value)
}

fn found(number: u64, value: u64, at: &FlushEvent, calls: &[FlushEvent]) -> Vec<String> {
    let is_tried = calls.iter().any(|call| match call.call {
        FlushableCall::Stored { number: key, value: tried }
        | FlushableCall::StoreUnknown { number: key, value: tried } => (key, tried) == (number, value),
        _ => false,
    });
    if !is_tried {
        return vec![format!("key {number} has {value} at {}, which nobody stored", at.end)];
    }
    // A write with an unknown outcome may take effect at any time.
    let Some((_, _, store)) = stored(calls).find(|(_, stored, _)| *stored == value) else {
        return Vec::new();
    };
    let is_between = |call: &&FlushEvent| store.end < call.begin && call.end < at.begin;
    let flush =
        calls.iter().filter(is_between).find(|call| call.call == FlushableCall::Flushed { is_done: true });
    let later = stored(calls).find(|(key, _, later)| *key == number && is_between(later));
    let flushed = flush.map(|flush| format!("flushed at {}", flush.end));
    let overwritten = later.map(|(_, later, call)| format!("overwritten with {later} at {}", call.end));
    let gone = flushed.into_iter().chain(overwritten);
    gone.map(|reason| format!("key {number} still has {value} at {}, {reason}", at.begin)).collect()
}
