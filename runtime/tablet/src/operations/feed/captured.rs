//! Stores the captured changes of one log entry in a single allocation.
//!
//! The rows are copied. Sharing them with the storage engine would cost an allocation for each row, and would
//! keep the engine's memory from being reused for as long as the feed's buffer has the entry.

use bytes::{Buf as _, Bytes};
use dkc_kv::change::Change;
use dkc_kv::codec::pack;

/// The byte with which each change starts. One or two parts follow, each with its length in four bytes.
const PACKED: u8 = 0;
const REMOVED_ROW: u8 = 1;
const ROW_AND_VALUE: u8 = 2;

/// The approximate memory of one decoded change apart from its bytes.
const OVERHEAD_BYTES: usize = 64;

/// One change in the form in which a replica keeps it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Captured {
    /// A data row that holds a whole key, or its removal. It makes earlier changes of that key unnecessary.
    Row(Bytes, Option<Bytes>),
    /// Any other change, packed.
    Packed(Bytes),
}

impl Captured {
    /// Returns the approximate memory that the change takes once it is decoded.
    pub fn size_bytes(&self) -> usize {
        OVERHEAD_BYTES
            + match self {
                Captured::Row(row, value) => row.len() + value.as_ref().map_or(0, Bytes::len),
                Captured::Packed(packed) => packed.len(),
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

    /// Returns the changes in order.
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
                REMOVED_ROW => Captured::Row(part(), None),
                _ => Captured::Row(part(), Some(part())),
            })
        })
    }
}
