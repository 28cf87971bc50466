//! Holds free blocks of one size in an array. A list through the blocks themselves would wait for memory at
//! every step, because free blocks have often left the processor's cache.

use std::alloc::{GlobalAlloc, Layout, System};
use std::ptr::{self, NonNull};

use crate::size_class::{BLOCK_MAX_BYTES, SizeClass};

const BLOCKS_MAX: usize = 60;
/// Even the largest class needs two blocks, so that a magazine can be halved.
pub(crate) const MAGAZINE_MAX_BYTES: usize = 2 * BLOCK_MAX_BYTES;

struct Contents {
    count: usize,
    capacity: usize,
    class: SizeClass,
    /// The next magazine in the depot.
    next: Option<Magazine>,
    blocks: [*mut u8; BLOCKS_MAX],
}

/// Owns its contents and its blocks, and returns them to the system when it is dropped. A `Box` would come
/// from the global allocator, which this type is a part of.
pub(crate) struct Magazine(NonNull<Contents>);

// SAFETY: nothing else refers to the contents or the blocks, and any thread may free them.
unsafe impl Send for Magazine {}

fn capacity_of(class: SizeClass) -> usize {
    BLOCKS_MAX.min(MAGAZINE_MAX_BYTES / class.bytes())
}

impl Magazine {
    #[cold]
    pub(crate) fn new(class: SizeClass) -> Option<Magazine> {
        // SAFETY: `Contents` is not zero-sized, and the new block has its size and alignment.
        unsafe {
            let contents = NonNull::new(System.alloc(Layout::new::<Contents>()))?.cast();
            contents.write(Contents {
                count: 0,
                capacity: capacity_of(class),
                class,
                next: None,
                blocks: [ptr::null_mut(); BLOCKS_MAX],
            });
            Some(Magazine(contents))
        }
    }

    fn contents(&self) -> &Contents {
        // SAFETY: `new` has written the contents, which live as long as the magazine.
        unsafe { self.0.as_ref() }
    }

    fn contents_mut(&mut self) -> &mut Contents {
        // SAFETY: as in `contents`, and the magazine has the only pointer to them.
        unsafe { self.0.as_mut() }
    }

    pub(crate) fn class(&self) -> SizeClass {
        self.contents().class
    }

    pub(crate) fn next_mut(&mut self) -> &mut Option<Magazine> {
        &mut self.contents_mut().next
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.contents().count == 0
    }

    pub(crate) fn is_full(&self) -> bool {
        self.contents().count == self.contents().capacity
    }

    /// Returns the memory of the blocks and of the magazine itself.
    pub(crate) fn size_bytes(&self) -> usize {
        size_of::<Contents>() + self.contents().count * self.class().bytes()
    }

    #[inline]
    pub(crate) fn pop(&mut self) -> Option<*mut u8> {
        let contents = self.contents_mut();
        let (block, older) = contents.blocks.get(..contents.count)?.split_last()?;
        contents.count = older.len();
        if let [.., soon, _] = older {
            prefetch(*soon, contents.class);
        }
        Some(*block)
    }

    /// Adds a block to a magazine that is not full.
    ///
    /// # Safety
    ///
    /// The block must be unused and of the magazine's class.
    #[inline]
    pub(crate) unsafe fn push(&mut self, block: *mut u8) {
        let contents = self.contents_mut();
        contents.blocks[contents.count] = block;
        contents.count += 1;
    }

    /// Prepares an empty magazine for the blocks of another class.
    pub(crate) fn reuse_for(mut self, class: SizeClass) -> Magazine {
        let contents = self.contents_mut();
        assert!(contents.count == 0);
        (contents.class, contents.capacity) = (class, capacity_of(class));
        self
    }

    /// Moves the blocks that were freed first into `empty`.
    #[cold]
    pub(crate) fn take_older_half(&mut self, empty: Magazine) -> Magazine {
        let mut older = empty.reuse_for(self.class());
        let (from, to) = (self.contents_mut(), older.contents_mut());
        to.count = from.count / 2;
        to.blocks[..to.count].copy_from_slice(&from.blocks[..to.count]);
        from.blocks.copy_within(to.count..from.count, 0);
        from.count -= to.count;
        older
    }
}

impl Drop for Magazine {
    #[inline(never)]
    fn drop(&mut self) {
        // SAFETY: the blocks and the contents are unused, and came from the system with these layouts.
        unsafe {
            while let Some(block) = self.pop() {
                System.dealloc(block, self.class().layout());
            }
            self.0.drop_in_place();
            System.dealloc(self.0.as_ptr().cast(), Layout::new::<Contents>());
        }
    }
}

/// Starts loading both ends of a block that will soon be written.
#[cfg(target_arch = "x86_64")]
fn prefetch(block: *mut u8, class: SizeClass) {
    use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};

    use crate::size_class::{ALIGNMENT, HEADER_BYTES};
    for end in [block, block.wrapping_add(class.0.wrapping_mul(ALIGNMENT)).wrapping_sub(HEADER_BYTES + 1)] {
        // SAFETY: a prefetch is only a hint, and accepts any address.
        unsafe { _mm_prefetch::<_MM_HINT_T0>(end.cast()) };
    }
}

#[cfg(not(target_arch = "x86_64"))]
fn prefetch(_block: *mut u8, _class: SizeClass) {}
