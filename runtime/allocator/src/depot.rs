//! Passes magazines of free blocks between threads.
//!
//! *Invariant:* no thread waits for the depot. If a stack is locked, the thread uses the system's allocator.
//! A forked child therefore cannot wait for a thread that it does not have.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

use crate::magazine::Magazine;
use crate::size_class::{CLASSES, SizeClass};

pub(crate) const DEPOT_MAX_BYTES: usize = 6 << 20;

pub(crate) struct Depot {
    /// For each class, the top of a stack of magazines.
    stacks: [Mutex<Option<Magazine>>; CLASSES],
    /// Whether each stack has a magazine. A growing process checks this for every block.
    is_stocked: [AtomicBool; CLASSES],
    /// The size of the magazines in all stacks.
    pub bytes: AtomicUsize,
    /// The class from which a magazine is released next.
    hand: AtomicUsize,
}

impl Depot {
    pub(crate) const fn new() -> Depot {
        Depot {
            stacks: [const { Mutex::new(None) }; CLASSES],
            is_stocked: [const { AtomicBool::new(false) }; CLASSES],
            bytes: AtomicUsize::new(0),
            hand: AtomicUsize::new(0),
        }
    }

    #[cold]
    pub(crate) fn take(&self, class: SizeClass) -> Option<Magazine> {
        if !self.is_stocked[class.0].load(Relaxed) {
            return None;
        }
        let mut top = self.stacks[class.0].try_lock().ok()?;
        let mut magazine = top.take()?;
        *top = magazine.next_mut().take();
        self.is_stocked[class.0].store(top.is_some(), Relaxed);
        self.bytes.fetch_sub(magazine.size_bytes(), Relaxed);
        Some(magazine)
    }

    /// Keeps a magazine, or returns its blocks to the system.
    #[cold]
    pub(crate) fn put(&self, mut magazine: Magazine) {
        let class = magazine.class();
        let Ok(mut top) = self.stacks[class.0].try_lock() else { return };
        if !self.reserve(magazine.size_bytes()) {
            drop(top);
            return self.release_one();
        }
        *magazine.next_mut() = top.take();
        *top = Some(magazine);
        self.is_stocked[class.0].store(true, Relaxed);
    }

    fn reserve(&self, bytes: usize) -> bool {
        let grown = |before| Some(before + bytes).filter(|sum| *sum <= DEPOT_MAX_BYTES);
        self.bytes.try_update(Relaxed, Relaxed, grown).is_ok()
    }

    /// Makes room. The classes take turns, so that a size that is no longer used does not keep the room.
    fn release_one(&self) {
        let first = self.hand.load(Relaxed);
        let released = (first..first + CLASSES).find(|class| self.take(SizeClass(class % CLASSES)).is_some());
        self.hand.store(released.map_or(0, |class| (class + 1) % CLASSES), Relaxed);
    }
}
