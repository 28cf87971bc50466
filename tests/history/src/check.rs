//! Checks a whole history. Keys are independent, so each key is checked separately as a register, a counter
//! or a list.

use std::collections::BTreeMap;
use std::fmt;

use crate::operation::{Call, Operation, Reply};
use crate::violation::{Kind, Verdict, Violation};
use crate::{register, sequence};

/// The result of checking a history. Undecided keys prove nothing, so the caller must decide how many are
/// acceptable.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Report {
    pub operations: u64,
    pub unknown: u64,
    pub keys: u64,
    pub violations: Vec<Violation>,
    pub undecided: Vec<(u32, &'static str)>,
}

impl Report {
    pub fn count(&self, kind: Kind) -> usize {
        self.violations.iter().filter(|violation| violation.kind == kind).count()
    }

    pub fn is_fine(&self) -> bool {
        self.violations.is_empty()
    }

    /// Returns the fraction of operations whose outcome is unknown, or 0 for an empty history.
    pub fn unknown_share(&self) -> f64 {
        self.unknown as f64 / self.operations.max(1) as f64
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} operations on {} keys, {} unknown", self.operations, self.keys, self.unknown)?;
        for kind in Kind::ALL {
            write!(f, ", {kind} {}", self.count(kind))?;
        }
        write!(f, ", undecided {}", self.undecided.len())
    }
}

/// Checks every key of a history. The operations may be in any order.
pub fn check(history: &[Operation]) -> Report {
    let mut keys: BTreeMap<u32, Vec<&Operation>> = BTreeMap::new();
    for operation in history {
        keys.entry(operation.key).or_default().push(operation);
    }
    let mut report = Report {
        operations: history.len() as u64,
        unknown: history.iter().filter(|operation| operation.is_unknown()).count() as u64,
        keys: keys.len() as u64,
        ..Report::default()
    };
    for (key, operations) in keys {
        match check_key(&operations) {
            Verdict::Fine => {}
            Verdict::Violated(violation) => report.violations.push(violation),
            Verdict::Undecided(reason) => report.undecided.push((key, reason)),
        }
    }
    report
}

/// Checks the operations of one key, which was absent before the first of them.
pub fn check_key(operations: &[&Operation]) -> Verdict {
    let any = |is: fn(&Call) -> bool| operations.iter().any(|operation| is(&operation.call));
    // A key that is read as pieces is a list, even if no client appended to it.
    let reads_pieces = operations.iter().any(|operation| matches!(operation.reply(), Some(Reply::Pieces(_))));
    let is_list = reads_pieces || any(|call| matches!(call, Call::Append { .. }));
    let replaces = any(|call| matches!(call, Call::Set { .. } | Call::Cas { .. } | Call::Delete));
    // A key created by `add 0` is a counter even without increments. It cannot be checked as a register,
    // because several clients may write that same value.
    let begins_at_zero = !replaces && any(|call| matches!(call, Call::Add { value: 0 }));
    let is_counter = begins_at_zero || any(|call| matches!(call, Call::Increment { .. }));
    match (is_counter, is_list) {
        (false, false) => register::check(operations),
        _ if replaces => Verdict::Undecided("a counter or list that is also replaced"),
        (true, false) => sequence::check_counter(operations),
        (false, true) => sequence::check_list(operations),
        (true, true) => Verdict::Undecided("both a counter and a list"),
    }
}
