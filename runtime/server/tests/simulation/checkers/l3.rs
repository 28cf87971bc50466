//! Checks L3: at most one `cas` succeeds for each version of a key.

use dkc_history::{Kind, Report};

use super::of_kinds;
use crate::record::Record;

pub fn check(_: &Record, report: &Report) -> Vec<String> {
    of_kinds(report, &[Kind::TwoWinners], |_| true)
}
