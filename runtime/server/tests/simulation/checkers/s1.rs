//! Checks S1: a script is atomic and runs once. No counter value is returned twice, and the stream contains
//! each answered script call once and in order.

use std::collections::BTreeSet;

use dkc_history::Report;

use crate::record::Record;

pub fn check(record: &Record, _: &Report) -> Vec<String> {
    let journal = record.journal.borrow();
    let Some(entries) = &journal.entries else { return Vec::new() };
    let (mut found, mut numbers, mut calls) = (Vec::new(), BTreeSet::new(), BTreeSet::new());
    for &(number, call) in &journal.answered {
        if !numbers.insert(number) {
            found.push(format!("{number} was answered twice"));
        }
        if entries.iter().find(|entry| entry.0 == number).map(|entry| entry.1) != call {
            found.push(format!("the stream does not have {number} as it was answered"));
        }
    }
    found.extend(
        entries
            .iter()
            .filter(|(_, call)| !calls.insert(call))
            .map(|(_, call)| format!("call {call} ran twice")),
    );
    found.extend(
        entries.windows(2).filter(|two| two[0].0 >= two[1].0).map(|two| format!("the stream has {two:?}")),
    );
    found
}
