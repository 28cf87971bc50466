//! Defines a slave's report of the commands that would cross slots if their one-slot namespace were spread.

use dkc_base::ids::Namespace;
use serde::{Deserialize, Serialize};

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

/// The largest call of one kind that a tablet has seen exceed a limit of commands across slots. Only tablets
/// know the sizes of values and the numbers of calls.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OversizedCall {
    /// The one-slot namespace in which the call has worked.
    pub namespace: Namespace,
    /// The limit that the call would exceed in a spread namespace.
    pub limit: SpreadLimit,
    /// The call's bytes, elements or calls, according to the limit.
    pub size: u64,
    /// A key of the call, shortened and safe to print.
    pub example_key: String,
}

impl OversizedCall {
    /// Shortens the key.
    pub fn new(namespace: Namespace, limit: SpreadLimit, size: u64, key: &[u8]) -> OversizedCall {
        const SHOWN_MAX_BYTES: usize = 100;
        let example_key = dkc_base::text::quoted(&key[..key.len().min(SHOWN_MAX_BYTES)]);
        OversizedCall { namespace, limit, size, example_key }
    }
}

/// A limit that applies only if the keys of a call are in several slots.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SpreadLimit {
    /// The bytes of the value that `RENAME` or `COPY` moves.
    MovedBytes,
    /// The elements of that value.
    MovedElements,
    /// The bytes of the sets that a union, an intersection or a difference loads.
    LoadedBytes,
    /// The members of those sets.
    LoadedElements,
    /// The commands that a script calls. Each takes a round trip.
    ScriptCalls,
    /// A limit of a later release.
    #[serde(other)]
    Other,
}
