//! Encodes the position of a `SCAN` as the single number that clients expect. The number consists of the slot
//! in which the scan continues and the hash of the last key returned:
//!
//! ```text
//! 14 bits slot | 38 bits hash, or 1 at the start of the slot | 1 bit that is 0
//! ```
//!
//! *Invariant:* the number is below 2^53, because clients such as node-redis 4 hold it in a double.

use bytes::Bytes;
use dkc_cluster::ring::{SLOTS, SlotId};
use xxhash_rust::xxh3::xxh3_64;

const HASH_BITS: u32 = 38;
/// The value of the hash's bits at the start of a slot. No key has this hash.
const SLOT_START: u64 = 1;
/// The number of further hash bits in the cursors of a one-slot namespace.
const ONE_SLOT_EXTRA_BITS: u32 = 10;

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
        let (slot, hash) = (number >> (HASH_BITS + 1), (number >> 1) % (1 << HASH_BITS));
        Cursor { slot: slot.min(u64::from(SLOTS)) as u32, hash: if hash == SLOT_START { 0 } else { hash } }
    }

    /// Returns the cursor that continues after this key.
    pub fn behind(slot: SlotId, key: &[u8]) -> Cursor {
        Cursor { slot: u32::from(slot.0), hash: hash(key) }
    }

    /// Like [`Cursor::behind`], for a one-slot namespace. The caller knows that slot, so `slot` holds more
    /// bits of the hash instead. They tell the keys of a very large slot apart.
    pub fn behind_in_one_slot(key: &[u8]) -> Cursor {
        Cursor { slot: (xxh3_64(key) % (1 << ONE_SLOT_EXTRA_BITS)) as u32, hash: hash(key) }
    }

    /// Returns whether this key is the last key returned, judging by its slot and hash.
    pub fn is_of(self, slot: SlotId, key: &[u8]) -> bool {
        self == Cursor::behind(slot, key)
    }

    /// Encodes the cursor for the client. The result is never 0, because 0 means that the scan is complete.
    pub fn number(self) -> u64 {
        (u64::from(self.slot) << HASH_BITS | self.hash.max(SLOT_START)) << 1
    }

    /// Returns the cursor for a tablet's scan that starts at the beginning of this slot.
    pub fn row(self) -> Bytes {
        match self.slot {
            0 => Bytes::new(),
            slot => Bytes::copy_from_slice(&(slot.min(SLOTS - 1) as u16).to_be_bytes()),
        }
    }
}

/// Returns the hash of a key, which is neither 0 nor `SLOT_START`.
fn hash(key: &[u8]) -> u64 {
    (xxh3_64(key) >> (u64::BITS - HASH_BITS)).max(SLOT_START + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_is_a_number_that_any_client_can_hold() {
        for slot in 0..SLOTS {
            let key = slot.to_be_bytes();
            let after = Cursor::behind(SlotId(slot as u16), &key);
            for cursor in [Cursor { slot, hash: 0 }, after, Cursor::behind_in_one_slot(&key)] {
                assert_eq!(Cursor::of(cursor.number()), cursor);
                assert!((1..1 << f64::MANTISSA_DIGITS).contains(&cursor.number()), "{cursor:?}");
            }
        }
        assert_eq!(Cursor::of(0), Cursor { slot: 0, hash: 0 });
        assert_eq!(Cursor::of(u64::MAX).slot, SLOTS);
    }
}
