//! Implements the commands that see all keys of a one-slot namespace atomically, such as `KEYS` and `DBSIZE`.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use bytes::Bytes;
use dkc_base::ids::Namespace;
use dkc_cluster::ring::upstream_marks::is_mark_record;
use dkc_kv::Value;
use dkc_kv::glob::{fixed_prefix, matches};
use dkc_kv::operation::NamespaceAct;
use dkc_resp::Cursor;

use super::collection::{XorshiftRng, check_count};
use super::{ActResult, ELEMENTS_MAX, key_of, misrouted_error};
use crate::Rows;
use crate::head::Head;
use crate::rows::data_row;
use crate::view::{KeyRow, View};

/// `RANDOMKEY` counts the keys with a common prefix up to this number, as the weight of that prefix.
const WEIGHT_MAX: u64 = 32;
/// How often `RANDOMKEY` draws before it looks through all rows for a live key.
const DRAWS_MAX: usize = 8;

/// One `SCAN` call examines at most this many keys. Expired and flushed keys count too, until their rows are
/// removed.
const SCANNED_MAX: usize = 10_000;

/// The keys that have a common prefix.
pub(super) struct Branch {
    first: Vec<u8>,
    prefix_bytes: usize,
    weight: u64,
}

/// The branches of the prefixes that draws from the same rows have visited.
pub(super) type KnownBranches = BTreeMap<Vec<u8>, Vec<Branch>>;

impl<R: Rows> View<'_, R> {
    pub(super) fn namespace(&self, namespace: &Namespace, act: &NamespaceAct) -> ActResult<Value, R> {
        Ok(match act {
            // After a split, the stored counts are only estimates until the records have been counted again.
            NamespaceAct::Count if self.tablet.recount.is_some() => {
                Value::count(self.keys(namespace, b"*", None)?.len())
            }
            NamespaceAct::Count => {
                let records = self.tablet.namespaces.get(namespace).map_or(0, |state| state.records);
                let marks = if self.is_leaders_answer() { self.tablet.census.marks(namespace) } else { 0 };
                Value::Integer(records.saturating_sub(marks) as i64)
            }
            NamespaceAct::Keys { pattern, kind, is_scan } => {
                let keys = Value::texts(self.keys(namespace, pattern, kind.as_deref())?);
                if *is_scan { Value::Array(vec![Value::Text("0".into()), keys]) } else { keys }
            }
            NamespaceAct::Scan { cursor, count, pattern, kind } => {
                self.scan_keys(namespace, *cursor, *count as usize, pattern, kind.as_deref())?
            }
            NamespaceAct::Events => Value::Text(self.tablet.events(namespace).to_string().into()),
            NamespaceAct::RandomKey { seed } => {
                Value::of(self.random_key(namespace, *seed, &mut KnownBranches::new())?)
            }
            NamespaceAct::Flush => return misrouted_error(),
        })
    }

    pub(super) fn random_key(
        &self,
        namespace: &Namespace,
        seed: u64,
        known: &mut KnownBranches,
    ) -> ActResult<Option<Bytes>, R> {
        let (all, mut random) = (data_row(&key_of(namespace, &Bytes::new())), XorshiftRng::new(seed));
        for _ in 0..DRAWS_MAX {
            let Some(name) = self.random_name(&all, &mut random, known)?.map(Bytes::from) else {
                return Ok(None);
            };
            if self.lists(&self.find_row(&key_of(namespace, &name))?, None) {
                return Ok(Some(name));
            }
        }
        // The rows that were tried belong to expired or flushed keys.
        Ok(self.keys(namespace, b"*", None)?.pop())
    }

    /// Draws the name of a row with the prefix `all`. The store cannot find a row by its rank, so this
    /// extends a prefix at random until one name is left. Any name can be drawn, but not equally often.
    fn random_name(
        &self,
        all: &[u8],
        random: &mut XorshiftRng,
        known: &mut KnownBranches,
    ) -> ActResult<Option<Vec<u8>>, R> {
        let mut prefix = Vec::new();
        loop {
            let branches = match known.entry(prefix) {
                Entry::Occupied(entry) => &*entry.into_mut(),
                Entry::Vacant(entry) => {
                    let branches = self.branches(all, entry.key())?;
                    &*entry.insert(branches)
                }
            };
            let mut ticket = random.next_below(branches.iter().map(|it| it.weight).sum::<u64>().max(1));
            let is_drawn = |it: &&Branch| ticket.checked_sub(it.weight).map(|rest| ticket = rest).is_none();
            match branches.iter().find(is_drawn) {
                Some(Branch { first, prefix_bytes, weight: 2.. }) => prefix = first[..*prefix_bytes].to_vec(),
                last => return Ok(last.map(|branch| branch.first.clone())),
            }
        }
    }

    /// Groups the names with this prefix by their next byte. The name that equals the prefix is alone.
    fn branches(&self, all: &[u8], prefix: &[u8]) -> ActResult<Vec<Branch>, R> {
        let (rows, mut branches, mut from) = ([all, prefix].concat(), Vec::<Branch>::new(), Some(Vec::new()));
        while let Some(start) = from.take() {
            self.scan(&rows, &start, &mut |rest, _| {
                match branches.last_mut().filter(|last| last.first.get(prefix.len()) == rest.first()) {
                    Some(last) => last.weight += 1,
                    None => {
                        let first = [prefix, rest].concat();
                        branches.push(Branch { first, prefix_bytes: prefix.len() + 1, weight: 1 });
                    }
                }
                let is_full = branches.last().is_some_and(|last| last.weight == WEIGHT_MAX);
                from =
                    rest.first().filter(|_| is_full).and_then(|byte| byte.checked_add(1)).map(|it| vec![it]);
                !is_full
            })?;
        }
        // Skip the further bytes that all names have in common, which may be thousands.
        if let [only] = &mut branches[..] {
            only.prefix_bytes = self.common_bytes(all, &only.first, only.prefix_bytes)?;
        }
        Ok(branches)
    }

    /// Returns the length of the common prefix of all names that share `known_bytes` with `first`, which is
    /// the first of them.
    fn common_bytes(&self, all: &[u8], first: &[u8], known_bytes: usize) -> ActResult<usize, R> {
        let Some(rest) = first.get(known_bytes..) else { return Ok(known_bytes) };
        let (rows, mut common) = ([all, &first[..known_bytes]].concat(), rest.len());
        // Seek past all names that share `common` bytes. If a name follows, the common prefix is shorter.
        while let Some(last) = rest[..common].iter().rposition(|byte| *byte < u8::MAX) {
            let (after, before) = ([&rest[..last], &[rest[last] + 1]].concat(), common);
            self.scan(&rows, &after, &mut |other, _| {
                common = rest.iter().zip(other).take_while(|(one, two)| one == two).count();
                false
            })?;
            if common == before {
                break;
            }
        }
        Ok(known_bytes + common)
    }

    fn keys(&self, namespace: &Namespace, pattern: &[u8], kind: Option<&[u8]>) -> ActResult<Vec<Bytes>, R> {
        let fixed = fixed_prefix(pattern);
        let (mut matching, mut seen) = (Vec::new(), 0);
        let prefix = [&data_row(&key_of(namespace, &Bytes::new())), fixed].concat();
        self.scan(&prefix, &[], &mut |rest, _| {
            let name = [fixed, rest].concat();
            if matches(pattern, &name) {
                matching.push(self.meter.load(&name));
            }
            seen += 1;
            seen <= ELEMENTS_MAX
        })?;
        check_count(seen as u64)?;
        let mut keys = Vec::new();
        for name in matching {
            let found = self.find_row(&key_of(namespace, &name))?;
            if self.lists(&found, kind) {
                keys.push(found.key.bytes);
            }
        }
        Ok(keys)
    }

    /// Returns one page of a `SCAN` in a script or transaction. The slave runs all other `SCAN` calls and
    /// uses the same cursor format, so a client may continue a scan in either way.
    fn scan_keys(
        &self,
        namespace: &Namespace,
        cursor: u64,
        count: usize,
        pattern: &[u8],
        kind: Option<&[u8]>,
    ) -> ActResult<Value, R> {
        let (all, fixed) = (data_row(&key_of(namespace, &Bytes::new())), fixed_prefix(pattern));
        let mut last = self.name_at(&all, cursor)?;
        let (count, prefix) = (count.clamp(1, SCANNED_MAX), [&all, fixed].concat());
        let (mut keys, mut live, mut examined) = (Vec::new(), 0, 0);
        let next = loop {
            let from = match &last {
                Some(last) if last.starts_with(fixed) => [&last[fixed.len()..], &[0]].concat(),
                Some(last) if **last > *fixed => break None,
                _ => Vec::new(),
            };
            let (wanted, mut names) = ((count - live).min(SCANNED_MAX - examined), Vec::new());
            self.scan(&prefix, &from, &mut |rest, _| {
                names.push(self.meter.load(&[fixed, rest].concat()));
                names.len() <= wanted
            })?;
            let has_more = names.len() > wanted;
            for name in names.into_iter().take(wanted) {
                let found = self.find_row(&key_of(namespace, &name))?;
                (examined, live) = (examined + 1, live + usize::from(found.live().is_some()));
                if self.lists(&found, kind) && matches(pattern, &name) {
                    keys.push(name.clone());
                }
                last = Some(name);
            }
            if !has_more || live == count || examined == SCANNED_MAX {
                break last.filter(|_| has_more);
            }
        };
        let cursor = next.map_or(0, |name| {
            let cursor = Cursor::behind_in_one_slot(&name).number();
            self.tablet.cursors.note(cursor, name);
            cursor
        });
        Ok(Value::Array(vec![Value::Text(cursor.to_string().into()), Value::texts(keys)]))
    }

    /// Returns whether a listing shows this key. The leader omits the marks of a migration from an upstream.
    fn lists(&self, found: &KeyRow, kind: Option<&[u8]>) -> bool {
        let is_hidden = |record| {
            self.is_leaders_answer() && found.head().is_none() && is_mark_record(&found.key.bytes, record)
        };
        found.live().is_some_and(|record| !is_hidden(record)) && is_of_kind(found.head(), kind)
    }

    /// Returns the name after which a scan continues, or `None` if it starts over. The cache comes first,
    /// because the usual loop has deleted that key.
    fn name_at(&self, all: &[u8], cursor: u64) -> ActResult<Option<Bytes>, R> {
        let is_meant = |name: &[u8]| Cursor::behind_in_one_slot(name).number() == cursor;
        let (mut found, mut seen) = (self.tablet.cursors.element(cursor).filter(|name| is_meant(name)), 0);
        if found.is_none() && Cursor::of(cursor).hash != 0 {
            self.scan(all, &[], &mut |name, _| {
                found = is_meant(name).then(|| Bytes::copy_from_slice(name));
                seen += 1;
                found.is_none() && seen < ELEMENTS_MAX
            })?;
        }
        Ok(found)
    }
}

fn is_of_kind(head: Option<&Head>, kind: Option<&[u8]>) -> bool {
    kind.is_none_or(|kind| kind == head.map_or("string", |head| head.kind.word()).as_bytes())
}
