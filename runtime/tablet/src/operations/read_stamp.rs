//! Describes the keys of a read-only transaction, so that a second read can show that they have not changed.

use bytes::Bytes;
use dkc_base::ids::Namespace;
use dkc_kv::codec::pack;
use dkc_kv::operation::transaction::ReadStamp;
use dkc_kv::{Operations, Value};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::key_of;
use crate::Rows;
use crate::rows::{RECORD_HEADER_BYTES, data_row, is_head, peek_record};
use crate::view::View;

impl<R: Rows> View<'_, R> {
    /// Returns the packed [`ReadStamp`] of the part's keys.
    pub(super) fn read_stamp(&self, part: &Operations) -> Result<Value, R::Error> {
        Ok(Value::Text(pack(&self.stamp_of(&part.key.namespace, part.named_keys())?)))
    }

    /// Returns a hash that changes with the key's rows, but not with the time.
    pub(super) fn base_digest(&self, namespace: &Namespace, key: &Bytes) -> Result<u64, R::Error> {
        // The lowest bit says whether the last key is live.
        Ok(self.stamp_of(namespace, std::iter::once(key))?.digest | 1)
    }

    pub(super) fn stamp_of<'k>(
        &self,
        namespace: &Namespace,
        keys: impl Iterator<Item = &'k Bytes>,
    ) -> Result<ReadStamp, R::Error> {
        let tablet = self.tablet;
        let state = tablet.namespaces.get(namespace).cloned().unwrap_or_default();
        let position = tablet.position();
        let mut stamp = ReadStamp { position, digest: state.flushed_version, removed_version: 0 };
        for key in keys {
            let Some(row) = self.row(&data_row(&key_of(namespace, key)))? else {
                // A command that was rolled back may have removed a version that never existed.
                stamp.removed_version = tablet.removed_version.min(position);
                continue;
            };
            let (version, expires_at_ms, _) = peek_record(&row)?;
            let is_live = tablet.is_live(&state, version, expires_at_ms);
            let described = if is_head(&row) { &row[..] } else { &row[..RECORD_HEADER_BYTES] };
            stamp.digest = xxh3_64_with_seed(described, stamp.digest) ^ u64::from(is_live);
        }
        Ok(stamp)
    }
}
