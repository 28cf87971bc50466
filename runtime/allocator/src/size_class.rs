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

impl SizeClass {
    /// Returns `None` for a block that is not cached.
    #[inline]
    pub(crate) fn of(layout: Layout) -> Option<SizeClass> {
        if layout.size() > BLOCK_MAX_BYTES - HEADER_BYTES || layout.align() > ALIGNMENT {
            return None;
        }
        let bytes = layout.size() + HEADER_BYTES;
        let mask = if bytes <= FINE_MAX_BYTES { ALIGNMENT - 1 } else { COARSE_STEP_BYTES - 1 };
        Some(SizeClass((((bytes + mask) & !mask) / ALIGNMENT).max(2)))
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
