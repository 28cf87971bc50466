//! Tracks which keys of one source tablet are copied, and decides what each of their changes means for the
//! target. It does no I/O.
//!
//! *Invariant:* a key that is listed and not stale has the same value in the target as in the source at
//! `Range::index`. Any other key of the target exists in the source too, so a later step overwrites it.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use dkc_base::ids::Namespace;
use dkc_base::text::quoted;
use dkc_cluster::ring::slot_of;
use dkc_kv::Key;
use dkc_kv::change::{Change, Edit, Slots, packed_bytes};
use dkc_tablet::rows::data_row;
use serde::{Deserialize, Serialize};

use crate::consistent_snapshot::snapshots::SnapshotId;

/// If a key changes by more than this while it is copied, its copy starts again.
const BACKLOG_MAX_BYTES: usize = 128 * 1024 * 1024;
/// The move is aborted once the copy of one key has started again this often.
const OVERRUNS_MAX: u32 = 5;
/// An obstacle shows this much of a key.
const SHOWN_KEY_BYTES: usize = 100;

#[derive(Serialize, Deserialize)]
pub(crate) struct Range {
    /// The tablet's slots. A split keeps the first slot in the parent, so that slot identifies the tablet.
    pub slots: Slots,
    /// The last log entry whose changes are handled, or `None` before the first snapshot.
    pub index: Option<u64>,
    /// The namespaces whose keys are not all listed yet, each with its next data row.
    pub unlisted: Vec<(Namespace, Bytes)>,
    /// The listed keys that must be copied whole.
    pub stale: BTreeSet<Key>,
    /// The copy of a stale key, which may take several rounds.
    #[serde(skip)]
    pub transfer: Option<Transfer>,
    /// False after a checkpoint was loaded, because the target may then already have changes after `index`.
    #[serde(skip)]
    pub is_certain: bool,
    /// The last key whose copy had to start again because its backlog was too large, and how often.
    #[serde(skip)]
    overrun: Option<(Key, u32)>,
}

/// Copies one key from one snapshot.
pub(crate) struct Transfer {
    pub key: Key,
    pub snapshot: SnapshotId,
    /// The cursor of the next part, or `None` after the last one.
    pub next: Option<Bytes>,
    /// The segments to apply before the next part.
    pub unsent: VecDeque<Vec<Change>>,
    /// The key's changes since the snapshot.
    pub backlog: Vec<Change>,
    pub backlog_bytes: usize,
}

impl Range {
    pub(crate) fn new(slots: Slots, family: &[Namespace]) -> Range {
        let unlisted = family.iter().map(|namespace| (namespace.clone(), Bytes::new())).collect();
        Range {
            slots,
            index: None,
            unlisted,
            stale: BTreeSet::new(),
            transfer: None,
            is_certain: true,
            overrun: None,
        }
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.unlisted.is_empty() && self.stale.is_empty()
    }

    /// Returns the reason if a key changes too fast for its copy to finish.
    pub(crate) fn obstacle(&self) -> Option<String> {
        let (key, _) = self.overrun.as_ref().filter(|(key, _)| self.stale.contains(key))?;
        Some(format!(
            "the key {} changes faster than it can be copied; reduce its writes or its size, or raise \
             feed_buffer_bytes",
            quoted(&key.bytes[..key.bytes.len().min(SHOWN_KEY_BYTES)])
        ))
    }

    /// Whether a key has outrun its copy so often that further attempts are pointless.
    pub(crate) fn is_hopeless(&self) -> bool {
        self.overrun.as_ref().is_some_and(|(key, count)| *count >= OVERRUNS_MAX && self.stale.contains(key))
    }

    fn is_listed(&self, key: &Key) -> bool {
        let cursor = self.unlisted.iter().find(|(namespace, _)| *namespace == key.namespace);
        cursor.is_none_or(|(_, next)| data_row(key)[..] < next[..])
    }

    pub(crate) fn mark_stale(&mut self, key: Key) {
        self.transfer.take_if(|transfer| transfer.key == key);
        self.stale.insert(key);
    }

    /// Handles a change of the source, and adds the changes for the target to `out`.
    pub(crate) fn follow(&mut self, key: Key, edit: Edit, out: &mut Vec<Change>) {
        if let Edit::Swap(bytes) = &edit {
            // The two keys may be in different tablets of the target.
            self.follow(
                Key { namespace: key.namespace.clone(), bytes: bytes.clone() },
                Edit::TooLarge(0),
                out,
            );
        }
        if !self.is_listed(&key) {
            // An earlier driver may have copied the key.
            return out.push(Change::Key(key, Edit::Delete));
        }
        match edit {
            Edit::Swap(_) | Edit::TooLarge(_) => self.mark_stale(key),
            Edit::Delete | Edit::String(..) | Edit::Collection { is_new: true, .. } => {
                self.transfer.take_if(|transfer| transfer.key == key);
                self.stale.remove(&key);
                out.push(Change::Key(key, edit));
            }
            // Applying an insertion twice would go unnoticed.
            _ if !self.is_certain => self.mark_stale(key),
            _ if !self.stale.contains(&key) => out.push(Change::Key(key, edit)),
            _ => {
                if let Some(transfer) = self.transfer.as_mut().filter(|transfer| transfer.key == key) {
                    transfer.backlog_bytes += size_of::<Change>() + key.bytes.len() + packed_bytes(&edit);
                    transfer.backlog.push(Change::Key(key, edit));
                }
                if let Some(dropped) = self.transfer.take_if(|it| it.backlog_bytes > BACKLOG_MAX_BYTES) {
                    let before = self.overrun.take().filter(|(key, _)| *key == dropped.key);
                    self.overrun = Some((dropped.key, before.map_or(1, |(_, count)| count + 1)));
                }
            }
        }
    }

    /// Restarts the copy of a namespace, after the namespace was flushed in the target.
    pub(crate) fn restart(&mut self, namespace: &Namespace) {
        self.transfer.take_if(|transfer| transfer.key.namespace == *namespace);
        self.stale.retain(|key| key.namespace != *namespace);
        self.unlisted.retain(|(other, _)| other != namespace);
        self.unlisted.push((namespace.clone(), Bytes::new()));
    }

    /// Returns the slots above `last` as a range of their own, once the parent's changes up to its split are
    /// handled. The split is entry 0 of the child's log.
    pub(crate) fn split_off(&mut self, last: u16) -> Option<Range> {
        if last >= self.slots.last {
            return None;
        }
        let slots = Slots { first: last + 1, last: std::mem::replace(&mut self.slots.last, last) };
        let is_moved = |key: &Key| slots.contains(slot_of(&key.namespace, &key.bytes).0);
        self.transfer.take_if(|transfer| is_moved(&transfer.key));
        let (stale, kept): (BTreeSet<Key>, _) =
            std::mem::take(&mut self.stale).into_iter().partition(is_moved);
        self.stale = kept;
        let (index, unlisted) = (self.index.map(|_| 0), self.unlisted.clone());
        Some(Range {
            slots,
            index,
            unlisted,
            stale,
            transfer: None,
            is_certain: self.is_certain,
            overrun: None,
        })
    }
}

#[cfg(test)]
mod tests {
    use dkc_base::ids::NodeId;
    use dkc_kv::change::{Element, Kind};
    use dkc_kv::codec::{pack, unpack};

    use super::*;

    fn key(name: &'static str) -> Key {
        Key { namespace: "{a}".parse().unwrap(), bytes: name.into() }
    }

    fn push() -> Edit {
        let elements = vec![Element::Insert(0, "v".into())];
        Edit::Collection { kind: Kind::List, is_new: false, expires_at_ms: None, elements }
    }

    fn follow(range: &mut Range, name: &'static str, edit: Edit) -> Vec<Change> {
        let mut out = Vec::new();
        range.follow(key(name), edit, &mut out);
        out
    }

    /// Returns a range that has listed the keys before `m`.
    fn half_listed() -> Range {
        let unlisted = vec![(key("").namespace, data_row(&key("m")).into())];
        Range { index: Some(7), unlisted, ..Range::new(Slots { first: 0, last: 16_383 }, &[]) }
    }

    #[test]
    fn a_partial_edit_is_applied_only_to_a_key_whose_copy_is_certain() {
        let mut range = half_listed();
        assert_eq!(follow(&mut range, "a", push()), [Change::Key(key("a"), push())]);
        assert_eq!(follow(&mut range, "m", push()), [Change::Key(key("m"), Edit::Delete)]);
        let mut resumed: Range = unpack(&pack(&range), "range").unwrap();
        assert_eq!(follow(&mut resumed, "a", push()), []);
        assert_eq!(resumed.stale, BTreeSet::from([key("a")]));
        assert_eq!(follow(&mut resumed, "a", Edit::Delete), [Change::Key(key("a"), Edit::Delete)]);
        assert!(resumed.stale.is_empty());
    }

    #[test]
    fn a_key_that_outruns_its_copy_is_an_obstacle_until_it_is_copied() {
        let mut range = half_listed();
        range.mark_stale(key("a"));
        assert_eq!(range.obstacle(), None);
        for _ in 0..OVERRUNS_MAX {
            assert!(!range.is_hopeless());
            range.transfer = Some(Transfer {
                key: key("a"),
                snapshot: SnapshotId { node: NodeId(1), number: 1 },
                next: None,
                unsent: VecDeque::new(),
                backlog: Vec::new(),
                backlog_bytes: BACKLOG_MAX_BYTES - 1,
            });
            assert_eq!(follow(&mut range, "a", push()), []);
            assert!(range.transfer.is_none() && range.obstacle().unwrap().contains("\"a\" changes faster"));
        }
        assert!(range.is_hopeless());
        range.stale.clear();
        assert_eq!((range.obstacle(), range.is_hopeless()), (None, false));
    }

    #[test]
    fn both_keys_of_a_swap_are_copied_again_even_after_a_split() {
        let mut range = half_listed();
        assert_eq!(follow(&mut range, "a", Edit::Swap("b".into())), []);
        assert_eq!(follow(&mut range, "a", push()), []);
        let child = range.split_off(slot_of(&key("").namespace, &[]).0 - 1).unwrap();
        assert_eq!((child.index, child.stale), (Some(0), BTreeSet::from([key("a"), key("b")])));
        assert!(range.stale.is_empty());
    }
}
