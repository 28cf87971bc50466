//! Identifiers, units and mutants.

#![warn(missing_docs)]

pub mod ids;
pub mod mutant;
pub mod units;
