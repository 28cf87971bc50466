//! Implements `OBJECT ENCODING`. It reports the encoding that Redis 7.0 with default settings would choose
//! for a value written in one command. dkc stores values differently, and unlike Redis it does not remember a
//! value's earlier encoding.

use bytes::Bytes;
use dkc_kv::Value;
use dkc_kv::number::parse_exact;

use crate::Rows;
use crate::head::{CollectionKind, Head};
use crate::operations::ActResult;
use crate::operations::collection::{HASH_LISTPACK_MAX_ELEMENTS, INTSET_MAX_ELEMENTS};
use crate::view::{KeyRow, View};

/// Up to this length a string is `embstr`.
const EMBEDDED_MAX_BYTES: usize = 44;
/// The maximum number of members in a `listpack` sorted set.
const SORTED_SET_LISTPACK_MAX_ELEMENTS: u64 = 128;
/// The maximum length of an element in a `listpack`.
const LISTPACK_MAX_BYTES: usize = 64;

impl<R: Rows> View<'_, R> {
    pub(crate) fn encoding(&self, key_row: &KeyRow) -> ActResult<Value, R> {
        let word = match (key_row.any_head(), key_row.live()) {
            (None, None) => return Ok(Value::Nil),
            (None, Some(record)) if parse_exact(&record.value).is_some() => "int",
            (None, Some(record)) if record.value.len() <= EMBEDDED_MAX_BYTES => "embstr",
            (None, Some(_)) => "raw",
            (Some(head), _) => self.encoding_of_head(key_row, head)?,
        };
        Ok(Value::Text(Bytes::from_static(word.as_bytes())))
    }

    fn encoding_of_head(&self, key_row: &KeyRow, head: &Head) -> ActResult<&'static str, R> {
        let (elements_max, small, large) = match head.kind {
            CollectionKind::PagedString => return Ok("raw"),
            CollectionKind::List => return Ok("quicklist"),
            CollectionKind::Stream => return Ok("stream"),
            CollectionKind::Hash => (HASH_LISTPACK_MAX_ELEMENTS, "listpack", "hashtable"),
            CollectionKind::SortedSet => (SORTED_SET_LISTPACK_MAX_ELEMENTS, "listpack", "skiplist"),
            CollectionKind::Set => (INTSET_MAX_ELEMENTS, "intset", "hashtable"),
        };
        if head.elements > elements_max || head.bytes > head.elements * 2 * LISTPACK_MAX_BYTES as u64 {
            return Ok(large);
        }
        let Some(open) = self.open(&key_row.key, head.kind)? else { return Ok(small) };
        let is_small = self.elements(&open)?.iter().all(|(name, value)| match head.kind {
            CollectionKind::Set => parse_exact(name).is_some(),
            CollectionKind::Hash => name.len().max(value.len()) <= LISTPACK_MAX_BYTES,
            _ => name.len() <= LISTPACK_MAX_BYTES,
        });
        Ok(if is_small { small } else { large })
    }
}
