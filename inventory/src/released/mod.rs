//! Keeps the public items of earlier releases working, and knows the forms in which they store plans, records
//! and locks.

pub(crate) mod aliases;
pub(crate) mod journals;
mod lock_texts;
pub mod plan;
mod records;

pub use crate::{cross_check as sides, liveness as hearing};
