//! Checks the record of a run against the guarantees, with one module for each label. Each checker is a pure
//! function that returns descriptions of the violations.

mod d1;
mod d4;
mod d5;
mod f1;
mod l1;
mod l2;
mod l3;
mod l4;
mod m1;
mod m2;
mod m3;
mod m4;
mod m5;
mod m6;
mod n1;
mod n4;
mod o1;
mod p1;
mod q1;
mod s1;
mod t1;
mod t2;
mod x1;

use dkc_history::{Kind, Report};

use crate::record::Record;

type Check = fn(&Record, &Report) -> Vec<String>;

const CHECKS: [(&str, Check); 23] = [
    ("D1", d1::check),
    ("D4", d4::check),
    ("D5", d5::check),
    ("F1", f1::check),
    ("L1", l1::check),
    ("L2", l2::check),
    ("L3", l3::check),
    ("L4", l4::check),
    ("M1", m1::check),
    ("M2", m2::check),
    ("M3", m3::check),
    ("M4", m4::check),
    ("M5", m5::check),
    ("M6", m6::check),
    ("N1", n1::check),
    ("N4", n4::check),
    ("O1", o1::check),
    ("P1", p1::check),
    ("Q1", q1::check),
    ("S1", s1::check),
    ("T1", t1::check),
    ("T2", t2::check),
    ("X1", x1::check),
];

/// Returns all violations of a run, each prefixed with the label of its guarantee.
pub fn violations(record: &Record) -> Vec<String> {
    let report = dkc_history::check(&record.history.borrow());
    let mut found: Vec<String> =
        record.failure.borrow().iter().map(|failure| format!("server: {failure}")).collect();
    found.extend(record.violation.borrow().clone());
    for (name, check) in CHECKS {
        found.extend(check(record, &report).into_iter().map(|text| format!("{name}: {text}")));
    }
    found
}

/// Returns the history checker's violations of the given kinds, for the keys that `is_selected` selects.
fn of_kinds(report: &Report, kinds: &[Kind], is_selected: impl Fn(u32) -> bool) -> Vec<String> {
    let selected = report.violations.iter().filter(|one| kinds.contains(&one.kind) && is_selected(one.key));
    selected.map(ToString::to_string).collect()
}
