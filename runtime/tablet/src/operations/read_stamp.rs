//! Describes the keys of a read-only transaction, so that a second read can show that they have not changed.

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
        let (tablet, namespace) = (self.tablet, &part.key.namespace);
        let state = tablet.namespaces.get(namespace).cloned().unwrap_or_default();
        let position = tablet.position();
        let mut stamp = ReadStamp { position, digest: state.flushed_version, removed_version: 0 };
        for key in part.named_keys() {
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
        Ok(Value::Text(pack(&stamp)))
    }
}
