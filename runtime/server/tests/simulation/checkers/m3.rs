//! Checks M3: a removed node is refused permanently, and neither its UUID nor its node id is reused.

use dkc_history::Report;

use crate::record::{Record, RejoinAttempt};

pub fn check(record: &Record, _: &Report) -> Vec<String> {
    record.comebacks.borrow().iter().filter_map(describe).collect()
}

fn describe(rejoin: &RejoinAttempt) -> Option<String> {
    match rejoin {
        RejoinAttempt::Registered { is_taken: true } => Some("a removed UUID was registered again".into()),
        RejoinAttempt::IdRequested { is_taken: true } => {
            Some("the id of a removed node was given away".into())
        }
        RejoinAttempt::Connected { to } => Some(format!("node {to} lets a removed node in")),
        RejoinAttempt::Leads { tablet, in_the_eyes_of } => {
            Some(format!("a removed node leads tablet {tablet} in the eyes of node {in_the_eyes_of}"))
        }
        RejoinAttempt::Registered { .. } | RejoinAttempt::IdRequested { .. } => None,
    }
}
