//! Reads the facts that a manifest stores as text.

use dkc_inventory::planning::NOTHING_LOST;

use crate::Manifest;

/// Returns whether the backup comes from a recovery that found every acknowledged write.
pub(crate) fn is_complete_recovery(manifest: &Manifest) -> bool {
    manifest.recovered.iter().any(|line| line == NOTHING_LOST)
}
