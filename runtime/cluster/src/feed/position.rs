//! Defines positions in the change feed.
//!
//! The changes of one slot are totally ordered by the pair of tablet id and log index. This holds across
//! splits, because a child has a higher id than its parent and starts a new log.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use dkc_base::ids::TabletId;
use dkc_base::ordering::Order;
use dkc_kv::change::{Change, Slots};
use dkc_kv::codec::{pack, unpack};
use serde::{Deserialize, Serialize};

use crate::ring::{SLOTS, SlotId, slot_of};

/// Converts a tablet's range of slots to the form that the feed uses.
pub fn feed_slots(range: &std::ops::RangeInclusive<SlotId>) -> Slots {
    Slots { first: range.start().0, last: range.end().0 }
}

/// The last log entry of one tablet that a position includes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TabletPosition {
    /// The tablet.
    pub tablet: TabletId,
    /// The slots to which this position applies.
    pub slots: Slots,
    /// The entry's index in the tablet's log.
    pub index: u64,
}

impl TabletPosition {
    fn order(&self) -> (TabletId, u64) {
        (self.tablet, self.index)
    }
}

/// A position for each range of slots, in the order of the slots.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedPosition(pub Vec<TabletPosition>);

/// The changes that one log entry has made, or some of them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntryChanges {
    /// The tablet whose log has the entry.
    pub tablet: TabletId,
    /// The entry's index.
    pub index: u64,
    /// The changes, in order.
    pub changes: Vec<Change>,
}

impl FeedPosition {
    /// Sorts the parts. Returns `None` unless they cover every slot exactly once.
    pub fn complete(mut parts: Vec<TabletPosition>) -> Option<FeedPosition> {
        parts.order_by_key(|part| part.slots);
        let mut next = 0;
        for Slots { first, last } in parts.iter().map(|part| part.slots) {
            if u32::from(first) != next || last < first {
                return None;
            }
            next = u32::from(last) + 1;
        }
        (next == SLOTS).then_some(FeedPosition(parts))
    }

    /// Returns the position as one word, for files and command lines.
    pub fn to_word(&self) -> String {
        URL_SAFE_NO_PAD.encode(pack(self))
    }

    /// Parses the result of [`FeedPosition::to_word`]. Returns `None` unless it covers every slot.
    pub fn of_word(word: &str) -> Option<FeedPosition> {
        let packed = Bytes::from(URL_SAFE_NO_PAD.decode(word).ok()?);
        FeedPosition::complete(unpack::<FeedPosition>(&packed, "position").ok()?.0)
    }

    fn overlapping(&self, slots: Slots) -> impl Iterator<Item = &TabletPosition> {
        let first = self.0.partition_point(|part| part.slots.last < slots.first);
        self.0[first..].iter().take_while(move |part| part.slots.first <= slots.last)
    }

    /// Returns whether this position includes every change that `other` includes, in the slots of both.
    pub fn is_at_least(&self, other: &FeedPosition) -> bool {
        self.0.iter().all(|own_part| {
            other.overlapping(own_part.slots).all(|other_part| own_part.order() >= other_part.order())
        })
    }

    /// Returns the changes of an entry that come after this position. Changes in slots that it does not
    /// cover are dropped.
    pub fn later_changes(&self, entry: EntryChanges) -> Vec<Change> {
        let earlier =
            |slots| self.overlapping(slots).filter(|part| part.order() < (entry.tablet, entry.index));
        let mut later = Vec::with_capacity(entry.changes.len());
        for change in entry.changes {
            match &change {
                Change::Key(key, _) => {
                    let slot = slot_of(&key.namespace, &key.bytes).0;
                    later.extend(earlier(Slots { first: slot, last: slot }).next().map(|_| change));
                }
                Change::Flush(namespace, slots) => {
                    let parts = earlier(*slots).filter_map(|part| part.slots.common(*slots));
                    later.extend(parts.map(|slots| Change::Flush(namespace.clone(), slots)));
                }
            }
        }
        later
    }
}

#[cfg(test)]
mod tests {
    use dkc_base::ids::Namespace;
    use dkc_kv::Key;
    use dkc_kv::change::Edit;

    use super::*;

    fn parts(all: &[(u16, u16, u16, u64)]) -> Vec<TabletPosition> {
        let part = |&(tablet, first, last, index)| TabletPosition {
            tablet: TabletId(tablet),
            slots: Slots { first, last },
            index,
        };
        all.iter().map(part).collect()
    }

    #[test]
    fn a_complete_position_has_every_slot_once() {
        let is_complete = |all: &[_]| FeedPosition::complete(parts(all)).is_some();
        assert!(is_complete(&[(1, 8_000, 16_383, 0), (0, 0, 7_999, 9)]));
        assert!(!is_complete(&[]));
        let position = FeedPosition(parts(&[(0, 0, 16_383, 9)]));
        assert_eq!(position.to_word(), "AQAA_38J");
        assert_eq!(
            (FeedPosition::of_word("AQAA_38J"), FeedPosition::of_word("AQAA")),
            (Some(position), None)
        );
        assert!(!is_complete(&[(0, 0, 7_999, 9)]));
        assert!(!is_complete(&[(0, 0, 16_383, 9), (1, 8_000, 16_383, 0)]));
    }

    #[test]
    fn the_changes_of_a_split_child_tablet_come_after_those_of_its_parent() {
        let before = FeedPosition(parts(&[(0, 0, 16_383, 50)]));
        let after = FeedPosition(parts(&[(0, 0, 7_999, 55), (1, 8_000, 16_383, 2)]));
        assert!(after.is_at_least(&before) && !before.is_at_least(&after));

        let delete = Change::Key(Key { namespace: Namespace::default(), bytes: "foo".into() }, Edit::Delete);
        let flush = |first, last| Change::Flush(Namespace::default(), Slots { first, last });
        let entry = |tablet, index, change: &Change| EntryChanges {
            tablet: TabletId(tablet),
            index,
            changes: vec![change.clone()],
        };
        let slot = slot_of(&Namespace::default(), b"foo").0;
        let position = FeedPosition(parts(&[(1, slot, slot, 2)]));
        assert_eq!(position.later_changes(entry(0, 99, &delete)), []);
        assert_eq!(position.later_changes(entry(1, 2, &delete)), []);
        assert_eq!(position.later_changes(entry(1, 3, &delete)), std::slice::from_ref(&delete));
        assert_eq!(FeedPosition::default().later_changes(entry(1, 3, &delete)), []);
        assert_eq!(after.later_changes(entry(0, 56, &flush(0, 16_383))), [flush(0, 7_999)]);
    }
}
