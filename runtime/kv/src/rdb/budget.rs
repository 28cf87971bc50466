//! Limits the memory for decoding one payload. A small payload can describe a very large value, because
//! compressed text expands and a one-byte element needs dozens of bytes in memory.

use super::{BadDump, Read};

/// The amounts that a decoder may still produce.
pub(crate) struct DecodeBudget {
    expanded_bytes: usize,
    items: usize,
    /// Whether decoding stopped because of this limit, rather than because the payload is damaged.
    pub is_exceeded: bool,
}

impl DecodeBudget {
    pub(crate) const UNLIMITED: DecodeBudget = DecodeBudget::new(usize::MAX, usize::MAX);

    pub(crate) const fn new(expanded_bytes: usize, items: usize) -> DecodeBudget {
        DecodeBudget { expanded_bytes, items, is_exceeded: false }
    }

    /// Counts a compressed text before it is decompressed.
    pub(crate) fn count_expanded(&mut self, bytes: usize) -> Read<()> {
        self.expanded_bytes = self.subtract(self.expanded_bytes, bytes)?;
        Ok(())
    }

    /// Counts strings and numbers before they are kept.
    pub(crate) fn count_items(&mut self, items: usize) -> Read<()> {
        self.items = self.subtract(self.items, items)?;
        Ok(())
    }

    fn subtract(&mut self, left: usize, used: usize) -> Read<usize> {
        self.is_exceeded |= used > left;
        left.checked_sub(used).ok_or(BadDump::Content)
    }
}
