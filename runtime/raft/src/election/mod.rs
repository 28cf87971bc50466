//! Adds dkc's own rules to the elections of openraft.

pub(crate) mod promise;
pub(crate) mod tie_break;
pub(crate) mod timer;
pub mod vote_floor;
