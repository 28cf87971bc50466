//! Room for writes that wait until they are on a majority's disks, in all tablets of a server together.
//!
//! *Invariant:* however long the disks take, these writes take no more memory than their part of
//! `memory_bytes`, but for a single one that is larger.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

pub struct QueueRoom {
    bytes_max: usize,
    taken_bytes: AtomicUsize,
}

/// What one write takes, until it is dropped.
pub struct Room {
    of: Arc<QueueRoom>,
    pub bytes: usize,
}

impl QueueRoom {
    pub fn new(bytes_max: u64) -> Arc<QueueRoom> {
        Arc::new(QueueRoom { bytes_max: bytes_max as usize, taken_bytes: AtomicUsize::new(0) })
    }

    /// `None` if it has to wait elsewhere.
    pub fn take(self: &Arc<Self>, bytes: usize) -> Option<Room> {
        let fits = |taken: usize| (taken == 0 || taken + bytes <= self.bytes_max).then_some(taken + bytes);
        self.taken_bytes.fetch_update(Ordering::Relaxed, Ordering::Relaxed, fits).ok()?;
        Some(Room { of: self.clone(), bytes })
    }
}

impl Drop for Room {
    fn drop(&mut self) {
        self.of.taken_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn room_is_bounded_by_bytes_and_comes_back() {
        let room = QueueRoom::new(100);
        let first = room.take(60).expect("it is empty");
        assert!(room.take(41).is_none(), "beyond the bound");
        let second = room.take(40).expect("just within it");
        drop(first);
        assert!(room.take(61).is_none());
        drop(second);
        let large = room.take(1_000).expect("alone, whatever its size");
        assert!(room.take(1).is_none());
        drop(large);
        assert!(room.take(100).is_some());
    }
}
