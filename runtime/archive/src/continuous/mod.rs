//! Stores the change feed of a cluster next to its backups, and computes the state at a past moment.
//!
//! ```text
//! PLACE/c0-20261229T080000Z/     a base: an ordinary backup whose manifest has a position in the feed
//! PLACE/c0.changes/CHAIN-FROM-TO.changes     a segment: the changes between two markers
//! PLACE/c0.changes/CHAIN-FROM-TO.idle        a segment without changes
//! ```
//!
//! Segments whose times follow each other form a *run*. A gap in the feed starts a new chain, and therefore a
//! new run. The part of a run after its first base is a *window*. Any moment of it can be restored,
//! except in the holes that [`restore_window`] finds.
//!
//! Clusters of the same name share the directory. Each chain belongs to one cluster id and one history.
//!
//! *Invariant:* a segment appears whole or not at all, and is never changed.

mod check;
pub mod events;
mod fold;
pub mod large_keys;
mod records;
mod restorable;
mod segment;
#[cfg(test)]
mod tests;
mod verify;
mod window;

pub use check::{Checker, can_restore, skip_incomplete_bases};
pub use fold::{Fold, Folded};
pub use restorable::{MARKER_REACH_MS, has_moment, restore_window};
pub(crate) use segment::usable_segments;
pub use segment::{Segment, SegmentName, Step, list_segments, map_concurrently};
pub use verify::{Verification, verify};
pub use window::{Run, cluster_of_directory, directory_name, followed_clusters, runs_of_listing};
pub use window::{readable_runs, runs_after_repair};
