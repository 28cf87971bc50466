//! Defines a slave's report of the commands that would cross slots if their one-slot namespace were spread.

use dkc_base::ids::Namespace;
use serde::{Deserialize, Serialize};

#[doc(hidden)]
pub use crate::released::words::CROSSINGS_WORD;

/// The counts of one Redis pair, for all its databases together. They grow only while it uses one slot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PairCrossings {
    /// The namespace in the pair's configuration.
    pub namespace: Namespace,
    /// The time since the slave opened the pair. A restart of the slave resets all counts.
    pub observed_s: u64,
    /// The number of all commands in that time.
    pub commands: u64,
    /// One row for each command name and effect.
    pub crossings: Vec<Crossing>,
}

/// The calls of one command that spreading would affect in the same way.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Crossing {
    /// The command's name in lower case. A transaction counts as `exec`, and a failing script as `script`.
    pub command: String,
    /// The effect of spreading on these calls.
    pub effect: CrossingEffect,
    /// The number of calls.
    pub count: u64,
    /// A key of the first call, shortened and safe to print. It is empty if no key is known.
    pub example_key: String,
}

/// The effect that spreading a namespace would have on a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CrossingEffect {
    /// A script uses an undeclared key or the whole namespace.
    UndeclaredKeys,
    /// A transaction has a command such as `KEYS` where it would have to be atomic with commands on keys.
    WholeNamespace,
    /// A command or transaction has more keys than may be locked together.
    TooManyKeys,
    /// The command works, but needs several tablets.
    Slower,
}

impl CrossingEffect {
    /// Returns whether the application would get an error.
    pub fn fails(self) -> bool {
        self != CrossingEffect::Slower
    }

    /// Returns the reason for the operator.
    pub fn reason(self) -> &'static str {
        match self {
            CrossingEffect::UndeclaredKeys => "it uses keys that it does not declare",
            CrossingEffect::WholeNamespace => "it has a command such as KEYS between its commands on keys",
            CrossingEffect::TooManyKeys => "it has too many keys for a transaction across slots",
            CrossingEffect::Slower => "its keys are in several slots",
        }
    }
}
