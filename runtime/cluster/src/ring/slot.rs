//! Maps keys to slots, and divides the slots among a cluster's initial tablets. Neither mapping may ever
//! change, because stored data depends on them.

use bytes::Bytes;
use dkc_base::ids::{Namespace, TabletId};
use xxhash_rust::xxh3::xxh3_64;

use super::{SLOTS, SlotId};

/// The number of high bits of the hash that form the slot.
const SLOT_BITS: u32 = SLOTS.trailing_zeros();
/// The size of the larger stack buffer. It fits the namespace, the separator and most keys, so hashing them
/// needs no allocation.
const HASH_BUFFER_BYTES: usize = 320;
/// The size of the stack buffer for typical keys. It is small enough to be zeroed without a function call.
const SHORT_BUFFER_BYTES: usize = 64;

/// Returns the slot of a key: the top 14 bits of xxh3-64 (seed 0) over the namespace, a zero byte and the
/// key's [`routing_part`].
///
/// If the namespace's name starts with a tag such as `{app}`, only that tag is hashed, so all its keys share
/// one slot.
#[inline]
pub fn slot_of(namespace: &Namespace, key: &[u8]) -> SlotId {
    let hash = namespace.tag_hash().unwrap_or_else(|| hash_of_key(namespace, key));
    SlotId((hash >> (u64::BITS - SLOT_BITS)) as u16)
}

fn hash_of_key(namespace: &Namespace, key: &[u8]) -> u64 {
    let (name, routing) = (namespace.as_str().as_bytes(), routing_part(key));
    let length = name.len() + 1 + routing.len();
    let hash_in = |zeros: &mut [u8]| {
        zeros[..name.len()].copy_from_slice(name);
        zeros[name.len() + 1..length].copy_from_slice(routing);
        xxh3_64(&zeros[..length])
    };
    if length <= SHORT_BUFFER_BYTES {
        hash_in(&mut [0; SHORT_BUFFER_BYTES])
    } else if length <= HASH_BUFFER_BYTES {
        hash_in(&mut [0; HASH_BUFFER_BYTES])
    } else {
        hash_in(&mut vec![0; length])
    }
}

/// Returns the part of a key that is hashed, following Redis's hash tag rule.
///
/// This is the text between the first `{` and the first `}` after it. If that text is missing or empty, it is
/// the whole key.
pub fn routing_part(key: &[u8]) -> &[u8] {
    let Some(open) = memchr::memchr(b'{', key) else { return key };
    match memchr::memchr(b'}', &key[open + 1..]) {
        Some(length) if length > 0 => &key[open + 1..open + 1 + length],
        _ => key,
    }
}

/// Returns the name of an auxiliary key in the same slot as `key`, so that both can change in one log entry.
///
/// `suffix` names its purpose, such as `history`. Different keys have different companions. Returns `None`
/// for a key that contains `}` but has no hash tag, because such a key cannot be wrapped in a tag.
pub fn companion(key: &[u8], suffix: &str) -> Option<Bytes> {
    let has_tag = routing_part(key).len() < key.len();
    let (before, after): (&[u8], &[u8]) = match has_tag {
        true => (b"", b"::"),
        false if key.contains(&b'}') => return None,
        false => (b"{", b"}:"),
    };
    Some([before, key, after, suffix.as_bytes()].concat().into())
}

/// Returns the first and last slot of a tablet when the slots are divided evenly among `tablets` tablets.
///
/// Requires `tablet < tablets` and `1 ≤ tablets ≤ SLOTS`.
pub(crate) fn tablet_range(tablet: TabletId, tablets: u16) -> (SlotId, SlotId) {
    let start_of = |n: u32| n * SLOTS / u32::from(tablets);
    let n = u32::from(tablet.0);
    (SlotId(start_of(n) as u16), SlotId((start_of(n + 1) - 1) as u16))
}

/// Returns the initial slots of a tablet in a cluster that was bootstrapped with `initial_tablets` tablets.
///
/// For a tablet that was created by a split, it returns all slots as a placeholder. Such a tablet's real
/// range is in its stored state.
pub fn founding_slots(tablet: TabletId, initial_tablets: u16) -> std::ops::RangeInclusive<SlotId> {
    if tablet.0 >= initial_tablets {
        return super::ALL_SLOTS;
    }
    let (first, last) = tablet_range(tablet, initial_tablets);
    first..=last
}

/// Returns each of `tablets` evenly sized tablets with its first and last slot, in slot order.
pub fn tablet_ranges(tablets: u16) -> impl Iterator<Item = (TabletId, SlotId, SlotId)> {
    (0..tablets).map(TabletId).map(move |tablet| {
        let (first, last) = tablet_range(tablet, tablets);
        (tablet, first, last)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(namespace: &str, key: &str, want: u16) {
        assert_eq!(
            slot_of(&namespace.parse().unwrap(), key.as_bytes()),
            SlotId(want),
            "{namespace} {key:.20}"
        );
    }

    #[test]
    fn slots_of_these_keys_never_change() {
        check("default", "", 15609);
        check("default", "a", 3647);
        check("default", "test-key", 589);
        check("other", "test-key", 1251);
        check("default", "user:1000", 15946);
        check("default", &"x".repeat(250), 5375);
        check("default", &"x".repeat(1000), 12140);
        // These keys get the slot of the empty key in the namespace that is named like the tag.
        for (namespace, key) in [("{default}", "a"), ("{default}", "{t}b"), ("{default}-2", "")] {
            check(namespace, key, 15609);
        }
    }

    #[test]
    fn a_hash_tag_decides_the_slot() {
        let slot = |key: &str| slot_of(&Namespace::default(), key.as_bytes());
        assert_eq!(slot("{user}.name"), slot("user"));
        assert_eq!(slot("a{user}b{other}"), slot("user"));
        assert_eq!(slot("a{{user}}b"), slot("{user"));
        for untagged in ["a{}b{user}", "a{user", "a}user{", "{}", "}{"] {
            assert_eq!(routing_part(untagged.as_bytes()), untagged.as_bytes());
        }
    }

    #[test]
    fn tablets_cover_every_slot_once_and_evenly() {
        for tablets in [1, 2, 3, 6, 12, 16, 64, 100, 256, 1000, 16384] {
            let mut next = 0_u32;
            for (_, first, last) in tablet_ranges(tablets) {
                assert_eq!(u32::from(first.0), next);
                let length = u32::from(last.0) + 1 - u32::from(first.0);
                let share = SLOTS / u32::from(tablets);
                assert!(length == share || length == share + 1);
                next = u32::from(last.0) + 1;
            }
            assert_eq!(next, SLOTS);
        }
    }
}
