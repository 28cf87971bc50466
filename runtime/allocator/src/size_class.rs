//! Divides small blocks into classes whose blocks can replace each other.

use std::alloc::Layout;

/// glibc adds a header of this size to a block, and rounds the sum up to `ALIGNMENT`.
pub(crate) const HEADER_BYTES: usize = 8;
pub(crate) const ALIGNMENT: usize = 16;
/// Up to this size, the classes are glibc's own sizes and waste nothing.
const FINE_MAX_BYTES: usize = 1024;
/// The distance between larger classes. The pages of collections change their size with every edit.
const COARSE_STEP_BYTES: usize = 64;
/// The size of the largest class, with the header. It holds the largest head of a collection.
pub(crate) const BLOCK_MAX_BYTES: usize = 4608;
pub(crate) const CLASSES: usize = BLOCK_MAX_BYTES / ALIGNMENT + 1;

/// A block's size with its header, in units of `ALIGNMENT`. It is at least 2 and less than `CLASSES`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct SizeClass(pub usize);

/// The class for each size, in units of `HEADER_BYTES`. A lookup is shorter than the computation.
static CLASS_BY_SIZE: [u16; BLOCK_MAX_BYTES / HEADER_BYTES] = {
    let (mut all, mut units) = ([0; _], 0);
    while units < all.len() {
        let bytes = (units + 1) * HEADER_BYTES;
        let step = if bytes <= FINE_MAX_BYTES { ALIGNMENT } else { COARSE_STEP_BYTES };
        all[units] = if bytes <= ALIGNMENT { 2 } else { (bytes.next_multiple_of(step) / ALIGNMENT) as u16 };
        units += 1;
    }
    all
};

impl SizeClass {
    /// Returns `None` for a block that is not cached.
    #[inline]
    pub(crate) fn of(layout: Layout) -> Option<SizeClass> {
        let class = CLASS_BY_SIZE.get(layout.size().wrapping_add(HEADER_BYTES - 1) / HEADER_BYTES)?;
        (layout.align() <= ALIGNMENT).then_some(SizeClass(usize::from(*class)))
    }

    #[inline]
    pub(crate) fn bytes(self) -> usize {
        self.0 * ALIGNMENT
    }

    #[inline]
    pub(crate) fn layout(self) -> Layout {
        // SAFETY: the alignment is a power of two, and the size is small.
        unsafe { Layout::from_size_align_unchecked(self.bytes() - HEADER_BYTES, ALIGNMENT) }
    }
}
