//! Completes the changes of a step in which the feed had no room for a key ([`Edit::TooLarge`]).
//!
//! The follower reads such a key from a later snapshot of its tablet, and inserts the value as a change at
//! the snapshot's position. The value is unknown before that position, so the step must reach beyond it. A
//! restore discards the edits that do not fit in between, so every release can read the result.

use std::collections::BTreeSet;

use dkc_base::ordering::Order;
use dkc_cluster::feed::{EntryChanges, TabletPosition};
use dkc_cluster::ring::slot_of;
use dkc_kv::Key;
use dkc_kv::change::{Change, Edit};

/// Returns the keys whose values are unknown after these entries. With `at`, it returns the keys of that
/// tablet that are unknown at that position.
pub fn unknown_keys(entries: &[EntryChanges], at: Option<TabletPosition>) -> BTreeSet<Key> {
    let earlier = entries
        .iter()
        .filter(|entry| at.is_none_or(|at| (entry.tablet, entry.index) <= (at.tablet, at.index)));
    let mut unknown = BTreeSet::new();
    for change in earlier.flat_map(|entry| &entry.changes) {
        // A flushed key stays unknown, and its copy is a deletion.
        let Change::Key(key, edit) = change else { continue };
        match edit {
            Edit::TooLarge(_) => {
                unknown.insert(key.clone());
            }
            Edit::Delete | Edit::String(..) | Edit::Collection { is_new: true, .. } => {
                unknown.remove(key);
            }
            Edit::Swap(bytes) => {
                let other = Key { namespace: key.namespace.clone(), bytes: bytes.clone() };
                let moved =
                    [unknown.remove(&other).then(|| key.clone()), unknown.remove(key).then_some(other)];
                unknown.extend(moved.into_iter().flatten());
            }
            Edit::StringParts { .. } | Edit::Collection { .. } => {}
        }
    }
    unknown.retain(|key| at.is_none_or(|at| at.slots.contains(slot_of(&key.namespace, &key.bytes).0)));
    unknown
}

/// Inserts the values that `keys` had at a position. `copied` has the changes that create the existing keys.
pub fn insert_copy(
    entries: &mut Vec<EntryChanges>,
    at: TabletPosition,
    keys: BTreeSet<Key>,
    copied: Vec<Change>,
) {
    let changes = keys.into_iter().map(|key| Change::Key(key, Edit::Delete)).chain(copied).collect();
    entries.push(EntryChanges { tablet: at.tablet, index: at.index, changes });
    // The sort is stable, so the copy follows the changes of its own log entry.
    entries.order_by_key(|entry| (entry.tablet, entry.index));
}

/// Replaces each [`Edit::TooLarge`] with a deletion, which every segment format can store. Call it only once
/// no key is unknown.
pub fn remove_placeholders(entries: &mut [EntryChanges]) {
    for change in entries.iter_mut().flat_map(|entry| &mut entry.changes) {
        if let Change::Key(_, edit @ Edit::TooLarge(_)) = change {
            *edit = Edit::Delete;
        }
    }
}

#[cfg(test)]
mod tests {
    use dkc_base::ids::TabletId;
    use dkc_kv::change::Slots;

    use super::*;

    #[test]
    fn an_unknown_value_follows_its_renames_until_a_copy_replaces_it() {
        let key = |name: &'static str| Key { namespace: Default::default(), bytes: name.into() };
        let tablet = TabletId(0);
        let entry =
            |index, name, edit| EntryChanges { tablet, index, changes: vec![Change::Key(key(name), edit)] };
        let at = |index| TabletPosition { tablet, slots: Slots { first: 0, last: u16::MAX }, index };
        let mut entries = vec![
            entry(1, "a", Edit::TooLarge(9)),
            entry(2, "b", Edit::Swap("a".into())),
            entry(2, "a", Edit::Delete),
            entry(3, "b", Edit::Swap("c".into())),
            entry(4, "d", Edit::TooLarge(9)),
        ];
        assert_eq!(unknown_keys(&entries, None), BTreeSet::from(["c", "d"].map(key)));
        let keys = unknown_keys(&entries, Some(at(2)));
        assert_eq!(keys, BTreeSet::from([key("b")]));
        insert_copy(&mut entries, at(2), keys, Vec::new());
        assert_eq!(entries[3], entry(2, "b", Edit::Delete));
        assert_eq!(unknown_keys(&entries, None), BTreeSet::from([key("d")]));

        entries.push(entry(5, "d", Edit::Delete));
        assert!(unknown_keys(&entries, None).is_empty());
        remove_placeholders(&mut entries);
        assert_eq!(entries[0], entry(1, "a", Edit::Delete));
    }
}
