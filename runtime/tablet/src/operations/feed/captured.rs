//! Stores the captured changes of one log entry in a single allocation.
//!
//! The rows are copied. Sharing them with the storage engine would cost an allocation for each row, and would
//! keep the engine's memory from being reused for as long as the feed's buffer has the entry.
//!
//! An entry has a *full form*, a *compact form* or both ([`ChangeForm`]). The full form is a list of changes
//! that every replica numbers alike. The compact form counts as a single change, so no page ends inside it.
//!
//! *Invariant:* a cursor inside an entry always refers to the full form. A consumer can therefore continue at
//! any replica, whichever release it runs and whichever forms it has.

use bytes::{Buf as _, Bytes};
use dkc_kv::change::{Change, ChangeForm};
use dkc_kv::codec::pack;

/// The byte with which each change starts. One or two parts follow, each with its length in four bytes.
const PACKED: u8 = 0;
const REMOVED_ROW: u8 = 1;
const ROW_AND_VALUE: u8 = 2;
/// The compact form, which precedes the full form.
const COMPACT: u8 = 3;

/// The approximate memory of one decoded change apart from its bytes.
const OVERHEAD_BYTES: usize = 64;

/// One change in the form in which a replica keeps it. A stopping server saves it to a file, which encodes
/// the variants by position.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Captured {
    /// A data row that holds a whole key, or its removal. It makes earlier changes of that key unnecessary.
    Row(Bytes, Option<Bytes>),
    /// Any other change, packed.
    Packed(Bytes),
    /// All changes of an entry in the compact form, as a packed list.
    Compact(Bytes),
}

impl Captured {
    /// Returns the approximate memory that the change takes once it is decoded.
    pub fn size_bytes(&self) -> usize {
        OVERHEAD_BYTES
            + match self {
                Captured::Row(row, value) => row.len() + value.as_ref().map_or(0, Bytes::len),
                Captured::Packed(packed) | Captured::Compact(packed) => packed.len(),
            }
    }
}

/// Collects the changes of one entry.
#[derive(Debug, Default)]
pub struct CapturedWriter(Vec<u8>);

impl CapturedWriter {
    /// Adds a data row that holds a whole key. A `value` of `None` means that the row was removed.
    pub fn push_row(&mut self, row: &[u8], value: Option<&[u8]>) {
        match value {
            Some(value) => self.push(ROW_AND_VALUE, &[row, value]),
            None => self.push(REMOVED_ROW, &[row]),
        }
    }

    /// Adds any other change.
    pub fn push_change(&mut self, change: &Change) {
        self.push(PACKED, &[&pack(change)]);
    }

    /// Adds the compact form of the entry. It must come first.
    pub fn push_compact(&mut self, changes: &[Change]) {
        self.push(COMPACT, &[&pack(&changes)]);
    }

    /// Adds changes of the full form.
    pub(super) fn append(&mut self, changes: &CapturedChanges) {
        self.0.extend_from_slice(&changes.0);
    }

    fn push(&mut self, tag: u8, parts: &[&[u8]]) {
        self.0.reserve(1 + parts.iter().map(|part| size_of::<u32>() + part.len()).sum::<usize>());
        self.0.push(tag);
        for part in parts {
            let length = u32::try_from(part.len()).expect("the largest value is far below 4 GiB");
            self.0.extend_from_slice(&length.to_le_bytes());
            self.0.extend_from_slice(part);
        }
    }

    /// Returns the changes, without any spare capacity.
    pub fn finish(self) -> CapturedChanges {
        CapturedChanges(self.0.into_boxed_slice().into())
    }
}

/// The changes of one entry. A clone shares their memory.
#[derive(Debug, Clone, Default)]
pub struct CapturedChanges(Bytes);

impl CapturedChanges {
    /// Returns the memory that the changes take, which is 0 if there are none.
    pub fn size_bytes(&self) -> usize {
        self.0.len()
    }

    /// Returns only the form that suits a consumer best. If the consumer continues inside the entry, that is
    /// the full form, and the result is `None` if the entry lacks it.
    pub fn best_form_for(&self, form: ChangeForm, is_continued: bool) -> Option<CapturedChanges> {
        let Some(&[COMPACT, a, b, c, d]) = self.0.first_chunk::<5>() else { return Some(self.clone()) };
        let mut compact = self.0.clone();
        let full = compact.split_off(1 + size_of::<u32>() + u32::from_le_bytes([a, b, c, d]) as usize);
        if !full.is_empty() && (is_continued || form != ChangeForm::Compact) {
            return Some(CapturedChanges(full));
        }
        (!is_continued).then_some(CapturedChanges(compact))
    }

    /// Returns the changes in order. If the entry may have two forms, choose one with `best_form_for` first.
    pub fn iter(&self) -> impl Iterator<Item = Captured> + use<> {
        let mut rest = self.0.clone();
        std::iter::from_fn(move || {
            let tag = rest.try_get_u8().ok()?;
            let mut part = || {
                let length = rest.get_u32_le();
                rest.split_to(length as usize)
            };
            Some(match tag {
                PACKED => Captured::Packed(part()),
                COMPACT => Captured::Compact(part()),
                REMOVED_ROW => Captured::Row(part(), None),
                _ => Captured::Row(part(), Some(part())),
            })
        })
    }
}
