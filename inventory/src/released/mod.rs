//! Keeps the public items of earlier releases working, and knows the forms in which they store plans, records
//! and locks.

pub(crate) mod aliases;
pub(crate) mod journals;
mod lock_texts;
pub mod plan;
mod records;
mod texts;

pub use crate::facts::liveness as hearing;
pub use crate::reports::cross_check as sides;
