//! Checks N4: every lock ends once its tablets have quorums. After healing, no replica keeps a prepared part
//! or a commit record.

use dkc_history::Report;

use crate::record::{Record, UnfinishedTransactions};

pub fn check(record: &Record, _: &Report) -> Vec<String> {
    let describe = |UnfinishedTransactions { node, group, parts, commits }: &UnfinishedTransactions| {
        format!("group {group} on node {node} keeps the parts {parts:?} and the commit records {commits:?}")
    };
    record.unfinished.borrow().iter().map(describe).collect()
}
