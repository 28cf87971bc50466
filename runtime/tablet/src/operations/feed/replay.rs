//! Applies the writes of a standby's driver ([`dkc_kv::standby`]), including the changes from the primary.
//!
//! These writes have no memory budget and no limit on values, because the primary has already accepted them.
//!
//! *Invariant:* a change is applied once, however often and by whichever driver its segment is sent.

use bytes::Bytes;
use dkc_base::ids::Namespace;
use dkc_cluster::feed::feed_slots;
use dkc_cluster::ring::slot_of;
use dkc_kv::change::{Attributes, Change, Edit, Kind, Slots};
use dkc_kv::codec::pack;
use dkc_kv::standby::{Mode, Progress, Settings, StandbyAction, StandbyState, StandbyWrite, staging};
use dkc_kv::{Capability, Key, Reply, VALUE_MAX_BYTES_LIMIT, Value};

use super::{attributes_of, from_unbudgeted};
use crate::apply::ApplyContext;
use crate::budget::Meter;
use crate::head::CollectionKind;
use crate::operations::collection::rows::OpenCollection;
use crate::rows::{KIND_DATA, RecordHeader, STANDBY_ROW, encode_record, split_data_row};
use crate::stop::ActResult;
use crate::{Rows, SWEEP_PER_BATCH_MAX, Tablet};

/// Each generation allocates versions from a range of its own, so that a `cas` token or a `WATCH` from the
/// old primary never matches a different value in the new one. A range lasts five years at 100,000 writes a
/// second in one tablet.
const GENERATION_SHIFT: u32 = 44;
/// Later generations share a range, so that versions stay exact as floating-point numbers.
const GENERATIONS_MAX: u64 = 500;

impl Tablet {
    /// Returns whether the tablet is or was part of a standby. Only then can the namespace [`staging`] hold
    /// staged changes. Otherwise its keys are an application's.
    pub(crate) fn has_been_standby(&self) -> bool {
        // The first copy raises the versions into the range of a generation, and they never go back.
        self.standby.is_some()
            && (self.state.version >> GENERATION_SHIFT > 0
                || !matches!(self.mode(), Mode::Primary | Mode::Fenced))
    }

    /// Returns whether the change feed leaves out this namespace. The partner of a paired cluster would
    /// mistake its keys for staged changes.
    pub(crate) fn is_hidden_from_feed(&self, namespace: &str) -> bool {
        self.standby.is_some() && namespace == staging().as_str()
    }
}

impl<R: Rows> ApplyContext<'_, R> {
    /// Applies a write of the driver. See [`StandbyWrite`] for the replies.
    pub(crate) fn standby(&mut self, write: &StandbyWrite) -> Result<Reply, R::Error> {
        self.use_capability(Capability::Standby);
        let mut state = self.tablet.standby.take().unwrap_or_default();
        let limit = std::mem::replace(&mut self.tablet.value_max_bytes, VALUE_MAX_BYTES_LIMIT);
        self.meter = Meter::unenforced();
        let reply = from_unbudgeted(self.apply_standby_write(&mut state, write));
        self.tablet.value_max_bytes = limit;
        self.changes.insert(STANDBY_ROW.to_vec(), Some(pack(&state)));
        self.tablet.standby = Some(state);
        reply
    }

    fn own_slots(&self) -> Slots {
        feed_slots(&self.tablet.slots)
    }

    fn apply_standby_write(&mut self, state: &mut StandbyState, write: &StandbyWrite) -> ActResult<Reply, R> {
        if !matches!(write.action, StandbyAction::Order(_) | StandbyAction::Claim) {
            if write.epoch < state.epoch {
                return Ok(Reply::Exists);
            }
            state.epoch = write.epoch;
        }
        if write.slots.is_some_and(|slots| slots != self.own_slots()) {
            return Ok(Reply::NotFound);
        }
        match &write.action {
            StandbyAction::Order(order) => state.order = order.clone(),
            StandbyAction::Claim => {
                state.epoch += 1;
                return Ok(Reply::Value(Value::Text(pack(state))));
            }
            StandbyAction::Note(note) => state.note = note.clone(),
            StandbyAction::Set(settings) => self.set_mode(state, settings),
            StandbyAction::Stage(key, segment) => {
                let edit =
                    segment.clone().map_or(Edit::Delete, |value| Edit::String(Attributes::default(), value));
                self.replay(key, &edit)?;
            }
            StandbyAction::ClearStaging => {
                if self.tablet.namespaces.get(staging()).is_some_and(|staged| staged.records > 0) {
                    self.flush(staging(), 0);
                }
            }
            // A delayed write must not reach a tablet that applications write to by now.
            StandbyAction::Apply(..) if !matches!(state.settings.mode, Mode::Loading | Mode::Applying) => {}
            StandbyAction::Apply(segment, changes) => {
                if changes.is_empty() && *segment > state.progress.segment {
                    self.tablet.read_snapshot = Some(*segment);
                }
                return self.apply_segment(&mut state.progress, *segment, changes);
            }
        }
        Ok(Reply::Done)
    }

    fn set_mode(&mut self, state: &mut StandbyState, settings: &Settings) {
        if settings.mode == Mode::Loading {
            let first = (settings.generation.min(GENERATIONS_MAX) + 1) << GENERATION_SHIFT;
            self.tablet.raise_versions(first);
            // A delayed flush from the time as a primary would otherwise strike after the next promotion.
            for namespace in self.tablet.namespaces.values_mut().filter(|item| item.flush_at_ms != 0) {
                (namespace.flush_at_ms, namespace.is_changed) = (0, true);
            }
        }
        if matches!(settings.mode, Mode::Loading | Mode::Following | Mode::Applying) {
            std::sync::Arc::make_mut(&mut self.tablet.transactions).clear(&mut self.changes);
        }
        state.settings = settings.clone();
        self.tablet.read_snapshot = None;
    }

    fn apply_segment(
        &mut self,
        progress: &mut Progress,
        segment: u64,
        changes: &[(u32, Change)],
    ) -> ActResult<Reply, R> {
        if segment > progress.segment {
            *progress = Progress { segment, next: 0, flush_from: None, misfit: progress.misfit };
        }
        for (number, change) in changes {
            if (segment, *number) < (progress.segment, progress.next) {
                continue;
            }
            // After a split, the unfinished flush may not concern this tablet any more.
            let from = progress.flush_from.take().filter(|_| *number == progress.next);
            progress.next = *number;
            let mut fits = true;
            match change {
                Change::Key(key, edit)
                    if self.tablet.slots.contains(&slot_of(&key.namespace, &key.bytes)) =>
                {
                    fits &= self.replay(key, edit)?;
                }
                Change::Key(..) => fits = false,
                Change::Flush(namespace, slots) => {
                    progress.flush_from = self.flush_slots(namespace, *slots, from)?
                }
            }
            if !fits {
                progress.misfit = Some(segment);
            }
            if progress.flush_from.is_some() {
                return Ok(Reply::NotStored);
            }
            progress.next += 1;
        }
        Ok(if progress.misfit == Some(segment) { Reply::WrongType } else { Reply::Done })
    }

    /// Removes the keys of a namespace in these slots. If that is only a part of the tablet, it removes a
    /// bounded number of keys and returns the row at which to continue.
    fn flush_slots(
        &mut self,
        namespace: &Namespace,
        slots: Slots,
        from: Option<Bytes>,
    ) -> ActResult<Option<Bytes>, R> {
        let only_slot = namespace.tag().map(|_| slot_of(namespace, &[]).0);
        if only_slot.map_or(slots.covers(self.own_slots()), |slot| slots.contains(slot)) {
            self.flush(namespace, 0);
            return Ok(None);
        }
        let Some(slots) = slots.common(self.own_slots()).filter(|_| only_slot.is_none()) else {
            return Ok(None);
        };
        let first = from.unwrap_or_else(|| Bytes::copy_from_slice(&slots.first.to_be_bytes()));
        let (mut rows, mut next) = (Vec::new(), None);
        self.view().scan_unmetered(&[KIND_DATA], &first, &mut |row, _| {
            let is_inside = row.first_chunk().is_some_and(|slot| u16::from_be_bytes(*slot) <= slots.last);
            if is_inside && rows.len() == SWEEP_PER_BATCH_MAX {
                next = Some(Bytes::copy_from_slice(row));
            } else if is_inside {
                rows.push([&[KIND_DATA], row].concat());
            }
            is_inside && next.is_none()
        })?;
        for row in rows {
            let (name, key) = split_data_row(&row).map_err(R::Error::from)?;
            if name == namespace.as_str() {
                self.replay(
                    &Key { namespace: namespace.clone(), bytes: Bytes::copy_from_slice(key) },
                    &Edit::Delete,
                )?;
            }
        }
        Ok(next)
    }

    fn header_with(&mut self, Attributes { flags, expires_at_ms, recache }: Attributes) -> RecordHeader {
        RecordHeader { recache, ..self.new_header(flags, expires_at_ms) }
    }

    /// Applies one edit. Returns false if it was made to another value than the present one.
    pub(super) fn replay(&mut self, key: &Key, edit: &Edit) -> ActResult<bool, R> {
        match edit {
            Edit::Delete => self.remove(self.find_row(key)?),
            Edit::Swap(other) => {
                return self.swap_keys(key, &Key { namespace: key.namespace.clone(), bytes: other.clone() });
            }
            Edit::TooLarge(_) => return Ok(false),
            Edit::String(attributes, value) => {
                let (key_row, header) = (self.find_row(key)?, self.header_with(*attributes));
                self.put(key_row, &header, encode_record(&header, [value, &[]]), value.len());
            }
            Edit::StringParts { attributes, length, parts } => {
                let key_row = self.find_row(key)?;
                let is_inside =
                    |(offset, part): &(u64, Bytes)| offset.saturating_add(part.len() as u64) <= *length;
                if key_row.live().is_none() || key_row.head().is_some() || !parts.iter().all(is_inside) {
                    return Ok(false);
                }
                let Some(mut edit) = self.begin_edit(key_row, *length) else { return Ok(false) };
                for (offset, part) in parts {
                    self.write_part(&mut edit, *offset as usize, part)?;
                }
                edit.set_attributes(*attributes);
                self.finish_edit(edit);
            }
            Edit::Collection { kind, is_new, expires_at_ms, elements } => {
                let Some(open) = self.open_for_replay(key, *kind, *is_new)? else { return Ok(false) };
                let (open, fits) = self.write_elements(open, *kind, elements)?;
                if open.head.elements == 0 && *kind != Kind::Stream {
                    self.close(open);
                    return Ok(false);
                }
                let header = self.new_header(0, *expires_at_ms);
                self.put_head(open.key_row, &header, open.head);
                return Ok(fits);
            }
        }
        Ok(true)
    }

    /// Exchanges the values of two keys. Like a rename, it moves only their data rows. Returns false if the
    /// keys are in different slots.
    fn swap_keys(&mut self, one: &Key, other: &Key) -> ActResult<bool, R> {
        if slot_of(&one.namespace, &one.bytes) != slot_of(&other.namespace, &other.bytes) {
            return Ok(false);
        }
        let mut moved = Vec::new();
        for (from, to) in [(one, other), (other, one)] {
            let key_row = self.find_row(from)?;
            if let Some(present) = key_row.present() {
                moved.push((to, present.record.clone(), present.head().cloned()));
                self.remove_row(key_row);
            } else {
                self.remove(key_row);
            }
        }
        for (to, record, head) in moved {
            let (key_row, header) = (self.find_row(to)?, self.header_with(attributes_of(&record)));
            match head {
                Some(head) => self.put_head(key_row, &header, head),
                None => self.put(
                    key_row,
                    &header,
                    encode_record(&header, [&record.value, &[]]),
                    record.value.len(),
                ),
            }
        }
        Ok(true)
    }

    fn open_for_replay(
        &mut self,
        key: &Key,
        kind: Kind,
        is_new: bool,
    ) -> ActResult<Option<OpenCollection>, R> {
        if is_new {
            return self.open_replacing(key, CollectionKind::of(kind)).map(Some);
        }
        let key_row = self.find_row(key)?;
        let head =
            key_row.head().filter(|head| head.kind == CollectionKind::of(kind) && !head.has_entry_rows());
        Ok(head.cloned().map(|head| OpenCollection::new(key_row, head)))
    }
}
