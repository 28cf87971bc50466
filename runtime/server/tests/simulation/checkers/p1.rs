//! Checks P1: between two reported gaps, a subscriber receives exactly the committed messages, once each and
//! in order.

use dkc_history::Report;

use crate::record::Record;

pub fn check(record: &Record, _: &Report) -> Vec<String> {
    let journal = record.journal.borrow();
    let Some(entries) = &journal.entries else { return Vec::new() };
    let published: Vec<u64> = entries.iter().map(|(number, _)| *number).collect();
    let is_whole =
        |heard: &[u64]| heard.is_empty() || published.windows(heard.len()).any(|part| part == heard);
    journal
        .heard
        .iter()
        .filter(|heard| !is_whole(heard))
        .map(|heard| format!("heard {heard:?} of {published:?}"))
        .collect()
}
