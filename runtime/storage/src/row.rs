//! Checks which rows may be stored, and defines the store's own rows. These hold a group's applied position
//! and membership, and sort after all other rows of their incarnation.

use bytes::Bytes;

use crate::StorageError;
use crate::incarnation::PREFIX_BYTES;

/// The first byte of the store's own rows. [`dkc_tablet`] does not use this kind.
pub const SYSTEM_KIND: u8 = 0xFF;
pub(crate) const APPLIED_ROW: &[u8] = &[SYSTEM_KIND, b'a'];
pub(crate) const MEMBERSHIP_ROW: &[u8] = &[SYSTEM_KIND, b'm'];
/// The longest row key, which is the engine's key limit minus the incarnation prefix.
pub const ROW_MAX_BYTES: usize = u16::MAX as usize - PREFIX_BYTES;

/// Rejects rows that are empty, use the store's own kind, or exceed the limits at which the engine panics.
pub(crate) fn check_row(row: &[u8], value: Option<&Bytes>) -> Result<(), StorageError> {
    match row.first() {
        None => Err(StorageError::BadRow("its key is empty")),
        Some(&SYSTEM_KIND) => Err(StorageError::BadRow("its kind byte 0xFF belongs to the storage")),
        _ if row.len() > ROW_MAX_BYTES => Err(StorageError::BadRow("its key is longer than 65527 bytes")),
        _ if value.is_some_and(|value| u32::try_from(value.len()).is_err()) => {
            Err(StorageError::BadRow("its value is 4 GiB or longer"))
        }
        _ => Ok(()),
    }
}

/// Encodes the value of the applied row: the number of commits (8 bytes, little endian), then the caller's
/// position.
pub(crate) fn encode_applied(commits: u64, applied: &[u8]) -> Bytes {
    Bytes::from([&commits.to_le_bytes(), applied].concat())
}

pub(crate) fn decode_applied(value: &[u8]) -> Option<(u64, Bytes)> {
    let (commits, applied) = value.split_first_chunk::<8>()?;
    Some((u64::from_le_bytes(*commits), Bytes::copy_from_slice(applied)))
}
