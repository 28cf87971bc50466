//! Implements the stream commands. A stream holds entries in id order, and consumer groups that track
//! delivered but unacknowledged entries. An operation's cost depends on the entries that it touches, and only
//! logarithmically on the stream's length.

mod consumers;
mod entries;
mod groups;
mod info;
mod references;
mod rows;
mod transfer;

use bytes::Bytes;
pub(crate) use consumers::ConsumerActivity;
use dkc_base::ids::Namespace;
use dkc_kv::codec::pack;
use dkc_kv::operation::StreamAct;
use dkc_kv::operation::stream::{IdRange, StreamId};
use dkc_kv::{Key, Value};
pub(crate) use groups::READ_GROUP_SUFFIX;
use rows::{Group, entry_values, keyed_answer};
pub(crate) use transfer::stream_part_id;

use super::{ActResult, key_of, misrouted_error};
use crate::Rows;
use crate::apply::ApplyContext;
use crate::view::View;

fn all_keys(first: &Key, others: &[Bytes]) -> Vec<Key> {
    std::iter::once(&first.bytes).chain(others).map(|key| key_of(&first.namespace, key)).collect()
}

impl<R: Rows> View<'_, R> {
    /// Implements `SimpleActs::entry_ids`. After an error, the read of the entries reports it.
    pub(crate) fn ids_in_stream(
        &self,
        namespace: &Namespace,
        key: &Bytes,
        range: IdRange,
    ) -> Option<Vec<StreamId>> {
        self.entry_ids(&self.open_stream(&key_of(namespace, key)).ok()??, range).ok()
    }

    /// Returns the id of the newest entry that has not been deleted.
    pub(super) fn last_entry_id(&self, key: &Key) -> ActResult<Option<StreamId>, R> {
        let Some(stream) = self.open_stream(key)? else { return Ok(None) };
        Ok(self.entries_reversed(&stream, IdRange::first(1))?.first().map(|(id, _)| *id))
    }

    #[deny(clippy::wildcard_enum_match_arm)]
    pub(super) fn stream(&self, key: &Key, act: &StreamAct) -> ActResult<Value, R> {
        Ok(match act {
            StreamAct::Length => {
                Value::Integer(self.open_stream(key)?.map_or(0, |stream| stream.length() as i64))
            }
            StreamAct::Range { range, is_reversed } => match self.open_stream(key)? {
                None => Value::Array(Vec::new()),
                Some(_) if range.count == 0 => Value::NilArray,
                Some(stream) if *is_reversed => entry_values(self.entries_reversed(&stream, *range)?),
                Some(stream) => entry_values(self.entries(&stream, *range)?),
            },
            StreamAct::Read { others, after, count } => {
                let mut found = Vec::new();
                for (key, after) in all_keys(key, others).into_iter().zip(after) {
                    let (Some(stream), Some(after)) = (self.open_stream(&key)?, after) else { continue };
                    let entries = self.entries(&stream, IdRange::behind(*after, *count))?;
                    if !entries.is_empty() {
                        found.extend([Value::Text(key.bytes), entry_values(entries)]);
                    }
                }
                keyed_answer(found)
            }
            StreamAct::LastIds { others } => {
                let last = |key| Ok(self.open_stream(key)?.map_or(StreamId::MIN, |stream| stream.state.last));
                Value::Text(pack(&all_keys(key, others).iter().map(last).collect::<ActResult<Vec<_>, R>>()?))
            }
            StreamAct::HasUndelivered { others, group } => {
                for key in all_keys(key, others) {
                    let Some((stream, Group { last, .. })) = self.open_group(&key, group)? else {
                        return Ok(Value::Integer(1));
                    };
                    if !self.entries(&stream, IdRange::behind(last, 1))?.is_empty() {
                        return Ok(Value::Integer(1));
                    }
                }
                Value::Integer(0)
            }
            StreamAct::PendingSummary { group } => self.pending_summary(key, group)?,
            StreamAct::Info { full } => self.stream_info(key, *full)?,
            StreamAct::Groups => self.groups_info(key)?,
            StreamAct::Export { from } => self.export_part(key, from, false)?,
            StreamAct::Add { .. }
            | StreamAct::Trim(..)
            | StreamAct::Delete(..)
            | StreamAct::SetId { .. }
            | StreamAct::ReadGroup { .. }
            | StreamAct::Group { .. }
            | StreamAct::Import(..) => return misrouted_error(),
        })
    }
}

impl<R: Rows> ApplyContext<'_, R> {
    #[deny(clippy::wildcard_enum_match_arm)]
    pub(super) fn stream(&mut self, key: &Key, act: &StreamAct) -> ActResult<Value, R> {
        match act {
            StreamAct::Add { only_if_present: true, .. } if self.view().open_stream(key)?.is_none() => {
                Ok(Value::Nil)
            }
            StreamAct::Add { id, fields, trim, .. } => self.add_entry(key, *id, fields, *trim),
            StreamAct::Trim(trim) => self.trim_stream(key, *trim),
            StreamAct::Delete(ids) => self.delete_entries(key, ids),
            StreamAct::SetId { last, added, deleted_max } => {
                self.set_last_id(key, *last, *added, *deleted_max)
            }
            StreamAct::ReadGroup { others, after, count, reader, needs_ack } => {
                self.read_group(&all_keys(key, others), after, *count, reader, *needs_ack)
            }
            StreamAct::Group { group, act } => self.on_group(key, group, act),
            StreamAct::Import(parts) => self.import_stream(key, parts),
            StreamAct::Length
            | StreamAct::Range { .. }
            | StreamAct::Read { .. }
            | StreamAct::PendingSummary { .. }
            | StreamAct::Info { .. }
            | StreamAct::Groups
            | StreamAct::LastIds { .. }
            | StreamAct::HasUndelivered { .. }
            | StreamAct::Export { .. } => misrouted_error(),
        }
    }
}
