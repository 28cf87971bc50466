//! Frees the disk space of rows that were overwritten, deleted or expired.

pub(super) mod blob_files;
pub(super) mod dead_entries;
pub(super) mod reclaim;
