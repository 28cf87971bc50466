//! Defines the results of checking a key, and the kinds of violation.

use std::fmt;

/// The way in which a history violates linearizability.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    /// An acknowledged write is gone.
    Lost,
    /// A read returned older data than a reply that some client had received before the read began.
    Stale,
    /// One write took effect twice.
    Double,
    /// A deleted value reappeared.
    Resurrected,
    /// More than one cas succeeded for the same version.
    TwoWinners,
    /// A read returned a value that no client had written.
    FromNowhere,
    /// A write took effect although the store definitely refused it.
    RefusedHappened,
    /// The history is not linearizable, but no single pair of operations shows why.
    NoOrder,
}

impl Kind {
    pub const ALL: [Kind; 8] = [
        Kind::Lost,
        Kind::Stale,
        Kind::Double,
        Kind::Resurrected,
        Kind::TwoWinners,
        Kind::FromNowhere,
        Kind::RefusedHappened,
        Kind::NoOrder,
    ];
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Kind::Lost => "lost",
            Kind::Stale => "stale",
            Kind::Double => "double",
            Kind::Resurrected => "resurrected",
            Kind::TwoWinners => "two cas winners",
            Kind::FromNowhere => "from nowhere",
            Kind::RefusedHappened => "refused but happened",
            Kind::NoOrder => "no order explains it",
        })
    }
}

/// The first violation found for a key. Later ones are not reported, because they may be its consequences.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    pub key: u32,
    pub kind: Kind,
    /// A human-readable explanation, with times and values.
    pub why: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "key {}: {}: {}", self.key, self.kind, self.why)
    }
}

/// The result of checking one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    Fine,
    Violated(Violation),
    /// The key had too much concurrency to decide within the limits, or was used in a way that no checker
    /// supports.
    Undecided(&'static str),
}
