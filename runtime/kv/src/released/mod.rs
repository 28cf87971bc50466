//! Keeps the formats and the public items of earlier releases working.

mod adapters;
pub(crate) mod carrier;
mod feature;
pub(crate) mod format_12;
mod refusals;
#[cfg(test)]
mod tests;

pub use feature::Feature;
