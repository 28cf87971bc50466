//! Checks T1: a value that a read has reported as expired never comes back.

use dkc_history::Report;

use crate::record::{ExpiringCall, ExpiryEvent, Record};

pub fn check(record: &Record, _: &Report) -> Vec<String> {
    let calls = record.expiring.borrow();
    calls.iter().filter_map(|stored| find_reappearance(stored, &calls)).collect()
}

fn find_reappearance(stored: &ExpiryEvent, calls: &[ExpiryEvent]) -> Option<String> {
    let ExpiringCall::Stored(value) = stored.call else { return None };
    let later = |than: u64| calls.iter().filter(move |call| call.key == stored.key && call.begin > than);
    let gone =
        later(stored.end).filter(|call| call.call == ExpiringCall::NotFound).map(|call| call.end).min()?;
    let reappeared = later(gone).find(|call| call.call == ExpiringCall::Found(value))?;
    Some(format!("value {value} of key {} was gone at {gone} and back at {}", stored.key, reappeared.begin))
}
