//! Checks T2: one server's wrong clock does not permanently advance the clock of a tablet.

use dkc_history::Report;

use crate::record::Record;

/// The allowed lead of a tablet's clock. It exceeds the combined effect of all small clock jumps.
const AHEAD_MAX_MS: i64 = 60_000;

pub fn check(record: &Record, _: &Report) -> Vec<String> {
    let last = record.last.borrow();
    let replicas = last.iter().flat_map(|last| &last.tablets).flat_map(|(tablet, replicas)| {
        replicas.iter().map(move |replica| (tablet, replica.node, replica.clock_ahead_ms))
    });
    let ahead = replicas.filter(|(_, _, ahead_ms)| *ahead_ms > AHEAD_MAX_MS);
    ahead
        .map(|(tablet, node, ms)| format!("tablet {tablet} on node {node} is {} s ahead", ms / 1_000))
        .collect()
}
