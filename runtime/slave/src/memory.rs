//! Manages the memory budget of a slave's connections, and each connection's share of it.
//!
//! All connections compete for three quarters of the budget. The last quarter is a reserve for connections
//! that use little memory, so that small requests are served even under memory pressure.
//!
//! An idle connection takes nothing from the budget, or many of them would leave no room for values. Its
//! task, small buffers and TLS state are limited through the number of connections.
//!
//! *Invariant:* every wait for memory has a timeout, so that two connections that wait for each other do not
//! deadlock.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use dkc_router::AdmitValue;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::Instant;

use crate::statistics::ConnectionGuard;

/// The granularity of reservations.
const UNIT_BYTES: usize = 1024;
/// A connection may use this many bytes for requests and replies without a reservation.
const BASE_ALLOWANCE_BYTES: usize = 8 * 1024;
/// A reply value up to this size, such as a number, is always accepted and is not counted against the budget.
pub(super) const UNCOUNTED_MAX_BYTES: usize = 64;
/// A connection that uses at most this much memory may draw on the reserve, the last quarter of the budget.
/// Values up to this size also need no `InFlightPermit`.
const SMALL_MAX_BYTES: usize = 64 * 1024;
/// The limit on the bytes of large values in flight from the servers, for all client connections together.
/// Further reads of large values wait. All replies from a server share one TLS connection, so this limit
/// bounds how long a small reply is stuck behind large ones.
const LARGE_IN_FLIGHT_MAX_BYTES: usize = 16 * 1024 * 1024;

/// The memory budget of one slave.
pub(crate) struct Memory {
    /// The pool that every connection may use.
    common: Pool,
    reserve: Pool,
    /// Enforces [`LARGE_IN_FLIGHT_MAX_BYTES`], with one permit per unit.
    in_flight: Semaphore,
    /// The number of connections that are waiting for memory.
    waiting: AtomicU32,
}

/// One connection's share of the budget. It is released when the connection and all requests in flight for it
/// have been dropped.
pub(crate) struct MemoryShare {
    memory: Arc<Memory>,
    held: Mutex<HeldMemory>,
}

#[derive(Default)]
struct HeldMemory {
    used_bytes: usize,
    common_units: usize,
    reserve_units: usize,
}

/// A resizable pool of memory units. If the pool shrinks below the amount in use, it records the excess in
/// `units_to_remove`. Released units then reduce `units_to_remove` before any of them become free.
struct Pool {
    free: Semaphore,
    size: Mutex<PoolSize>,
}

#[derive(Default)]
struct PoolSize {
    units: usize,
    units_to_remove: usize,
}

impl Pool {
    fn new(units: usize) -> Pool {
        Pool { free: Semaphore::new(units), size: Mutex::new(PoolSize { units, units_to_remove: 0 }) }
    }

    fn units(&self) -> usize {
        self.size.lock().units
    }

    fn release(&self, units: usize) {
        let mut size = self.size.lock();
        let paid = units.min(size.units_to_remove);
        size.units_to_remove -= paid;
        self.free.add_permits(units - paid);
        debug_assert!(self.free.available_permits() <= size.units, "more memory released than reserved");
    }

    fn resize(&self, units: usize) {
        let mut size = self.size.lock();
        let fewer = size.units.saturating_sub(units);
        size.units_to_remove += fewer - self.free.forget_permits(fewer);
        let more = units.saturating_sub(size.units);
        let paid = more.min(size.units_to_remove);
        size.units_to_remove -= paid;
        size.units = units;
        self.free.add_permits(more - paid);
    }
}

/// Splits a budget into the units of the common pool and the units of the reserve.
fn split_budget(bytes: usize) -> (usize, usize) {
    let units = (bytes / UNIT_BYTES).min(Semaphore::MAX_PERMITS);
    (units - units / 4, units / 4)
}

impl Memory {
    pub(crate) fn new(bytes: usize) -> Arc<Memory> {
        let (common, reserve) = split_budget(bytes);
        Arc::new(Memory {
            common: Pool::new(common),
            reserve: Pool::new(reserve),
            in_flight: Semaphore::new(LARGE_IN_FLIGHT_MAX_BYTES / UNIT_BYTES),
            waiting: AtomicU32::new(0),
        })
    }

    /// Changes the budget. Connections keep their current reservations even if those exceed the new budget.
    pub(crate) fn set_bytes(&self, bytes: usize) {
        let (common, reserve) = split_budget(bytes);
        self.common.resize(common);
        self.reserve.resize(reserve);
    }

    /// Returns whether any connection is waiting for memory.
    pub(crate) fn is_short(&self) -> bool {
        self.waiting.load(Ordering::Relaxed) > 0
    }

    /// Returns the whole budget, which is `slave_memory_bytes`.
    pub(crate) fn total_bytes(&self) -> usize {
        (self.common.units() + self.reserve.units()) * UNIT_BYTES
    }

    pub(crate) fn free_bytes(&self) -> usize {
        (self.common.free.available_permits() + self.reserve.free.available_permits()) * UNIT_BYTES
    }

    /// Returns a new share, which has reserved nothing yet.
    pub(crate) fn share(self: &Arc<Memory>) -> Arc<MemoryShare> {
        Arc::new(MemoryShare { memory: self.clone(), held: Mutex::default() })
    }

    /// Waits until values of this total size fit within `LARGE_IN_FLIGHT_MAX_BYTES`, so that they may be
    /// requested from the servers. Small values are permitted at once. Returns `None` on timeout.
    pub(crate) async fn acquire_permit(&self, bytes: usize, timeout: Duration) -> Option<InFlightPermit<'_>> {
        let waiting = tokio::time::timeout(timeout, self.in_flight.acquire_many(permit_units(bytes)));
        Some(InFlightPermit { _permits: waiting.await.ok()?.ok()? })
    }

    /// Like [`Self::acquire_permit`], but does not wait.
    pub(crate) fn try_acquire_permit(&self, bytes: usize) -> Option<InFlightPermit<'_>> {
        Some(InFlightPermit { _permits: self.in_flight.try_acquire_many(permit_units(bytes)).ok()? })
    }

    fn take(&self, held: &mut HeldMemory, units: usize, is_small: bool) -> bool {
        let count = u32::try_from(units).unwrap_or(u32::MAX);
        if let Ok(taken) = self.common.free.try_acquire_many(count) {
            taken.forget();
            held.common_units += units;
            return true;
        }
        match self.reserve.free.try_acquire_many(count) {
            Ok(taken) if is_small => {
                taken.forget();
                held.reserve_units += units;
                true
            }
            _ => false,
        }
    }
}

/// A part of `LARGE_IN_FLIGHT_MAX_BYTES`, held while large values are read from the servers. It is released
/// on drop.
pub(crate) struct InFlightPermit<'a> {
    _permits: SemaphorePermit<'a>,
}

fn permit_units(bytes: usize) -> u32 {
    match bytes {
        ..=SMALL_MAX_BYTES => 0,
        // A value above `LARGE_IN_FLIGHT_MAX_BYTES` takes all permits, so no other large value is in flight
        // with it.
        _ => (bytes.min(LARGE_IN_FLIGHT_MAX_BYTES) / UNIT_BYTES) as u32,
    }
}

impl HeldMemory {
    /// Returns how many more units must be reserved to cover `used_bytes`.
    fn missing_units(&self, used_bytes: usize) -> usize {
        units_of(used_bytes).saturating_sub(self.common_units + self.reserve_units)
    }
}

fn units_of(used_bytes: usize) -> usize {
    used_bytes.saturating_sub(BASE_ALLOWANCE_BYTES).div_ceil(UNIT_BYTES)
}

impl MemoryShare {
    pub(crate) fn used_bytes(&self) -> usize {
        self.held.lock().used_bytes
    }

    /// Reserves this many additional bytes if they are free now, and returns whether it did.
    pub(crate) fn try_take(&self, bytes: usize) -> bool {
        let mut held = self.held.lock();
        let used_bytes = held.used_bytes.saturating_add(bytes);
        let missing = held.missing_units(used_bytes);
        let is_small = used_bytes <= SMALL_MAX_BYTES;
        let has_room = missing == 0 || self.memory.take(&mut held, missing, is_small);
        if has_room {
            held.used_bytes = used_bytes;
        }
        has_room
    }

    /// Like [`Self::try_take`], but waits for memory. Returns false on timeout, or at once if this connection
    /// would need more than the whole common pool.
    pub(crate) async fn take(&self, bytes: usize, timeout: Duration) -> bool {
        if self.try_take(bytes) {
            return true;
        }
        let (missing, most) = {
            let held = self.held.lock();
            let missing = held.missing_units(held.used_bytes.saturating_add(bytes));
            (missing, self.memory.common.units().saturating_sub(held.common_units))
        };
        let Some(count) = u32::try_from(missing).ok().filter(|_| missing <= most) else { return false };
        let _waiting = ConnectionGuard::new(&self.memory.waiting);
        let Ok(Ok(taken)) = tokio::time::timeout(timeout, self.memory.common.free.acquire_many(count)).await
        else {
            return false;
        };
        taken.forget();
        let mut held = self.held.lock();
        held.common_units += missing;
        held.used_bytes += bytes;
        true
    }

    /// Waits for the turn of large values of this total size, and then reserves their memory. In this order,
    /// the connections in the queue hold no memory. Returns `None` if either wait fails.
    pub(crate) async fn take_with_permit(
        &self,
        bytes: usize,
        timeout: Duration,
    ) -> Option<InFlightPermit<'_>> {
        let until = Instant::now() + timeout;
        let permit = self.memory.acquire_permit(bytes, timeout).await?;
        self.take(bytes, until.saturating_duration_since(Instant::now())).await.then_some(permit)
    }

    /// Sets the connection's usage to `used_bytes`, and returns any memory reserved beyond that to the
    /// budget. It never reserves more.
    pub(crate) fn settle(&self, used_bytes: usize) {
        let mut held = self.held.lock();
        held.used_bytes = used_bytes;
        let surplus = (held.common_units + held.reserve_units).saturating_sub(units_of(used_bytes));
        if surplus > 0 {
            // Give memory back to the reserve pool first, because connections that use little memory depend
            // on it.
            let from_reserve = surplus.min(held.reserve_units);
            held.reserve_units -= from_reserve;
            held.common_units -= surplus - from_reserve;
            self.memory.reserve.release(from_reserve);
            self.memory.common.release(surplus - from_reserve);
        }
    }
}

impl AdmitValue for MemoryShare {
    fn admit(&self, bytes: usize) -> bool {
        bytes <= UNCOUNTED_MAX_BYTES || self.try_take(bytes)
    }
}

impl Drop for MemoryShare {
    fn drop(&mut self) {
        let held = self.held.get_mut();
        self.memory.reserve.release(held.reserve_units);
        self.memory.common.release(held.common_units);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1024 * 1024;
    const SHORT_WAIT: Duration = Duration::from_millis(10);
    const LONG_WAIT: Duration = Duration::from_secs(3600);

    #[test]
    fn large_consumers_leave_memory_for_new_connections_and_small_requests() {
        let memory = Memory::new(16 * MIB);
        let holders: Vec<Arc<MemoryShare>> =
            (0..100).map(|_| memory.share()).take_while(|share| share.try_take(MIB)).collect();
        assert_eq!(holders.len(), 12, "three quarters of 16 MiB");
        let new_connection = memory.share();
        assert!(new_connection.try_take(SMALL_MAX_BYTES));
        assert!(!new_connection.try_take(MIB));
        drop(holders);
        assert!(new_connection.try_take(MIB));
        new_connection.settle(0);
        drop(new_connection);
        assert_eq!(memory.free_bytes(), 16 * MIB);
    }

    #[test]
    fn a_lowered_limit_takes_effect_when_held_memory_is_released() {
        let memory = Memory::new(32 * MIB);
        let holder = memory.share();
        assert!(holder.try_take(20 * MIB));
        memory.set_bytes(16 * MIB);
        assert_eq!(memory.free_bytes(), 4 * MIB, "the reserve, which nobody holds");
        assert!(!memory.share().try_take(MIB));
        holder.settle(0);
        drop(holder);
        assert_eq!(memory.free_bytes(), 16 * MIB);
        let holder = memory.share();
        assert!(holder.try_take(11 * MIB));
        memory.set_bytes(4 * MIB);
        memory.set_bytes(64 * MIB);
        assert!(holder.try_take(20 * MIB), "there is more than before");
        drop(holder);
        assert_eq!(memory.free_bytes(), 64 * MIB);
    }

    #[test]
    fn idle_connections_leave_the_whole_budget_to_values() {
        let memory = Memory::new(16 * MIB);
        let connections: Vec<_> = (0..15_000).map(|_| memory.share()).collect();
        for share in &connections {
            assert!(share.try_take(MIB));
            share.settle(0);
        }
        assert_eq!(memory.free_bytes(), 16 * MIB);
    }

    #[tokio::test]
    async fn reads_of_large_values_queue_and_small_ones_do_not() {
        let memory = Memory::new(256 * MIB);
        let first = memory.try_acquire_permit(LARGE_IN_FLIGHT_MAX_BYTES - MIB).expect("nobody else");
        let second = memory.acquire_permit(MIB, LONG_WAIT).await.expect("both fit");
        assert!(memory.try_acquire_permit(SMALL_MAX_BYTES + UNIT_BYTES).is_none());
        assert!(memory.acquire_permit(MIB, SHORT_WAIT).await.is_none());
        assert!(memory.try_acquire_permit(SMALL_MAX_BYTES).is_some(), "small");
        drop((first, second));
        assert!(memory.acquire_permit(10 * LARGE_IN_FLIGHT_MAX_BYTES, LONG_WAIT).await.is_some(), "alone");
    }

    #[tokio::test]
    async fn a_queued_read_holds_no_memory() {
        let memory = Memory::new(256 * MIB);
        let (first, second) = (memory.share(), memory.share());
        let permit = first.take_with_permit(25 * MIB, LONG_WAIT).await.expect("nobody else");
        let free_bytes = memory.free_bytes();
        let mut waiting = std::pin::pin!(second.take_with_permit(25 * MIB, LONG_WAIT));
        assert!(futures::FutureExt::now_or_never(waiting.as_mut()).is_none());
        assert_eq!(memory.free_bytes(), free_bytes);
        drop(permit);
        assert!(waiting.await.is_some());
        assert_eq!(second.used_bytes(), 25 * MIB);
    }

    #[tokio::test]
    async fn a_wait_for_memory_succeeds_after_a_release_or_times_out() {
        let memory = Memory::new(16 * MIB);
        let (first, second) = (memory.share(), memory.share());
        assert!(first.try_take(11 * MIB));
        assert!(!second.take(2 * MIB, SHORT_WAIT).await, "nobody gave anything back");
        assert!(!second.take(13 * MIB, LONG_WAIT).await, "more than there is");
        assert!(!first.take(2 * MIB, LONG_WAIT).await, "with what it has, more than there is");
        let waiting = tokio::spawn(async move { second.take(2 * MIB, LONG_WAIT).await });
        while !memory.is_short() {
            tokio::task::yield_now().await;
        }
        first.settle(0);
        assert!(waiting.await.unwrap());
        assert!(!memory.is_short());
    }
}
