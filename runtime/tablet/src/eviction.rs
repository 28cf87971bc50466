//! Chooses the keys to evict when a namespace exceeds its quota.
//!
//! The leader makes the choice and removes the keys with ordinary writes, so no state in this module is
//! replicated.
//!
//! As in the CLOCK algorithm, a hand moves over the tablet's keys in rounds. A key's rank is its time of last
//! use or its expiry time, depending on the policy. Each round samples the ranks, and the next round evicts
//! the keys below a percentile of that sample. Comparing only neighbours would not work: in a one-slot
//! namespace, neighbours have similar names and may all be in use. For the same reason, one round covers all
//! databases that share a quota.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use bytes::Bytes;
use dkc_base::ids::Namespace;
use dkc_cluster::ring::{SLOTS, SlotId, slot_of};
use dkc_kv::operation::{Act, KeyAct};
use dkc_kv::quota::{Limit, Policy};
use dkc_kv::{Key, Operation, fingerprint};

use crate::rows::{
    KIND_DATA, NamespaceState, ROW_OVERHEAD_BYTES, data_row, peek_modified_ms, peek_record, prefix_end,
    split_data_row, try_scan_range,
};
use crate::{Rows, Tablet};

/// The number of ranks that one round samples.
const SAMPLE: usize = 1024;
/// The lowest percentile that a round evicts. A lower one would read too many rows for each evicted key.
const EVICT_MIN_PERCENT: u64 = 15;
/// The maximum number of rows that one step of the search reads. The tablet applies no log entry during a
/// step.
const ROWS_MAX: usize = 1024;
const READ_MAX_BYTES: usize = 4 << 20;
/// After this many consecutive rows of other namespaces, a seek is faster than reading on.
const SKIPPED_ROWS_MAX: usize = 16;
/// The suffix of the empty keys with which a pair marks a key as written or deleted while it migrates from
/// another memcached or Redis (its upstream). These marks are never evicted, because the pair would then
/// fetch an outdated value from the upstream.
const UPSTREAM_MARK_SUFFIX: &[u8] = b":moved";

/// A namespace's use of its quota in one tablet.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Usage {
    /// The size that counts against the quota, including the row overhead.
    pub bytes: u64,
    /// The tablet's share of the quota, in proportion to its slots.
    pub share_bytes: u64,
    /// The total number of keys evicted so far.
    pub evicted: u64,
}

impl Usage {
    /// Adds up the states of a limit's namespaces. Returns `None` if there are none, and for a one-slot
    /// namespace outside the tablet's `slots`.
    pub(crate) fn of<'t>(
        limit: &Limit,
        states: impl Iterator<Item = &'t NamespaceState>,
        slots: &RangeInclusive<SlotId>,
    ) -> Option<Usage> {
        let slots = match limit.name().tag() {
            Some(_) => slots.contains(&slot_of(limit.name(), &[])).then_some(SLOTS)?,
            None => u32::from(slots.end().0 - slots.start().0) + 1,
        };
        let share_bytes = (u128::from(limit.quota.bytes_max) * u128::from(slots) / u128::from(SLOTS)) as u64;
        let each = states.map(|state| (state.size_bytes(), state.evicted));
        let (bytes, evicted) = each.reduce(|sum, more| (sum.0 + more.0, sum.1 + more.1))?;
        Some(Usage { bytes, share_bytes, evicted })
    }
}

/// The progress of the search for keys to evict. The caller keeps it between steps.
#[derive(Debug, Default)]
pub struct EvictionHand {
    /// The data row at which the next step starts. It is empty at the beginning of a round.
    from: Vec<u8>,
    /// This round's sample of ranks by key fingerprint. Keeping the lowest fingerprints makes it uniform.
    sample: BTreeMap<u64, u64>,
    /// The previous round's sample, in ascending order.
    ranks: Option<Vec<u64>>,
}

/// The keys that one step has chosen for eviction.
#[derive(Debug, Default)]
pub struct Victims {
    /// One operation for each key. It removes the key unless the key has changed in the meantime.
    pub operations: Vec<(Namespace, Operation)>,
    /// The total size of these keys, as it counts against the quota.
    pub bytes: u64,
}

impl EvictionHand {
    /// Whether the last round over the tablet's keys found no key that may be evicted.
    pub fn has_found_none(&self) -> bool {
        self.ranks.as_ref().is_some_and(Vec::is_empty)
    }

    /// Whether the search is between two rounds over the tablet's keys, or has not begun.
    pub fn is_at_rest(&self) -> bool {
        self.from.is_empty()
    }

    /// Returns the highest rank (time of last use or of expiry) to evict. It is the percentile of the
    /// previous round's sample that matches the excess, but at least `EVICT_MIN_PERCENT`. Returns `None` if
    /// there is no sample.
    fn rank_max(&self, excess_bytes: u64, used_bytes: u64) -> Option<u64> {
        let percent = (excess_bytes * 100 / used_bytes.max(1)).clamp(EVICT_MIN_PERCENT, 99) as usize;
        self.ranks.as_ref().and_then(|ranks| ranks.get(ranks.len() * percent / 100)).copied()
    }

    fn add_to_sample(&mut self, fingerprint: u64, rank: u64) {
        self.sample.insert(fingerprint, rank);
        if self.sample.len() > SAMPLE {
            self.sample.pop_last();
        }
    }

    fn end_round(&mut self) {
        let mut ranks: Vec<u64> = self.sample.values().copied().collect();
        ranks.sort_unstable();
        *self = EvictionHand { ranks: Some(ranks), ..EvictionHand::default() };
    }
}

impl Tablet {
    /// Returns the usage of a limit. Returns `None` if its namespaces are hidden or not in this tablet, and
    /// while the counts are estimates after a split.
    pub fn usage(&self, limit: &Limit) -> Option<Usage> {
        Usage::of(limit, self.limited(limit).map(|(_, state)| state), &self.slots)
            .filter(|_| self.recount.is_none())
    }

    /// Returns those namespaces of a limit that the tablet has and does not hide.
    fn limited<'t>(&'t self, limit: &'t Limit) -> impl Iterator<Item = (&'t Namespace, &'t NamespaceState)> {
        let present = limit.namespaces().iter().filter_map(|name| Some((name, self.namespaces.get(name)?)));
        present.filter(|(name, _)| self.moved(name).is_none())
    }

    /// Chooses keys to evict, continuing the search at `hand`. It stops after a bounded number of rows, at
    /// the end of a round, or when the chosen keys free enough space. `read_ms` returns the time at which the
    /// key with a given fingerprint was last read.
    pub fn victims<R: Rows>(
        &self,
        rows: &R,
        limit: &Limit,
        hand: &mut EvictionHand,
        read_ms: &dyn Fn(u64) -> u64,
    ) -> Result<Victims, R::Error> {
        let mut victims = Victims::default();
        let limited = Vec::from_iter(self.limited(limit));
        let first_row = |name: &Namespace| data_row(&Key { namespace: name.clone(), bytes: Bytes::new() });
        let firsts = Vec::from_iter(limited.iter().map(|(name, _)| first_row(name)));
        let (Some(usage), Some(lowest), Some(highest)) =
            (self.usage(limit), firsts.iter().min(), firsts.iter().max())
        else {
            return Ok(victims);
        };
        // Aim 2% below the tablet's share of the quota, so that not every write triggers another eviction.
        let excess_bytes = usage.bytes.saturating_sub(usage.share_bytes - usage.share_bytes / 50);
        let rank_max = hand.rank_max(excess_bytes, usage.bytes);
        // All rows of a one-slot namespace share one prefix.
        let (start, end) = match limit.name().tag() {
            Some(_) => (lowest.clone(), prefix_end(highest)),
            None => (vec![KIND_DATA], prefix_end(&[KIND_DATA])),
        };
        let (mut visited, mut read_bytes, mut is_enough) = (0, 0, false);
        while !is_enough {
            let (from, mut skipped) = (std::mem::take(&mut hand.from).max(start.clone()), 0);
            try_scan_range(&self.own(rows), from.as_slice().min(&end), &end, |row, value| {
                is_enough =
                    visited == ROWS_MAX || read_bytes >= READ_MAX_BYTES || victims.bytes >= excess_bytes;
                if is_enough {
                    hand.from = row.to_vec();
                    return Ok(false);
                }
                (visited, read_bytes) = (visited + 1, read_bytes + value.len());
                let (name, key) = split_data_row(row)?;
                let Some(&(namespace, state)) = limited.iter().find(|(own, _)| own.as_str() == name) else {
                    skipped += 1;
                    if skipped == SKIPPED_ROWS_MAX {
                        let next = firsts.iter().map(|first| next_of_namespace(row, first));
                        hand.from = next.min().unwrap_or_default();
                    }
                    return Ok(skipped < SKIPPED_ROWS_MAX);
                };
                skipped = 0;
                let (version, expires_at_ms, value_bytes) = peek_record(value)?;
                let fingerprint = fingerprint(name, key);
                let rank = match limit.quota.policy {
                    Policy::Lru => Some(peek_modified_ms(value).max(read_ms(fingerprint))),
                    Policy::Ttl => expires_at_ms,
                    Policy::Refuse => None,
                };
                let is_evictable = self.is_live(state, version, expires_at_ms)
                    && !(value_bytes == 0 && key.ends_with(UPSTREAM_MARK_SUFFIX))
                    && !self.transactions.is_locked(namespace, key);
                match rank.filter(|_| is_evictable) {
                    Some(rank) if Some(rank) <= rank_max => {
                        victims.bytes += ROW_OVERHEAD_BYTES + (key.len() + value_bytes) as u64;
                        let act = Act::Key(KeyAct::Evict { version, expires_at_ms });
                        let operation = Operation { key: Bytes::copy_from_slice(key), act };
                        victims.operations.push((namespace.clone(), operation));
                    }
                    Some(rank) => hand.add_to_sample(fingerprint, rank),
                    None => {}
                }
                Ok(true)
            })?;
            if hand.is_at_rest() {
                hand.end_round();
                // The sample is empty because this round evicted every candidate. The next round may still
                // find keys.
                hand.ranks.take_if(|ranks| ranks.is_empty() && rank_max.is_some());
                break;
            }
        }
        Ok(victims)
    }
}

/// Returns the first position after `row` at which a namespace can have a row. `first` is that namespace's
/// row for the empty key.
fn next_of_namespace(row: &[u8], first: &[u8]) -> Vec<u8> {
    let slot = crate::head::slot_of_row(row).0 + u16::from(row[3..] > first[3..]);
    [&[KIND_DATA][..], &slot.to_be_bytes(), &first[3..]].concat()
}
