//! Which keys go when a namespace has passed its quota. The leader chooses and the log removes, so nothing
//! here is replicated.
//!
//! A hand goes round the tablet's keys. Each round takes a sample of their ranks, and the next one takes the
//! keys that rank among the lowest of that sample. Neighbours are not compared with each other: in a
//! namespace with a tag they have like names, and may all be in use.

use std::collections::BTreeMap;

use bytes::Bytes;
use dkc_base::ids::Namespace;
use dkc_cluster::ring::{SLOTS, slot_of};
use dkc_kv::operation::{Act, KeyAct};
use dkc_kv::quota::{Policy, Quota};
use dkc_kv::{Key, Operation, fingerprint};

use crate::rows::{
    KIND_DATA, ROW_OVERHEAD_BYTES, data_row, peek_modified_ms, peek_record, prefix_end, split_data_row,
    try_scan_range,
};
use crate::{Rows, Tablet};

const SAMPLE: usize = 1024;
/// A round takes so many percent at least: with fewer it would read too much for each key.
const TAKEN_MIN_PERCENT: u64 = 15;
/// Of one step, during which no entry is applied.
const ROWS_MAX: usize = 1024;
const READ_MAX_BYTES: usize = 4 << 20;
/// After so many rows of other namespaces, seeking is faster than reading on.
const FOREIGN_MAX: usize = 16;
/// Ends the marks of a pair with an upstream. Without its mark, an old value would come back from there.
const MARK: &[u8] = b":moved";

/// What a tablet holds of a namespace.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Usage {
    /// As a quota counts.
    pub bytes: u64,
    /// The tablet's part of the quota, by its slots.
    pub share_bytes: u64,
    /// Keys, ever.
    pub evicted: u64,
}

/// How far the search for keys to evict has come.
#[derive(Debug, Default)]
pub struct Hand {
    /// Empty at the beginning of a round.
    from: Vec<u8>,
    /// The ranks of this round's keys with the lowest fingerprints.
    sample: BTreeMap<u64, u64>,
    /// Those of the round before, from the lowest on.
    ranks: Option<Vec<u64>>,
}

/// What a step has found.
#[derive(Debug, Default)]
pub struct Victims {
    /// Each removes one.
    pub operations: Vec<Operation>,
    /// As a quota counts.
    pub bytes: u64,
}

impl Hand {
    /// The last round met no key that may go.
    pub fn has_found_none(&self) -> bool {
        self.ranks.as_ref().is_some_and(Vec::is_empty)
    }

    /// Whether a round has just ended.
    pub fn is_at_rest(&self) -> bool {
        self.from.is_empty()
    }

    fn end_round(&mut self) {
        let mut ranks: Vec<u64> = self.sample.values().copied().collect();
        ranks.sort_unstable();
        *self = Hand { ranks: Some(ranks), ..Hand::default() };
    }
}

impl Tablet {
    /// `None` where it has none of the namespace's slots, and while its counts are estimates.
    pub fn usage(&self, namespace: &Namespace, quota: Quota) -> Option<Usage> {
        let state = self.namespaces.get(namespace).filter(|_| self.recount.is_none())?;
        let slots = match namespace.tag() {
            Some(_) => self.slots.contains(&slot_of(namespace, &[])).then_some(SLOTS)?,
            None => u32::from(self.slots.end().0 - self.slots.start().0) + 1,
        };
        let share_bytes = (u128::from(quota.bytes_max) * u128::from(slots) / u128::from(SLOTS)) as u64;
        Some(Usage {
            bytes: state.bytes + state.records * ROW_OVERHEAD_BYTES,
            share_bytes,
            evicted: state.evicted,
        })
    }

    /// Moves the hand by a step, or until enough is found. `read_ms` says when a fingerprint was last read.
    pub fn victims<R: Rows>(
        &self,
        rows: &R,
        (namespace, quota): (&Namespace, Quota),
        hand: &mut Hand,
        read_ms: &dyn Fn(u64) -> u64,
    ) -> Result<Victims, R::Error> {
        let mut victims = Victims::default();
        let (Some(state), Some(usage)) = (self.namespaces.get(namespace), self.usage(namespace, quota))
        else {
            return Ok(victims);
        };
        // A little below the bound, so that not every write needs a step.
        let excess_bytes = usage.bytes.saturating_sub(usage.share_bytes - usage.share_bytes / 50);
        let percent = (excess_bytes * 100 / usage.bytes.max(1)).clamp(TAKEN_MIN_PERCENT, 99) as usize;
        let rank_max = hand.ranks.as_ref().and_then(|ranks| ranks.get(ranks.len() * percent / 100)).copied();
        let first = data_row(&Key { namespace: namespace.clone(), bytes: Bytes::new() });
        // A namespace with a tag has no rows elsewhere.
        let prefix = if namespace.tag().is_some() { &first[..] } else { &[KIND_DATA] };
        let (mut visited, mut read_bytes, mut is_enough) = (0, 0, false);
        while !is_enough {
            let (from, mut foreign) = (std::mem::take(&mut hand.from).max(prefix.to_vec()), 0);
            try_scan_range(&self.own(rows), &from, &prefix_end(prefix), |row, value| {
                is_enough =
                    visited == ROWS_MAX || read_bytes >= READ_MAX_BYTES || victims.bytes >= excess_bytes;
                if is_enough {
                    hand.from = row.to_vec();
                    return Ok(false);
                }
                (visited, read_bytes) = (visited + 1, read_bytes + value.len());
                let (name, key) = split_data_row(row)?;
                if name != namespace.as_str() {
                    foreign += 1;
                    if foreign == FOREIGN_MAX {
                        hand.from = next_of_namespace(row, &first);
                    }
                    return Ok(foreign < FOREIGN_MAX);
                }
                foreign = 0;
                let (version, expires_at_ms, value_bytes) = peek_record(value)?;
                let fingerprint = fingerprint(name, key);
                let rank = match quota.policy {
                    Policy::Lru => Some(peek_modified_ms(value).max(read_ms(fingerprint))),
                    Policy::Ttl => expires_at_ms,
                    Policy::Refuse => None,
                };
                let may_go =
                    self.is_live(state, version, expires_at_ms) && !(value_bytes == 0 && key.ends_with(MARK));
                match rank.filter(|_| may_go) {
                    Some(rank) if Some(rank) <= rank_max => {
                        victims.bytes += ROW_OVERHEAD_BYTES + (key.len() + value_bytes) as u64;
                        let act = Act::Key(KeyAct::Evict { version, expires_at_ms });
                        victims.operations.push(Operation { key: Bytes::copy_from_slice(key), act });
                    }
                    Some(rank) => {
                        hand.sample.insert(fingerprint, rank);
                        if hand.sample.len() > SAMPLE {
                            hand.sample.pop_last();
                        }
                    }
                    None => {}
                }
                Ok(true)
            })?;
            if hand.is_at_rest() {
                hand.end_round();
                // It has taken all that it met, which says nothing of the next round.
                hand.ranks.take_if(|ranks| ranks.is_empty() && rank_max.is_some());
                break;
            }
        }
        Ok(victims)
    }
}

/// The first place behind a row where the namespace of the row `first` can have one.
fn next_of_namespace(row: &[u8], first: &[u8]) -> Vec<u8> {
    let slot = crate::head::slot_of_row(row).0 + u16::from(row[3..] > first[3..]);
    [&[KIND_DATA][..], &slot.to_be_bytes(), &first[3..]].concat()
}
