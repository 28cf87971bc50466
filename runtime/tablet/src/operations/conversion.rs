//! Converts the collections of state format 6, which have a row for each entry, into trees.
//!
//! The conversion sweeps over the keys, a bounded step with each empty batch. It moves a large collection in
//! many steps, and commands use the collection in between. Versions and times do not change.

use bytes::Bytes;
use dkc_kv::Key;
use dkc_kv::codec::BadBytes;

use super::collection::rows::OpenCollection;
use super::list::rows::Change;
use super::{ActResult, EarlyExit};
use crate::Rows;
use crate::apply::ApplyContext;
use crate::head::{CollectionKind, Contents, Head, marks};
use crate::rows::{KIND_DATA, RecordHeader, split_data_row, try_scan_range};

/// One step looks at this many keys at most.
const KEYS_PER_STEP: usize = 2048;
/// One step converts this many collections at most.
const COLLECTIONS_PER_STEP: usize = 256;
/// One step moves about this many bytes, which takes a few milliseconds.
const BYTES_PER_STEP: usize = 1024 * 1024;
/// Counted against `BYTES_PER_STEP` for each entry of a collection, in addition to its length.
const ENTRY_COST_BYTES: usize = 512;

/// Keys and values of entries, and the key of the next entry if there is one.
type Portion = (Vec<(Vec<u8>, Vec<u8>)>, Option<Bytes>);

impl<R: Rows> ApplyContext<'_, R> {
    /// Carries out the next step of the conversion of old collections to trees, if it is under way.
    pub(crate) fn convert_collections(&mut self) -> Result<(), R::Error> {
        let Some(from) = self.tablet.convert_from.clone() else { return Ok(()) };
        let (mut old_heads, mut visited, mut next) = (Vec::new(), 0, None);
        try_scan_range(self.rows, &from, &[KIND_DATA + 1], |row, value| {
            if visited == KEYS_PER_STEP || old_heads.len() == COLLECTIONS_PER_STEP {
                next = Some(row.to_vec());
                return Ok(false);
            }
            visited += 1;
            if Head::peek(value)?.is_some_and(|head| head.has_entry_rows()) {
                old_heads.push(row.to_vec());
            }
            Ok(true)
        })?;
        let mut bytes_left = BYTES_PER_STEP;
        for row in old_heads {
            let bad = |rule| BadBytes { what: "data row", at: 0, rule };
            let (namespace, key) = split_data_row(&row)?;
            let namespace = namespace.parse().map_err(|_| bad("not a namespace"))?;
            // The layout decides which element `SPOP` takes, so it must not change under a lock (N3).
            if self.tablet.transactions.is_locked(&namespace, key) {
                next = Some(row);
                break;
            }
            match self.convert(&Key { namespace, bytes: Bytes::copy_from_slice(key) }, &mut bytes_left) {
                Ok(true) => {}
                Ok(false) => {
                    next = Some(row);
                    break;
                }
                Err(EarlyExit::Rows(error)) => return Err(error),
                Err(EarlyExit::Fault(_) | EarlyExit::Refused(_)) => {
                    return Err(bad("it cannot be converted").into());
                }
            }
        }
        self.set_conversion(next);
        Ok(())
    }

    /// Moves as many of a collection's entries into its tree as the bytes left in `bytes_left` allow, and
    /// reduces `bytes_left`. Returns whether the collection is done.
    fn convert(&mut self, key: &Key, bytes_left: &mut usize) -> ActResult<bool, R> {
        let key_row = self.find_row(key)?;
        let (Some(head), Some(record)) = (key_row.head().cloned(), key_row.live()) else { return Ok(true) };
        let header = RecordHeader::of(record);
        let mut open = OpenCollection::new(key_row, head);
        let rows_from = open.head.contents.as_ref().and_then(|contents| contents.rows_from.clone());
        let is_list = open.head.kind == CollectionKind::List;
        let from = if is_list {
            [&[marks::ELEMENT], &open.position(open.converted_length())[..]].concat()
        } else {
            rows_from.map_or_else(|| vec![marks::ELEMENT], Vec::from)
        };
        let (entries, next) = self.portion(&open, &from, bytes_left)?;
        let (is_done, first_index) = (next.is_none(), open.converted_length());
        open.head.contents.get_or_insert_with(Contents::default).rows_from = next;
        for (index, (key, value)) in (first_index..).zip(entries) {
            self.changes.insert(open.row(&key), None);
            match (&mut open.head.contents, open.head.kind) {
                (Some(Contents { tree, .. }), CollectionKind::List) => {
                    self.change_tree(tree, &open.prefix, index, Change::Insert(&value))?;
                }
                (_, CollectionKind::Stream) => self.convert_stream_entry(&mut open, &key, &value)?,
                _ => self.set_entry(&mut open, &key, Some(&value))?,
            }
        }
        self.put_head(open.key_row, &header, open.head);
        Ok(is_done)
    }

    /// Loads the entry rows starting at `from`, until the byte allowance in `bytes_left` is used up.
    fn portion(&self, open: &OpenCollection, from: &[u8], bytes_left: &mut usize) -> ActResult<Portion, R> {
        let (mut entries, mut next) = (Vec::new(), None);
        self.view().scan(&open.prefix, from, &mut |key, value| {
            if *bytes_left == 0 {
                next = Some(Bytes::copy_from_slice(key));
                return false;
            }
            *bytes_left = bytes_left.saturating_sub(ENTRY_COST_BYTES + key.len() + value.len());
            entries.push((key.to_vec(), value.to_vec()));
            true
        })?;
        Ok((entries, next))
    }
}
