//! Keeps the small blocks of one Lua state together in one region of memory.
//!
//! The collector visits every object repeatedly. Blocks from the global allocator are spread over the
//! whole heap of a server, so most visits would miss the processor's cache of page addresses.

use std::ptr::NonNull;

/// Holds the sandbox, the scripts of a job queue and their garbage. Only the pages in use become resident.
const REGION_BYTES: usize = 2 * 1024 * 1024;
const BLOCK_MAX_BYTES: usize = 1024;
/// The sizes and addresses of blocks are multiples of this.
const UNIT_BYTES: usize = size_of::<u128>();

pub(crate) struct SmallBlocks {
    /// It stays empty, and only owns the memory.
    region: Vec<u128>,
    /// The units that have ever been given out.
    used: usize,
    /// For each size in units, the free blocks.
    free: [Vec<NonNull<u8>>; BLOCK_MAX_BYTES / UNIT_BYTES + 1],
}

impl Default for SmallBlocks {
    fn default() -> Self {
        SmallBlocks {
            region: Vec::with_capacity(REGION_BYTES / UNIT_BYTES),
            used: 0,
            free: [const { Vec::new() }; _],
        }
    }
}

impl SmallBlocks {
    /// Returns a block of at least this size, which must not be 0, or `None` if the region has none.
    #[inline]
    pub(crate) fn take(&mut self, bytes: usize) -> Option<NonNull<u8>> {
        let units = bytes.div_ceil(UNIT_BYTES);
        if let Some(block) = self.free.get_mut(units)?.pop() {
            return Some(block);
        }
        let start = self.used;
        self.used = Some(start + units).filter(|end| *end <= self.region.capacity())?;
        NonNull::new(self.region.as_mut_ptr().wrapping_add(start).cast())
    }

    #[inline]
    pub(crate) fn contains(&self, block: *mut u8) -> bool {
        block.addr().wrapping_sub(self.region.as_ptr().addr()) < self.used * UNIT_BYTES
    }

    /// Takes back a block that `take` has returned for this size.
    #[inline]
    pub(crate) fn put(&mut self, block: NonNull<u8>, bytes: usize) {
        self.free[bytes.div_ceil(UNIT_BYTES)].push(block);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_never_overlap_or_leave_the_region() {
        let mut blocks = SmallBlocks::default();
        assert_eq!(blocks.take(BLOCK_MAX_BYTES + 1), None);
        let sizes = (1..=BLOCK_MAX_BYTES).cycle();
        let taken = Vec::from_iter(sizes.map_while(|bytes| Some((blocks.take(bytes)?, bytes))));
        assert!(
            taken
                .array_windows()
                .all(|[(one, bytes), (next, _)]| one.addr().get() + bytes <= next.addr().get())
        );
        let ((first, _), (last, bytes)) = (taken[0], taken[taken.len() - 1]);
        assert!(last.addr().get() + bytes - first.addr().get() <= REGION_BYTES);
        assert!(taken.iter().all(|(block, _)| blocks.contains(block.as_ptr())));
        let outside = [first.as_ptr().wrapping_sub(1), first.as_ptr().wrapping_add(REGION_BYTES)];
        assert_eq!(outside.map(|block| blocks.contains(block)), [false, false]);
        blocks.put(last, bytes);
        assert_eq!(blocks.take(bytes), Some(last));
    }
}
