//! Builds the answers of `XINFO` and `XPENDING`.

use bytes::Bytes;
use dkc_kv::operation::stream::{GroupAct, IdRange};
use dkc_kv::{Key, Value};

use super::rows::{
    Consumer, Group, PendingEntry, State, Stream, entry_value, entry_values, id_value, key_in,
};
use crate::Rows;
use crate::head::marks::{GROUP, PENDING};
use crate::operations::{ActResult, misrouted_error, refuse};
use crate::view::View;

fn number(number: u64) -> Value {
    Value::Integer(number as i64)
}

fn array<T>(all: Vec<T>, each: impl FnMut(T) -> Value) -> Value {
    Value::Array(all.into_iter().map(each).collect())
}

fn pending_count(consumers: &[(Bytes, Consumer)]) -> Value {
    number(consumers.iter().map(|(_, consumer)| consumer.pending).sum())
}

/// Redis reports the activity of a consumer that was never active as -1.
fn activity_value(ms: Option<u64>) -> Value {
    ms.map_or(Value::Integer(-1), number)
}

pub(super) fn no_such_group(key: &Key, group: &[u8]) -> String {
    let (key, group) = (String::from_utf8_lossy(&key.bytes), String::from_utf8_lossy(group));
    format!("NOGROUP No such consumer group '{group}' for key name '{key}'")
}

impl<R: Rows> View<'_, R> {
    fn groups(&self, stream: &Stream) -> ActResult<Vec<(Bytes, Group)>, R> {
        self.load_named(&stream.open, &[GROUP])
    }

    fn progress_fields(&self, stream: &Stream, group: Group) -> [(&'static str, Value); 3] {
        [
            ("last-delivered-id", id_value(group.last)),
            ("entries-read", group.entries_read.map_or(Value::Nil, number)),
            ("lag", self.lag(stream, group).map_or(Value::Nil, number)),
        ]
    }

    /// Returns the number of entries that a group has yet to read, if that can be determined.
    fn lag(&self, stream: &Stream, group: Group) -> Option<u64> {
        let State { first, added, deleted_max, .. } = stream.state;
        let is_all_unread = stream.length() == 0 || group.last.max(deleted_max) < first;
        if is_all_unread && !self.needs_old_replies() {
            return Some(stream.length());
        }
        let counted = group.entries_read.filter(|_| added > 0 && !stream.has_holes_from(group.last));
        counted.or_else(|| stream.added_until(group.last)).map(|read| added.wrapping_sub(read))
    }

    /// Answers `XPENDING` with a range and `XINFO CONSUMERS`, with the idle times at `now_ms`.
    #[deny(clippy::wildcard_enum_match_arm)]
    pub(in crate::operations) fn inspect_group(
        &self,
        key: &Key,
        group: &[u8],
        act: &GroupAct,
        now_ms: u64,
    ) -> ActResult<Value, R> {
        match act {
            GroupAct::Pending { range, idle_min_ms, consumer } => {
                let (stream, _) = self.existing_group(key, group, "")?;
                self.pending_info(&stream, group, **range, *idle_min_ms, consumer.as_ref(), now_ms)
            }
            GroupAct::Consumers => match self.open_group(key, group)? {
                Some((stream, _)) => self.consumers_info(&stream, group, now_ms),
                None => {
                    self.existing_stream(key)?;
                    refuse(no_such_group(key, group))
                }
            },
            GroupAct::Create { .. }
            | GroupAct::SetId(..)
            | GroupAct::Destroy
            | GroupAct::CreateConsumer(..)
            | GroupAct::DeleteConsumer(..)
            | GroupAct::Acknowledge(..)
            | GroupAct::Claim { .. }
            | GroupAct::AutoClaim { .. } => misrouted_error(),
        }
    }

    pub(super) fn stream_info(&self, key: &Key, full: Option<u64>) -> ActResult<Value, R> {
        let stream = self.existing_stream(key)?;
        let mut fields = vec![
            ("length", number(stream.length())),
            // dkc has no radix tree, but clients read the answer's fields by position.
            ("radix-tree-keys", number(0)),
            ("radix-tree-nodes", number(0)),
            ("last-generated-id", id_value(stream.state.last)),
            ("max-deleted-entry-id", id_value(stream.state.deleted_max)),
            ("entries-added", number(stream.state.added)),
            ("recorded-first-entry-id", id_value(stream.state.first)),
        ];
        let (groups, range) = (self.groups(&stream)?, IdRange::first(full.unwrap_or(1)));
        let mut entries = self.entries(&stream, range)?;
        if full.is_some() {
            let groups =
                groups.into_iter().map(|(name, group)| self.full_group_info(&stream, name, group, range));
            fields.extend([
                ("entries", entry_values(entries)),
                ("groups", Value::Array(groups.collect::<ActResult<_, R>>()?)),
            ]);
        } else {
            fields.extend([
                ("groups", Value::count(groups.len())),
                ("first-entry", entries.pop().map_or(Value::Nil, entry_value)),
                ("last-entry", self.entries_reversed(&stream, range)?.pop().map_or(Value::Nil, entry_value)),
            ]);
        }
        Ok(Value::fields(fields))
    }

    fn full_group_info(
        &self,
        stream: &Stream,
        name: Bytes,
        group: Group,
        range: IdRange,
    ) -> ActResult<Value, R> {
        let pending = |of: Option<&Bytes>| -> ActResult<Value, R> {
            let all = self.pending_entries(stream, &name, of.map(|of| &of[..]), range, &|_| true)?;
            Ok(array(all, |(id, PendingEntry { consumer, delivered_ms, deliveries })| {
                let owner = of.is_none().then_some(Value::Text(consumer));
                Value::Array(
                    [id_value(id)]
                        .into_iter()
                        .chain(owner)
                        .chain([delivered_ms, deliveries].map(number))
                        .collect(),
                )
            }))
        };
        let consumers = self.consumers(stream, &name)?;
        let each = consumers.iter().map(|(name, consumer)| {
            let mut fields =
                vec![("name", Value::Text(name.clone())), ("seen-time", number(consumer.seen_ms))];
            if !self.needs_old_replies() {
                fields.push(("active-time", activity_value(consumer.active_ms())));
            }
            fields.extend([("pel-count", number(consumer.pending)), ("pending", pending(Some(name))?)]);
            Ok(Value::fields(fields))
        });
        let rest = [
            ("pel-count", pending_count(&consumers)),
            ("pending", pending(None)?),
            ("consumers", Value::Array(each.collect::<ActResult<_, R>>()?)),
        ];
        Ok(Value::fields(
            [("name", Value::Text(name))].into_iter().chain(self.progress_fields(stream, group)).chain(rest),
        ))
    }

    pub(super) fn groups_info(&self, key: &Key) -> ActResult<Value, R> {
        let stream = self.existing_stream(key)?;
        let each = self.groups(&stream)?.into_iter().map(|(name, group)| {
            let consumers = self.consumers(&stream, &name)?;
            let first = [
                ("name", Value::Text(name)),
                ("consumers", Value::count(consumers.len())),
                ("pending", pending_count(&consumers)),
            ];
            Ok(Value::fields(first.into_iter().chain(self.progress_fields(&stream, group))))
        });
        each.collect::<ActResult<_, R>>().map(Value::Array)
    }

    fn consumers_info(&self, stream: &Stream, group: &[u8], now_ms: u64) -> ActResult<Value, R> {
        Ok(array(self.consumers(stream, group)?, |(name, consumer)| {
            let mut fields = vec![
                ("name", Value::Text(name)),
                ("pending", number(consumer.pending)),
                ("idle", number(now_ms.saturating_sub(consumer.seen_ms))),
            ];
            if !self.needs_old_replies() {
                let inactive_ms = consumer.active_ms().map(|at_ms| now_ms.saturating_sub(at_ms));
                fields.push(("inactive", activity_value(inactive_ms)));
            }
            Value::fields(fields)
        }))
    }

    pub(super) fn pending_summary(&self, key: &Key, group: &[u8]) -> ActResult<Value, R> {
        let (stream, _) = self.existing_group(key, group, "")?;
        let mut consumers = self.consumers(&stream, group)?;
        consumers.retain(|(_, consumer)| consumer.pending > 0);
        let total: u64 = consumers.iter().map(|(_, consumer)| consumer.pending).sum();
        let prefix = key_in(PENDING, group, &[]);
        let id_at = |rank| self.ids(&stream, &prefix, IdRange::first(1), rank).map(|mut ids| ids.pop());
        let Some((first, last)) = id_at(0)?.zip(id_at(total.saturating_sub(1))?) else {
            return Ok(Value::Array(vec![number(0), Value::Nil, Value::Nil, Value::NilArray]));
        };
        let each =
            array(consumers, |(name, consumer)| Value::texts([name, consumer.pending.to_string().into()]));
        Ok(Value::Array(vec![number(total), id_value(first), id_value(last), each]))
    }

    fn pending_info(
        &self,
        stream: &Stream,
        group: &[u8],
        range: IdRange,
        idle_min_ms: u64,
        owner: Option<&Bytes>,
        now_ms: u64,
    ) -> ActResult<Value, R> {
        let idle_ms = |pending: &PendingEntry| now_ms.saturating_sub(pending.delivered_ms);
        let is_idle = |pending: &PendingEntry| idle_ms(pending) >= idle_min_ms;
        Ok(array(
            self.pending_entries(stream, group, owner.map(|owner| &owner[..]), range, &is_idle)?,
            |(id, pending)| {
                let idle = number(idle_ms(&pending));
                Value::Array(vec![
                    id_value(id),
                    Value::Text(pending.consumer),
                    idle,
                    number(pending.deliveries),
                ])
            },
        ))
    }
}
