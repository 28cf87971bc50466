//! Encodes batches for log entries, and outcomes for session rows.
//!
//! ```text
//! batch    u8 format | u64 now_ms | u32 epoch | u32 items | item…
//! format   2, or 4 or 5 if it starts a `StorageLevel`, or 6 if it sets the clock back,
//!          or the state format (from 12) of a capability that it starts
//! item     u8 marks: 1 = retry, 2 = has a session
//!          | with a session: u64 session, u64 sequence, u64 answered_below | write
//! outcome  u8 0 = unknown, 1 = reply | reply, 2 = not here, 3 = no session
//! ```
//!
//! The last item may carry the leader's `value_max_bytes`, so that all replicas refuse the same writes
//! regardless of their own configuration (R1). That item is a conditional delete whose version is
//! `LIMIT_MARK` plus the limit. No record ever has such a version, so the item cannot be mistaken for a real
//! delete. The item's retry flag means that the entry has a budget ([`EntryTerms`]).
//!
//! *Invariant:* as in [`dkc_kv::codec`], decoding is bounds-checked, copies no keys or values, and makes no
//! large allocation for a false length.

use bytes::{Bytes, BytesMut};
use dkc_kv::codec::{BadBytes, PutFields, Reader};
use dkc_kv::{Capability, Key, Write, codec};

use crate::{Batch, Item, Outcome};

/// The maximum size of a log entry, unless a single write is larger. It keeps a follower's append short.
pub const BATCH_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Upper bound of an item's size in an entry besides its key and value.
pub const ITEM_REST_MAX_BYTES: usize = 192;

const FORMAT: u8 = 2;
const FORMAT_SETTING_CLOCK_BACK: u8 = 6;
const LIMIT_MARK: u64 = 1 << 63;
const LIMIT_KEY: &[u8] = b"\0limit";
const MARK_RETRY: u8 = 1;
const MARK_SESSION: u8 = 2;
/// The size of the smallest item: its marks, a write's tag and an empty key.
const ITEM_MIN_BYTES: usize = 4;
/// The typical size of an item without its key and value, used to reserve capacity.
const ITEM_TYPICAL_BYTES: usize = 64;

/// A way of storing data that an entry of an old log starts. Each includes the earlier ones.
///
/// The number is the format byte of that entry. Format 3 is taken by the entry that splits a tablet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StorageLevel {
    /// Collections are trees (state format 7).
    Trees = 4,
    /// Large strings are divided into pages when a part of them is changed (state format 8).
    PagedStrings = 5,
}

impl StorageLevel {
    /// Returns the newest level that meets a condition.
    pub fn newest(is_met: impl Fn(StorageLevel) -> bool) -> Option<StorageLevel> {
        [StorageLevel::PagedStrings, StorageLevel::Trees].into_iter().find(|level| is_met(*level))
    }

    /// Returns the capability that a release must support to read the level.
    pub fn capability(self) -> Capability {
        match self {
            StorageLevel::Trees => Capability::Trees,
            StorageLevel::PagedStrings => Capability::PagedStrings,
        }
    }
}

/// The leader's settings that an entry carries, so that all replicas apply it alike (R1).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EntryTerms {
    /// The maximum size of a value that the entry's writes may produce.
    pub value_max_bytes: usize,
    /// Whether a command that needs too much memory is rolled back. Only old entries lack a budget.
    pub has_budget: bool,
    /// The tablet uses this level from this entry on. Only old entries start one.
    pub starts: Option<StorageLevel>,
}

impl Batch {
    /// Encodes the batch as a log entry without the leader's settings (`EntryTerms`).
    pub fn encode(&self) -> Bytes {
        self.encode_as(FORMAT, &[])
    }

    fn encode_as(&self, format: u8, encoded: &[Option<Bytes>]) -> Bytes {
        let items =
            self.items.iter().zip(encoded.iter().map(Option::as_deref).chain(std::iter::repeat(None)));
        let items_bytes = items.clone().map(|(item, encoded)| {
            ITEM_TYPICAL_BYTES + encoded.map_or_else(|| item.write.payload_bytes(), <[u8]>::len)
        });
        let mut out = BytesMut::with_capacity(17 + items_bytes.sum::<usize>());
        out.put_u8(format);
        out.put_u64(self.now_ms);
        out.put_u32(self.epoch);
        out.put_u32(self.items.len() as u32);
        for (item, encoded) in items {
            encode_item(item, encoded, &mut out);
        }
        out.freeze()
    }

    /// Decodes a log entry and discards the leader's settings (`EntryTerms`). Keys and values are slices of
    /// `bytes`.
    pub fn decode(bytes: &Bytes) -> Result<Batch, BadBytes> {
        Ok(Batch::decode_with_limit(bytes)?.0)
    }

    /// Encodes the batch with a limit on the size of values, but without a budget or a new level.
    #[cfg(test)]
    pub(crate) fn encode_with_limit(self, value_max_bytes: usize) -> Bytes {
        self.encode_with_terms(EntryTerms { value_max_bytes, has_budget: false, starts: None })
    }

    /// Encodes the batch together with the leader's settings, with which every replica must apply it. An
    /// empty batch carries only the level that it starts.
    pub fn encode_with_terms(mut self, terms: EntryTerms) -> Bytes {
        self.to_entry(terms, &[])
    }

    /// Like [`Batch::encode_with_terms`], but leaves the batch as it was. `encoded` may have the bytes of the
    /// first items' writes, which are then only copied.
    pub fn to_entry(&mut self, terms: EntryTerms, encoded: &[Option<Bytes>]) -> Bytes {
        let EntryTerms { value_max_bytes, has_budget, starts } = terms;
        // The terms travel as an extra item. An empty batch must stay empty, because that is the signal for
        // background work.
        if !self.items.is_empty() {
            let key = Key { namespace: Default::default(), bytes: Bytes::from_static(LIMIT_KEY) };
            let write = Write::Delete { key, version: Some(LIMIT_MARK | value_max_bytes as u64) };
            self.items.push(Item { session: 0, sequence: 0, answered_below: 0, is_retry: has_budget, write });
        }
        let entry = self.encode_as(starts.map_or(FORMAT, |level| level as u8), encoded);
        self.items.pop();
        entry
    }

    /// Returns the level that an encoded entry starts. This is the only term that an empty batch can carry.
    pub fn starts(bytes: &[u8]) -> Option<StorageLevel> {
        StorageLevel::newest(|level| bytes.first() == Some(&(level as u8)))
    }

    /// Encodes the empty batch that starts [`Capability::BASELINE`].
    pub fn encode_start(now_ms: u64) -> Bytes {
        Batch { now_ms, ..Batch::default() }.encode_as(Capability::BASELINE.state_format() as u8, &[])
    }

    /// Encodes an empty batch, after which the tablet [sets its clock back](crate::Tablet::set_clock_back).
    pub fn encode_setting_clock_back(now_ms: u64) -> Bytes {
        Batch { now_ms, ..Batch::default() }.encode_as(FORMAT_SETTING_CLOCK_BACK, &[])
    }

    /// Returns whether an encoded entry sets the clock back.
    pub fn sets_clock_back(bytes: &[u8]) -> bool {
        bytes.first() == Some(&FORMAT_SETTING_CLOCK_BACK)
    }

    /// Returns the capability that an encoded entry starts.
    pub fn starts_capability(bytes: &[u8]) -> Option<Capability> {
        if Batch::sets_clock_back(bytes) {
            return Some(Capability::ConditionalDeletes);
        }
        let format = u32::from(*bytes.first()?);
        Capability::ALL
            .iter()
            .copied()
            .find(|it| *it > Capability::Transactions && it.state_format() == format)
    }

    /// Decodes a log entry and its limit on the size of values, if it has one.
    pub(crate) fn decode_with_limit(bytes: &Bytes) -> Result<(Batch, Option<usize>), BadBytes> {
        let (batch, terms) = Batch::decode_with_terms(bytes)?;
        Ok((batch, terms.map(|terms| terms.value_max_bytes)))
    }

    /// Decodes a log entry and the leader's settings in it, if it has any.
    pub fn decode_with_terms(bytes: &Bytes) -> Result<(Batch, Option<EntryTerms>), BadBytes> {
        let mut reader = Reader::new(bytes, "batch");
        if reader.u8()? != FORMAT
            && Batch::starts(bytes).is_none()
            && Batch::starts_capability(bytes).is_none()
        {
            return Err(reader.bad("unknown format version"));
        }
        let (now_ms, epoch) = (reader.u64()?, reader.u32()?);
        let count = reader.count(ITEM_MIN_BYTES)?;
        let mut items = Vec::with_capacity(count.min(bytes.len() / ITEM_TYPICAL_BYTES));
        for _ in 0..count {
            items.push(decode_item(&mut reader)?);
        }
        reader.end()?;
        let limit = match items.as_slice() {
            [_, .., Item { session: 0, write: Write::Delete { key, version: Some(version) }, .. }]
                if key.bytes == LIMIT_KEY =>
            {
                version.checked_sub(LIMIT_MARK)
            }
            _ => None,
        };
        let terms = limit.zip(items.pop_if(|_| limit.is_some())).map(|(limit, item)| EntryTerms {
            value_max_bytes: limit as usize,
            has_budget: item.is_retry,
            starts: Batch::starts(bytes),
        });
        Ok((Batch { now_ms, epoch, items }, terms))
    }
}

fn encode_item(item: &Item, encoded_write: Option<&[u8]>, out: &mut BytesMut) {
    let mut marks = 0;
    if item.is_retry {
        marks |= MARK_RETRY;
    }
    if item.session != 0 {
        marks |= MARK_SESSION;
    }
    out.put_u8(marks);
    if item.session != 0 {
        out.put_u64(item.session);
        out.put_u64(item.sequence);
        out.put_u64(item.answered_below);
    }
    match encoded_write {
        Some(bytes) => out.put_slice(bytes),
        None => codec::encode_write(&item.write, out),
    }
}

fn decode_item(reader: &mut Reader<'_>) -> Result<Item, BadBytes> {
    let marks = reader.u8()?;
    if marks & !(MARK_RETRY | MARK_SESSION) != 0 {
        return Err(reader.bad("unknown flags of an item"));
    }
    let (session, sequence, answered_below) =
        if marks & MARK_SESSION != 0 { (reader.u64()?, reader.u64()?, reader.u64()?) } else { (0, 0, 0) };
    if marks & MARK_SESSION != 0 && session == 0 {
        return Err(reader.bad("session id 0 is invalid"));
    }
    let is_retry = marks & MARK_RETRY != 0;
    Ok(Item { session, sequence, answered_below, is_retry, write: reader.write()? })
}

/// Appends an outcome to `out`.
pub(crate) fn encode_outcome(outcome: &Outcome, out: &mut BytesMut) {
    match outcome {
        Outcome::Unknown => out.put_u8(0),
        Outcome::Reply(reply) => {
            out.put_u8(1);
            codec::encode_reply(reply, out);
        }
        // No session keeps this outcome, because the write was not admitted.
        Outcome::NotHere | Outcome::NotPrimary(_) => out.put_u8(2),
        Outcome::NoSession => out.put_u8(3),
    }
}

/// Decodes the next outcome from the reader.
pub(crate) fn decode_outcome(reader: &mut Reader<'_>) -> Result<Outcome, BadBytes> {
    decode_outcome_after(reader.u8()?, reader)
}

/// Decodes the rest of an outcome whose first byte has been read.
pub(crate) fn decode_outcome_after(tag: u8, reader: &mut Reader<'_>) -> Result<Outcome, BadBytes> {
    match tag {
        0 => Ok(Outcome::Unknown),
        1 => Ok(Outcome::Reply(reader.reply()?)),
        2 => Ok(Outcome::NotHere),
        3 => Ok(Outcome::NoSession),
        _ => Err(reader.bad("no such outcome")),
    }
}

#[cfg(test)]
mod tests {
    use dkc_base::ids::Namespace;
    use dkc_kv::{Expiry, Key, Reply, StoreMode, Write};

    use super::*;

    fn key() -> Key {
        Key { namespace: Namespace::default(), bytes: Bytes::from_static(b"k") }
    }

    fn two_items() -> Batch {
        let value = Bytes::from_static(b"vv");
        let store = Write::Store { key: key(), mode: StoreMode::Set, flags: 5, expiry: Expiry::Never, value };
        let delete = Write::Delete { key: key(), version: None };
        let first = Item { session: 7, sequence: 3, answered_below: 2, is_retry: true, write: store };
        let second = Item { session: 0, sequence: 0, answered_below: 0, is_retry: false, write: delete };
        Batch { now_ms: 1000, epoch: 4, items: vec![first, second] }
    }

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().map(|b| format!("{b:02x}")).collect()
    }

    #[test]
    fn a_batch_has_its_golden_bytes() {
        let want = "02 00000000000003e8 00000004 00000002 \
            03 0000000000000007 0000000000000003 0000000000000002 \
            10 07 64656661756c74 00000001 6b 01 00000005 00 00000002 7676 \
            00 11 07 64656661756c74 00000001 6b 00";
        let bytes = two_items().encode();
        assert_eq!(hex(&bytes), want.replace(' ', ""));
        assert_eq!(Batch::decode(&bytes), Ok(two_items()));
        for length in 0..bytes.len() {
            assert!(Batch::decode(&bytes.slice(..length)).is_err(), "cut at {length} was accepted");
        }
    }

    #[test]
    fn the_budget_flag_changes_one_bit_of_the_encoded_batch() {
        let encoded = [false, true].map(|has_budget| {
            let terms = EntryTerms { value_max_bytes: 1024, has_budget, starts: None };
            let bytes = two_items().encode_with_terms(terms);
            assert_eq!(Batch::decode_with_terms(&bytes), Ok((two_items(), Some(terms))));
            bytes
        });
        let differences = encoded[0].iter().zip(&encoded[1]).map(|(one, other)| one ^ other);
        assert_eq!(differences.filter(|bits| *bits != 0).collect::<Vec<_>>(), [MARK_RETRY]);
        assert_eq!(encoded[0], two_items().encode_with_limit(1024));
    }

    #[test]
    fn an_empty_batch_is_seventeen_bytes() {
        let batch = Batch { now_ms: 1, epoch: 0, items: vec![] };
        assert_eq!(hex(&batch.encode()), "0200000000000000010000000000000000");
        assert_eq!(Batch::decode(&batch.encode()), Ok(batch));
    }

    #[test]
    fn a_malformed_batch_is_refused_with_the_reason() {
        let check = |bytes: &[u8], want: &str| {
            let error = Batch::decode(&Bytes::copy_from_slice(bytes)).unwrap_err();
            assert_eq!(error.to_string(), want);
        };
        check(b"", "bad bytes in batch at byte 0: ends too early");
        check(b"\x01", "bad bytes in batch at byte 1: unknown format version");
        let head = b"\x02\0\0\0\0\0\0\0\x01\0\0\0\0";
        check(
            &[&head[..], b"\xff\xff\xff\xff"].concat(),
            "bad bytes in batch at byte 17: the count exceeds the input",
        );
        check(
            &[&head[..], b"\0\0\0\x01\x04\0\0\0"].concat(),
            "bad bytes in batch at byte 18: unknown flags of an item",
        );
        check(
            &[&head[..], b"\0\0\0\x01\x02", &[0; 24], b"\x11"].concat(),
            "bad bytes in batch at byte 42: session id 0 is invalid",
        );
        check(&[&head[..], b"\0\0\0\0x"].concat(), "bad bytes in batch at byte 17: nothing may follow");
    }

    #[test]
    fn outcomes_round_trip() {
        for (outcome, want) in [
            (Outcome::Unknown, "00"),
            (Outcome::Reply(Reply::Done), "010b"),
            (Outcome::NotHere, "02"),
            (Outcome::NoSession, "03"),
        ] {
            let mut out = BytesMut::new();
            encode_outcome(&outcome, &mut out);
            assert_eq!(hex(&out), want);
            assert_eq!(decode_outcome(&mut Reader::new(&out.freeze(), "outcome")), Ok(outcome));
        }
    }

    proptest::proptest! {
        #[test]
        fn no_bytes_make_decoding_panic(tail: Vec<u8>, count in 0u32..9) {
            let head = [&b"\x02\0\0\0\0\0\0\0\x01\0\0\0\0"[..], &count.to_be_bytes(), &tail].concat();
            let _ = Batch::decode(&Bytes::from(head));
            let _ = Batch::decode(&Bytes::from(tail));
        }
    }
}
