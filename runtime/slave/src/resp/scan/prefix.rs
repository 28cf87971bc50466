//! Limits a scan to the keys that can match its pattern. The keys of a one-slot namespace are stored in
//! order, so those with a common prefix are neighbours.

use bytes::Bytes;
use dkc_base::ids::Namespace;
use dkc_kv::Key;
use dkc_kv::glob::fixed_prefix;
use dkc_tablet::rows::{data_row, prefix_end};

/// A longer prefix is cut, which keeps the scan positions short.
const PREFIX_MAX_BYTES: usize = 256;

/// The scan positions between which all matching keys lie.
pub(super) struct PrefixRange {
    /// A position shortly before the first of these keys.
    pub after: Bytes,
    end: Vec<u8>,
}

impl PrefixRange {
    /// Returns `None` if the keys can be anywhere.
    pub(crate) fn of(namespace: &Namespace, pattern: &[u8]) -> Option<PrefixRange> {
        let fixed = namespace.tag().map(|_| fixed_prefix(pattern)).filter(|fixed| !fixed.is_empty())?;
        let bytes = Bytes::copy_from_slice(&fixed[..fixed.len().min(PREFIX_MAX_BYTES)]);
        let mut position = data_row(&Key { namespace: namespace.clone(), bytes }).split_off(1);
        let end = prefix_end(&position);
        // The prefix itself may be a key, so the scan must start before it.
        if let Some(lower) = position.pop()?.checked_sub(1) {
            position.extend([lower, u8::MAX]);
        }
        Some(PrefixRange { after: position.into(), end })
    }

    /// Returns whether a matching key may follow this position.
    pub(crate) fn continues_after(&self, position: &[u8]) -> bool {
        *position < *self.end
    }
}
