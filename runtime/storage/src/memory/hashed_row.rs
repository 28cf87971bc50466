//! Hashes a row's key once for all layers of the memtable and for the row cache.

use std::hash::BuildHasher;
use std::sync::LazyLock;

/// The seed is random, because clients choose the keys.
#[cfg(not(any(test, feature = "simulation")))]
type Hasher = foldhash::quality::RandomState;
/// A test must evict the same rows in every run.
#[cfg(any(test, feature = "simulation"))]
type Hasher = foldhash::quality::FixedState;

static HASHER: LazyLock<Hasher> = LazyLock::new(Hasher::default);

/// The key of a row with its hash.
#[derive(Clone, Copy)]
pub(crate) struct HashedRow<'r> {
    pub hash: u64,
    pub bytes: &'r [u8],
}

impl HashedRow<'_> {
    pub(crate) fn new(bytes: &[u8]) -> HashedRow<'_> {
        HashedRow { hash: HASHER.hash_one(bytes), bytes }
    }
}

/// Repeats a stored 32-bit hash, because a hash table uses both the lowest and the highest bits.
pub(crate) fn widen_hash(hash: u32) -> u64 {
    u64::from(hash) << 32 | u64::from(hash)
}
