//! Checks D4: a server whose disk was rolled back neither votes nor acknowledges while another server
//! remembers its newer state. A server whose disk lacks nothing must not be refused.

use dkc_history::Report;

use crate::record::{DiskRollback, Record};

pub fn check(record: &Record, _: &Report) -> Vec<String> {
    record.put_backs.borrow().iter().filter_map(describe).collect()
}

fn describe(put_back: &DiskRollback) -> Option<String> {
    let DiskRollback { node, has_forgotten, has_lost_nothing, is_witnessed, is_refused, has_promised } =
        *put_back;
    if has_forgotten && is_witnessed && !is_refused {
        return Some(format!("node {node} runs on an older copy of its disk"));
    }
    if has_forgotten && is_witnessed && has_promised {
        return Some(format!(
            "node {node} voted or acknowledged before it was told that its disk is an older copy"
        ));
    }
    (has_lost_nothing && is_refused)
        .then(|| format!("node {node} was refused although its disk lacks nothing"))
}
