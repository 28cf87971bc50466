//! Checks L1: every operation on a key takes effect at one moment between its call and its reply.

use dkc_history::{Kind, Report};

use super::of_kinds;
use crate::record::Record;

pub fn check(_: &Record, report: &Report) -> Vec<String> {
    let mut found = of_kinds(
        report,
        &[Kind::NoOrder, Kind::FromNowhere, Kind::Resurrected, Kind::RefusedHappened],
        |_| true,
    );
    // An undecided history counts as a violation, because it could hide a real one.
    found.extend(report.undecided.iter().map(|(key, reason)| format!("key {key} is undecided: {reason}")));
    found
}
