//! Exports and imports a whole stream with its groups, for exports, backups, `DUMP` and `RESTORE`.
//! On a standby, this module also applies the primary's changes to a stream's entries, groups and consumers.

use bytes::Bytes;
use dkc_kv::change::{Element, StreamPartId};
use dkc_kv::codec::pack;
use dkc_kv::operation::stream::{StreamId, StreamPart};
use dkc_kv::{Key, Value};

use super::rows::{Consumer, Group, PendingEntry, State, Stream, check_name, id_of, key_in, split_group};
use crate::Rows;
use crate::apply::ApplyContext;
use crate::head::marks::{CONSUMER, ELEMENT, GROUP, STATE};
use crate::operations::collection::rows::{OpenCollection, entry_key};
use crate::operations::{ActResult, refuse};
use crate::view::View;

/// Identifies the part that an entry of a stream holds.
pub(crate) fn stream_part_id(mark: u8, name: &[u8]) -> StreamPartId {
    let ((group, rest), copy) = (split_group(name), Bytes::copy_from_slice);
    match mark {
        ELEMENT => StreamPartId::Entry(id_of(name)),
        STATE => StreamPartId::State,
        GROUP => StreamPartId::Group(copy(name)),
        CONSUMER => StreamPartId::Consumer(copy(group), copy(rest)),
        _ => StreamPartId::Pending(copy(group), id_of(rest)),
    }
}

impl<R: Rows> View<'_, R> {
    pub(in crate::operations) fn stream_part(
        &self,
        mark: u8,
        name: &[u8],
        value: &[u8],
    ) -> ActResult<StreamPart<Bytes>, R> {
        Ok(match mark {
            ELEMENT => StreamPart::Entry { id: id_of(name), fields: self.decode_value(value)? },
            STATE => {
                let State { last, added, deleted_max, .. } = self.decode_value(value)?;
                StreamPart::State { last, added, deleted_max }
            }
            GROUP => {
                let Group { last, entries_read } = self.decode_value(value)?;
                StreamPart::Group { group: Bytes::copy_from_slice(name), last, entries_read }
            }
            CONSUMER => {
                let (group, consumer) = split_group(name);
                let Consumer { seen_ms, .. } = self.decode_value(value)?;
                StreamPart::Consumer {
                    group: Bytes::copy_from_slice(group),
                    consumer: Bytes::copy_from_slice(consumer),
                    seen_ms,
                }
            }
            _ => {
                let (group, id) = split_group(name);
                let PendingEntry { consumer, delivered_ms, deliveries } = self.decode_value(value)?;
                StreamPart::Pending {
                    group: Bytes::copy_from_slice(group),
                    consumer,
                    id: id_of(id),
                    delivered_ms,
                    deliveries,
                }
            }
        })
    }
}

impl<R: Rows> ApplyContext<'_, R> {
    pub(crate) fn check_parts(&self, parts: &[StreamPart<Bytes>]) -> ActResult<(), R> {
        for part in parts {
            match part {
                StreamPart::Entry { id, fields }
                    if *id == StreamId::MIN || fields.is_empty() || fields.len() % 2 == 1 =>
                {
                    return refuse(
                        "ERR an entry of a stream has an id above 0-0, and names with their values",
                    );
                }
                StreamPart::Entry { fields, .. } => self.check_entry(fields)?,
                other => other.texts().into_iter().try_for_each(|name| check_name(name))?,
            }
        }
        Ok(())
    }

    pub(crate) fn import_stream(&mut self, key: &Key, parts: &[StreamPart<Bytes>]) -> ActResult<Value, R> {
        self.check_parts(parts)?;
        let mut stream = self.stream_or_new(key)?;
        for part in parts {
            self.import_part(&mut stream, part)?;
        }
        self.close_stream(stream)?;
        Ok(Value::OKAY)
    }

    fn import_part(&mut self, stream: &mut Stream, part: &StreamPart<Bytes>) -> ActResult<(), R> {
        if let StreamPart::Consumer { group, .. } | StreamPart::Pending { group, .. } = part
            && self.view().entry_value(&stream.open, &entry_key(GROUP, group))?.is_none()
        {
            self.put_group(stream, group, Group::default())?;
        }
        match part.clone() {
            StreamPart::Entry { id, fields } => self.put_entry(stream, id, &fields)?,
            StreamPart::State { last, added, deleted_max } => {
                stream.state = State {
                    last: last.max(stream.state.last),
                    added: added.max(stream.length()),
                    deleted_max,
                    ..stream.state
                };
            }
            StreamPart::Group { group, last, entries_read } => {
                self.put_group(stream, &group, Group { last, entries_read })?
            }
            StreamPart::Consumer { group, consumer, seen_ms } => {
                self.mark_active(stream, &group, &consumer, seen_ms)?
            }
            StreamPart::Pending { group, consumer, id, delivered_ms, deliveries } => {
                self.set_pending(
                    stream,
                    &group,
                    id,
                    Some(PendingEntry { consumer, delivered_ms, deliveries }),
                )?;
            }
        }
        Ok(())
    }

    /// Applies changes from the change feed. The caller must write the head of the returned collection.
    pub(crate) fn replay_stream(
        &mut self,
        open: OpenCollection,
        elements: &[Element],
    ) -> ActResult<OpenCollection, R> {
        let state = self.view().load_typed(&open, &[STATE])?.unwrap_or_default();
        let mut stream = Stream { open, state };
        for element in elements {
            match element {
                // Unlike an import, this may lower the last id, as `XSETID` can.
                &Element::StreamPart(StreamPart::State { last, added, deleted_max }) => {
                    stream.state = State { last, added, deleted_max, ..stream.state };
                }
                Element::StreamPart(part) => self.import_part(&mut stream, part)?,
                Element::RemoveStreamPart(StreamPartId::Entry(id)) => {
                    drop(self.remove_entries(&mut stream, &[*id])?)
                }
                Element::RemoveStreamPart(StreamPartId::Group(group)) => {
                    self.set_entry(&mut stream.open, &entry_key(GROUP, group), None)?;
                }
                Element::RemoveStreamPart(StreamPartId::Consumer(group, consumer)) => {
                    self.set_entry(&mut stream.open, &key_in(CONSUMER, group, consumer), None)?;
                }
                Element::RemoveStreamPart(StreamPartId::Pending(group, id)) => {
                    self.set_pending(&mut stream, group, *id, None)?;
                }
                _ => {}
            }
        }
        self.set_entry(&mut stream.open, &[STATE], Some(&pack(&stream.state)))?;
        Ok(stream.open)
    }
}
