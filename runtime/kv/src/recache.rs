//! Defines the recache state of memcached's meta commands. It records whether a record is stale, and whether
//! a reader has won the right to recompute it.
//!
//! *Invariant:* in rows and replies, the state is stored in the two highest bits of the modification time. A
//! record with the default state therefore has the same bytes as an old record, which has no such state.

use serde::{Deserialize, Serialize};

/// The position of the two state bits. Milliseconds since the Unix epoch reach them only in 146 million
/// years.
const SHIFT: u32 = 62;
const TIME: u64 = (1 << SHIFT) - 1;
const WON: u8 = 1;
const STALE: u8 = 2;

/// The state that lets exactly one reader recompute a record.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recache {
    /// Whether the record was invalidated. It may still be served until it is recomputed.
    pub is_stale: bool,
    /// The reader that recomputes the record.
    pub winner: Winner,
}

/// The reader that has won the right to recompute a record.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Winner {
    /// No reader has won yet. The next reader that finds the record stale or about to expire wins.
    #[default]
    Nobody,
    /// Another reader has won.
    Other,
    /// The reader that receives this reply has won. Only its slave uses this variant, and it is stored as
    /// `Other`.
    Reader,
}

impl Recache {
    /// The state of a record that is not stale, and that its creator has won the right to fill.
    pub const WON: Recache = Recache { is_stale: false, winner: Winner::Other };

    /// Encodes the state in the two lowest bits.
    pub fn bits(self) -> u8 {
        let won = if self.winner == Winner::Nobody { 0 } else { WON };
        won | if self.is_stale { STALE } else { 0 }
    }

    /// Reverses [`Recache::bits`]. Returns `None` if any other bit is set.
    pub fn of_bits(bits: u8) -> Option<Recache> {
        let winner = if bits & WON == 0 { Winner::Nobody } else { Winner::Other };
        (bits <= WON | STALE).then_some(Recache { is_stale: bits & STALE != 0, winner })
    }

    /// Combines the state and a modification time into one number.
    pub fn with_time(self, modified_at_ms: u64) -> u64 {
        u64::from(self.bits()) << SHIFT | modified_at_ms & TIME
    }

    /// Reverses [`Recache::with_time`], and returns the time and the state.
    pub fn split(number: u64) -> (u64, Recache) {
        (number & TIME, Recache::of_bits((number >> SHIFT) as u8).unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recache_bits_round_trip_and_the_default_leaves_the_time_unchanged() {
        assert_eq!(Recache::default().with_time(1_700_000_000_000), 1_700_000_000_000);
        for bits in 0..4 {
            let recache = Recache::of_bits(bits).unwrap();
            assert_eq!(recache.bits(), bits);
            assert_eq!(Recache::split(recache.with_time(7)), (7, recache));
        }
        assert_eq!(Recache::of_bits(4), None);
    }
}
