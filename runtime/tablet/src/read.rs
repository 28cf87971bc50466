//! Answers the reads of a tablet. Expired and flushed records count as absent.

use bytes::Bytes;
use dkc_base::ids::Namespace;
use dkc_cluster::ring::{SlotId, slot_of};
use dkc_kv::borrowed::RecordRef;
use dkc_kv::codec::pack;
use dkc_kv::operation::{Act, NamespaceAct};
use dkc_kv::{KEY_MAX_BYTES, Key, Operations, Read, Reply, Value};

use crate::budget::Meter;
use crate::erased_rows::{AnyRows, RowError, with_any_rows};
use crate::head::{due_ms, slot_of_row};
use crate::overlay::Overlay;
use crate::rows::{
    DATA_HEADER_BYTES, KIND_DATA, borrow_string, data_row, decode_record, is_head, peek_record, prefix_end,
    put_data_row, split_data_row, try_scan_range,
};
use crate::view::View;
use crate::{Rows, Tablet};

/// The maximum number of rows that one scan visits, so that a sparse namespace does not block its tablet.
const SCAN_VISITED_MAX: usize = 10_000;
/// After this many unwanted rows of one slot, a scan seeks the next place that may have a wanted one.
const SCAN_SKIPPED_MAX: usize = 16;
/// The number of visited rows that take as long as one seek.
const ROWS_PER_SEEK: usize = 16;
/// A scan ignores the rest of a longer prefix, so that its bounds are valid keys of the store.
const PREFIX_MAX_BYTES: usize = 256;
/// The maximum number of keys in one answer, regardless of the requested limit.
const SCAN_KEYS_MAX: usize = 10_000;
/// An answer ends once its keys have reached this size.
const SCAN_BYTES_MAX: usize = 1024 * 1024;

pub(crate) fn read<R: Rows>(tablet: &Tablet, rows: &R, read: &Read) -> Result<Reply, R::Error> {
    match read {
        Read::Get { key } => get(tablet, rows, key),
        Read::Operations(operations) => crate::operations::read(tablet, rows, operations),
        Read::Channels(_) => Ok(Reply::Number { value: 0, version: tablet.position() }),
        Read::LayoutReport => Ok(tablet.layout_report().to_reply()),
        Read::Scan { namespace, prefix, after, limit } => {
            scan(tablet, rows, namespace, prefix, after, *limit)
        }
        Read::Evicted { namespace } => Ok(Reply::Count {
            records: tablet.namespaces.get(namespace).map_or(0, |state| state.evicted),
            bytes: 0,
        }),
        Read::Expiring { namespace } => Ok(tablet.census.read(tablet, rows, namespace)?.to_reply()),
        Read::Standby => Ok(Reply::Value(Value::Text(pack(&tablet.standby.clone().unwrap_or_default())))),
        Read::Count { namespace } => {
            let (records, bytes) = match (
                crate::recount::exact_count(tablet, rows, namespace)?,
                tablet.namespaces.get(namespace),
            ) {
                (Some(exact), _) => (exact.records, exact.bytes),
                (None, state) => state.map_or((0, 0), |state| (state.records, state.bytes)),
            };
            Ok(Reply::Count { records: records.saturating_sub(tablet.census.marks(namespace)), bytes })
        }
    }
}

fn get<R: Rows>(tablet: &Tablet, rows: &R, key: &Key) -> Result<Reply, R::Error> {
    let Some(state) = tablet.namespaces.get(&key.namespace) else { return Ok(Reply::NotFound) };
    let Some(value) = rows.get(&data_row(key))? else { return Ok(Reply::NotFound) };
    let record = decode_record(&value)?;
    let is_live = tablet.is_live_in(&key.namespace, state, record.version, record.expires_at_ms);
    if is_live && is_head(&value) {
        return get_with_head(tablet, rows, key);
    }
    Ok(if is_live { Reply::Record(record) } else { Reply::NotFound })
}

/// Reads a key that holds a collection or a paged string.
#[cold]
fn get_with_head<R: Rows>(tablet: &Tablet, rows: &R, key: &Key) -> Result<Reply, R::Error> {
    let view =
        View { tablet, rows, changes: &Overlay::default(), meter: &Meter::unenforced(), cursors: None };
    let found = view.find_with_value(key)?;
    Ok(found.live().filter(|_| found.head().is_none()).cloned().map_or(Reply::WrongType, Reply::Record))
}

/// Whether a key is live by the replicated clock, while the key or one of its fields is due at `now_ms`.
pub(crate) fn is_key_overdue<R: Rows>(
    tablet: &Tablet,
    rows: &R,
    key: &Key,
    now_ms: u64,
) -> Result<bool, R::Error> {
    let Some(state) = tablet.namespaces.get(&key.namespace) else { return Ok(false) };
    let Some(value) = rows.get(&data_row(key))? else { return Ok(false) };
    let (version, expires_at_ms, _) = peek_record(&value)?;
    Ok(due_ms(&value)?.is_some_and(|at| at <= now_ms) && tablet.is_live(state, version, expires_at_ms))
}

/// Whether one of these keys is live by the replicated clock, and has expired at `now_ms`.
pub(crate) fn has_overdue_key<R: Rows>(
    tablet: &Tablet,
    rows: &R,
    namespace: &Namespace,
    keys: &[Bytes],
    now_ms: u64,
) -> Result<bool, R::Error> {
    let Some(state) = tablet.namespaces.get(namespace) else { return Ok(false) };
    let mut key = Key { namespace: namespace.clone(), bytes: Bytes::new() };
    for bytes in keys {
        key.bytes = bytes.clone();
        let Some(value) = rows.get(&data_row(&key))? else { continue };
        let (version, expires_at_ms, _) = peek_record(&value)?;
        if expires_at_ms.is_some_and(|at| at <= now_ms) && tablet.is_live(state, version, expires_at_ms) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the texts in the reply that may be names of keys, if one of the operations lists keys.
pub(crate) fn listed_keys(operations: &Operations, reply: &Reply) -> Vec<Bytes> {
    fn add_texts(value: &Value, texts: &mut Vec<Bytes>) {
        match value {
            Value::Text(text) if text.len() <= KEY_MAX_BYTES => texts.push(text.clone()),
            Value::Array(values) => values.iter().for_each(|value| add_texts(value, texts)),
            _ => {}
        }
    }
    let lists_keys = |act: &Act| {
        matches!(
            act,
            Act::Namespace(
                NamespaceAct::Keys { .. } | NamespaceAct::RandomKey { .. } | NamespaceAct::Scan { .. }
            )
        )
    };
    let mut texts = Vec::new();
    if let (true, Reply::Value(value)) = (operations.has(lists_keys), reply) {
        add_texts(value, &mut texts);
    }
    texts
}

/// Lists the next keys of a namespace. The cursor is the last visited data row without its kind byte. An
/// answer may be empty and still have a cursor.
fn scan<R: Rows>(
    tablet: &Tablet,
    rows: &R,
    namespace: &Namespace,
    prefix: &[u8],
    after: &Bytes,
    limit: u32,
) -> Result<Reply, R::Error> {
    let limit = (limit as usize).clamp(1, SCAN_KEYS_MAX);
    let (mut keys, mut key_bytes) = (Vec::new(), 0);
    let next = scan_live_rows(tablet, rows, namespace, prefix, after, |key, _| {
        key_bytes += key.len();
        keys.push(Bytes::copy_from_slice(key));
        keys.len() < limit && key_bytes < SCAN_BYTES_MAX
    })?;
    Ok(Reply::Keys { keys, next })
}

type VisitKey<'v> = &'v mut dyn FnMut(&[u8], Option<RecordRef<'_>>) -> bool;

impl Tablet {
    /// Visits the keys that [`Read::Scan`] would list, until `visit` returns false, and returns the cursor. A
    /// string that is stored in one row comes with its record, which saves the caller a lookup.
    pub fn scan_records<R: Rows>(
        &self,
        rows: &R,
        namespace: &Namespace,
        after: &[u8],
        visit: VisitKey<'_>,
    ) -> Result<Option<Bytes>, R::Error> {
        with_any_rows(rows, |rows| self.scan_own_records(rows, namespace, after, visit))
    }

    /// Like [`Self::scan_records`], but passes each key with its size and whether it expires. The size
    /// includes the name, and no element of a collection is read for it.
    pub fn scan_sizes<R: Rows>(
        &self,
        rows: &R,
        namespace: &Namespace,
        after: &[u8],
        visit: &mut dyn FnMut(&[u8], u64, bool),
    ) -> Result<Option<Bytes>, R::Error> {
        with_any_rows(rows, |rows| self.scan_own_sizes(rows, namespace, after, visit))
    }

    fn scan_own_sizes(
        &self,
        rows: &AnyRows<'_>,
        namespace: &Namespace,
        after: &[u8],
        visit: &mut dyn FnMut(&[u8], u64, bool),
    ) -> Result<Option<Bytes>, RowError> {
        scan_live_rows(self, &self.own(rows), namespace, &[], after, |key, value| {
            // The scan has read this header already.
            if let Ok((_, expires_at_ms, value_bytes)) = peek_record(value) {
                visit(key, (key.len() + value_bytes) as u64, expires_at_ms.is_some());
            }
            true
        })
    }

    fn scan_own_records(
        &self,
        rows: &AnyRows<'_>,
        namespace: &Namespace,
        after: &[u8],
        visit: VisitKey<'_>,
    ) -> Result<Option<Bytes>, RowError> {
        scan_live_rows(self, &self.own(rows), namespace, &[], after, |key, value| {
            visit(key, borrow_string(value))
        })
    }
}

/// Passes each live key with the prefix, and the value of its data row, to `visit`, which returns whether it
/// wants more. Rows sort by slot, namespace and key, so each slot has one range of such keys.
fn scan_live_rows<R: Rows>(
    tablet: &Tablet,
    rows: &R,
    namespace: &Namespace,
    prefix: &[u8],
    after: &[u8],
    mut visit: impl FnMut(&[u8], &[u8]) -> bool,
) -> Result<Option<Bytes>, R::Error> {
    let Some(state) = tablet.namespaces.get(namespace) else { return Ok(None) };
    let start_in = |slot: SlotId| {
        let mut row = Vec::new();
        put_data_row(slot, namespace, &prefix[..prefix.len().min(PREFIX_MAX_BYTES)], &mut row);
        row
    };
    let wanted = start_in(SlotId(0)).split_off(DATA_HEADER_BYTES);
    let all = namespace.tag().map_or_else(|| vec![KIND_DATA], |_| start_in(slot_of(namespace, &[])));
    let end = prefix_end(&all);
    let mut first = [&[KIND_DATA][..], after].concat();
    if !after.is_empty() {
        first.push(0); // the smallest row after the cursor
    }
    let (mut from, mut wants_more, mut visited) = (Some(first.max(all)), true, 0);
    let (mut last, mut is_more) = (Vec::new(), false);
    while let Some(start) = from.take().filter(|start| *start < end) {
        let mut skipped = (SlotId(0), 0);
        try_scan_range(rows, &start, &end, |row, value| {
            if !wants_more || visited >= SCAN_VISITED_MAX {
                is_more = true;
                return Ok(false);
            }
            visited += 1;
            last.clear();
            last.extend_from_slice(&row[1..]);
            let (_, key) = split_data_row(row)?;
            let in_slot = &row[DATA_HEADER_BYTES..];
            if in_slot.starts_with(&wanted) {
                let (version, expires_at_ms, _) = peek_record(value)?;
                wants_more =
                    !tablet.is_live_in(namespace, state, version, expires_at_ms) || visit(key, value);
                return Ok(true);
            }
            let slot = slot_of_row(row);
            skipped = (slot, if skipped.0 == slot { skipped.1 + 1 } else { 1 });
            if skipped.1 >= SCAN_SKIPPED_MAX {
                let next = if *in_slot < *wanted { Some(slot.0) } else { slot.0.checked_add(1) };
                from = next.map(SlotId).map(start_in);
                visited += ROWS_PER_SEEK;
            }
            Ok(skipped.1 < SCAN_SKIPPED_MAX)
        })?;
    }
    Ok(is_more.then(|| Bytes::from(last)))
}
