//! Encodes the position of a `SCAN` as the single number that clients expect. The number consists of the slot
//! in which the scan continues and the hash of the last key returned.

use bytes::Bytes;
use dkc_cluster::ring::{SLOTS, SlotId};
use xxhash_rust::xxh3::xxh3_64;

/// The number of low bits of a cursor that hold the hash.
const HASH_BITS: u32 = 48;

/// The position at which a `SCAN` continues.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Cursor {
    /// The slot, from 0 to `SLOTS`. `SLOTS` marks the end of the scan.
    pub slot: u32,
    /// The hash of the last key returned, or 0 to start at the beginning of the slot.
    pub hash: u64,
}

impl Cursor {
    /// Decodes the number that a client sent. Every number is a valid position.
    pub fn of(number: u64) -> Cursor {
        match number {
            0 => Cursor { slot: 0, hash: 0 },
            number => {
                let slot = (number >> HASH_BITS).saturating_sub(1).min(u64::from(SLOTS)) as u32;
                Cursor { slot, hash: number & ((1 << HASH_BITS) - 1) }
            }
        }
    }

    /// Returns the cursor that continues after this key.
    pub fn behind(slot: SlotId, key: &[u8]) -> Cursor {
        Cursor { slot: u32::from(slot.0), hash: hash(key) }
    }

    /// Returns whether this key is the last key returned, judging by its slot and hash.
    pub fn is_of(self, slot: SlotId, key: &[u8]) -> bool {
        u32::from(slot.0) == self.slot && hash(key) == self.hash
    }

    /// Encodes the cursor for the client. The result is never 0, because 0 means that the scan is complete.
    pub fn number(self) -> u64 {
        (u64::from(self.slot) + 1) << HASH_BITS | self.hash
    }
}

/// Returns the hash of a key, which is never 0.
fn hash(key: &[u8]) -> u64 {
    (xxh3_64(key) >> (u64::BITS - HASH_BITS)) | 1
}

impl Cursor {
    /// Returns the cursor for a tablet's scan that starts at the beginning of this slot.
    pub fn row(self) -> Bytes {
        match self.slot {
            0 => Bytes::new(),
            slot => Bytes::copy_from_slice(&(slot.min(SLOTS - 1) as u16).to_be_bytes()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_is_a_number_that_any_client_can_hold() {
        for cursor in [Cursor { slot: 0, hash: 0 }, Cursor::behind(SlotId(16383), b"key")] {
            assert_eq!(Cursor::of(cursor.number()), cursor);
            assert!(cursor.number() <= i64::MAX as u64 && cursor.number() > 0);
        }
        assert_eq!(Cursor::of(0), Cursor { slot: 0, hash: 0 });
        assert_eq!(Cursor::of(u64::MAX).slot, SLOTS);
    }
}
