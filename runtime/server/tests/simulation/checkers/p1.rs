//! Checks P1: between two reported gaps, a subscriber receives exactly the committed messages, once each and
//! in order.

use dkc_history::Report;

use crate::record::Record;

pub fn check(record: &Record, _: &Report) -> Vec<String> {
    let journal = record.journal.borrow();
    let Some(entries) = &journal.entries else { return Vec::new() };
    let published: Vec<u64> = entries.iter().map(|(number, _)| *number).collect();
    let is_complete = |received: &[u64]| {
        received.is_empty() || published.windows(received.len()).any(|part| part == received)
    };
    journal
        .received
        .iter()
        .filter(|received| !is_complete(received))
        .map(|received| format!("heard {received:?} of {published:?}"))
        .collect()
}
