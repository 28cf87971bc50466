//! The global allocator of the programs: the system's allocator, behind a cache of freed blocks in each
//! thread. A program gets it with `use dkc_allocator as _`.
//!
//! This crate is not meant for other programs.
//!
//! A node allocates hundreds of small blocks for a log entry and then frees them together, and so does Lua's
//! collector. glibc keeps only seven blocks of each size for a thread. It merges the others with their
//! neighbours, and splits them again for the next entry. Allocators that avoid this, such as mimalloc, made
//! servers use 60 % more memory.
//!
//! *Invariant:* every block of a size class comes from the system's allocator with the layout of that class.
//! Any thread can therefore reuse or free it.
//!
//! *Invariant:* the caches of all threads together hold at most `PROCESS_MAX_BYTES`.

#![cfg_attr(all(doc, not(internal_docs)), doc(hidden))]
#![expect(unsafe_code, reason = "an allocator works with raw memory")]

#[cfg(test)]
mod tests;

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::ptr;
use std::sync::atomic::{AtomicUsize, Ordering};

const THREAD_MAX_BYTES: usize = 2 << 20;
const PROCESS_MAX_BYTES: usize = 8 << 20;
/// A thread claims its part of `PROCESS_MAX_BYTES` in steps of this size.
const CLAIM_BYTES: usize = 32 << 10;
/// glibc adds a header of this size to a block, and rounds the sum up to `ALIGNMENT`.
const HEADER_BYTES: usize = 8;
const ALIGNMENT: usize = 16;
/// Up to this size, the classes are glibc's own sizes and waste nothing.
const FINE_MAX_BYTES: usize = 1024;
/// The distance between larger classes. The pages of collections change their size with every edit.
const COARSE_STEP_BYTES: usize = 64;
/// The size of the largest class, with the header. It holds the largest head of a collection.
const BLOCK_MAX_BYTES: usize = 4608;
const CLASSES: usize = BLOCK_MAX_BYTES / ALIGNMENT + 1;

#[global_allocator]
static ALLOCATOR: CachingAllocator = CachingAllocator;
static UNCLAIMED_BYTES: AtomicUsize = AtomicUsize::new(PROCESS_MAX_BYTES);

thread_local! {
    static CACHE: ThreadCache = const { ThreadCache::new() };
}

/// A block's size with its header, in units of `ALIGNMENT`. It is at least 2 and less than `CLASSES`.
#[derive(Clone, Copy, PartialEq, Eq)]
struct SizeClass(usize);

impl SizeClass {
    /// Returns `None` for a block that is not cached.
    #[inline]
    fn of(layout: Layout) -> Option<SizeClass> {
        let bytes = layout.size() + HEADER_BYTES;
        let bytes = if bytes <= FINE_MAX_BYTES { bytes } else { bytes.next_multiple_of(COARSE_STEP_BYTES) };
        (bytes <= BLOCK_MAX_BYTES && layout.align() <= ALIGNMENT)
            .then(|| SizeClass(bytes.div_ceil(ALIGNMENT).max(2)))
    }

    #[inline]
    fn bytes(self) -> usize {
        self.0 * ALIGNMENT
    }

    #[inline]
    fn layout(self) -> Layout {
        // SAFETY: the alignment is a power of two, and the size is small.
        unsafe { Layout::from_size_align_unchecked(self.bytes() - HEADER_BYTES, ALIGNMENT) }
    }
}

struct ThreadCache {
    /// The first free block of each class, or null. A free block starts with a pointer to the next one.
    free_lists: [Cell<*mut u8>; CLASSES],
    claimed_bytes: Cell<usize>,
    /// The part of `claimed_bytes` that holds no block.
    room_bytes: Cell<usize>,
    /// The class from which blocks are released next.
    hand: Cell<usize>,
}

impl ThreadCache {
    const fn new() -> ThreadCache {
        ThreadCache {
            free_lists: [const { Cell::new(ptr::null_mut()) }; CLASSES],
            claimed_bytes: Cell::new(0),
            room_bytes: Cell::new(0),
            hand: Cell::new(0),
        }
    }

    #[inline]
    fn pop(&self, class: SizeClass) -> Option<*mut u8> {
        let block = Some(self.free_lists[class.0].get()).filter(|block| !block.is_null())?;
        // SAFETY: the cache owns the block, and `push` has written the pointer.
        let next = unsafe { block.cast::<*mut u8>().read() };
        // The next block may have left the processor's cache, and the next allocation would wait for it.
        // SAFETY: a prefetch is only a hint, and accepts any address.
        #[cfg(target_arch = "x86_64")]
        unsafe {
            std::arch::x86_64::_mm_prefetch::<{ std::arch::x86_64::_MM_HINT_T0 }>(next.cast());
        }
        self.free_lists[class.0].set(next);
        self.room_bytes.set(self.room_bytes.get() + class.bytes());
        Some(block)
    }

    /// Takes over a block, or returns false if there is no room.
    ///
    /// # Safety
    ///
    /// The block must be unused and of this class.
    #[inline]
    unsafe fn push(&self, class: SizeClass, block: *mut u8) -> bool {
        if self.room_bytes.get() < class.bytes() && !self.make_room() {
            return false;
        }
        self.room_bytes.set(self.room_bytes.get() - class.bytes());
        // SAFETY: the block is unused, and every class has the size and the alignment for a pointer.
        unsafe { block.cast::<*mut u8>().write(self.free_lists[class.0].replace(block)) };
        true
    }

    /// Makes room for `CLAIM_BYTES`. Returns false if the other threads have claimed everything.
    #[cold]
    fn make_room(&self) -> bool {
        let claim = |unclaimed: usize| unclaimed.checked_sub(CLAIM_BYTES);
        if self.claimed_bytes.get() < THREAD_MAX_BYTES
            && UNCLAIMED_BYTES.fetch_update(Ordering::Relaxed, Ordering::Relaxed, claim).is_ok()
        {
            self.claimed_bytes.set(self.claimed_bytes.get() + CLAIM_BYTES);
            self.room_bytes.set(self.room_bytes.get() + CLAIM_BYTES);
        }
        self.release_until(CLAIM_BYTES.min(self.claimed_bytes.get()));
        self.claimed_bytes.get() > 0
    }

    /// Returns blocks to the system until there is this much room, which must be at most `claimed_bytes`.
    /// The classes take turns, so that a size that is no longer used does not keep the room.
    fn release_until(&self, room_bytes: usize) {
        while self.room_bytes.get() < room_bytes {
            let class = SizeClass(self.hand.replace((self.hand.get() + 1) % CLASSES));
            while self.room_bytes.get() < room_bytes
                && let Some(block) = self.pop(class)
            {
                // SAFETY: the block is unused, and the system allocated it with this layout.
                unsafe { System.dealloc(block, class.layout()) };
            }
        }
    }
}

impl Drop for ThreadCache {
    fn drop(&mut self) {
        self.release_until(self.claimed_bytes.get());
        UNCLAIMED_BYTES.fetch_add(self.claimed_bytes.get(), Ordering::Relaxed);
    }
}

struct CachingAllocator;

// SAFETY: a class's layout is at least as large and as aligned as every layout in the class, and a cached
// block is in one list only. The standard library guarantees that `thread_local!` does not use the global
// allocator. Once a thread's cache is dropped, `try_with` fails and the system's allocator is used directly.
unsafe impl GlobalAlloc for CachingAllocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let class = SizeClass::of(layout);
        let cached = class.and_then(|class| CACHE.try_with(|cache| cache.pop(class)).ok()?);
        // SAFETY: neither layout is empty.
        cached.unwrap_or_else(|| unsafe { System.alloc(class.map_or(layout, SizeClass::layout)) })
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        let class = SizeClass::of(layout);
        // SAFETY: the caller gives up the block, and passes the layout from which its class was computed.
        unsafe {
            if !class.is_some_and(|class| CACHE.try_with(|cache| cache.push(class, block)) == Ok(true)) {
                System.dealloc(block, class.map_or(layout, SizeClass::layout));
            }
        }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the layout is not empty, and a new block has at least its size.
        unsafe {
            if SizeClass::of(layout).is_none() {
                return System.alloc_zeroed(layout);
            }
            let block = self.alloc(layout);
            if !block.is_null() {
                block.write_bytes(0, layout.size());
            }
            block
        }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        // SAFETY: the caller guarantees that the new layout is valid, and that the block has the old one. The
        // copy stays within both blocks.
        unsafe {
            let new_layout = Layout::from_size_align_unchecked(new_size, layout.align());
            match (SizeClass::of(layout), SizeClass::of(new_layout)) {
                (None, None) => System.realloc(block, layout, new_size),
                (old, new) if old == new => block,
                _ => {
                    let moved = self.alloc(new_layout);
                    if !moved.is_null() {
                        moved.copy_from_nonoverlapping(block, layout.size().min(new_size));
                        self.dealloc(block, layout);
                    }
                    moved
                }
            }
        }
    }
}
