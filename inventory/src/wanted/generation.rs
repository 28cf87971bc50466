//! Defines the generation, which is the version number of an inventory.
//!
//! *Invariant:* generations are only compared or incremented. The difference between two has no meaning.

use serde::{Deserialize, Serialize};

/// The version number of an inventory. Every change increments it.
#[derive(
    Debug,
    Clone,
    Copy,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Serialize,
    Deserialize,
    derive_more::Display,
    derive_more::FromStr,
)]
#[serde(transparent)]
pub struct Generation(u64);

impl Generation {
    /// The generation of an inventory that was never written.
    pub const NONE: Generation = Generation(0);

    /// Wraps a number read from a file or from the command line.
    pub const fn new(number: u64) -> Generation {
        Generation(number)
    }

    /// Returns the generation as a plain number.
    pub const fn number(self) -> u64 {
        self.0
    }

    /// Returns the generation that follows this one.
    #[must_use]
    pub const fn next(self) -> Generation {
        Generation(self.0 + 1)
    }

    /// Returns the next generation if `is_changed` is true, and this one otherwise.
    #[must_use]
    pub const fn next_if(self, is_changed: bool) -> Generation {
        if is_changed { self.next() } else { self }
    }
}
