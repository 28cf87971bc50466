//! Keeps rows in memory: the rows that are not ingested yet, their budget, and the cache for reads.

pub(super) mod budget;
pub(super) mod cache;
mod clock;
pub(super) mod hashed_row;
pub(super) mod layer;
pub(super) mod memtable;
mod sorted_run;
