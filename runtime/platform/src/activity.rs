//! Counts this process's activity since the last sample, for the node's history (`dkc_node::history`). The
//! counters are global, so that any code can update them, as with logging.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use dkc_cluster::control::{HEAT_RANGES, HotSlot, PastEvent, Sample};
use dkc_cluster::ring::{SLOTS, SlotId};
use parking_lot::Mutex;

/// The most events in one sample. Later events are dropped.
const EVENTS_MAX: usize = 12;
/// The most elections that one sample lists as events. Further elections are only counted.
const ELECTIONS_LISTED_MAX: u64 = 3;

static BYTES: AtomicU64 = AtomicU64::new(0);
static ELECTIONS: AtomicU64 = AtomicU64::new(0);
static BY_SLOT: [AtomicU64; SLOTS as usize] = [const { AtomicU64::new(0) }; SLOTS as usize];
static REFUSALS: Mutex<BTreeMap<&str, u64>> = Mutex::new(BTreeMap::new());
static EVENTS: Mutex<Vec<PastEvent>> = Mutex::new(Vec::new());

/// Counts bytes that a connection between nodes has sent or received.
pub fn transferred(bytes: usize) {
    BYTES.fetch_add(bytes as u64, Ordering::Relaxed);
}

/// Counts operations on `slot`.
pub fn used(slot: SlotId, operations: usize) {
    BY_SLOT[usize::from(slot.0)].fetch_add(operations as _, Ordering::Relaxed);
}

/// Counts one operation on each slot.
pub fn count_slot_operations(slots: &[SlotId]) {
    dkc_base::prefetch::atomics(slots.iter().map(|slot| &BY_SLOT[usize::from(slot.0)]));
    slots.iter().for_each(|slot| used(*slot, 1));
}

/// Counts one refused request.
pub fn refused(reason: &'static str) {
    *REFUSALS.lock().entry(reason).or_default() += 1;
}

/// Records that this server became the leader of `tablet`.
pub fn elected(tablet: dkc_base::ids::TabletId) {
    if ELECTIONS.fetch_add(1, Ordering::Relaxed) < ELECTIONS_LISTED_MAX {
        happened(format!("elected leader of tablet {tablet}"));
    }
}

/// Records an event with the current time.
pub fn happened(text: impl Into<String>) {
    let (at_s, mut events) = (crate::clock::now_ms() / 1000, EVENTS.lock());
    if events.len() < EVENTS_MAX {
        events.push(PastEvent { at_s, what: text.into() });
    }
}

/// Returns the activity since the last reset. If `resets` is true, also starts the next sample.
pub fn sample(resets: bool) -> Sample {
    fn read<T: Clone + Default>(kept: &mut T, resets: bool) -> T {
        if resets { std::mem::take(kept) } else { kept.clone() }
    }
    let count = |count: &AtomicU64| {
        if resets { count.swap(0, Ordering::Relaxed) } else { count.load(Ordering::Relaxed) }
    };
    let (mut heat, mut hottest) = (Vec::new(), None);
    for (slot, operations) in BY_SLOT.iter().map(count).enumerate().filter(|(_, count)| *count > 0) {
        heat.resize(HEAT_RANGES, 0);
        heat[slot * HEAT_RANGES / BY_SLOT.len()] += operations;
        hottest = hottest.max(Some(HotSlot { operations, slot: slot as u16 }));
    }
    let refusals = read(&mut *REFUSALS.lock(), resets)
        .into_iter()
        .map(|(reason, count)| (reason.into(), count))
        .collect();
    let events = read(&mut *EVENTS.lock(), resets);
    Sample {
        bytes: count(&BYTES),
        leaders_moved: count(&ELECTIONS),
        heat,
        hottest,
        refusals,
        events,
        ..Sample::default()
    }
}
