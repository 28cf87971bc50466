//! Defines the *note*, which is the standby driver's durable state. The tablet with slot 0 stores it.
//!
//! *Invariant:* these types are stored with postcard. A new field needs a new state format, unless it is an
//! `Option` at the end of the note that an earlier release can safely drop.

use std::collections::BTreeSet;

use dkc_cluster::feed::{ClusterRole, Marker, Order, Pairing};
use dkc_kv::change::Slots;
use dkc_kv::codec::{pack, unpack};
use dkc_kv::standby::{Mode, Settings, StandbyState};
use serde::{Deserialize, Serialize};

/// The number of consecutive slots in a *region*. The driver records which regions a batch of changes
/// touches, so that it pauses reads only in tablets that overlap them.
const REGION_SLOTS: u16 = 64;

/// The encoding of `None` for each field that an old note lacks. Postcard ignores surplus bytes.
const ABSENT_FIELDS: [u8; 2] = [0; 2];

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Note {
    pub role: ClusterRole,
    pub generation: u64,
    pub pairing: Option<Pairing>,
    /// The marker (consistent feed position) of the primary that this standby's data matches once `pending`
    /// is applied. It is `None` until the standby has a complete copy, and in the other roles.
    pub marker: Option<Marker>,
    /// A batch of changes that is stored completely on the standby. This driver or the next must finish
    /// applying it.
    pub pending: Option<PendingBatch>,
    /// Whether the standby must compare all keys with the primary's before it follows the feed again. It is
    /// set when the primary no longer has the changes after `marker`, or when a change did not match the
    /// data.
    pub must_compare: bool,
    /// Whether a planned promotion has reached the point at which this standby fences the primary
    /// permanently. From then on errors are retried, because giving up could leave no primary.
    pub is_promoting: bool,
    /// Whether this cluster was promoted by force and must still fence the former primary (make it refuse all
    /// requests). The driver retries until the former primary confirms.
    pub must_fence: bool,
    /// Whether this cluster was promoted by force, so that it may lack the last writes of the former primary.
    pub was_forced: bool,
    /// The number of the last order (request to change the cluster's role) that the driver has finished, and
    /// its result. An error holds the reason for the refusal.
    pub outcome: Option<(u64, Result<(), String>)>,
    /// The time at which this cluster ends its pause (`pause.rs`), in milliseconds since the Unix epoch. It
    /// stays set until every tablet accepts writes again.
    pub pause_ends_ms: Option<u64>,
    /// The number of the last order for which this standby has asked its primary to pause.
    pub paused_for: Option<u64>,
}

/// A batch of staged changes that leads from one marker to a later one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PendingBatch {
    /// The id and the segment count of each queue of staged changes. The queues are applied in this order.
    pub queues: Vec<(u64, u32)>,
    /// The sequence number of the batch's first segment. The following segments count up from it, and tablets
    /// use these numbers to skip segments that they have already applied.
    pub first_segment: u64,
}

/// The slots that a batch of changes touches, rounded to blocks of `REGION_SLOTS` slots.
#[derive(Default)]
pub(crate) struct Regions(BTreeSet<u16>);

impl Regions {
    pub(crate) fn add(&mut self, slots: Slots) {
        self.0.extend(slots.first / REGION_SLOTS..=slots.last / REGION_SLOTS);
    }

    pub(crate) fn extend(&mut self, other: &Regions) {
        self.0.extend(&other.0);
    }

    pub(crate) fn touches(&self, slots: Slots) -> bool {
        self.0.range(slots.first / REGION_SLOTS..=slots.last / REGION_SLOTS).next().is_some()
    }
}

impl Note {
    pub(crate) fn from_state(state: &StandbyState) -> Result<Note, String> {
        if state.note.is_empty() {
            return Ok(Note::default());
        }
        let padded = [&state.note[..], &ABSENT_FIELDS[..]].concat();
        unpack(&padded, "state of the standby").map_err(|bad| bad.to_string())
    }

    /// Returns the stored order (request to change the cluster's role) and its number. Returns `None` if
    /// there is none, or if this note already records its outcome.
    pub(crate) fn open_order(&self, state: &StandbyState) -> Option<(u64, Order)> {
        let order: (u64, Order) = unpack(&state.order, "order").ok()?;
        self.outcome.as_ref().is_none_or(|(done, _)| *done != order.0).then_some(order)
    }

    /// Returns whether the driver has ongoing work: following the primary, fencing the former primary, or
    /// ending a pause.
    pub(crate) fn has_duties(&self) -> bool {
        self.role == ClusterRole::Standby || self.must_fence || self.pause_ends_ms.is_some()
    }

    /// Returns whether the cluster is fenced only until `pause_ends_ms`.
    pub(crate) fn is_paused(&self) -> bool {
        self.role == ClusterRole::Fenced && self.pause_ends_ms.is_some()
    }

    /// Returns the mode that all tablets have while no changes are being applied.
    pub(crate) fn resting_mode(&self) -> Mode {
        match self.role {
            ClusterRole::Primary => Mode::Primary,
            ClusterRole::Fenced => Mode::Fenced,
            ClusterRole::Standby if self.marker.is_none() => Mode::Loading,
            ClusterRole::Standby => Mode::Following,
        }
    }

    pub(crate) fn settings(&self, mode: Mode) -> Settings {
        Settings { mode, generation: self.generation, pairing: pack(&(&self.pairing, self.is_paused())) }
    }
}

/// Returns whether a tablet got these settings during a pause. The flag follows the pairing, and old settings
/// lack it.
pub(crate) fn is_paused(settings: &Settings) -> bool {
    matches!(unpack::<(Option<Pairing>, bool)>(&settings.pairing, "pairing"), Ok((_, true)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn standby_state_of_release_0_2_0_is_readable_and_is_a_prefix_of_the_current_format() {
        // A standby of generation 3 that is promoting, and has finished order 7.
        let released = vec![1, 3, 0, 0, 0, 0, 1, 0, 0, 1, 7, 0];
        let parse_note = |note| Note::from_state(&StandbyState { note, ..StandbyState::default() }).unwrap();
        let (role, outcome) = (ClusterRole::Standby, Some((7, Ok(()))));
        let note = Note { role, generation: 3, is_promoting: true, outcome, ..Note::default() };
        assert_eq!(parse_note(released.clone().into()), note);
        let note = Note { pause_ends_ms: Some(9), paused_for: Some(8), ..note };
        assert!(pack(&note).starts_with(&released));
        assert_eq!(parse_note(pack(&note)), note);
    }
}
