//! Collects the plain gets of the frames that arrived together, and checks them once for each tablet. A frame
//! that fails a check is left to `requests.rs`, which answers with the reason.

use std::collections::btree_map::{BTreeMap, Entry};
use std::ops::RangeInclusive;
use std::sync::Arc;

use dkc_base::ids::{GroupId, Namespace};
use dkc_cluster::meta::middle_of;
use dkc_cluster::ring::{SlotId, slot_of};
use dkc_cluster::wire::Frame;
use dkc_cluster::wire::gets::PlainGets;
use dkc_kv::KEY_MAX_BYTES;
use dkc_kv::standby::STAGING;
use dkc_net::Connection;
use dkc_raft::Group;
use dkc_raft::read::gets::{GetBatch, GetFrame};
use dkc_tablet::data_rows::DataRows;

use super::access::is_certified;
use super::requests::request_deadline;
use crate::state::known_ring::KnownRing;
use crate::state::replicas::Replicas;

/// The most keys in a batch, which is read without yielding to other tasks.
const BATCH_KEYS_MAX: usize = 4096;

struct TabletGets {
    group: Arc<Group>,
    held_slots: RangeInclusive<SlotId>,
    middle: Option<SlotId>,
    /// The slot of each key, for the statistics of the load.
    slots: Vec<SlotId>,
    batch: GetBatch,
}

pub(crate) struct GetCollector<'a> {
    ring: &'a KnownRing,
    replicas: &'a Replicas,
    connection: &'a Connection,
    tablets: BTreeMap<(GroupId, u32, Namespace, Option<u64>), TabletGets>,
}

impl<'a> GetCollector<'a> {
    pub(crate) fn new(ring: &'a KnownRing, replicas: &'a Replicas, connection: &'a Connection) -> Self {
        GetCollector { ring, replicas, connection, tablets: BTreeMap::new() }
    }

    /// Returns `None` if the caller must handle the frame.
    pub(crate) fn take(&mut self, frame: &Frame, witnessed_term: Option<u64>) -> Option<()> {
        let gets = PlainGets::decode(frame.kind, &frame.body)?;
        let namespace = Namespace::from_bytes(gets.namespace)?;
        let slot_of_key = |key: &&[u8]| (key.len() <= KEY_MAX_BYTES).then(|| slot_of(&namespace, key));
        let tablet = match self.tablets.entry((frame.group, gets.epoch, namespace.clone(), witnessed_term)) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => {
                let (ring, group) = (self.ring.map()?, self.replicas.get(frame.group)?);
                let place = ring.place_of_slot(slot_of_key(&gets.keys[0])?);
                let is_permitted =
                    namespace.as_str() != STAGING && is_certified(&self.connection.peer, &group, &namespace);
                let is_here = place.tablet.group() == frame.group && place.epoch == gets.epoch;
                if !is_permitted || !is_here || !group.is_leader() || group.machine.is_stopped() {
                    return None;
                }
                let (sender, rows) = (self.connection.sender.clone(), DataRows::new(namespace.clone()));
                let batch = GetBatch { sender, epoch: gets.epoch, witnessed_term, rows, frames: Vec::new() };
                let (held_slots, middle) = (place.first_slot..=place.last_slot, middle_of(place));
                new.insert(TabletGets { group, held_slots, middle, slots: Vec::new(), batch })
            }
        };
        let keys = tablet.slots.len()..tablet.slots.len() + gets.keys.len();
        tablet
            .slots
            .extend(gets.keys.iter().filter_map(slot_of_key).filter(|slot| tablet.held_slots.contains(slot)));
        if tablet.slots.len() < keys.end || keys.end > BATCH_KEYS_MAX {
            tablet.slots.truncate(keys.start);
            return None;
        }
        tablet.slots[keys.start..]
            .iter()
            .zip(gets.keys)
            .for_each(|(slot, key)| tablet.batch.rows.push(*slot, key));
        tablet.batch.frames.push(GetFrame {
            id: frame.id,
            kind: frame.kind,
            until: request_deadline(gets.timeout_ms),
            keys,
        });
        Some(())
    }

    /// Returns the batches, and counts their keys towards the load of their slots and tablets.
    pub(crate) fn into_batches(self) -> impl Iterator<Item = (Arc<Group>, GetBatch)> {
        self.tablets.into_values().map(|TabletGets { group, middle, slots, batch, .. }| {
            dkc_platform::activity::count_slot_operations(&slots);
            let upper = slots.iter().filter(|slot| middle.is_some_and(|middle| **slot >= middle)).count();
            group.operations.add(slots.len() - upper, upper);
            (group, batch)
        })
    }
}
