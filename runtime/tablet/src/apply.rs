//! Applies the items of a batch, and implements the writes that memcached and Redis share.
//!
//! Each item sees the changes of the items before it, because reads go through an overlay. All record writes
//! pass through `put_row` or `remove_row`, which update the expiry rows and the namespace's counts. The
//! exception is a new key of a table (`operations/load.rs`).

use bytes::Bytes;
use dkc_base::ids::Namespace;
use dkc_base::mutant::Mutant;
use dkc_cluster::ring::slot_of;
use dkc_cluster::ring::upstream_marks::is_mark;
use dkc_kv::layout::Serving;
use dkc_kv::number::{CounterError, CounterUpdate};
use dkc_kv::operation::transaction::{RESTART, TransactionStep};
use dkc_kv::standby::Mode;
use dkc_kv::{
    Adjustment, Capability, Expiry, Initial, KEY_MAX_BYTES, Key, Recache, Record, Reply, StoreMode, Winner,
    Write, number,
};

use crate::budget::{ENTRY_FULL_BYTES, Meter, UNBUDGETED_ANSWERS_MAX_BYTES};
use crate::head::{Head, garbage_row, slot_of_row};
use crate::migrate::OldRule;
use crate::overlay::{Content, Overlay};
use crate::page_rows::InnerPages;
use crate::rows::{
    KIND_DATA, NamespaceState, RECOUNT_ROW, RecordHeader, STATE_ROW, SWEEP_ROW, capability_row,
    conversion_row, encode_record, encode_sweep, expiry_row, marker_rows,
};
use crate::sessions::{CLOCK_STEP_MAX_MS, KEPT_VALUE_MAX_BYTES, Verdict, is_large};
use crate::view::{KeyRow, View};
use crate::{Changes, Item, Outcome, Rows, Tablet};

/// The state of a batch while it is applied. The files in `operations` add the Redis writes as methods.
pub(crate) struct ApplyContext<'a, R: Rows> {
    pub tablet: &'a mut Tablet,
    pub rows: &'a R,
    pub changes: Overlay,
    pub inner_pages: InnerPages,
    /// Measures the running command against its memory budget.
    pub meter: Meter,
    /// The size of the answers to the items so far.
    pub answer_bytes: usize,
    /// The bytes of the running command's changes that only removed expired hash fields. They do not count
    /// against its budget.
    pub expired_bytes: usize,
}

impl<'a, R: Rows> ApplyContext<'a, R> {
    pub(crate) fn new(tablet: &'a mut Tablet, rows: &'a R) -> Self {
        let (changes, inner_pages, meter) = (Overlay::default(), InnerPages::default(), Meter::unenforced());
        ApplyContext { tablet, rows, changes, inner_pages, meter, answer_bytes: 0, expired_bytes: 0 }
    }

    /// Returns a number that grows whenever a row is written, or a version is allocated as for a message.
    pub(crate) fn change_count(&self) -> u64 {
        self.changes.writes() + self.tablet.position()
    }

    /// Whether the items so far have used up the memory budget of the log entry.
    pub(crate) fn is_full(&self) -> bool {
        self.answer_bytes + self.changes.committed_bytes() >= ENTRY_FULL_BYTES
    }

    /// Whether large answers must be dropped to save memory. This happens only in a log entry without a
    /// budget, once its answers exceed `UNBUDGETED_ANSWERS_MAX_BYTES`.
    pub(crate) fn drops_answers(&self) -> bool {
        !self.tablet.has_budget() && self.answer_bytes > UNBUDGETED_ANSWERS_MAX_BYTES
    }

    /// Advances the replicated clock and the sessions' clock, and forgets idle sessions.
    /// Both stand still unless the cluster is a primary.
    pub(crate) fn move_clock(&mut self, now_ms: u64) {
        if self.tablet.mode() != Mode::Primary {
            return;
        }
        let state = &mut self.tablet.state;
        let step_ms = now_ms.saturating_sub(state.clock_ms);
        state.clock_ms += step_ms;
        state.session_clock_ms += step_ms.min(CLOCK_STEP_MAX_MS);
        let session_clock_ms = state.session_clock_ms;
        self.tablet.sessions.forget_idle(session_clock_ms);
    }

    /// Executes the delayed flushes that are now due. Every existing record was written before this batch,
    /// and therefore before the time of such a flush.
    pub(crate) fn begin_due_flushes(&mut self) {
        let Tablet { state, namespaces, sweep_from, recount, links, census, .. } = &mut *self.tablet;
        for (name, namespace) in namespaces {
            if namespace.flush_at_ms != 0
                && namespace.flush_at_ms <= state.clock_ms
                && links.as_ref().is_none_or(|links| links.moved(name.as_str()).is_none())
            {
                mark_flushed(namespace, state.version);
                census.note_flush(name);
                recount.iter_mut().for_each(|recount| recount.forget(name));
                begin_sweep(sweep_from, &mut self.changes);
            }
        }
    }

    /// Records the batch's epoch and returns whether it is current. Once a batch with a newer epoch has been
    /// applied, older ones are refused (M5).
    pub(crate) fn is_of_this_epoch(&mut self, epoch: u32) -> bool {
        let state = &mut self.tablet.state;
        state.epoch = state.epoch.max(epoch);
        state.epoch == epoch || Mutant::EpochUnchecked.is_active()
    }

    fn belongs_to_tablet(&self, write: &Write) -> bool {
        match write.key() {
            Some(key) => self.tablet.slots.contains(&slot_of(&key.namespace, &key.bytes)),
            None => self.tablet.state.epoch >= self.tablet.since_epoch,
        }
    }

    /// Decides whether to apply an item, based on its slot and its session. If the item belongs to this
    /// tablet, this also starts or refreshes its session.
    pub(crate) fn admit(&mut self, item: &Item) -> Result<Verdict, R::Error> {
        if !self.belongs_to_tablet(&item.write) {
            return Ok(Verdict::Answer(Outcome::NotHere));
        }
        // The session comes first, so that a write from before a fence still gets its reply.
        let verdict = self.tablet.sessions.check(self.rows, item, self.tablet.state.session_clock_ms)?;
        if let Verdict::Answer(outcome @ Outcome::Reply(reply)) = &verdict
            && is_large(outcome)
        {
            self.answer_bytes += reply.value_bytes();
        }
        if Mutant::MovedCheckedBeforeSession.is_active()
            && item.write.needs_primary()
            && let Some(moved) = self.tablet.moved(item.write.namespace())
        {
            return Ok(Verdict::Answer(Outcome::Reply(moved.to_reply())));
        }
        Ok(match (verdict, self.tablet.mode()) {
            (Verdict::Apply, mode) if mode != Mode::Primary && item.write.needs_primary() => {
                Verdict::Answer(Outcome::NotPrimary(mode))
            }
            (Verdict::Apply, _) if self.tablet.links.is_some() => self.admit_beside_twins(item),
            // Other replicas may lack this reply, so it must not count towards `answer_bytes` (R1).
            (Verdict::Answer(Outcome::Unknown), _) => Verdict::Answer(
                self.tablet.sessions.unstored_reply(item).map_or(Outcome::Unknown, Outcome::Reply),
            ),
            (verdict, _) => verdict,
        })
    }

    /// Refuses a write for a hidden namespace.
    fn admit_beside_twins(&mut self, item: &Item) -> Verdict {
        let moved = self.tablet.moved(item.write.namespace()).filter(|_| item.write.needs_primary());
        let Some(moved) = moved else { return Verdict::Apply };
        // Only the deciding tablet knows whether an earlier attempt has committed.
        if matches!(item.write.step(), Some(TransactionStep::Prepare { .. })) {
            return Verdict::Answer(Outcome::Reply(RESTART));
        }
        let outcome = Outcome::Reply(moved.to_reply());
        // The sender repeats the write in the twin. A delayed duplicate must not apply if this namespace
        // serves again.
        if moved.serving != Serving::Neither {
            self.keep_outcome(item, &outcome);
        }
        Verdict::Answer(outcome)
    }

    /// Whether the item must be left for a later entry, because of the memory budget, a locked key or the
    /// replies that its sender has yet to receive.
    pub(crate) fn must_defer(&self, item: &Item) -> bool {
        self.is_full()
            || self.tablet.transactions.is_blocked_by_lock(&item.write)
            || (!self.tablet.replays(OldRule::SmallStoredReplies)
                && self.tablet.sessions.lacks_room_for(item))
    }

    /// Stores the outcome of an applied item in its session.
    pub(crate) fn keep_outcome(&mut self, item: &Item, outcome: &Outcome) {
        // A read in a pipeline loses nothing with its reply, and storing that would cost every replica a
        // copy.
        let is_read =
            || matches!(&item.write, Write::Operations(all) if !all.is_write() && all.step().is_none());
        if !is_large(outcome) {
            self.tablet.sessions.keep(item, outcome);
        } else if is_read() {
            self.tablet.sessions.keep(item, &Outcome::Unknown);
        } else if self.tablet.replays(OldRule::SmallStoredReplies) {
            self.tablet.sessions.keep(item, &Outcome::Unknown);
            self.tablet.sessions.keep_unstored(item, outcome);
        } else {
            self.tablet.sessions.keep_in_row(item, outcome);
        }
    }

    /// Applies one item if it is admitted, and stores the outcome in its session. The first write that needs
    /// a newer capability also records it in the rows.
    pub(crate) fn item(&mut self, item: &Item) -> Result<Outcome, R::Error> {
        if let Verdict::Answer(outcome) = self.admit(item)? {
            return Ok(outcome);
        }
        // A driver's write records its capability itself. That is `Standby` even if the write needs `Swaps`.
        if self.tablet.capability < Capability::NEWEST && !item.write.is_from_driver() {
            self.use_capability(item.write.capability());
        }
        if let Write::Operations(part) = &item.write
            && let Some(step) = part.step()
        {
            // A part must be resolved as it was prepared (N3), so its keys expire even in a hidden twin.
            let links = self.tablet.links.take();
            let outcome = self.commit_step(item, part, step);
            self.tablet.links = links;
            return outcome;
        }
        let outcome = self.write(&item.write)?.map_or(Outcome::Unknown, Outcome::Reply);
        if item.session != 0 {
            self.keep_outcome(item, &outcome);
        }
        Ok(outcome)
    }

    /// `None` if the write was carried out but its reply is not available.
    fn write(&mut self, write: &Write) -> Result<Option<Reply>, R::Error> {
        let reply = match write {
            Write::Effects(effects) => {
                self.apply_effects(&effects.operations)?;
                return Ok(effects.answer.clone().map(Reply::Value));
            }
            Write::Layout(layout) => self.change_layout(layout)?.to_reply(),
            Write::Standby(standby) => return self.standby(standby).map(Some),
            _ if write.key().is_some_and(|key| key.bytes.len() > KEY_MAX_BYTES) => Reply::TooLarge,
            // Only the leader's evaluation checks this condition.
            Write::LoadTable { keeps_existing: true, .. } => crate::table::DECLINED,
            Write::LoadTable { key, table, .. } if self.tablet.replays(OldRule::NoTables) => {
                return self.operations(&dkc_kv::Operations::of_table(key, table));
            }
            Write::LoadTable { key, table, .. } => self.load_table(&key.namespace, table)?,
            Write::Operations(all) => return self.operations(all),
            _ => self.plain_write(write)?,
        };
        let bytes = reply.value_bytes();
        self.answer_bytes += bytes;
        Ok((bytes <= KEPT_VALUE_MAX_BYTES || !self.drops_answers()).then_some(reply))
    }

    /// Applies a write other than Redis operations, and publishes its key events. Such a write changes at
    /// most one record and therefore cannot exceed the memory budget.
    pub(super) fn plain_write(&mut self, write: &Write) -> Result<Reply, R::Error> {
        let Some(key) = write.key() else { return self.carry_out(write) };
        self.settle(&key.namespace, &key.bytes)?;
        if !self.tablet.events(&key.namespace).is_on() {
            return self.carry_out(write);
        }
        let before = self.key_snapshot(key)?;
        let reply = self.carry_out(write)?;
        self.notify_write(write, key, before)?;
        Ok(reply)
    }

    fn carry_out(&mut self, write: &Write) -> Result<Reply, R::Error> {
        match write {
            Write::Notify { namespace, events } => {
                let state = self.tablet.namespaces.entry(namespace.clone()).or_default();
                (state.events, state.is_changed) = (*events, true);
                Ok(Reply::Done)
            }
            Write::Store { key, mode, flags, expiry, value } => {
                self.store(key, *mode, *flags, *expiry, value)
            }
            Write::Delete { key, version } => self.delete(key, *version),
            Write::Increment { key, by, is_decrement } => self.increment(key, *by, *is_decrement),
            Write::Adjust { key, adjustment } => self.adjust(key, adjustment),
            Write::Touch { key, expiry } => Ok(match self.touch(self.find_row(key)?, *expiry) {
                Some(_) => Reply::Touched,
                None => Reply::NotFound,
            }),
            Write::GetAndTouch { key, expiry } => {
                let key_row = self.view().find_with_value(key)?;
                if key_row.head().is_some() {
                    return Ok(Reply::WrongType);
                }
                Ok(self.touch(key_row, *expiry).map_or(Reply::NotFound, Reply::Record))
            }
            Write::Flush { namespace, after_ms } => {
                self.flush(namespace, *after_ms);
                Ok(Reply::Done)
            }
            Write::Operations(_)
            | Write::Effects(_)
            | Write::Standby(_)
            | Write::Layout(_)
            | Write::LoadTable { .. } => {
                unreachable!("`write` carries them out")
            }
            Write::Invalidate { key, version, expiry } => self.invalidate(key, *version, *expiry),
            Write::Win { key, version } => self.grant_recache(key, *version),
        }
    }

    fn store(
        &mut self,
        key: &Key,
        mode: StoreMode,
        flags: u32,
        expiry: Expiry,
        value: &Bytes,
    ) -> Result<Reply, R::Error> {
        if value.len() > self.tablet.value_max_bytes {
            return Ok(Reply::TooLarge);
        }
        let key_row = match mode {
            StoreMode::Prepend | StoreMode::PrependIf(_) => self.view().find_with_value(key)?,
            StoreMode::Append | StoreMode::AppendIf(_) => self.find_row(key)?,
            _ => self.view().find_without_value(key)?,
        };
        if let Some(refusal) = unmet_condition_reply(mode, &key_row) {
            return Ok(refusal);
        }
        if let (StoreMode::Append | StoreMode::AppendIf(_), Some(present)) = (mode, key_row.present()) {
            let end = present.value_bytes();
            let version = self.overwrite(key_row, end, value)?;
            return Ok(version.map_or(Reply::TooLarge, |version| Reply::Stored { version }));
        }
        let live = key_row.live();
        let (old, pieces): (Option<&Record>, [&[u8]; 2]) = match (mode, live) {
            (StoreMode::Prepend | StoreMode::PrependIf(_), Some(record)) => (live, [value, &record.value]),
            _ => (None, [value, &[]]),
        };
        if pieces[0].len() + pieces[1].len() > self.tablet.value_max_bytes {
            return Ok(Reply::TooLarge);
        }
        let (expires_at_ms, recache) = match (mode, live) {
            (StoreMode::CasOrStale(version), Some(later)) if later.version != version => {
                (later.expires_at_ms, Recache { is_stale: true, ..later.recache })
            }
            (StoreMode::SetAs(recache) | StoreMode::AddAs(recache), _) => (self.resolve(expiry), recache),
            _ => {
                let kept = old.map(|record| record.expires_at_ms);
                (kept.unwrap_or_else(|| self.resolve(expiry)), Recache::default())
            }
        };
        let flags = old.map_or(flags, |record| record.flags);
        let header = RecordHeader { recache, ..self.new_header(flags, expires_at_ms) };
        let encoded = encode_record(&header, pieces);
        let value_bytes = pieces[0].len() + pieces[1].len();
        self.put(key_row, &header, encoded, value_bytes);
        Ok(Reply::Stored { version: header.version })
    }

    fn delete(&mut self, key: &Key, version: Option<u64>) -> Result<Reply, R::Error> {
        let key_row = self.view().find_without_value(key)?;
        let Some(record) = key_row.live() else { return Ok(Reply::NotFound) };
        if version.is_some_and(|version| version != record.version) {
            return Ok(Reply::Exists);
        }
        self.remove(key_row);
        Ok(Reply::Deleted)
    }

    fn increment(&mut self, key: &Key, delta: u64, is_decrement: bool) -> Result<Reply, R::Error> {
        let key_row = self.view().find_with_value(key)?;
        let Some(record) = key_row.live() else { return Ok(Reply::NotFound) };
        if key_row.head().is_some() {
            return Ok(Reply::WrongType);
        }
        let Some((value, bytes)) = number::increment(&record.value, delta, is_decrement) else {
            return Ok(Reply::NotANumber);
        };
        if bytes.len() > self.tablet.value_max_bytes {
            return Ok(Reply::TooLarge);
        }
        let header = RecordHeader {
            flags: record.flags,
            version: self.tablet.next_version(),
            expires_at_ms: record.expires_at_ms,
            modified_at_ms: self.tablet.state.clock_ms,
            recache: counter_recache(Some(record), &bytes),
        };
        self.put(key_row, &header, encode_record(&header, [&bytes, &[]]), bytes.len());
        Ok(Reply::Number { value, version: header.version })
    }

    fn adjust(&mut self, key: &Key, adjustment: &Adjustment) -> Result<Reply, R::Error> {
        let key_row = self.view().find_with_value(key)?;
        if key_row.head().is_some() {
            return Ok(Reply::WrongType);
        }
        let counted = match (key_row.live(), &adjustment.initial) {
            (None, None) => return Ok(Reply::NotFound),
            (None, Some(Initial { value, .. })) => {
                Ok(CounterUpdate { number: value.to_vec(), value: value.to_vec() })
            }
            // memcached refuses an empty value before it compares the version.
            (Some(record), _) if record.value.is_empty() => return Ok(Reply::NotANumber),
            (Some(record), _) if adjustment.version.is_some_and(|version| version != record.version) => {
                return Ok(Reply::Exists);
            }
            (Some(record), _) => number::count(&record.value, adjustment.delta),
        };
        let CounterUpdate { number, value } = match counted {
            Ok(counted) => counted,
            Err(CounterError::NotANumber) => return Ok(Reply::NotANumber),
            Err(CounterError::OutOfRange) => return Ok(Reply::OutOfRange),
        };
        if value.len() > self.tablet.value_max_bytes {
            return Ok(Reply::TooLarge);
        }
        let expires_at_ms = match (key_row.live(), adjustment.expiry, &adjustment.initial) {
            (None, _, Some(initial)) => self.resolve(initial.expiry),
            (_, Some(expiry), _) => self.resolve(expiry),
            (live, None, _) => live.and_then(|record| record.expires_at_ms),
        };
        let flags = key_row.live().map_or(0, |record| record.flags);
        let recache = counter_recache(key_row.live(), &value);
        let header = RecordHeader { recache, ..self.new_header(flags, expires_at_ms) };
        self.put(key_row, &header, encode_record(&header, [&value, &[]]), value.len());
        let RecordHeader { version, modified_at_ms, .. } = header;
        let value = number.into();
        Ok(Reply::Record(Record { value, flags, version, expires_at_ms, modified_at_ms, recache }))
    }

    /// Changes a record's expiry time. As in memcached, the version and modification time stay the same, so a
    /// `cas` that began before the touch still succeeds.
    fn touch(&mut self, key_row: KeyRow, expiry: Expiry) -> Option<Record> {
        let record = Record { expires_at_ms: self.resolve(expiry), ..key_row.live()?.clone() };
        self.rewrite_header(key_row, &RecordHeader::of(&record), &record.value);
        Some(record)
    }

    /// Rewrites a key with a new header, keeping its value or elements.
    pub(super) fn rewrite_header(&mut self, key_row: KeyRow, header: &RecordHeader, value: &[u8]) {
        match key_row.any_head().cloned() {
            Some(head) => self.put_head(key_row, header, head),
            None => self.put(key_row, header, encode_record(header, [value, &[]]), value.len()),
        }
    }

    fn invalidate(
        &mut self,
        key: &Key,
        version: Option<u64>,
        expiry: Option<Expiry>,
    ) -> Result<Reply, R::Error> {
        let key_row = self.find_row(key)?;
        let Some(record) = key_row.live().cloned() else { return Ok(Reply::NotFound) };
        if key_row.head().is_some() {
            return Ok(Reply::WrongType);
        }
        if version.is_some_and(|version| version != record.version) {
            return Ok(Reply::Exists);
        }
        let version = self.tablet.next_version();
        let stale = Record {
            version,
            expires_at_ms: expiry.map_or(record.expires_at_ms, |expiry| self.resolve(expiry)),
            modified_at_ms: self.tablet.state.clock_ms,
            recache: Recache { is_stale: true, winner: Winner::Nobody },
            ..record
        };
        self.rewrite_header(key_row, &RecordHeader::of(&stale), &stale.value);
        Ok(Reply::Stored { version })
    }

    /// Grants one client the right to refresh a record (memcached's recache flag `W`). The version stays the
    /// same, so the winner can store with the `cas` token that it read.
    fn grant_recache(&mut self, key: &Key, version: u64) -> Result<Reply, R::Error> {
        let key_row = self.find_row(key)?;
        let Some(record) = key_row.live().cloned() else { return Ok(Reply::NotFound) };
        let is_won = record.recache.winner != Winner::Nobody;
        if is_won || record.version != version || key_row.head().is_some() {
            return Ok(Reply::Exists);
        }
        let recache = Recache { winner: Winner::Other, ..record.recache };
        self.rewrite_header(key_row, &RecordHeader { recache, ..RecordHeader::of(&record) }, &record.value);
        Ok(Reply::Stored { version })
    }

    /// Flushes a namespace now, or schedules the flush if `after_ms` is not 0.
    pub(crate) fn flush(&mut self, namespace: &Namespace, after_ms: u64) {
        let Tablet { state, namespaces, sweep_from, recount, census, .. } = &mut *self.tablet;
        if after_ms > 0 {
            // A namespace without records needs the deadline too, because the flush kills records written
            // until then.
            let namespace = namespaces.entry(namespace.clone()).or_default();
            namespace.flush_at_ms = state.clock_ms.saturating_add(after_ms);
            namespace.is_changed = true;
        } else if let Some(namespace_state) = namespaces.get_mut(namespace) {
            mark_flushed(namespace_state, state.version);
            census.note_flush(namespace);
            recount.iter_mut().for_each(|recount| recount.forget(namespace));
            begin_sweep(sweep_from, &mut self.changes);
        }
    }

    /// Converts an expiry to an absolute time, using the replicated clock.
    pub(crate) fn resolve(&self, expiry: Expiry) -> Option<u64> {
        match expiry {
            Expiry::Never => None,
            Expiry::At(ms) => Some(ms),
            Expiry::After(ms) => Some(self.tablet.state.clock_ms.saturating_add(ms)),
        }
    }

    /// Returns a view of the rows that includes this batch's changes.
    pub(crate) fn view(&self) -> View<'_, R> {
        View {
            tablet: self.tablet,
            rows: self.rows,
            changes: &self.changes,
            meter: &self.meter,
            cursors: None,
        }
    }

    pub(crate) fn find_row(&self, key: &Key) -> Result<KeyRow, R::Error> {
        self.view().find_row(key)
    }

    /// Writes a record, replacing any value or collection. If the new record has already expired, the key is
    /// removed instead.
    pub(crate) fn put(&mut self, key_row: KeyRow, header: &RecordHeader, encoded: Bytes, value_bytes: usize) {
        self.abandon_elements(&key_row);
        self.put_row(key_row, header, Content::Encoded(encoded), value_bytes as u64, None);
    }

    /// Writes the head of a collection or paged string. If the key held another one, its rows become garbage.
    /// If the new head has already expired, the key is removed instead.
    pub(crate) fn put_head(&mut self, key_row: KeyRow, header: &RecordHeader, head: Head) {
        let is_other = |present: &Head| present.id != head.id;
        if key_row.present.as_ref().and_then(|present| present.head()).is_some_and(is_other) {
            self.abandon_elements(&key_row);
        }
        if self.expires_at_once(&key_row, header) {
            self.add_garbage(&key_row, &head);
        }
        if head.has_entry_rows() {
            // A rename or a copy may move an unconverted collection to a key that the conversion to trees has
            // already passed. The conversion then goes back to that key.
            if self.tablet.convert_from.as_ref().is_some_and(|from| key_row.row < *from) {
                self.set_conversion(Some(key_row.row.clone()));
            }
        }
        let (value_bytes, fields_due_ms) = (head.counted_bytes(), head.fields_due_ms());
        self.put_row(key_row, header, Content::of_head(header, head), value_bytes, fields_due_ms);
    }

    /// Records in the rows that the tablet uses a capability and all earlier ones, unless it already does.
    pub(crate) fn use_capability(&mut self, capability: Capability) {
        let before = self.tablet.capability;
        if capability <= before.max(Capability::Recache) {
            return;
        }
        self.tablet.capability = capability;
        self.changes.extend(marker_rows(before, capability));
        if before < Capability::Trees {
            self.changes.extend(capability_row(capability));
            if self.tablet.uses_trees() {
                // From now on new collections are trees, and empty batches convert the existing ones.
                let has_records = self.tablet.counted().0 > 0 || self.tablet.recount.is_some();
                self.set_conversion(has_records.then(|| vec![KIND_DATA]));
            }
        }
    }

    /// Records the data row at which the conversion to trees continues. `None` means that it is done.
    pub(crate) fn set_conversion(&mut self, from: Option<Vec<u8>>) {
        self.changes.extend([conversion_row(from.as_deref())]);
        self.tablet.convert_from = from;
    }

    pub(super) fn has_expired(&self, expires_at_ms: Option<u64>) -> bool {
        expires_at_ms.is_some_and(|at| at <= self.tablet.state.clock_ms)
    }

    /// Whether a new record is removed instead of stored. A hidden twin keeps it.
    fn expires_at_once(&self, key_row: &KeyRow, header: &RecordHeader) -> bool {
        self.has_expired(header.expires_at_ms) && self.tablet.moved(&key_row.key.namespace).is_none()
    }

    fn put_row(
        &mut self,
        key_row: KeyRow,
        header: &RecordHeader,
        content: Content,
        value_bytes: u64,
        fields_due_ms: Option<u64>,
    ) {
        let created_at = key_row.live().is_none().then(|| self.tablet.position());
        self.tablet.absent_watches.note_write(&key_row.key, created_at);
        if self.expires_at_once(&key_row, header) {
            return self.remove_row(key_row);
        }
        let old_expiry = key_row.present.as_ref().and_then(|present| present.due_ms());
        let new_expiry = header.expires_at_ms.into_iter().chain(fields_due_ms).min();
        if old_expiry != new_expiry {
            if let Some(at_ms) = old_expiry {
                self.remove_expiry_row(&key_row, at_ms);
            }
            if let Some(at_ms) = new_expiry {
                self.add_expiry_row(&key_row.key.namespace, &key_row.row, at_ms);
            }
        }
        self.count(&key_row, Some(value_bytes));
        if let Some(at_ms) = header.expires_at_ms
            && is_mark(&key_row.key.bytes, value_bytes, header.modified_at_ms, Some(at_ms))
        {
            self.tablet.census.note_mark(key_row.key.namespace.as_str(), &key_row.row, at_ms, 1);
        }
        self.changes.write(key_row.row, content);
    }

    pub(super) fn add_expiry_row(&mut self, namespace: &Namespace, data_row: &[u8], at_ms: u64) {
        let row = expiry_row(at_ms, data_row);
        self.tablet.census.note_added(namespace.as_str(), &row, at_ms);
        self.changes.insert(row, Some(Bytes::new()));
        let bound = &mut self.tablet.expiry_not_before_ms;
        *bound = Some(bound.map_or(at_ms, |earliest| earliest.min(at_ms)));
    }

    fn remove_expiry_row(&mut self, key_row: &KeyRow, at_ms: u64) {
        let row = expiry_row(at_ms, &key_row.row);
        self.tablet.census.note_removed(key_row.key.namespace.as_str(), &row, at_ms);
        self.changes.insert(row, None);
    }

    /// Removes a key. The other rows of a collection or paged string become garbage.
    pub(crate) fn remove(&mut self, key_row: KeyRow) {
        self.abandon_elements(&key_row);
        self.remove_row(key_row);
    }

    /// Removes only the data row and its expiry row. The elements of a collection must already be gone or
    /// belong to another head.
    pub(crate) fn remove_row(&mut self, key_row: KeyRow) {
        let Some(present) = &key_row.present else { return };
        self.tablet.removed_version = self.tablet.removed_version.max(present.record.version);
        if let Some(at_ms) = present.due_ms() {
            self.remove_expiry_row(&key_row, at_ms);
        }
        self.count(&key_row, None);
        self.changes.insert(key_row.row, None);
    }

    /// Marks the element rows of the key's current value as garbage, which empty batches remove later.
    fn abandon_elements(&mut self, key_row: &KeyRow) {
        if let Some(head) = key_row.present.as_ref().and_then(|present| present.head()) {
            self.add_garbage(key_row, head);
        }
    }

    pub(crate) fn add_garbage(&mut self, key_row: &KeyRow, head: &Head) {
        if head.is_single_row() {
            return;
        }
        self.changes.insert(garbage_row(slot_of_row(&key_row.row), head.id), Some(Bytes::new()));
        self.tablet.has_garbage = true;
    }

    /// Subtracts the key's current record from its namespace's counts, and adds the new one, if any.
    fn count(&mut self, key_row: &KeyRow, new_value_bytes: Option<u64>) {
        let namespaces = &mut self.tablet.namespaces;
        let namespace = match namespaces.get_mut(&key_row.key.namespace) {
            Some(namespace) => namespace,
            None => namespaces.entry(key_row.key.namespace.clone()).or_default(),
        };
        namespace.is_changed = true;
        let mut counted = self
            .tablet
            .recount
            .as_mut()
            .and_then(|recount| recount.counts_to_update(&key_row.row, &key_row.key.namespace));
        let key_bytes = key_row.key.bytes.len() as u64;
        if let Some(present) = key_row.present.as_ref().filter(|present| present.is_counted) {
            let bytes = key_bytes + present.value_bytes();
            namespace.take(bytes);
            counted.iter_mut().for_each(|count| count.take(bytes));
            if let Some(at_ms) = present.record.expires_at_ms
                && is_mark(
                    &key_row.key.bytes,
                    present.value_bytes(),
                    present.record.modified_at_ms,
                    Some(at_ms),
                )
            {
                self.tablet.census.note_mark(key_row.key.namespace.as_str(), &key_row.row, at_ms, -1);
            }
            if !present.is_live {
                self.tablet.census.note_expired(key_row.key.namespace.as_str());
            }
        }
        if let Some(value_bytes) = new_value_bytes {
            namespace.records += 1;
            namespace.bytes += key_bytes + value_bytes;
            counted.iter_mut().for_each(|count| count.add(key_bytes + value_bytes));
        }
    }

    /// Adds the system and session rows, and returns all rows that the batch has changed.
    pub(crate) fn finish(self) -> Changes {
        self.tablet.with_own_rows(self.changes.into_changes())
    }
}

impl Tablet {
    /// Adds the rows of the in-memory state that a batch has changed.
    pub(crate) fn with_own_rows(&mut self, mut changes: Changes) -> Changes {
        let Tablet { state, namespaces, sessions, recount, slots, .. } = self;
        sessions.write(&mut changes, slots);
        if let Some(recount) = recount.as_mut().filter(|recount| recount.is_changed) {
            recount.is_changed = false;
            changes.insert(RECOUNT_ROW.to_vec(), Some(recount.encode()));
        }
        for (namespace, state) in namespaces.iter_mut().filter(|(_, state)| state.is_changed) {
            state.is_changed = false;
            changes.insert(NamespaceState::row(namespace), Some(state.encode()));
        }
        changes.insert(STATE_ROW.to_vec(), Some(state.encode()));
        changes
    }

    /// Allocates the next version, starting at 1. Versions are also memcached's `cas` tokens.
    pub(super) fn next_version(&mut self) -> u64 {
        self.state.version += 1;
        self.state.version
    }

    /// Raises the version counter for keys whose earlier writes this tablet has not seen, so that no `cas`
    /// token or `WATCH` from their earlier place matches.
    pub(crate) fn raise_versions(&mut self, at_least: u64) {
        self.state.version = self.state.version.max(at_least);
        self.absent_watches.start_at(self.state.version);
    }
}

/// Returns the reply for a store whose condition is not met.
fn unmet_condition_reply(mode: StoreMode, key_row: &KeyRow) -> Option<Reply> {
    use StoreMode::*;
    let is_collection = key_row.head().is_some();
    match (mode, key_row.live()) {
        (Add | AddAs(_), Some(_)) | (Replace | Append | Prepend | AppendIf(_) | PrependIf(_), None) => {
            Some(Reply::NotStored)
        }
        (Cas(_) | CasOrStale(_), None) => Some(Reply::NotFound),
        (Cas(version) | AppendIf(version) | PrependIf(version), Some(record))
            if record.version != version && !Mutant::CasVersionIgnored.is_active() =>
        {
            Some(Reply::Exists)
        }
        (CasOrStale(version), Some(record)) => {
            let is_earlier = (1..record.version).contains(&version) && !is_collection;
            (version != record.version && !is_earlier).then_some(Reply::Exists)
        }
        (Append | Prepend | AppendIf(_) | PrependIf(_), Some(_)) if is_collection => Some(Reply::WrongType),
        _ => None,
    }
}

/// Returns memcached's stale and winner flags after an increment or decrement. As in memcached, a value that
/// keeps its length keeps the flags, and any other value counts as a new record.
fn counter_recache(before: Option<&Record>, value: &[u8]) -> Recache {
    let in_place = before.filter(|before| before.value.len() == value.len());
    in_place.map(|before| before.recache).unwrap_or_default()
}

/// Marks every record of a namespace up to this version as flushed. It also resets the counts and cancels a
/// pending delayed flush.
fn mark_flushed(namespace: &mut NamespaceState, version: u64) {
    *namespace = NamespaceState {
        records: 0,
        bytes: 0,
        flushed_version: version,
        flush_at_ms: 0,
        is_changed: true,
        ..*namespace
    };
}

/// Starts the sweep that removes flushed records, at the first data row. A running sweep restarts, because it
/// may have passed rows that this flush killed.
fn begin_sweep(sweep_from: &mut Option<Vec<u8>>, changes: &mut Overlay) {
    let start = vec![KIND_DATA];
    changes.insert(SWEEP_ROW.to_vec(), Some(encode_sweep(&start)));
    *sweep_from = Some(start);
}
