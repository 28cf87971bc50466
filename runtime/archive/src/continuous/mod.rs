//! Stores the change feed of a cluster next to its backups, and computes the state at a past moment.
//!
//! ```text
//! PLACE/c0-20261229T080000Z/     a base: an ordinary backup whose manifest has a position in the feed
//! PLACE/c0.changes/CHAIN-FROM-TO.changes     a segment: the changes between two markers
//! PLACE/c0.changes/CHAIN-FROM-TO.idle        a segment without changes
//! ```
//!
//! Segments whose times follow each other form a *run*. A gap in the feed starts a new chain, and therefore a
//! new run. The part of a run after its first base is a *window*, and any moment of it can be restored.
//!
//! *Invariant:* a segment appears whole or not at all, and is never changed.

pub mod events;
mod fold;
mod records;
mod segment;
#[cfg(test)]
mod tests;
mod verify;
mod window;

pub use fold::{Fold, Folded};
pub use segment::{Segment, SegmentName, Step, list_segments, map_concurrently};
pub use verify::{Verification, verify};
pub use window::{Run, cluster_of_directory, directory_name, followed_clusters, runs, runs_of_listing};
