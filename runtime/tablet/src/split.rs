//! Splits a tablet in two with a single entry in the parent's log.
//!
//! The parent keeps the lower slots. The child starts with the parent's clock, version counter and sessions,
//! so `cas` tokens, expiry times and retries stay valid. No record is moved.
//!
//! ```text
//! entry  u8 format 3 | u16 child | u16 first slot | u32 epoch | u8 voters | u64 voter…
//! ```
//!
//! *Invariant (M5):* after the entry, the parent answers "not here" for the child's slots. It gives the same
//! answer to a request without a key, such as a flush, if the sender's ring map predates the split.
//!
//! *Invariant (X1):* the child answers a retry of a write that the parent applied from its copy of the
//! sessions.

use std::ops::RangeInclusive;

use bytes::{BufMut, Bytes, BytesMut};
use dkc_base::ids::{NodeId, TabletId};
use dkc_base::mutant::Mutant;
use dkc_cluster::ring::{REPLICAS_MAX, SlotId};
use dkc_kv::Capability;
use dkc_kv::codec::{BadBytes, Reader, pack};
use dkc_kv::standby::StandbyState;

use crate::recount::Recount;
use crate::rows::{
    FORMAT, KIND_DATA, LINKS_ROW, NamespaceState, RANGE_ROW, RECOUNT_ROW, STANDBY_ROW, STATE_ROW, SWEEP_ROW,
    State, capability_row, check_format, conversion_row, encode_sweep, marker_rows,
};
use crate::{Changes, Tablet};

const FORMAT_SPLIT: u8 = 3;

/// The log entry that splits a tablet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Split {
    /// The id of the new tablet.
    pub child: TabletId,
    /// The child's first slot. The child takes all of the parent's slots from here upwards.
    pub first_slot: SlotId,
    /// The parent's epoch in the ring map. Both tablets have the next epoch after the split.
    pub epoch: u32,
    /// The voters, which are the same for the parent and the child.
    pub voters: Vec<NodeId>,
}

/// The initial state of the child, which is identical on every replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChildTablet {
    /// The child's slots: the upper part of the parent's range.
    pub slots: RangeInclusive<SlotId>,
    /// The child's system and session rows. Its records are already in the store.
    pub rows: Changes,
}

impl Split {
    /// Encodes the split as a log entry.
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(16 + 8 * self.voters.len());
        out.put_u8(FORMAT_SPLIT);
        out.put_u16(self.child.0);
        out.put_u16(self.first_slot.0);
        out.put_u32(self.epoch);
        out.put_u8(self.voters.len() as u8); // REPLICAS_MAX is 7
        self.voters.iter().for_each(|voter| out.put_u64(voter.0));
        out.freeze()
    }

    /// Decodes a log entry. Returns `None` if the entry is not a split.
    pub fn decode(bytes: &Bytes) -> Option<Result<Split, BadBytes>> {
        (bytes.first() == Some(&FORMAT_SPLIT)).then(|| Split::decode_rest(bytes))
    }

    fn decode_rest(bytes: &Bytes) -> Result<Split, BadBytes> {
        let mut reader = Reader::new(bytes, "split");
        reader.u8()?;
        let (child, first_slot, epoch) = (TabletId(reader.u16()?), SlotId(reader.u16()?), reader.u32()?);
        let count = reader.u8()?;
        if count == 0 || u32::from(count) > REPLICAS_MAX {
            return Err(reader.bad("no voters, or too many"));
        }
        let voters = (0..count).map(|_| reader.u64().map(NodeId)).collect::<Result<_, _>>()?;
        reader.end()?;
        Ok(Split { child, first_slot, epoch, voters })
    }
}

/// The content of the range row, which both tablets have after a split.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Range {
    pub slots: RangeInclusive<SlotId>,
    /// The minimum epoch of a request that has no key.
    pub since_epoch: u32,
}

impl Range {
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(9);
        out.put_u8(FORMAT);
        out.put_u16(self.slots.start().0);
        out.put_u16(self.slots.end().0);
        out.put_u32(self.since_epoch);
        out.freeze()
    }

    pub(crate) fn decode(bytes: &Bytes) -> Result<Range, BadBytes> {
        let mut reader = Reader::new(bytes, "range row");
        check_format(&mut reader)?;
        let slots = SlotId(reader.u16()?)..=SlotId(reader.u16()?);
        let range = Range { slots, since_epoch: reader.u32()? };
        reader.end()?;
        Ok(range)
    }
}

impl Tablet {
    /// Applies a split. Returns the parent's changed rows and the child's initial state. Returns `None` if
    /// `first_slot` does not divide the tablet's range, for example because the split was already applied.
    /// It also returns `None` while a transaction is unfinished, because a part cannot be divided.
    pub fn split(&mut self, split: &Split) -> Option<(Changes, ChildTablet)> {
        self.take_evaluation();
        let (first, last) = (*self.slots.start(), *self.slots.end());
        if split.first_slot <= first || split.first_slot > last || !self.transactions.is_idle() {
            return None;
        }
        let (lower, upper) = (first..=SlotId(split.first_slot.0 - 1), split.first_slot..=last);
        let since_epoch = split.epoch + 1;
        let child_tablet =
            ChildTablet { rows: self.rows_of_child(&upper, since_epoch), slots: upper.clone() };
        let mut changes = Changes::new();
        for (namespace, state) in &mut self.namespaces {
            *state = share(state, &lower, &self.slots);
            changes.insert(NamespaceState::row(namespace), Some(state.encode()));
        }
        let recount = Recount { is_changed: false, ..Recount::begin() };
        changes.insert(RECOUNT_ROW.to_vec(), Some(recount.encode()));
        self.recount = Some(recount);
        if !Mutant::ParentStillAnswers.is_active() {
            self.slots = lower.clone();
        }
        self.since_epoch = since_epoch;
        self.is_split = true;
        // The cached expiry and garbage rows may now belong to the child.
        self.removal = Default::default();
        self.census.restart();
        self.state.epoch = self.state.epoch.max(split.epoch);
        changes.insert(RANGE_ROW.to_vec(), Some(Range { slots: lower, since_epoch }.encode()));
        changes.insert(STATE_ROW.to_vec(), Some(self.state.encode()));
        Some((changes, child_tablet))
    }

    fn rows_of_child(&self, slots: &RangeInclusive<SlotId>, since_epoch: u32) -> Changes {
        let mut rows = Changes::new();
        let version = if Mutant::ChildVersionRestarts.is_active() { 0 } else { self.state.version };
        let state = State { epoch: since_epoch, version, ..self.state };
        rows.insert(STATE_ROW.to_vec(), Some(state.encode()));
        rows.insert(RANGE_ROW.to_vec(), Some(Range { slots: slots.clone(), since_epoch }.encode()));
        rows.insert(RECOUNT_ROW.to_vec(), Some(Recount::begin().encode()));
        for (namespace, state) in &self.namespaces {
            rows.insert(NamespaceState::row(namespace), Some(share(state, slots, &self.slots).encode()));
        }
        rows.extend(capability_row(self.capability));
        if self.uses_trees() {
            rows.extend([conversion_row(self.convert_from.as_deref())]);
        }
        rows.extend(marker_rows(Capability::Basic, self.capability));
        if let Some(state) = &self.standby {
            let state = StandbyState { order: Bytes::new(), note: Bytes::new(), ..state.clone() };
            rows.insert(STANDBY_ROW.to_vec(), Some(pack(&state)));
        }
        if let Some(links) = &self.links {
            rows.insert(LINKS_ROW.to_vec(), Some(links.encode()));
        }
        if self.sweep_from.is_some() {
            rows.insert(SWEEP_ROW.to_vec(), Some(encode_sweep(&[KIND_DATA])));
        }
        if !Mutant::ChildWithoutSessions.is_active() {
            self.sessions.copy(&mut rows);
        }
        rows
    }

    /// Returns the slots that this tablet serves.
    pub fn slots(&self) -> &RangeInclusive<SlotId> {
        &self.slots
    }

    /// Returns the tablet's slots if its store may also hold the rows of siblings, and otherwise `None`.
    pub fn slots_among_siblings(&self) -> Option<RangeInclusive<SlotId>> {
        self.is_split.then(|| self.slots.clone())
    }
}

/// Estimates the counts for a part of the slots. The recount corrects the estimate later.
fn share(
    state: &NamespaceState,
    part: &RangeInclusive<SlotId>,
    all_slots: &RangeInclusive<SlotId>,
) -> NamespaceState {
    let length = |slots: &RangeInclusive<SlotId>| u128::from(slots.end().0 - slots.start().0) + 1;
    let share = |count: u64| (u128::from(count) * length(part) / length(all_slots)) as u64;
    NamespaceState {
        records: share(state.records),
        bytes: share(state.bytes),
        evicted: if part.start() == all_slots.start() { state.evicted } else { 0 },
        is_changed: false,
        ..state.clone()
    }
}
