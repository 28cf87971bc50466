//! Carries out `XADD` and `XTRIM` with `DELREF` or `ACKED`, as a sequence of simple actions.
//!
//! As in Redis, `ACKED` skips the entries that a group still needs, and removes later ones in their place.

use std::collections::BTreeSet;

use bytes::Bytes;
use dkc_kv::Value;
use dkc_kv::operation::stream::{GroupAct, IdRange, NewEntry, StreamId, StreamPart, Trim, TrimStrategy};
use dkc_kv::operation::{CompoundAct, References, StreamAct};

use super::simple_acts::{Answer, SimpleActs, on_key};
use crate::budget::ELEMENTS_MAX;

/// The most ids in one read. The reads grow from the number of entries to remove, which is usually small.
const PAGE_IDS_MAX: u64 = 4096;
/// The most entries in a read that returns their values too, as across slots. They must fit into an answer.
const PAGE_ENTRIES: u64 = 16;

struct Group {
    name: Bytes,
    last_delivered: StreamId,
    /// The entries to remove that are pending in the group.
    pending: Vec<StreamId>,
}

/// Adds the entry, if there is one, and trims the stream.
pub(super) fn carry_out<A: SimpleActs>(
    acts: &mut A,
    key: &Bytes,
    entry: Option<&NewEntry>,
    trim: Trim,
    references: References,
) -> Answer<A> {
    let Some(NewEntry { id, fields, only_if_present }) = entry.cloned() else {
        return trim_stream(acts, key, trim, references);
    };
    let added = acts.run(on_key(key, StreamAct::Add { id, fields, trim: None, only_if_present }))?;
    if let Value::Text(_) = added {
        trim_stream(acts, key, trim, references)?;
    }
    Ok(added)
}

fn trim_stream<A: SimpleActs>(acts: &mut A, key: &Bytes, trim: Trim, references: References) -> Answer<A> {
    let length = match acts.run(on_key(key, StreamAct::Length))? {
        Value::Integer(length) => length as u64,
        error => return Ok(error),
    };
    let mut range = trim.candidates(length, ELEMENTS_MAX as u64);
    if length == 0 || range.count == 0 {
        return Ok(Value::Integer(0));
    }
    let mut groups =
        Vec::from_iter(elements(&acts.must_run(on_key(key, StreamAct::Groups))?).filter_map(group_of));
    if groups.is_empty() {
        return acts.must_run(on_key(key, StreamAct::Trim(trim)));
    }
    if references == References::Wait {
        range.end = groups.iter().map(|group| group.last_delivered).fold(range.end, Ord::min);
    }
    let (mut ids, first_skipped) = select(acts, key, range, &mut groups, references)?;
    ids.truncate(trim.rounded(ids.len() as u64, length) as usize);
    let Some(&last) = ids.last() else { return Ok(Value::Integer(0)) };
    for Group { name: group, mut pending, .. } in groups {
        pending.retain(|id| *id <= last);
        acts.must_run(on_key(key, StreamAct::Group { group, act: GroupAct::Acknowledge(pending) }))?;
    }
    let (oldest, later) = ids.split_at(ids.partition_point(|id| first_skipped.is_none_or(|kept| *id < kept)));
    let keep = TrimStrategy::Newest(length - oldest.len() as u64);
    acts.must_run(on_key(key, StreamAct::Trim(Trim { keep, limit: None })))?;
    if !later.is_empty() {
        delete_as_trimmed(acts, key, later)?;
    }
    Ok(Value::count(ids.len()))
}

/// Returns the ids of the entries to remove, and the id of the oldest entry that was skipped because a group
/// has not acknowledged it.
fn select<A: SimpleActs>(
    acts: &mut A,
    key: &Bytes,
    range: IdRange,
    groups: &mut [Group],
    references: References,
) -> Result<(Vec<StreamId>, Option<StreamId>), A::Abort> {
    let (mut selected, mut first_skipped, mut next) = (Vec::new(), None, Some(range.start));
    let mut count = range.count.min(PAGE_IDS_MAX);
    while let Some(start) = next.filter(|start| *start <= range.end && (selected.len() as u64) < range.count)
    {
        let ids = if let Some(ids) = acts.entry_ids(key, IdRange { start, count, ..range }) {
            ids
        } else {
            let range = IdRange { start, count: count.min(PAGE_ENTRIES), ..range };
            ids_of(&acts.must_run(on_key(key, StreamAct::Range { range, is_reversed: false }))?)
        };
        count = PAGE_IDS_MAX.min(2 * count);
        let Some(&end) = ids.last() else { break };
        let mut needed = BTreeSet::new();
        for group in &mut *groups {
            let range = Box::new(IdRange { start: ids[0], end, count: u64::MAX });
            let act = GroupAct::Pending { range, idle_min_ms: 0, consumer: None };
            let inspect = CompoundAct::InspectGroup { group: group.name.clone(), act, now_ms: 0 };
            let pending = ids_of(&acts.must_run(on_key(key, inspect))?)
                .into_iter()
                .filter(|id| ids.binary_search(id).is_ok());
            if references == References::Wait {
                needed.extend(pending)
            } else {
                group.pending.extend(pending)
            }
        }
        first_skipped = first_skipped.or(needed.first().copied());
        selected.extend(ids.into_iter().filter(|id| !needed.contains(id)));
        next = end.next();
    }
    selected.truncate(range.count as usize);
    Ok((selected, first_skipped))
}

/// Deletes entries without raising the stream's highest deleted id, which would hide the lag of its groups.
fn delete_as_trimmed<A: SimpleActs>(acts: &mut A, key: &Bytes, ids: &[StreamId]) -> Answer<A> {
    let info = acts.must_run(on_key(key, StreamAct::Info { full: None }))?;
    let state = StreamPart::State {
        // An import never lowers this id.
        last: StreamId::MIN,
        added: if let Some(Value::Integer(added)) = field(&info, "entries-added") {
            *added as u64
        } else {
            0
        },
        deleted_max: field(&info, "max-deleted-entry-id").and_then(id_of).unwrap_or_default(),
    };
    acts.must_run(on_key(key, StreamAct::Delete(ids.to_vec())))?;
    acts.must_run(on_key(key, StreamAct::Import(vec![state])))
}

fn elements(list: &Value) -> std::slice::Iter<'_, Value> {
    if let Value::Array(all) = list { all.iter() } else { [].iter() }
}

fn field<'v>(map: &'v Value, name: &str) -> Option<&'v Value> {
    let Value::Map(all) = map else { return None };
    all.as_chunks()
        .0
        .iter()
        .find(|[key, _]| matches!(key, Value::Text(key) if key == name))
        .map(|[_, value]| value)
}

fn id_of(value: &Value) -> Option<StreamId> {
    let Value::Text(text) = value else { return None };
    let (ms, sequence) = str::from_utf8(text).ok()?.split_once('-')?;
    Some(StreamId(ms.parse().ok()?, sequence.parse().ok()?))
}

/// Returns the ids with which the elements of a list begin.
fn ids_of(list: &Value) -> Vec<StreamId> {
    elements(list).filter_map(|element| id_of(elements(element).next()?)).collect()
}

fn group_of(info: &Value) -> Option<Group> {
    let Value::Text(name) = field(info, "name")? else { return None };
    Some(Group {
        name: name.clone(),
        last_delivered: id_of(field(info, "last-delivered-id")?)?,
        pending: Vec::new(),
    })
}
