//! Describes the holder of a lock or of a claim to other operators.

use serde::{Deserialize, Serialize};

use super::state;

/// The user, process and command that hold the lock.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
#[display("{who} on {from} (process {process}) since {since}: {what}")]
pub struct Owner {
    pub who: String,
    pub from: String,
    pub process: u32,
    pub what: String,
    pub since: String,
}

impl Owner {
    pub(super) fn this_process(text: &str) -> Owner {
        Owner {
            who: state::user_name(),
            from: state::machine_name(),
            process: std::process::id(),
            what: text.to_owned(),
            since: state::now_text(),
        }
    }
}
