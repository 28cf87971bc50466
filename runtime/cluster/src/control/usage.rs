//! Sums the keys of a namespace by prefix, for `data usage`. A server sums one page, and the shell sums the
//! pages.
//!
//! *Invariant:* every key is counted exactly once: under its prefix, or among the `others`.

use std::collections::BTreeMap;

use dkc_base::ids::Namespace;
use dkc_base::ordering::Order;
use serde::{Deserialize, Serialize};

use super::Blob;
use crate::ring::SlotId;

/// A prefix that would be longer by more than this is no prefix that a developer has chosen.
const SEGMENT_MAX_BYTES: usize = 128;
/// The name of a largest key is cut to this length.
const NAME_MAX_BYTES: usize = 256;
/// The number of prefixes that [`Usage::trim`] keeps. Keys that begin with an id have a prefix each.
const PREFIXES_MAX: usize = 1000;

/// Asks the leader of a slot's tablet for the next page.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageRequest {
    /// The namespace of the keys.
    pub namespace: Namespace,
    /// Only keys that begin with this text count, and their prefixes extend it.
    pub under: String,
    /// A prefix ends with any of these ASCII characters.
    pub separators: String,
    /// The first slot that earlier pages have not completed.
    pub slot: SlotId,
    /// The latest `next` of any earlier page. It stays valid when a tablet is split.
    pub after: Option<Blob>,
}

/// The sums of consecutive keys of one tablet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsagePage {
    /// The largest prefixes.
    pub prefixes: Vec<(Blob, Sum)>,
    /// The keys of all other prefixes.
    pub others: Sum,
    /// The cursor, if the tablet has more keys.
    pub next: Option<Blob>,
    /// The last slot of the tablet.
    pub last_slot: SlotId,
}

/// The figures of some keys. Sizes count names and values.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sum {
    /// The number of keys.
    pub keys: u64,
    /// Their size.
    pub bytes: u64,
    /// The number of keys that never expire.
    pub keys_without_expiry: u64,
    /// Their size.
    pub bytes_without_expiry: u64,
    /// The name of the largest key.
    pub largest_key: Option<Blob>,
    /// Its size.
    pub largest_bytes: u64,
}

impl Sum {
    /// Adds the figures of other keys.
    pub fn merge(&mut self, other: Sum) {
        self.keys += other.keys;
        self.bytes += other.bytes;
        self.keys_without_expiry += other.keys_without_expiry;
        self.bytes_without_expiry += other.bytes_without_expiry;
        if other.largest_bytes > self.largest_bytes {
            (self.largest_key, self.largest_bytes) = (other.largest_key, other.largest_bytes);
        }
    }

    fn add(&mut self, key: &[u8], bytes: u64, expires: bool) {
        let mut one = Sum { keys: 1, bytes, ..Sum::default() };
        if !expires {
            (one.keys_without_expiry, one.bytes_without_expiry) = (1, bytes);
        }
        if bytes > self.largest_bytes {
            let name = Blob::from_bytes(&key[..key.len().min(NAME_MAX_BYTES)]);
            (one.largest_key, one.largest_bytes) = (Some(name), bytes);
        }
        self.merge(one);
    }
}

/// The sums by prefix.
#[derive(Debug, Default)]
pub struct Usage {
    prefixes: BTreeMap<Vec<u8>, Sum>,
    /// The keys of the prefixes that were dropped for being small.
    pub others: Sum,
}

impl UsageRequest {
    /// Returns the key up to its first separator that follows other text, as `:1:` in Django's `:1:menu`. A
    /// key without one has the prefix `under`. Returns `None` if the key does not count.
    fn prefix_of<'k>(&self, key: &'k [u8]) -> Option<&'k [u8]> {
        let rest = key.strip_prefix(self.under.as_bytes())?;
        let is_separator = |byte: u8| self.separators.as_bytes().contains(&byte);
        let mut neighbours = rest.windows(2).take(SEGMENT_MAX_BYTES);
        let end = neighbours.position(|two| is_separator(two[1]) && !is_separator(two[0]));
        Some(&key[..self.under.len() + end.map_or(0, |at| at + 2)])
    }
}

impl Usage {
    /// Counts one key, whose name and value have `bytes` together.
    pub fn add(&mut self, request: &UsageRequest, key: &[u8], bytes: u64, expires: bool) {
        let Some(prefix) = request.prefix_of(key) else { return };
        match self.prefixes.get_mut(prefix) {
            Some(sum) => sum.add(key, bytes, expires),
            None => self.prefixes.entry(prefix.to_vec()).or_default().add(key, bytes, expires),
        }
    }

    /// Adds the sums of a page.
    pub fn merge(&mut self, page: UsagePage) {
        for (prefix, sum) in page.prefixes {
            self.prefixes.entry(prefix.to_bytes().unwrap_or_default()).or_default().merge(sum);
        }
        self.others.merge(page.others);
        self.prefixes = self.trim().into_iter().collect();
    }

    /// Takes the largest prefixes out, in falling order, and adds the rest to the others.
    pub fn trim(&mut self) -> Vec<(Vec<u8>, Sum)> {
        let mut all = Vec::from_iter(std::mem::take(&mut self.prefixes));
        all.order_by(|(_, first), (_, second)| second.bytes.cmp(&first.bytes));
        all.drain(all.len().min(PREFIXES_MAX)..).for_each(|(_, sum)| self.others.merge(sum));
        all
    }

    /// Ends a page.
    pub fn into_page(mut self, next: Option<Blob>, last_slot: SlotId) -> UsagePage {
        let prefixes =
            self.trim().into_iter().map(|(prefix, sum)| (Blob::from_bytes(&prefix), sum)).collect();
        UsagePage { prefixes, others: self.others, next, last_slot }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(under: &str) -> UsageRequest {
        let (namespace, separators) = (Namespace::default(), ":/".into());
        UsageRequest { namespace, under: under.into(), separators, slot: SlotId(0), after: None }
    }

    #[test]
    fn a_prefix_ends_at_the_first_separator_after_other_text() {
        for (under, key, prefix) in [
            ("", "user:1:mail", Some("user:")),
            ("", ":1:menu", Some(":1:")),
            ("", "a/b:c", Some("a/")),
            ("", "counter", Some("")),
            ("", "", Some("")),
            ("user:", "user:1:mail", Some("user:1:")),
            ("user:", "user:1", Some("user:")),
            ("user:", "cart:1", None),
        ] {
            assert_eq!(request(under).prefix_of(key.as_bytes()), prefix.map(str::as_bytes), "{key}");
        }
    }

    #[test]
    fn a_large_prefix_is_found_after_many_small_ones_and_no_key_is_lost() {
        let (request, mut total) = (request(""), Usage::default());
        for page in 0..3 {
            let mut usage = Usage::default();
            for id in 0..2 * PREFIXES_MAX {
                usage.add(&request, format!("{page}-{id}:data").as_bytes(), 10, true);
                usage.add(&request, format!("user:{page}-{id}").as_bytes(), id as u64, id % 2 == 0);
            }
            total.merge(usage.into_page(None, SlotId(0)));
        }
        let all = total.trim();
        let (prefix, users) = &all[0];
        assert_eq!((&prefix[..], users.keys, users.keys_without_expiry), (&b"user:"[..], 6000, 3000));
        assert_eq!(users.largest_key, Some(Blob::from_bytes(b"user:0-1999")));
        assert_eq!(all.len(), PREFIXES_MAX);
        assert_eq!(all.iter().map(|(_, sum)| sum.keys).sum::<u64>() + total.others.keys, 12_000);
    }
}
