//! The rules that this crate adds to the elections of openraft.

pub(crate) mod promise;
pub(crate) mod tie_break;
pub mod vote_floor;
