//! Reads the keys of one namespace from a snapshot, for a change of its layout.
//!
//! *Invariant:* an expired key counts until its row is removed. The feed reports that removal, so a copy that
//! follows the feed has exactly the keys of its source.

use std::collections::BTreeMap;

use bytes::Bytes;
use dkc_base::ids::Namespace;
use dkc_cluster::ring::{SlotId, slot_of};
use dkc_kv::Key;
use dkc_kv::change::{EDIT_BYTES, Edit};
use dkc_kv::layout::Report;
use serde::{Deserialize, Serialize};

use super::{attributes_of, from_unbudgeted};
use crate::budget::Meter;
use crate::erased_rows::{AnyRows, RowError, with_any_rows};
use crate::head::{Head, slot_of_row};
use crate::overlay::Overlay;
use crate::rows::{
    KIND_DATA, decode_record, is_head, peek_record, prefix_end, put_data_row, split_data_row, try_scan_range,
};
use crate::view::View;
use crate::{Batch, Rows, Tablet};

/// The number of data rows that one page visits at most.
const VISITED_MAX: usize = 20_000;
/// After this many consecutive unwanted rows, a seek is cheaper than reading on.
const SKIPPED_MAX: usize = 8;
/// Each key counts this much towards a page in addition to its name and value.
const KEY_BYTES: usize = 64;
/// Each element of a collection counts this much in addition to its name and value.
const ELEMENT_BYTES: usize = 16;

/// A request about the namespaces in a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum NamespaceRead {
    /// Asks for the numbers of keys, and the layout report.
    Summary,
    /// Asks for the next keys.
    Keys {
        /// The namespace to read.
        namespace: Namespace,
        /// The first data row. It is empty for the first page.
        from: Bytes,
        /// If set, only keys with a lower name are read.
        below: Option<Bytes>,
        /// The page ends with the key that brings it to this size. A larger key is listed without its value.
        page_bytes: usize,
    },
    /// Asks for the part of a key that begins at this cursor. A missing key gives a deletion.
    Part(Key, Option<Bytes>),
}

/// The reply to a [`NamespaceRead`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum NamespaceReply {
    /// The keys and bytes of each namespace, whether these numbers are exact, and the report.
    Summary(BTreeMap<Namespace, (u64, u64)>, bool, Report),
    /// The keys, and the data row at which the next page begins.
    Keys(Vec<(Bytes, ListedValue)>, Option<Bytes>),
    /// The part, and the cursor of the next one.
    Part(Edit, Option<Bytes>),
}

/// The value of a key in a page.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ListedValue {
    /// This edit creates the key.
    Whole(Edit),
    /// The key must be read in parts. The number counts a collection's elements or a string's bytes.
    Large(u64),
}

/// Keys with the values of their data rows, and the row at which the search continues.
type Found = (Vec<(Bytes, Bytes)>, Option<Bytes>);

impl Tablet {
    /// Answers a [`NamespaceRead`]. The rows must not change between the parts of one key.
    pub fn read_namespace<R: Rows>(
        &self,
        rows: &R,
        read: &NamespaceRead,
    ) -> Result<NamespaceReply, R::Error> {
        let mut timeless = self.copy_for(&Batch { now_ms: 0, epoch: 0, items: Vec::new() });
        timeless.state.clock_ms = 0;
        with_any_rows(rows, |rows| timeless.answer_namespace_read(rows, read))
    }

    fn answer_namespace_read(
        &self,
        rows: &AnyRows<'_>,
        read: &NamespaceRead,
    ) -> Result<NamespaceReply, RowError> {
        let (rows, changes, meter) = (self.own(rows), Overlay::default(), Meter::unenforced());
        let view = View { tablet: self, rows: &rows, changes: &changes, meter: &meter, cursors: None };
        match read {
            NamespaceRead::Summary => {
                let counts = self
                    .namespaces
                    .iter()
                    .map(|(name, state)| (name.clone(), (state.records, state.size_bytes())));
                Ok(NamespaceReply::Summary(counts.collect(), self.recount.is_none(), self.layout_report()))
            }
            NamespaceRead::Part(key, from) => {
                let (edit, next) = from_unbudgeted(view.copy_key(key, from.as_deref()))?;
                Ok(NamespaceReply::Part(edit, next))
            }
            NamespaceRead::Keys { namespace, from, below, page_bytes } => {
                let (found, next) = self.find_page(&rows, namespace, from, below.as_deref(), *page_bytes)?;
                let mut keys = Vec::with_capacity(found.len());
                for (bytes, value) in found {
                    let key = Key { namespace: namespace.clone(), bytes };
                    let listed = view.listed_value(&key, &value, EDIT_BYTES.min(*page_bytes))?;
                    keys.push((key.bytes, listed));
                }
                Ok(NamespaceReply::Keys(keys, next))
            }
        }
    }

    /// Finds the keys of one page. Rows sort by slot first, so it seeks past the other namespaces.
    fn find_page<R: Rows>(
        &self,
        rows: &R,
        namespace: &Namespace,
        from: &[u8],
        below: Option<&[u8]>,
        page_bytes: usize,
    ) -> Result<Found, R::Error> {
        let Some(state) = self.namespaces.get(namespace) else { return Ok((Vec::new(), None)) };
        let start_of = |slot: SlotId| {
            let mut row = Vec::new();
            put_data_row(slot, namespace, &[], &mut row);
            row
        };
        let only_slot = namespace.tag().map(|_| slot_of(namespace, &[]));
        let end = prefix_end(&only_slot.map_or_else(|| vec![KIND_DATA], start_of));
        let mut seek = Some(from.to_vec().max(start_of(only_slot.unwrap_or(*self.slots.start()))));
        let (mut found, mut next, mut bytes, mut visited) = (Vec::new(), None, 0, 0);
        while let Some(first) = seek.take().filter(|first| *first < end) {
            let mut skipped = 0;
            try_scan_range(rows, &first, &end, |row, value| {
                if visited == VISITED_MAX || bytes >= page_bytes {
                    next = Some(Bytes::copy_from_slice(row));
                    return Ok(false);
                }
                visited += 1;
                let (name, key) = split_data_row(row)?;
                if name != namespace.as_str() || below.is_some_and(|below| key >= below) {
                    skipped += 1;
                    if skipped == SKIPPED_MAX {
                        let slot = slot_of_row(row);
                        let starts = [slot, SlotId(slot.0 + 1)].map(start_of);
                        seek = starts.into_iter().find(|start| start.as_slice() > row);
                    }
                    return Ok(skipped < SKIPPED_MAX);
                }
                skipped = 0;
                let (version, _, value_bytes) = peek_record(value)?;
                if version > state.flushed_version {
                    let value = Bytes::copy_from_slice(value);
                    let elements = Head::of_row(&value)?.map_or(0, |head| head.elements as usize);
                    bytes += KEY_BYTES + key.len() + value_bytes + elements * ELEMENT_BYTES;
                    found.push((Bytes::copy_from_slice(key), value));
                }
                Ok(true)
            })?;
        }
        Ok((found, next))
    }
}

impl<R: Rows> View<'_, R> {
    /// Reads the key whose data row has this value, unless it is large.
    fn listed_value(&self, key: &Key, value: &Bytes, bytes_max: usize) -> Result<ListedValue, R::Error> {
        let (_, _, bytes) = peek_record(value)?;
        if bytes <= bytes_max {
            if !is_head(value) {
                let record = decode_record(value)?;
                return Ok(ListedValue::Whole(Edit::String(attributes_of(&record), record.value)));
            }
            if let (edit, None) = from_unbudgeted(self.copy_key(key, None))? {
                return Ok(ListedValue::Whole(edit));
            }
        }
        let collection = Head::of_row(value)?.filter(|head| !head.is_string());
        Ok(ListedValue::Large(collection.map_or(bytes as u64, |head| head.elements)))
    }
}
