//! Translates the rows of a key into the parts of a change, for both forms of an entry.

use bytes::Bytes;
use dkc_kv::change::{EDIT_BYTES, Edit};
use dkc_kv::codec::BadBytes;
use dkc_kv::{Key, Record};

use super::attributes_of;
use crate::head::{Head, element_prefix, marks, slot_of_row};
use crate::paged_string::PAGE_BYTES;
use crate::rows::split_data_row;

pub(super) fn key_of(row: &[u8]) -> Result<Key, BadBytes> {
    let (name, key) = split_data_row(row)?;
    let namespace = name.parse().map_err(|_| BadBytes { what: "data row", at: 3, rule: "a namespace" })?;
    Ok(Key { namespace, bytes: Bytes::copy_from_slice(key) })
}

/// Returns the prefix of the page rows of the key with this data row and head.
pub(super) fn page_prefix(row: &[u8], head: &Head) -> Vec<u8> {
    [&element_prefix(slot_of_row(row), head.id)[..], &[marks::PAGE]].concat()
}

/// Describes the written pages of a string. They may lack their trailing zeros.
pub(super) fn string_parts<'p>(
    record: &Record,
    length: u64,
    pages: impl Iterator<Item = (u64, &'p [u8])>,
) -> Vec<Edit> {
    let part = |(number, page): (u64, &[u8])| {
        let (offset, mut bytes) = (number * PAGE_BYTES as u64, page.to_vec());
        bytes.resize(length.saturating_sub(offset).min(PAGE_BYTES as u64) as usize, 0);
        (offset, Bytes::from(bytes))
    };
    let parts: Vec<(u64, Bytes)> = pages.map(part).collect();
    let edit =
        |parts: &[_]| Edit::StringParts { attributes: attributes_of(record), length, parts: parts.to_vec() };
    if parts.is_empty() { vec![edit(&[])] } else { parts.chunks(EDIT_BYTES / PAGE_BYTES).map(edit).collect() }
}
