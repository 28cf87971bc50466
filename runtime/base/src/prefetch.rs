//! Brings scattered values into the processor's cache before they are updated.

use std::sync::atomic::{AtomicU64, Ordering};

/// Reads all values, which the processor fetches in parallel. Otherwise each update would wait for memory in
/// turn.
#[inline]
pub fn atomics<'v>(values: impl Iterator<Item = &'v AtomicU64>) {
    std::hint::black_box(values.fold(0, |all, value| all ^ value.load(Ordering::Relaxed)));
}
