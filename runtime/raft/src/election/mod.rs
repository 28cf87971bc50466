//! Adds dkc's own rules to the elections of openraft.

pub(crate) mod patience;
pub(crate) mod promise;
pub(crate) mod tie_break;
pub mod vote_floor;
