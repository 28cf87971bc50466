//! Implements consumer groups: delivering entries, acknowledging them, and claiming them for another
//! consumer.

use bytes::Bytes;
use dkc_kv::operation::stream::{Claim, GroupAct, IdRange, Progress, StreamId};
use dkc_kv::{Fault, Key, Value};

use super::info::no_such_group;
use super::rows::{
    Group, PendingEntry, Stream, answer_bytes, check_name, entry_value, entry_values, id_value, key_in,
    keyed_answer, name_of,
};
use crate::Rows;
use crate::apply::ApplyContext;
use crate::head::marks::{BY_CONSUMER, CONSUMER, GROUP, PENDING};
use crate::migrate::OldRule;
use crate::operations::collection::rows::entry_key;
use crate::operations::{ANSWER_MAX_BYTES, ActResult, fault, misrouted_error, refuse};

const NO_KEY: &str = "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM \
                      option to create an empty stream automatically.";
/// Ends the error `NOGROUP` of `XREADGROUP`.
pub(crate) const READ_GROUP_SUFFIX: &str = " in XREADGROUP with GROUP option";
/// `XAUTOCLAIM` examines up to `COUNT` times this many pending entries.
const ATTEMPTS_PER_CLAIM: u64 = 10;

/// The result of trying to claim one pending entry.
enum ClaimOutcome {
    Taken(Value),
    Deleted,
    Left,
}

fn group_position(stream: &Stream, Progress { id, entries_read }: Progress) -> Group {
    Group { last: id.unwrap_or(stream.state.last), entries_read }
}

impl<R: Rows> ApplyContext<'_, R> {
    pub(super) fn on_group(&mut self, key: &Key, name: &Bytes, act: &GroupAct) -> ActResult<Value, R> {
        if matches!(act, GroupAct::Pending { .. } | GroupAct::Consumers) {
            return self.view().inspect_group(key, name, act, self.tablet.clock_ms());
        }
        let Some((mut stream, mut group)) = self.view().open_group(key, name)? else {
            return self.on_missing_group(key, name, act);
        };
        let answer = match act {
            GroupAct::Create { .. } => return refuse("BUSYGROUP Consumer Group name already exists"),
            GroupAct::Pending { .. } | GroupAct::Consumers => return misrouted_error(),
            GroupAct::SetId(progress) => {
                let group = group_position(&stream, *progress);
                self.put_group(&mut stream, name, group)?;
                Value::OKAY
            }
            GroupAct::Destroy => {
                for mark in [CONSUMER, BY_CONSUMER, PENDING] {
                    for (rest, ()) in self.view().load_named(&stream.open, &key_in(mark, name, &[]))? {
                        self.check_changes()?;
                        self.set_entry(&mut stream.open, &key_in(mark, name, &rest), None)?;
                    }
                }
                self.set_entry(&mut stream.open, &entry_key(GROUP, name), None)?;
                Value::Integer(1)
            }
            GroupAct::CreateConsumer(consumer) => {
                check_name(consumer)?;
                if self.view().entry_value(&stream.open, &key_in(CONSUMER, name, consumer))?.is_some() {
                    return Ok(Value::Integer(0));
                }
                self.mark_seen(&mut stream, name, consumer)?;
                Value::Integer(1)
            }
            GroupAct::DeleteConsumer(consumer) => {
                check_name(consumer)?;
                let is_known =
                    self.view().entry_value(&stream.open, &key_in(CONSUMER, name, consumer))?.is_some();
                let own =
                    self.view().pending_entries(&stream, name, Some(consumer), IdRange::ALL, &|_| true)?;
                if !is_known && own.is_empty() && !self.tablet.replays(OldRule::RewritesUnchanged) {
                    return Ok(Value::Integer(0));
                }
                for (id, _) in &own {
                    self.set_pending(&mut stream, name, *id, None)?;
                }
                self.set_entry(&mut stream.open, &key_in(CONSUMER, name, consumer), None)?;
                Value::count(own.len())
            }
            GroupAct::Acknowledge(ids) => {
                let mut count = 0;
                for id in ids {
                    count += usize::from(self.set_pending(&mut stream, name, *id, None)?);
                }
                if count == 0 && !self.tablet.replays(OldRule::RewritesUnchanged) {
                    return Ok(Value::Integer(0));
                }
                Value::count(count)
            }
            GroupAct::Claim { claim, ids } => {
                self.begin_claim(&mut stream, name, &claim.consumer)?;
                group.last = group.last.max(claim.last_id);
                self.put_group(&mut stream, name, group)?;
                let mut taken = Vec::new();
                for id in ids {
                    if let ClaimOutcome::Taken(entry) = self.claim(&mut stream, name, *id, claim)? {
                        self.meter.reserve_answer(entry.size_bytes())?;
                        taken.push(entry);
                    }
                }
                Value::Array(taken)
            }
            GroupAct::AutoClaim { claim, start, count } => {
                self.claim_from(&mut stream, name, claim, *start, *count)?
            }
        };
        self.close_stream(stream)?;
        Ok(answer)
    }

    fn on_missing_group(&mut self, key: &Key, name: &Bytes, act: &GroupAct) -> ActResult<Value, R> {
        let has_stream = self.view().open_stream(key)?.is_some();
        match act {
            GroupAct::Create { progress, makes_stream } if has_stream || *makes_stream => {
                let mut stream = self.stream_or_new(key)?;
                let group = group_position(&stream, *progress);
                self.put_group(&mut stream, name, group)?;
                self.close_stream(stream)?;
                Ok(Value::OKAY)
            }
            GroupAct::Acknowledge(_) => Ok(Value::Integer(0)),
            GroupAct::Claim { .. } | GroupAct::AutoClaim { .. } => {
                self.view().existing_group(key, name, "").map(|_| Value::Nil)
            }
            _ if !has_stream => refuse(NO_KEY),
            GroupAct::Destroy => Ok(Value::Integer(0)),
            _ => refuse(no_such_group(key, name)),
        }
    }

    pub(super) fn read_group(
        &mut self,
        keys: &[Key],
        after: &[Option<StreamId>],
        count: u64,
        (name, consumer): &(Bytes, Bytes),
        needs_ack: bool,
    ) -> ActResult<Value, R> {
        check_name(consumer)?;
        // Check the size of the answer first, so that no entry is marked as delivered if the answer cannot be
        // sent.
        let mut bytes = 0;
        for (key, after) in keys.iter().zip(after) {
            let (stream, group) = self.view().existing_group(key, name, READ_GROUP_SUFFIX)?;
            let new = self
                .view()
                .entries(&stream, IdRange::behind(group.last, if after.is_none() { count } else { 0 }))?;
            bytes += answer_bytes(std::slice::from_ref(&key.bytes))
                + new.iter().map(|(_, fields)| answer_bytes(fields)).sum::<usize>();
            if bytes > self.view().collected_max_bytes() {
                return fault(Fault::AnswerTooLarge);
            }
        }
        let delivery =
            PendingEntry { consumer: consumer.clone(), delivered_ms: self.tablet.clock_ms(), deliveries: 1 };
        let mut found = Vec::new();
        for (key, after) in keys.iter().zip(after) {
            let (mut stream, group) = self.view().existing_group(key, name, READ_GROUP_SUFFIX)?;
            let entries = match after {
                Some(after) => {
                    Some(self.deliver_again(&mut stream, name, IdRange::behind(*after, count), &delivery)?)
                }
                None => self.deliver(&mut stream, name, group, count, needs_ack.then_some(&delivery))?,
            };
            let Some(entries) = entries else {
                self.note_empty_read(stream, name, consumer)?;
                continue;
            };
            found.extend([Value::Text(key.bytes.clone()), entries]);
            if needs_ack && after.is_none() {
                self.mark_active(&mut stream, name, consumer, delivery.delivered_ms)?;
            } else {
                self.mark_seen(&mut stream, name, consumer)?;
            }
            self.close_stream(stream)?;
        }
        Ok(keyed_answer(found))
    }

    fn deliver(
        &mut self,
        stream: &mut Stream,
        name: &[u8],
        mut group: Group,
        count: u64,
        delivery: Option<&PendingEntry>,
    ) -> ActResult<Option<Value>, R> {
        let entries = self.view().entries(stream, IdRange::behind(group.last, count))?;
        if entries.is_empty() {
            return Ok(None);
        }
        for (id, _) in &entries {
            // Redis 7.0 overlooks the entries that were removed between the group's position and this one.
            let can_count = if self.tablet.tracks_consumers() {
                group.last >= stream.state.first && !stream.has_holes_from(group.last)
            } else {
                !stream.has_holes_from(*id)
            };
            let counted = group.entries_read.filter(|_| can_count).map(|read| read.saturating_add(1));
            group = Group { last: *id, entries_read: counted.or_else(|| stream.added_until(*id)) };
            if delivery.is_some() {
                self.set_pending(stream, name, *id, delivery.cloned())?;
            }
        }
        self.put_group(stream, name, group)?;
        Ok(Some(entry_values(entries)))
    }

    fn deliver_again(
        &mut self,
        stream: &mut Stream,
        name: &[u8],
        range: IdRange,
        delivery: &PendingEntry,
    ) -> ActResult<Value, R> {
        let mut entries = Vec::new();
        for (id, before) in
            self.view().pending_entries(stream, name, Some(&delivery.consumer), range, &|_| true)?
        {
            let Some(entry) = self.view().entry(stream, id)? else {
                entries.push(Value::Array(vec![id_value(id), Value::NilArray]));
                continue;
            };
            self.set_pending(
                stream,
                name,
                id,
                Some(PendingEntry { deliveries: before.deliveries.saturating_add(1), ..delivery.clone() }),
            )?;
            let entry = entry_value(entry);
            self.meter.reserve_answer(entry.size_bytes())?;
            entries.push(entry);
        }
        Ok(Value::Array(entries))
    }

    fn claim(
        &mut self,
        stream: &mut Stream,
        group: &[u8],
        id: StreamId,
        claim: &Claim,
    ) -> ActResult<ClaimOutcome, R> {
        let Some(entry) = self.view().entry(stream, id)? else {
            self.set_pending(stream, group, id, None)?;
            return Ok(ClaimOutcome::Deleted);
        };
        let now_ms = self.tablet.clock_ms();
        let before = match self
            .view()
            .load_typed::<PendingEntry>(&stream.open, &key_in(PENDING, group, &name_of(id)))?
        {
            Some(pending) if now_ms.saturating_sub(pending.delivered_ms) >= claim.idle_min_ms => {
                pending.deliveries
            }
            None if claim.is_forced => 1,
            _ => return Ok(ClaimOutcome::Left),
        };
        let requested_ms = claim.delivered_ms.or_else(|| now_ms.checked_sub(claim.idle_ms?));
        let pending = PendingEntry {
            consumer: claim.consumer.clone(),
            delivered_ms: requested_ms.unwrap_or(now_ms).min(now_ms),
            deliveries: claim.deliveries.unwrap_or(before.saturating_add(u64::from(!claim.only_ids))),
        };
        self.mark_active(stream, group, &claim.consumer, now_ms)?;
        self.set_pending(stream, group, id, Some(pending))?;
        Ok(ClaimOutcome::Taken(if claim.only_ids { id_value(id) } else { entry_value(entry) }))
    }

    fn claim_from(
        &mut self,
        stream: &mut Stream,
        group: &[u8],
        claim: &Claim,
        start: StreamId,
        count: u64,
    ) -> ActResult<Value, R> {
        self.begin_claim(stream, group, &claim.consumer)?;
        let attempts = count.saturating_mul(ATTEMPTS_PER_CLAIM);
        let range = IdRange { start, ..IdRange::first(attempts.saturating_add(1)) };
        let mut ids =
            self.view().pending_entries(stream, group, None, range, &|_| true)?.into_iter().map(|(id, _)| id);
        let (mut taken, mut deleted, mut bytes) = (Vec::new(), Vec::new(), 0);
        for id in ids.by_ref().take(attempts as usize) {
            match self.claim(stream, group, id, claim)? {
                ClaimOutcome::Taken(entry) => {
                    bytes += entry.size_bytes();
                    taken.push(entry);
                }
                ClaimOutcome::Deleted => deleted.push(id_value(id)),
                ClaimOutcome::Left => {}
            }
            if (taken.len() + deleted.len()) as u64 == count || bytes > ANSWER_MAX_BYTES / 2 {
                break;
            }
        }
        Ok(Value::Array(vec![
            id_value(ids.next().unwrap_or_default()),
            Value::Array(taken),
            Value::Array(deleted),
        ]))
    }
}
