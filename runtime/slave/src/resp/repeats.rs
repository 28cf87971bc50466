//! Answers a series of `DBSIZE`, `RANDOMKEY` or `SCAN` commands in a pipeline with few requests. Tools that
//! sample a database send such series, and these commands cannot join a batch.
//!
//! *Invariant:* a kept reply is used only for a command that had arrived before the reply was requested, and
//! only if no other command came in between. So the reply is as current as one of its own would be.

use std::collections::VecDeque;

use dkc_kv::Value;
use dkc_resp::{Request, Scan};

/// The number of keys that are drawn together from the second `RANDOMKEY` of a series on.
const DRAWS_TOGETHER: usize = 64;

/// The replies for further commands of the current series.
#[derive(Default)]
pub(super) enum Repeats {
    #[default]
    None,
    Count(Value),
    RandomKeys(Vec<Value>),
    Scans(VecDeque<(Scan, Value)>),
}

impl Repeats {
    /// Returns the reply if the request continues the series and one is left. Any other request ends it.
    pub(crate) fn take_reply(&mut self, request: &Request) -> Option<Value> {
        match (&mut *self, request) {
            (Repeats::None, _) => None,
            (Repeats::Count(count), Request::Count) => Some(count.clone()),
            (Repeats::RandomKeys(keys), Request::RandomKey) => keys.pop(),
            (Repeats::Scans(all), Request::Scan(scan)) if all.front().is_some_and(|next| next.0 == *scan) => {
                all.pop_front().map(|(_, page)| page)
            }
            _ => {
                *self = Repeats::None;
                None
            }
        }
    }

    /// Returns how many keys the next `RANDOMKEY` should draw.
    pub(crate) fn draws(&self) -> usize {
        if matches!(self, Repeats::RandomKeys(_)) { DRAWS_TOGETHER } else { 1 }
    }
}
