//! What memcached's meta commands know of a record beside its value: whether it is stale, and whether a
//! reader has won the right to make it anew.
//!
//! *Invariant:* both lie in the two highest bits of the time at which a record was modified, in rows and in
//! replies: a record of which there is nothing to say has the bytes that it always had, and a release that
//! does not know the bits reads a time far ahead.

use serde::{Deserialize, Serialize};

/// No time has these bits: milliseconds since the Unix epoch reach them in 146 million years.
const SHIFT: u32 = 62;
const TIME: u64 = (1 << SHIFT) - 1;
const WON: u8 = 1;
const STALE: u8 = 2;

/// A record may have to be made anew by one of its readers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recache {
    /// It was invalidated, and may be used until it is made anew.
    pub is_stale: bool,
    /// Who makes it anew.
    pub winner: Winner,
}

/// Which reader makes a record anew.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Winner {
    /// The next one that finds it due.
    #[default]
    Nobody,
    /// One that was told so.
    Other,
    /// The one that is being answered. Only its slave says this; for everybody else it is `Other`.
    Reader,
}

impl Recache {
    /// Fresh as far as anybody has said, but to be made by who made it so.
    pub const WON: Recache = Recache { is_stale: false, winner: Winner::Other };

    /// The lowest two bits.
    pub fn bits(self) -> u8 {
        let won = if self.winner == Winner::Nobody { 0 } else { WON };
        won | if self.is_stale { STALE } else { 0 }
    }

    /// `None` if there are other bits.
    pub fn of_bits(bits: u8) -> Option<Recache> {
        let winner = if bits & WON == 0 { Winner::Nobody } else { Winner::Other };
        (bits <= WON | STALE).then_some(Recache { is_stale: bits & STALE != 0, winner })
    }

    /// Both in one number.
    pub fn with_time(self, modified_at_ms: u64) -> u64 {
        u64::from(self.bits()) << SHIFT | modified_at_ms & TIME
    }

    /// The time, and what stands above it.
    pub fn split(number: u64) -> (u64, Recache) {
        (number & TIME, Recache::of_bits((number >> SHIFT) as u8).unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_to_say_leaves_the_time_as_it_is() {
        assert_eq!(Recache::default().with_time(1_700_000_000_000), 1_700_000_000_000);
        for bits in 0..4 {
            let recache = Recache::of_bits(bits).unwrap();
            assert_eq!(recache.bits(), bits);
            assert_eq!(Recache::split(recache.with_time(7)), (7, recache));
        }
        assert_eq!(Recache::of_bits(4), None);
    }
}
