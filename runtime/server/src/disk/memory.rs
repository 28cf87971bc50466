//! Divides a server's memory budget, `memory_bytes`, among its caches and queues. The remainder is for the
//! program itself, its connections, Raft snapshot transfers, compactions, and the allocator's overhead.

use dkc_cluster::config::{Parameters, ServerRole};

/// The memtables' share of `memory_bytes`, in sixteenths. The following shares use the same unit.
const MEMTABLE_SIXTEENTHS: u64 = 6;
const BLOCK_CACHE_SIXTEENTHS: u64 = 2;
const ROW_CACHE_SIXTEENTHS: u64 = 1;
const LOG_CACHE_SIXTEENTHS: u64 = 1;
const LOG_QUEUE_SIXTEENTHS: u64 = 2;
/// The minimum size of a Raft group's log cache. With many groups, the caches together can therefore exceed
/// their share of the budget.
const GROUP_CACHE_BYTES_MIN: u64 = 64 * 1024;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct MemorySplit {
    /// The budget for applied rows that are not yet ingested (written to the state store's files). It covers
    /// both the growing memtable and the frozen memtable that is being written.
    pub memtable_bytes: u64,
    /// The budget for recently read table blocks.
    pub block_cache_bytes: u64,
    /// The budget for recently read rows, shared by all groups. They also get the memtables' idle memory.
    pub row_cache_bytes: u64,
    /// The budget of each group for its newest log entries, which serve slightly lagging followers.
    pub group_cache_bytes: u64,
    /// The budget for entries that wait for the log writer. Client writes that are not yet applied have a
    /// separate limit of the same size (see [`queue_bytes`]).
    pub log_queue_bytes: u64,
}

/// Returns the memory budget for writes that are not yet applied.
pub(crate) fn queue_bytes(parameters: &Parameters) -> u64 {
    parameters.memory_bytes / 16 * LOG_QUEUE_SIXTEENTHS
}

impl MemorySplit {
    pub(crate) fn new(parameters: &Parameters, role: &ServerRole) -> MemorySplit {
        let sixteenths = |count: u64| parameters.memory_bytes / 16 * count;
        let groups = u64::from(role.tablets) + 1;
        MemorySplit {
            memtable_bytes: sixteenths(MEMTABLE_SIXTEENTHS),
            block_cache_bytes: sixteenths(BLOCK_CACHE_SIXTEENTHS),
            row_cache_bytes: sixteenths(ROW_CACHE_SIXTEENTHS),
            group_cache_bytes: (sixteenths(LOG_CACHE_SIXTEENTHS) / groups).max(GROUP_CACHE_BYTES_MIN),
            log_queue_bytes: queue_bytes(parameters),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_memory_shares_add_up_to_less_than_the_budget() {
        let caches = BLOCK_CACHE_SIXTEENTHS + ROW_CACHE_SIXTEENTHS + LOG_CACHE_SIXTEENTHS;
        let sum = MEMTABLE_SIXTEENTHS + caches + LOG_QUEUE_SIXTEENTHS;
        assert!(sum <= 12, "{sum} sixteenths leave too little for the rest");
    }
}
