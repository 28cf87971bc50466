//! Checks M6: a replacement catches up before a replica is removed. The check is that no empty replica
//! becomes a voter.

use dkc_history::Report;

use crate::record::Record;

pub fn check(record: &Record, _: &Report) -> Vec<String> {
    let new_voters = record.new_voters.borrow();
    let empty = new_voters.iter().filter(|new_member| !new_member.has_state);
    empty
        .map(|one| format!("node {} got a vote in tablet {} before it had anything", one.node, one.tablet))
        .collect()
}
