//! Defines the writes that wait for a log entry.

use bytes::Bytes;
use dkc_cluster::ring::{SlotId, slot_of};
use dkc_cluster::wire::Answer;
use dkc_tablet::Item;
use tokio::time::Instant;

use crate::limits::ITEM_REST_MAX_BYTES;
use crate::respond::ReplySender;
use crate::write_budget::WriteReservation;

/// A write, with its deadline and the destination of its answer.
pub struct QueuedWrite {
    pub item: Item,
    /// The bytes from which the write was decoded. The entry copies them instead of encoding it again.
    pub encoded: Option<Bytes>,
    /// The tablet's epoch in the ring map under which the write was admitted.
    pub epoch: u32,
    /// The caller's deadline.
    pub until: Instant,
    /// If true, a reply larger than `REPLY_BOUNDED_MAX_BYTES` is replaced by its size.
    pub reply_is_bounded: bool,
    pub respond: ReplySender,
}

impl QueuedWrite {
    /// Returns a write whose reply may have any size.
    pub fn new(item: Item, epoch: u32, until: Instant, respond: ReplySender) -> QueuedWrite {
        QueuedWrite { item, encoded: None, epoch, until, reply_is_bounded: false, respond }
    }

    /// Returns an upper bound of the bytes that the write adds to an entry.
    pub(crate) fn size_bytes(&self) -> usize {
        ITEM_REST_MAX_BYTES
            + self.encoded.as_ref().map_or_else(|| self.item.write.payload_bytes(), Bytes::len)
    }
}

/// An admitted write, with its reservation in the memory budget.
pub(crate) struct AdmittedWrite {
    pub write: QueuedWrite,
    pub reservation: WriteReservation,
    /// The remaining writes of the run that this write begins.
    pub followers: Vec<AdmittedWrite>,
    /// Whether the lock queue has seen the write before.
    pub was_sifted: bool,
}

impl AdmittedWrite {
    pub(crate) fn new(write: QueuedWrite, reservation: WriteReservation) -> AdmittedWrite {
        AdmittedWrite { write, reservation, followers: Vec::new(), was_sifted: false }
    }

    /// Returns the memory that the write and the rest of its run have reserved.
    pub(super) fn reserved_bytes(&self) -> usize {
        self.all().map(|queued| queued.reservation.bytes).sum()
    }

    /// Returns the number of commands in the write and the rest of its run.
    pub(super) fn command_count(&self) -> usize {
        self.all().map(|queued| queued.write.item.write.command_count()).sum()
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &AdmittedWrite> {
        std::iter::once(self).chain(&self.followers)
    }

    /// Sends the same answer to this write and to the rest of its run.
    pub(crate) fn answer_all(self, answer: &Answer) {
        self.write.respond.send(answer.clone());
        self.followers.into_iter().for_each(|queued| queued.write.respond.send(answer.clone()));
    }

    /// Returns the lowest and the highest slot of the keys if this write begins a run whose keys are in
    /// several slots.
    pub(super) fn slot_range(&self) -> Option<(SlotId, SlotId)> {
        self.followers.first()?;
        let keys = self.all().filter_map(|queued| queued.write.item.write.key());
        let slots = keys.map(|key| slot_of(&key.namespace, &key.bytes));
        let range = slots.map(|slot| (slot, slot)).reduce(|all, one| (all.0.min(one.0), all.1.max(one.1)));
        range.filter(|(lowest, highest)| lowest != highest)
    }
}
