//! Defines the keys and values of a tablet's rows. The first byte of a key is its kind. The storage uses all
//! other kinds for its own rows, such as the applied index, which are not part of the tablet's state.
//!
//! ```text
//! system   1 's'            → format, u64 clock_ms, u64 session_clock_ms, u64 version, u32 epoch
//!          1 'n' namespace  → format, u64 records, u64 bytes, u64 flushed_version, u64 flush_at_ms,
//!                             and where either is used: key events, u64 evicted
//!          1 'r'            → format, u16 first slot, u16 last slot, u32 since epoch (absent: never split)
//!          1 'c'            → see `recount` (absent: the counts are exact)
//!          1 'f'            → see `capability_row`
//!          1 'p'            → nothing (absent: the tablet does not use paged strings yet)
//!          1 'v'            → format, data row at which the conversion to trees continues
//!                             (empty: done; absent: the tablet does not use trees yet)
//!          1 'x'            → nothing (absent: the tablet has seen no transaction across slots)
//!          1 'l'            → nothing (absent: the tablet has no large elements and keeps no large replies)
//!          1 'd'            → nothing (absent: the tablet has not used `Capability::ConditionalDeletes`)
//!          1 'g'            → the packed generation of transactions (absent: 0)
//!          1 't' u32 number → a packed attempt id and `transactions::PreparedPart`
//!          1 'k' u32 number → a packed attempt id and the hash of the namespace that its part has locked
//!          1 'u' u32 number → a packed attempt id and `transactions::CommitRecord`
//!          1 'w'            → format, data row at which the sweep continues (absent: no sweep)
//!          1 'y'            → a packed `dkc_kv::standby::StandbyState` (absent: never paired)
//!          1 'm'            → the packed twins, see `links` (absent: no namespace has changed its layout)
//! session  2 u64 session    → see `sessions`
//! expiry   3 u64 expires_at_ms, then as the data row → nothing
//! data     4 u16 slot, u8 length, namespace, key
//!                           → format, u32 flags, u64 version, u64 expires_at_ms (0: never),
//!                             u64 modified_at_ms (with `dkc_kv::Recache` in its two highest bits), value
//!          of a collection or a paged string → its head; see `head`, also for the kinds 5 and 6
//! ```
//!
//! *Invariant:* every data row that expires has exactly one expiry row, and no expiry row is without its data
//! row.

use bytes::{Buf, Bytes, BytesMut};
use dkc_base::ids::Namespace;
use dkc_cluster::ring::{SlotId, slot_of};
use dkc_kv::borrowed::RecordRef;
use dkc_kv::codec::{BadBytes, PutFields, Reader};
use dkc_kv::events::KeyEvents;
use dkc_kv::{Capability, Key, Recache, Record, fingerprint};

use crate::{Changes, Rows};

/// The kind of the rows that describe the tablet itself, such as its clock and namespaces.
pub const KIND_SYSTEM: u8 = 1;
/// The kind of the rows that hold a session's replies.
pub const KIND_SESSION: u8 = 2;
/// The kind of the rows that index data rows by expiry time.
pub const KIND_EXPIRY: u8 = 3;
/// The kind of the rows that hold a key's value, or the head of its collection or paged string.
pub const KIND_DATA: u8 = 4;
/// The kind of the rows that hold a page or entry of a collection, or a page of a string.
pub const KIND_ELEMENT: u8 = 5;
/// The kind of the rows that mark a deleted collection whose element rows must still be removed.
pub const KIND_GARBAGE: u8 = 6;

/// The key of the row that holds the [`State`].
pub(crate) const STATE_ROW: &[u8] = &[KIND_SYSTEM, b's'];
/// The key of the row that `capability_row` builds.
pub(crate) const FEATURE_ROW: &[u8] = &[KIND_SYSTEM, b'f'];
/// The key of the row that records where the sweep for flushed records continues.
pub(crate) const SWEEP_ROW: &[u8] = &[KIND_SYSTEM, b'w'];
/// Present once the tablet stores collections as trees. Releases that cannot read trees refuse this row.
pub(crate) const CONVERSION_ROW: &[u8] = &[KIND_SYSTEM, b'v'];
/// Present once the cluster has had a standby or was one. Releases without standbys refuse this row.
pub(crate) const STANDBY_ROW: &[u8] = &[KIND_SYSTEM, b'y'];
/// Present once a namespace has had a twin.
pub(crate) const LINKS_ROW: &[u8] = &[KIND_SYSTEM, b'm'];
/// The key of the row that holds the tablet's slots. It exists only after a split.
pub(crate) const RANGE_ROW: &[u8] = &[KIND_SYSTEM, b'r'];
/// The key of the row that holds the progress of a recount after a split.
pub(crate) const RECOUNT_ROW: &[u8] = &[KIND_SYSTEM, b'c'];
/// The prefix of the rows that hold a [`NamespaceState`]. The namespace's name follows it.
pub const NAMESPACE_PREFIX: &[u8] = &[KIND_SYSTEM, b'n'];

/// The first byte of the value of a string's data row, a session row and most system rows.
pub const FORMAT: u8 = 1;
/// The first byte of a head row for a paged string, or for an old collection that has a row for each entry.
pub(crate) const FORMAT_HEAD: u8 = 2;
/// The first byte of a head row whose collection is a tree.
pub(crate) const FORMAT_TREE_HEAD: u8 = 3;
/// The size of a head's fixed fields, which follow the record header.
pub const HEAD_BYTES: usize = 1 + 8 + 8 + 8 + 8;
/// The offset of `Head::bytes` in the value of a head row.
pub(crate) const HEAD_BYTES_AT: usize = 29 + 1 + 8 + 8;
/// Offset of `auxiliary_bytes` in the head row of a tree.
const AUXILIARY_BYTES_OFFSET: usize = RECORD_HEADER_BYTES + HEAD_BYTES;
pub(super) const RECORD_HEADER_BYTES: usize = 1 + 4 + 8 + 8 + 8;
/// The size of the kind and slot, which precede the namespace in a data row's key.
pub(crate) const DATA_HEADER_BYTES: usize = 1 + 2;
const EXPIRY_HEADER_BYTES: usize = 1 + 8;
const NAMESPACE_MIN_BYTES: usize = 1 + 4 * 8;

/// The approximate size of a record without its key and value. Quotas count it for each key.
pub const ROW_OVERHEAD_BYTES: u64 = 48;

/// Returns the row that records that the tablet has used a capability, or `None` for those before
/// `Capability::Scripts`. The row travels with Raft snapshots, so that a release can detect state that it
/// does not support. Capabilities after `Capability::Settings` have the same value, and a further row.
pub(crate) fn capability_row(capability: Capability) -> Option<(Vec<u8>, Option<Bytes>)> {
    let value: &[u8] = if capability == Capability::Scripts { &[] } else { &[1] };
    (capability >= Capability::Scripts).then(|| (FEATURE_ROW.to_vec(), Some(Bytes::from_static(value))))
}

/// Returns the marker rows (see [`Capability::marker`]) of the capabilities after `after`, up to and
/// including `last`.
pub(crate) fn marker_rows(
    after: Capability,
    last: Capability,
) -> impl Iterator<Item = (Vec<u8>, Option<Bytes>)> {
    let newer = Capability::ALL.iter().filter(move |it| after < **it && **it <= last);
    newer.filter_map(|it| Some((vec![KIND_SYSTEM, it.marker()?], Some(Bytes::new()))))
}

/// Returns the capability whose marker row has this key.
pub(crate) fn capability_of_marker(row: &[u8]) -> Option<Capability> {
    Capability::ALL.iter().copied().find(|it| it.marker().is_some_and(|letter| row == [KIND_SYSTEM, letter]))
}

/// Returns the row that records where the conversion to trees continues. `None` means that it is done.
pub(crate) fn conversion_row(from: Option<&[u8]>) -> (Vec<u8>, Option<Bytes>) {
    (CONVERSION_ROW.to_vec(), Some(encode_sweep(from.unwrap_or_default())))
}

/// Whether the value of a data row is the head of a collection or of a paged string.
pub fn is_head(value: &[u8]) -> bool {
    matches!(value.first(), Some(&(FORMAT_HEAD | FORMAT_TREE_HEAD)))
}

/// Reads the format byte, and fails unless it is [`FORMAT`].
pub fn check_format(reader: &mut Reader<'_>) -> Result<(), BadBytes> {
    if reader.u8()? == FORMAT { Ok(()) } else { Err(reader.bad("unknown format version")) }
}

/// Returns the row key of a record or head. Rows sort by slot, so a range of slots is a range of rows.
pub fn data_row(key: &Key) -> Vec<u8> {
    let mut row = Vec::with_capacity(data_prefix_bytes(&key.namespace) + key.bytes.len());
    put_data_row(slot_of(&key.namespace, &key.bytes), &key.namespace, &key.bytes, &mut row);
    row
}

/// Like [`data_row`], but reuses a buffer.
pub fn set_data_row(namespace: &Namespace, key: &[u8], row: &mut Vec<u8>) {
    row.clear();
    row.reserve(data_prefix_bytes(namespace) + key.len());
    put_data_row(slot_of(namespace, key), namespace, key, row);
}

/// Returns the size of a data row's key without the client's key.
pub(crate) fn data_prefix_bytes(namespace: &Namespace) -> usize {
    DATA_HEADER_BYTES + 1 + namespace.as_str().len()
}

#[inline]
pub(crate) fn put_data_row(slot: SlotId, namespace: &Namespace, key: &[u8], out: &mut Vec<u8>) {
    let (namespace, [high, low]) = (namespace.as_str().as_bytes(), slot.0.to_be_bytes());
    out.extend_from_slice(&[KIND_DATA, high, low, namespace.len() as u8]); // NAME_MAX_BYTES is 48
    out.extend_from_slice(namespace);
    out.extend_from_slice(key);
}

/// Returns the namespace and the key of a data row.
pub fn split_data_row(row: &[u8]) -> Result<(&str, &[u8]), BadBytes> {
    let bad = BadBytes { what: "data row", at: 0, rule: "kind, slot, namespace and key" };
    let (&length, rest) = row.get(DATA_HEADER_BYTES..).and_then(<[u8]>::split_first).ok_or(bad)?;
    let (namespace, key) = rest.split_at_checked(usize::from(length)).ok_or(bad)?;
    Ok((std::str::from_utf8(namespace).map_err(|_| bad)?, key))
}

/// Returns the key of a data row's expiry row. These rows sort by time, so the next to expire comes first.
pub(crate) fn expiry_row(expires_at_ms: u64, data_row: &[u8]) -> Vec<u8> {
    let mut row = Vec::with_capacity(EXPIRY_HEADER_BYTES + data_row.len());
    row.push(KIND_EXPIRY);
    row.extend_from_slice(&expires_at_ms.to_be_bytes());
    row.extend_from_slice(&data_row[1..]);
    row
}

/// Returns the time in an expiry row, and the data row to which it refers.
pub(crate) fn split_expiry_row(row: &[u8]) -> Result<(u64, Vec<u8>), BadBytes> {
    let bad = BadBytes { what: "expiry row", at: 0, rule: "kind, time and a data row's fields" };
    let (at, place) = row.get(1..).and_then(<[u8]>::split_first_chunk::<8>).ok_or(bad)?;
    Ok((u64::from_be_bytes(*at), [&[KIND_DATA], place].concat()))
}

/// The header before the value in a data row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecordHeader {
    /// The opaque flags that a memcached client stored with the record.
    pub flags: u32,
    /// The record's version. Versions only grow within a tablet.
    pub version: u64,
    /// The expiry time in milliseconds since the Unix epoch. `None` is stored as 0.
    pub expires_at_ms: Option<u64>,
    /// The time of the last write, according to the replicated clock.
    pub modified_at_ms: u64,
    /// The stale and winner flags of memcached's meta commands.
    pub recache: Recache,
}

impl RecordHeader {
    /// Copies the header fields of a record.
    pub fn of(record: &Record) -> RecordHeader {
        let Record { flags, version, expires_at_ms, modified_at_ms, recache, .. } = *record;
        RecordHeader { flags, version, expires_at_ms, modified_at_ms, recache }
    }

    /// Returns the header as a reader would decode it.
    pub(crate) fn as_stored(&self) -> RecordHeader {
        let (modified_at_ms, recache) = Recache::split(self.recache.with_time(self.modified_at_ms));
        RecordHeader {
            expires_at_ms: self.expires_at_ms.filter(|at| *at != 0),
            modified_at_ms,
            recache,
            ..*self
        }
    }

    /// Appends the header without the format byte, which the caller writes first.
    pub fn encode(&self, out: &mut BytesMut) {
        out.put_slice(&self.encoded()[1..]);
    }

    #[inline]
    fn encoded(&self) -> [u8; RECORD_HEADER_BYTES] {
        let mut out = [FORMAT; _];
        out[1..5].copy_from_slice(&self.flags.to_be_bytes());
        out[5..13].copy_from_slice(&self.version.to_be_bytes());
        out[13..21].copy_from_slice(&self.expires_at_ms.unwrap_or(0).to_be_bytes());
        out[21..].copy_from_slice(&self.recache.with_time(self.modified_at_ms).to_be_bytes());
        out
    }
}

/// Encodes a record. The value is passed in two pieces, so that a prepend copies it only once.
pub(crate) fn encode_record(header: &RecordHeader, [first, second]: [&[u8]; 2]) -> Bytes {
    let mut out = Vec::with_capacity(RECORD_HEADER_BYTES + first.len() + second.len());
    out.extend_from_slice(&header.encoded());
    out.extend_from_slice(first);
    out.extend_from_slice(second);
    out.into()
}

/// Decodes a record, whose value is a slice of `bytes`. For a head row, the value is the encoded head.
pub(crate) fn decode_record(bytes: &Bytes) -> Result<Record, BadBytes> {
    let mut reader = Reader::new(bytes, "record");
    if !matches!(reader.u8()?, FORMAT | FORMAT_HEAD | FORMAT_TREE_HEAD) {
        return Err(reader.bad("unknown format version"));
    }
    let (flags, version) = (reader.u32()?, reader.u64()?);
    let expires_at_ms = Some(reader.u64()?).filter(|&at| at != 0);
    let (modified_at_ms, recache) = Recache::split(reader.u64()?);
    Ok(Record { flags, version, expires_at_ms, modified_at_ms, recache, value: reader.rest() })
}

/// Decodes the record of a string that is stored in one row. Returns `None` for a head or an invalid row.
#[inline]
pub(crate) fn borrow_string(bytes: &[u8]) -> Option<RecordRef<'_>> {
    let mut value = bytes.strip_prefix(&[FORMAT])?;
    let (flags, version) = (value.try_get_u32().ok()?, value.try_get_u64().ok()?);
    let expires_at_ms = Some(value.try_get_u64().ok()?).filter(|&at| at != 0);
    let (modified_at_ms, recache) = Recache::split(value.try_get_u64().ok()?);
    Some(RecordRef { value, flags, version, expires_at_ms, modified_at_ms, recache })
}

/// Returns a record's version, expiry time and value length without reading the value. For a collection or a
/// paged string, the length is the size that counts against quotas.
pub(crate) fn peek_record(bytes: &[u8]) -> Result<(u64, Option<u64>, usize), BadBytes> {
    let bad = BadBytes { what: "record", at: 0, rule: "a known format and a whole header" };
    let number = |at: usize| {
        let digits = bytes.get(at..).and_then(<[u8]>::first_chunk::<8>);
        digits.map(|digits| u64::from_be_bytes(*digits)).ok_or(bad)
    };
    let value_bytes = match (bytes.first(), bytes.len().checked_sub(RECORD_HEADER_BYTES)) {
        (Some(&FORMAT), Some(length)) => length,
        (Some(&FORMAT_HEAD), Some(HEAD_BYTES)) => number(HEAD_BYTES_AT)? as usize,
        (Some(&FORMAT_TREE_HEAD), _) => {
            number(HEAD_BYTES_AT)?.saturating_add(number(AUXILIARY_BYTES_OFFSET)?) as usize
        }
        _ => return Err(bad),
    };
    let expires_at_ms = Some(number(13)?).filter(|&at| at != 0);
    Ok((number(5)?, expires_at_ms, value_bytes))
}

/// Returns the modification time of a record that [`peek_record`] has accepted.
pub(crate) fn peek_modified_ms(bytes: &[u8]) -> u64 {
    let time = bytes.get(..RECORD_HEADER_BYTES).and_then(<[u8]>::last_chunk);
    time.map_or(0, |time| Recache::split(u64::from_be_bytes(*time)).0)
}

/// The clock and counters of a tablet.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct State {
    /// The replicated clock (T1).
    pub clock_ms: u64,
    /// The clock by which idle sessions are forgotten. It follows `clock_ms`, but each batch moves it by a
    /// bounded step (see `sessions.rs`).
    pub session_clock_ms: u64,
    /// The most recently allocated version.
    pub version: u64,
    /// The highest epoch of any applied write. Writes with a lower epoch are refused (M5).
    pub epoch: u32,
}

impl State {
    /// Encodes [`FORMAT`] and then the fields in order.
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(29);
        out.put_u8(FORMAT);
        out.put_u64(self.clock_ms);
        out.put_u64(self.session_clock_ms);
        out.put_u64(self.version);
        out.put_u32(self.epoch);
        out.freeze()
    }

    /// Decodes the row's value. Fails if the format or the length is wrong.
    pub fn decode(bytes: &Bytes) -> Result<State, BadBytes> {
        let mut reader = Reader::new(bytes, "state row");
        check_format(&mut reader)?;
        let state = State {
            clock_ms: reader.u64()?,
            session_clock_ms: reader.u64()?,
            version: reader.u64()?,
            epoch: reader.u32()?,
        };
        reader.end()?;
        Ok(state)
    }
}

/// The counts and settings of one namespace in this tablet.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NamespaceState {
    /// The number of records that were not flushed. An expired record counts until a batch removes it.
    pub records: u64,
    /// The total size of these records' keys and values.
    pub bytes: u64,
    /// Records with this version or a smaller one are dead, though their rows may still be there.
    pub flushed_version: u64,
    /// The time of a pending delayed flush, or 0 if there is none.
    pub flush_at_ms: u64,
    /// The key events that the namespace publishes (Redis's `notify-keyspace-events`).
    pub events: KeyEvents,
    /// The number of keys that were evicted because of a quota.
    pub evicted: u64,
    /// Whether the current batch has changed the state, so that its row must be written.
    pub is_changed: bool,
}

impl NamespaceState {
    /// Returns the approximate size of the records, including their row overhead.
    pub(crate) fn size_bytes(&self) -> u64 {
        self.bytes + self.records * ROW_OVERHEAD_BYTES
    }

    /// Returns the key of a namespace's row: [`NAMESPACE_PREFIX`] followed by the name.
    pub fn row(namespace: &Namespace) -> Vec<u8> {
        [NAMESPACE_PREFIX, namespace.as_str().as_bytes()].concat()
    }

    /// Subtracts one record of this size. The counts saturate at 0, because they are estimates after a split.
    pub fn take(&mut self, bytes: u64) {
        self.records = self.records.saturating_sub(1);
        self.bytes = self.bytes.saturating_sub(bytes);
    }

    /// Returns the namespace that a row describes, or `None` if it is not a namespace row.
    pub fn namespace_of(row: &[u8]) -> Option<Result<Namespace, BadBytes>> {
        let name = row.strip_prefix(NAMESPACE_PREFIX)?;
        let bad = BadBytes { what: "namespace row", at: 2, rule: "not a namespace" };
        Some(Namespace::from_bytes(name).ok_or(bad))
    }

    /// Encodes [`FORMAT`] and then the fields in order. `events` and `evicted` are omitted while both are
    /// unused.
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(NAMESPACE_MIN_BYTES);
        out.put_u8(FORMAT);
        out.put_u64(self.records);
        out.put_u64(self.bytes);
        out.put_u64(self.flushed_version);
        out.put_u64(self.flush_at_ms);
        if self.events != KeyEvents::default() || self.evicted > 0 {
            self.events.encode(&mut out);
            out.put_u64(self.evicted);
        }
        out.freeze()
    }

    /// Decodes the row's value. Fails if the format or the length is wrong.
    pub fn decode(bytes: &Bytes) -> Result<NamespaceState, BadBytes> {
        let mut reader = Reader::new(bytes, "namespace row");
        check_format(&mut reader)?;
        let mut state = NamespaceState {
            records: reader.u64()?,
            bytes: reader.u64()?,
            flushed_version: reader.u64()?,
            flush_at_ms: reader.u64()?,
            ..NamespaceState::default()
        };
        if bytes.len() > NAMESPACE_MIN_BYTES {
            (state.events, state.evicted) = (KeyEvents::decode(&mut reader)?, reader.u64()?);
        }
        reader.end()?;
        Ok(state)
    }
}

/// Visits the rows of `scan` as they are after `changes`, until `visit` returns false. The changes are in key
/// order and within the range of the scan.
pub(crate) fn scan_merged<'c, E>(
    changes: impl Iterator<Item = (&'c [u8], Option<&'c [u8]>)>,
    scan: impl FnOnce(&mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(), E>,
    mut visit: impl FnMut(&[u8], &[u8]) -> bool,
) -> Result<(), E> {
    let (mut changes, mut continues) = (changes.peekable(), true);
    scan(&mut |row, stored| {
        while continues && let Some((changed, new)) = changes.next_if(|(changed, _)| *changed < row) {
            continues = new.is_none_or(|new| visit(changed, new));
        }
        let value = changes.next_if(|(changed, _)| *changed == row).map_or(Some(stored), |(_, new)| new);
        continues = continues && value.is_none_or(|value| visit(row, value));
        continues
    })?;
    while continues && let Some((changed, new)) = changes.next() {
        continues = new.is_none_or(|new| visit(changed, new));
    }
    Ok(())
}

/// Visits the rows in `from..to`, until `visit` returns false or an error. The error is returned.
pub(crate) fn try_scan_range<R: Rows>(
    rows: &R,
    from: &[u8],
    to: &[u8],
    mut visit: impl FnMut(&[u8], &[u8]) -> Result<bool, BadBytes>,
) -> Result<(), R::Error> {
    let mut result = Ok(true);
    rows.scan_range(from, to, &mut |row, value| {
        result = visit(row, value);
        matches!(result, Ok(true))
    })?;
    result.map(drop).map_err(R::Error::from)
}

/// Returns the smallest key that is greater than all rows with this prefix. If every byte of the prefix is
/// 0xFF, it returns the key 0xFF, which is enough because no row of a tablet has that kind.
pub fn prefix_end(prefix: &[u8]) -> Vec<u8> {
    match prefix.iter().rposition(|byte| *byte < u8::MAX) {
        Some(last) => [&prefix[..last], &[prefix[last] + 1]].concat(),
        None => vec![u8::MAX],
    }
}

/// Returns a hash of the keys and values of all tablet rows. The storage's own rows are left out.
pub fn state_hash<R: Rows>(rows: &R) -> Result<u64, R::Error> {
    let mut hash = xxhash_rust::xxh3::Xxh3::new();
    rows.scan(&[KIND_SYSTEM], &mut |row, value| {
        if row.first().is_none_or(|kind| *kind > KIND_GARBAGE) {
            return false;
        }
        hash.update(&(row.len() as u64).to_be_bytes());
        hash.update(row);
        hash.update(&(value.len() as u64).to_be_bytes());
        hash.update(value);
        true
    })?;
    Ok(hash.digest())
}

/// An in-memory store for tests and tools.
impl Rows for std::collections::BTreeMap<Vec<u8>, Bytes> {
    type Error = BadBytes;

    fn get(&self, row: &[u8]) -> Result<Option<Bytes>, BadBytes> {
        Ok(std::collections::BTreeMap::get(self, row).cloned())
    }

    fn scan(&self, from: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(), BadBytes> {
        for (row, value) in self.range(from.to_vec()..) {
            if !visit(row, value) {
                break;
            }
        }
        Ok(())
    }
}

/// Writes changes into a map of rows.
pub fn write_changes(rows: &mut std::collections::BTreeMap<Vec<u8>, Bytes>, changes: Changes) {
    for (row, value) in changes {
        match value {
            Some(value) => rows.insert(row, value),
            None => rows.remove(&row),
        };
    }
}

/// Returns the fingerprints of all keys whose data rows these changes write or remove.
pub fn changed_keys(changes: &Changes) -> impl Iterator<Item = u64> {
    changed_names(changes).map(|(namespace, key)| fingerprint(namespace, key))
}

/// Returns the namespace and the name of each key that these changes write or remove.
pub fn changed_names(changes: &Changes) -> impl Iterator<Item = (&str, &[u8])> {
    let records = changes.range(vec![KIND_DATA]..vec![KIND_DATA + 1]);
    records.map(|(row, _)| split_data_row(row).expect("made by data_row"))
}

/// Encodes the data row at which the sweep for flushed records, or the conversion to trees, continues.
pub(crate) fn encode_sweep(from: &[u8]) -> Bytes {
    let mut out = BytesMut::with_capacity(1 + from.len());
    out.put_u8(FORMAT);
    out.put_slice(from);
    out.freeze()
}

/// Decodes the value that [`encode_sweep`] produces.
pub(crate) fn decode_sweep(bytes: &Bytes) -> Result<Vec<u8>, BadBytes> {
    let mut reader = Reader::new(bytes, "sweep row");
    check_format(&mut reader)?;
    Ok(reader.rest().to_vec())
}
