//! Converts between `SCAN` positions and the numbers that clients see.
//!
//! *Invariant:* a namespace without a twin has plain cursors, which do not show their layout.

use dkc_resp::Cursor;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum CursorFormat {
    /// The even numbers of [`Cursor::number`].
    Plain,
    /// Odd numbers whose second bit shows the layout. That is the lowest bit of the hash, and it is also set
    /// at the start of a slot.
    Twin { is_spread: bool },
}

impl CursorFormat {
    /// Decodes a client's number. The scan starts over if the other twin may have issued that number.
    pub(crate) fn parse(self, number: u64) -> Cursor {
        Cursor::of(match self {
            CursorFormat::Plain if number.is_multiple_of(2) => number,
            CursorFormat::Twin { is_spread } if number % 4 == 2 * u64::from(is_spread) + 1 => number - 1,
            _ => 0,
        })
    }

    pub(crate) fn number(self, cursor: Cursor) -> u64 {
        cursor.number() | u64::from(self != CursorFormat::Plain)
    }

    /// Puts the layout into the hash of a key.
    pub(crate) fn mark(self, cursor: Cursor) -> Cursor {
        let CursorFormat::Twin { is_spread } = self else { return cursor };
        // The flipped bit keeps a key's plain cursor from finding the remembered position of this one. The
        // hashes 0 and 1 stand for the start of a slot.
        Cursor { hash: ((cursor.hash ^ 2) & !1).max(2) | u64::from(is_spread), ..cursor }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_twin_continues_only_from_its_own_cursors() {
        let [one_slot, spread] = [false, true].map(|is_spread| CursorFormat::Twin { is_spread });
        let start = Cursor::of(0);
        for plain in [700, 16_000].into_iter().flat_map(|slot| (2..10).map(move |hash| Cursor { slot, hash }))
        {
            for (own, other) in [(one_slot, spread), (spread, one_slot)] {
                let number = own.number(own.mark(plain));
                assert_eq!(own.parse(number), own.mark(plain));
                assert_eq!([other.parse(number), own.parse(plain.number())], [start; 2]);
                assert_eq!(CursorFormat::Plain.parse(number), start, "after an aborted change");
            }
        }
        let slot = Cursor { slot: 9000, hash: 0 };
        assert_eq!([spread, one_slot].map(|format| format.parse(spread.number(slot))), [slot, start]);
    }
}
