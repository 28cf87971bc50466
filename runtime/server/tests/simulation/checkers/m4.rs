//! Checks M4: an isolated server cannot change the membership, so it cannot become a cluster of its own.

use dkc_history::Report;

use crate::record::Record;

pub fn check(record: &Record, _: &Report) -> Vec<String> {
    let changes = record.isolated_changes.borrow();
    let done = changes.iter().filter(|change| change.is_done);
    done.map(|change| format!("node {} carried out {} while nobody heard it", change.node, change.word))
        .collect()
}
