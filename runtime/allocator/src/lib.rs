//! The global allocator of the programs: the system's allocator, behind a cache of freed blocks in each
//! thread. A program gets it with `use dkc_allocator as _`.
//!
//! A node allocates hundreds of small blocks for a log entry and then frees them together, and so does Lua's
//! collector. glibc keeps only seven blocks of each size for a thread. It merges the others with their
//! neighbours, and splits them again for the next entry. mimalloc and jemalloc avoid this, but need more
//! memory (see `ARCHITECTURE.md`).
//!
//! A thread has one *magazine* of free blocks for each size. It passes a surplus to the *depot*, from which
//! any thread refills, because one thread often frees the blocks that another has allocated. The
//! design follows Bonwick and Adams, "Magazines and Vmem" (USENIX 2001).
//!
//! *Invariant:* every block of a size class comes from the system's allocator with the layout of that class.
//! Any thread can therefore reuse or free it.
//!
//! *Invariant:* every thread gets a cache, which keeps about 1.2 MB at most and ends with the thread. The
//! depot keeps at most `DEPOT_MAX_BYTES`.

#![expect(unsafe_code, reason = "an allocator works with raw memory")]

mod depot;
mod magazine;
mod size_class;
#[cfg(test)]
mod tests;

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::mem::ManuallyDrop;

use depot::Depot;
use magazine::Magazine;
use size_class::{CLASSES, SizeClass};

/// The most empty magazines that a thread keeps. A burst of allocations leaves them behind, and the burst of
/// frees after it needs as many.
const SPARES_MAX: usize = 256;

#[global_allocator]
static ALLOCATOR: CachingAllocator = CachingAllocator;
static DEPOT: Depot = Depot::new();

thread_local! {
    /// It has no destructor, so an access need not check whether the thread is starting or ending.
    static CACHE: ManuallyDrop<ThreadCache<'static>> = const { ManuallyDrop::new(ThreadCache::new(&DEPOT)) };
    static OWNER: CacheOwner = const { CacheOwner };
}

/// Empties the thread's cache when the thread ends.
struct CacheOwner;

impl Drop for CacheOwner {
    fn drop(&mut self) {
        CACHE.with(|cache| cache.magazines.iter().chain(&cache.spares).for_each(|place| place.set(None)));
    }
}

/// Lends the thread's cache to work that may add a magazine. Returns `None` once the thread is ending.
fn with_owned_cache<T>(work: impl FnOnce(&ThreadCache<'_>) -> T) -> Option<T> {
    OWNER.try_with(|_| CACHE.with(|cache| work(cache))).ok()
}

struct ThreadCache<'d> {
    /// Once a class has a magazine, it has one until the thread ends.
    magazines: [Cell<Option<Magazine>>; CLASSES],
    /// A stack of empty magazines, and its height.
    spares: [Cell<Option<Magazine>>; SPARES_MAX],
    spare_count: Cell<usize>,
    depot: &'d Depot,
}

impl<'d> ThreadCache<'d> {
    const fn new(depot: &'d Depot) -> Self {
        ThreadCache {
            magazines: [const { Cell::new(None) }; CLASSES],
            spares: [const { Cell::new(None) }; SPARES_MAX],
            spare_count: Cell::new(0),
            depot,
        }
    }

    fn take_spare(&self) -> Option<Magazine> {
        self.spare_count.set(self.spare_count.get().checked_sub(1)?);
        self.spares[self.spare_count.get()].take()
    }

    fn keep_spare(&self, empty: Magazine) {
        if let Some(place) = self.spares.get(self.spare_count.get()) {
            place.set(Some(empty));
            self.spare_count.update(|count| count + 1);
        }
    }

    /// Takes out the magazine of a class, which the caller must put back.
    fn take_magazine(&self, class: SizeClass) -> Option<Magazine> {
        self.magazines[class.0].take().or_else(|| Magazine::new(class))
    }

    /// Lends the magazine of a class to `work`, if the thread has one.
    ///
    /// # Safety
    ///
    /// `work` must not use the cache.
    #[inline(always)]
    unsafe fn with_magazine<T>(
        &self,
        class: SizeClass,
        work: impl FnOnce(&mut Magazine) -> Option<T>,
    ) -> Option<T> {
        // SAFETY: only this thread reaches the cell, and it does not while `work` runs.
        work(unsafe { &mut *self.magazines.get(class.0)?.as_ptr() }.as_mut()?)
    }

    fn pop(&self, class: SizeClass) -> Option<*mut u8> {
        let mut magazine = self.take_magazine(class)?;
        if magazine.is_empty()
            && let Some(stocked) = self.depot.take(class)
        {
            self.keep_spare(std::mem::replace(&mut magazine, stocked));
        }
        let block = magazine.pop();
        self.magazines[class.0].set(Some(magazine));
        block
    }

    /// Takes over a block, or returns false if there is no memory for a magazine.
    ///
    /// # Safety
    ///
    /// The block must be unused and of this class.
    unsafe fn push(&self, class: SizeClass, block: *mut u8) -> bool {
        let Some(mut magazine) = self.take_magazine(class) else { return false };
        if magazine.is_full()
            && let Some(empty) = self.take_spare().or_else(|| Magazine::new(class))
        {
            self.depot.put(magazine.take_older_half(empty));
        }
        let has_room = !magazine.is_full();
        if has_room {
            // SAFETY: the magazine is of the block's class.
            unsafe { magazine.push(block) };
        }
        self.magazines[class.0].set(Some(magazine));
        has_room
    }
}

struct CachingAllocator;

/// Allocates when the thread's magazine is empty or missing.
///
/// # Safety
///
/// The layout must not be empty.
#[inline(never)]
unsafe fn alloc_from_depot(layout: Layout) -> *mut u8 {
    let class = SizeClass::of(layout);
    let cached = class.and_then(|class| with_owned_cache(|cache| cache.pop(class))?);
    // SAFETY: neither layout is empty.
    cached.unwrap_or_else(|| unsafe { System.alloc(class.map_or(layout, SizeClass::layout)) })
}

/// Frees a block when the thread's magazine is full or missing.
///
/// # Safety
///
/// The block must be unused, and have been allocated here with this layout.
#[inline(never)]
unsafe fn dealloc_to_depot(block: *mut u8, layout: Layout) {
    let class = SizeClass::of(layout);
    // SAFETY: the block has the layout from which its class was computed.
    unsafe {
        if !class.is_some_and(|class| with_owned_cache(|cache| cache.push(class, block)) == Some(true)) {
            System.dealloc(block, class.map_or(layout, SizeClass::layout));
        }
    }
}

/// Lends this thread's magazine for a layout to `work`, if there is one.
///
/// # Safety
///
/// `work` must neither allocate nor free.
#[inline(always)]
unsafe fn with_magazine<T>(layout: Layout, work: impl FnOnce(&mut Magazine) -> Option<T>) -> Option<T> {
    let class = SizeClass::of(layout)?;
    // SAFETY: only allocating and freeing use the cache.
    CACHE.with(|cache| unsafe { cache.with_magazine(class, work) })
}

// SAFETY: a class's layout is at least as large and as aligned as every layout in the class, and a cached
// block is in one magazine only. The standard library guarantees that `thread_local!` does not use the global
// allocator. Once a thread's cache has lost its owner, it stays empty and the system's allocator is used
// directly.
unsafe impl GlobalAlloc for CachingAllocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller guarantees that the layout is not empty, and `pop` only reads an array.
        unsafe { with_magazine(layout, Magazine::pop).unwrap_or_else(|| alloc_from_depot(layout)) }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the caller gives up the block, and passes the layout from which its class was computed.
        // `push` only writes to an array.
        unsafe {
            if with_magazine(layout, |magazine| (!magazine.is_full()).then(|| magazine.push(block))).is_none()
            {
                dealloc_to_depot(block, layout);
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
