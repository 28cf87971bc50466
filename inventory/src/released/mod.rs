//! Keeps the public items of earlier releases working, and knows how their journals store plans. Live code
//! uses only `journals`, so it can change its own types freely.

pub(crate) mod journals;
mod lock_texts;
pub mod plan;
mod records;

pub use crate::{cross_check as sides, liveness as hearing};
