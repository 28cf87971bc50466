//! Writes a value to a tablet with the action that adds elements to its type. The caller sends the actions.
//! `RESTORE` applies them too, so each type must keep its actions (R1).

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{FieldExpiries, ValuePart};
use crate::change::group_by_size;
use crate::operation::stream::StreamPart;
use crate::operation::{
    Act, AddHow, Content, End, FieldAct, HashAct, ListAct, SetAct, SortedSetAct, StreamAct, StringAct,
};
use crate::{Expiry, OPERATIONS_ROOM_BYTES};

/// The maximum bytes of keys and elements in one write of a collection. It fits with any `value_max_bytes`.
pub const WRITE_BYTES: usize = OPERATIONS_ROOM_BYTES * 3 / 4;
/// An upper bound on the overhead of one element in a log entry.
pub const ELEMENT_REST_BYTES: usize = 16;

impl ValuePart {
    /// Returns the operations that set a string or add the elements to a collection, grouped into writes.
    /// Each write has a single element or at most `bytes_max` bytes.
    pub fn into_writes(self, bytes_max: usize) -> Vec<Vec<Act>> {
        let size = |bytes: &Bytes| ELEMENT_REST_BYTES + bytes.len();
        let ValuePart { content, field_expiries } = self;
        let times: BTreeMap<_, _> = field_expiries.into_iter().collect();
        match content {
            Content::String(value) => {
                vec![vec![Act::String(StringAct::SetMany { value, others: Vec::new(), only_if_none: false })]]
            }
            Content::List(all) => writes(group_by_size(all, bytes_max, size), |elements| {
                Act::List(ListAct::Push { end: End::Right, elements, only_if_present: false })
            }),
            Content::Hash(all) => {
                let groups = group_by_size(all, bytes_max, |(field, value)| size(field) + size(value));
                groups.into_iter().map(|pairs| set_fields(pairs, &times)).collect()
            }
            Content::Set(all) => {
                writes(group_by_size(all, bytes_max, size), |members| Act::Set(SetAct::Add { members }))
            }
            Content::SortedSet(all) => {
                let add = |elements| Act::SortedSet(SortedSetAct::Add { how: AddHow::default(), elements });
                writes(group_by_size(all, bytes_max, |(_, member)| size(member)), add)
            }
            Content::Stream(all) => {
                let part_size = |part: &StreamPart<Bytes>| {
                    4 * ELEMENT_REST_BYTES + part.texts().into_iter().map(size).sum::<usize>()
                };
                writes(group_by_size(all, bytes_max, part_size), |parts| {
                    Act::Stream(StreamAct::Import(parts))
                })
            }
        }
    }
}

fn writes<T>(groups: Vec<Vec<T>>, act: impl Fn(Vec<T>) -> Act) -> Vec<Vec<Act>> {
    groups.into_iter().map(|group| vec![act(group)]).collect()
}

/// Sets the fields, then their expiry times.
fn set_fields(pairs: Vec<(Bytes, Bytes)>, times: &BTreeMap<Bytes, u64>) -> Vec<Act> {
    let expiries =
        pairs.iter().filter_map(|(field, _)| times.get(field).map(|at_ms| (field.clone(), *at_ms)));
    let expire = expire_fields(expiries.collect());
    std::iter::once(Act::Hash(HashAct::Set { pairs, says_okay: false })).chain(expire).collect()
}

/// Returns the actions that set the expiry times of fields. Fields with the same time share an action.
pub fn expire_fields(expiries: FieldExpiries) -> impl Iterator<Item = Act> {
    let mut by_time: BTreeMap<u64, Vec<Bytes>> = BTreeMap::new();
    for (field, at_ms) in expiries {
        by_time.entry(at_ms).or_default().push(field);
    }
    by_time.into_iter().map(|(at_ms, fields)| Act::Fields(fields, FieldAct::Expire(Expiry::At(at_ms), None)))
}
