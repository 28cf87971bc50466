//! Defines the driver's durable state, which the tablet with slot 0 stores.
//!
//! *Invariant:* these types are stored with postcard. A new field needs a new state format.

use std::collections::BTreeSet;

use dkc_cluster::feed::{ClusterRole, Marker, Order, Pairing};
use dkc_kv::change::Slots;
use dkc_kv::codec::{pack, unpack};
use dkc_kv::standby::{Mode, Settings, StandbyState};
use serde::{Deserialize, Serialize};

/// The slots are divided into regions of this size, to record which tablets a batch of changes concerns.
const REGION_SLOTS: u16 = 64;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Note {
    pub role: ClusterRole,
    pub generation: u64,
    pub pairing: Option<Pairing>,
    /// The state of the primary that this standby has once `pending` is applied. `None` means that it has no
    /// complete copy.
    pub marker: Option<Marker>,
    /// Changes that are staged completely and must be applied.
    pub pending: Option<Pending>,
    /// The feed cannot continue from `marker`, so the keys must be compared.
    pub must_compare: bool,
    /// This standby may have fenced its primary, so it must not give up the promotion.
    pub is_promoting: bool,
    /// This primary was promoted by force, and the former one has not confirmed its fence.
    pub must_fence: bool,
    /// This primary was promoted by force, so the former one may have writes that it lacks.
    pub was_forced: bool,
    /// The number of the last order that was carried out, and the reason if it failed.
    pub outcome: Option<(u64, Result<(), String>)>,
}

/// A batch of staged changes that leads from one marker to a later one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pending {
    /// The id and the number of segments of each queue, in the order in which they are applied.
    pub queues: Vec<(u64, u32)>,
    /// The number under which the tablets know the first segment.
    pub first_segment: u64,
}

/// A set of regions of slots.
#[derive(Default)]
pub struct Regions(BTreeSet<u16>);

impl Regions {
    pub fn add(&mut self, slots: Slots) {
        self.0.extend(slots.first / REGION_SLOTS..=slots.last / REGION_SLOTS);
    }

    pub fn extend(&mut self, other: &Regions) {
        self.0.extend(&other.0);
    }

    pub fn touches(&self, slots: Slots) -> bool {
        self.0.range(slots.first / REGION_SLOTS..=slots.last / REGION_SLOTS).next().is_some()
    }
}

impl Note {
    pub fn of(state: &StandbyState) -> Result<Note, String> {
        if state.note.is_empty() {
            return Ok(Note::default());
        }
        unpack(&state.note, "state of the standby").map_err(|bad| bad.to_string())
    }

    /// Returns the stored order with its number, unless it has been carried out.
    pub fn open_order(&self, state: &StandbyState) -> Option<(u64, Order)> {
        let order: (u64, Order) = unpack(&state.order, "order").ok()?;
        self.outcome.as_ref().is_none_or(|(done, _)| *done != order.0).then_some(order)
    }

    /// Returns whether the driver has work apart from orders.
    pub fn has_duties(&self) -> bool {
        self.role == ClusterRole::Standby || self.must_fence
    }

    /// Returns the mode that all tablets have while no changes are being applied.
    pub fn resting_mode(&self) -> Mode {
        match self.role {
            ClusterRole::Primary => Mode::Primary,
            ClusterRole::Fenced => Mode::Fenced,
            ClusterRole::Standby if self.marker.is_none() => Mode::Loading,
            ClusterRole::Standby => Mode::Following,
        }
    }

    pub fn settings(&self, mode: Mode) -> Settings {
        Settings { mode, generation: self.generation, pairing: pack(&self.pairing) }
    }
}
