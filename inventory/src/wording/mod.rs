//! Provides the words of messages and documents: times, plurals, error ids, remedies and redaction.

pub mod calendar;
pub mod document;
pub(crate) mod duration;
pub mod error_ids;
pub(crate) mod plural;
pub mod problem;
pub mod remedy;
pub mod secrets;
