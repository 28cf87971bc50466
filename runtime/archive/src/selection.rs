//! Selects the records of a backup by namespace and key prefix, and counts them.

use std::ops::AddAssign;

use dkc_base::ids::Namespace;
use dkc_cluster::control::{Blob, ExportedRecord};
use dkc_inventory::planning::Restoration;

use super::Chunk;

#[derive(Debug, Clone, Copy, Default)]
pub struct Selection<'s> {
    pub namespace: Option<&'s Namespace>,
    /// The key prefixes to select. An empty list selects all keys.
    pub prefixes: &'s [String],
    /// Whether the Redis databases 1 to 15 of `namespace` are selected too.
    pub has_databases: bool,
}

impl<'s> Selection<'s> {
    /// Returns the selection of a restore.
    pub fn of(from: &'s Restoration) -> Selection<'s> {
        Selection {
            namespace: from.namespace.as_ref(),
            prefixes: &from.prefixes,
            has_databases: from.has_databases,
        }
    }

    /// Selects these prefixes in all namespaces.
    pub fn of_prefixes(prefixes: &'s [String]) -> Selection<'s> {
        Selection { prefixes, ..Selection::default() }
    }

    /// Returns whether the chunk may contain selected records. Selecting a whole namespace includes its users
    /// and functions.
    pub fn is_in(&self, chunk: &Chunk) -> bool {
        self.has_namespace(&chunk.namespace)
    }

    pub fn has_namespace(&self, namespace: &Namespace) -> bool {
        self.namespace.is_none_or(|only| {
            only == namespace
                || (self.prefixes.is_empty() && only.settings() == *namespace)
                || (self.has_databases && namespace.number_in(only).is_some())
        })
    }

    pub fn has(&self, record: &ExportedRecord) -> bool {
        self.prefixes.is_empty() || record.key.to_bytes().is_ok_and(|key| self.has_key(&key))
    }

    pub fn has_key(&self, key: &[u8]) -> bool {
        self.prefixes.is_empty() || self.prefixes.iter().any(|prefix| key.starts_with(prefix.as_bytes()))
    }
}

/// Statistics about a set of records.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RecordCounts {
    /// Number of records, which is one per line. A large collection takes several.
    pub records: u64,
    pub keys: u64,
    /// Number of keys that may disappear, because they or all their hash fields expire.
    pub expiring: u64,
    pub largest_value_bytes: usize,
}

impl RecordCounts {
    pub fn take(&mut self, record: &ExportedRecord) {
        self.records += 1;
        self.largest_value_bytes = self.largest_value_bytes.max(record.content.largest_value_bytes());
        if !record.continues {
            self.keys += 1;
            self.expiring += u64::from(record.expires());
        }
    }
}

impl AddAssign for RecordCounts {
    fn add_assign(&mut self, more: RecordCounts) {
        self.records += more.records;
        self.keys += more.keys;
        self.largest_value_bytes = self.largest_value_bytes.max(more.largest_value_bytes);
        self.expiring += more.expiring;
    }
}

/// Counts the keys that a restore leaves in one namespace. An undo backup starts a collection again if it
/// changed while it was read, and only its last copy counts.
#[derive(Debug, Default)]
pub struct KeyCounter {
    pub keys: u64,
    /// Number of keys that may disappear, because they or all their hash fields expire.
    pub expiring: u64,
    /// The previous key, and whether it expires.
    previous: Option<(Blob, bool)>,
}

impl KeyCounter {
    pub fn count(&mut self, records: &[ExportedRecord]) {
        for record in records.iter().filter(|record| !record.continues) {
            match self.previous.replace((record.key.clone(), record.expires())) {
                Some((key, expires)) if key == record.key => self.expiring -= u64::from(expires),
                _ => self.keys += 1,
            }
            self.expiring += u64::from(record.expires());
        }
    }
}

#[cfg(test)]
mod tests {
    use dkc_cluster::control::ExportedContent;
    use dkc_kv::Recache;

    use super::*;

    #[test]
    fn a_hash_whose_fields_all_expire_may_be_missing_after_a_restore() {
        let expiring = |times: &[Option<u64>]| {
            let text = || Blob::Text("x".into());
            let content =
                ExportedContent::ExpiringHash(times.iter().map(|at| (text(), text(), *at)).collect());
            let (mut counted, recache) = (RecordCounts::default(), Recache::default());
            let key = text();
            counted.take(&ExportedRecord {
                key,
                content,
                flags: 0,
                expires_at_ms: None,
                continues: false,
                recache,
            });
            counted.expiring
        };
        assert_eq!((expiring(&[Some(1), Some(2)]), expiring(&[Some(1), None])), (1, 0));
    }

    #[test]
    fn a_whole_namespace_includes_its_users_and_functions() {
        let is_in = |prefixes: &[String], of_chunk: &str| {
            let chunk = serde_json::json!({
                "file": "", "tablet": 0, "namespace": of_chunk, "records": 1, "keys": 1, "expiring": 0,
                "bytes": 1, "sha256": ""
            });
            let namespace = "app".parse().unwrap();
            Selection { namespace: Some(&namespace), prefixes, has_databases: false }
                .is_in(&serde_json::from_value(chunk).unwrap())
        };
        assert!(is_in(&[], "app") && is_in(&[], "app.settings") && !is_in(&[], "other.settings"));
        assert!(!is_in(&["u".into()], "app.settings"));
    }

    #[test]
    fn keys_are_selected_by_exact_bytes_or_by_any_of_several_prefixes() {
        let has = |prefixes: &[&str], key: &[u8]| {
            let prefixes: Vec<String> = prefixes.iter().map(|&prefix| prefix.to_owned()).collect();
            let content = ExportedContent::String(Blob::from_bytes(b"v"));
            let key = Blob::from_bytes(key);
            let recache = Recache::default();
            let record =
                ExportedRecord { key, content, flags: 0, expires_at_ms: None, continues: false, recache };
            Selection::of_prefixes(&prefixes).has(&record)
        };
        assert!(has(&[], b"user:1"));
        assert!(has(&["user:"], b"user:1") && !has(&["user:"], b"users"));
        assert!(has(&["a", "us"], b"user:1") && has(&["a", "us"], b"a"));
        assert!(has(&["ü"], b"\xc3\xbc\xff"), "a key that is no text");
        assert!(!has(&["user:1"], b"user:"));
    }

    #[test]
    fn a_repeated_key_is_counted_once_with_the_expiry_of_its_last_copy() {
        let record = |key: &str, expires_at_ms, continues| {
            let (key, content) = (Blob::Text(key.into()), ExportedContent::List(Vec::new()));
            ExportedRecord { key, content, flags: 0, expires_at_ms, continues, recache: Recache::default() }
        };
        let mut counter = KeyCounter::default();
        counter.count(&[record("a", Some(9), false), record("a", Some(9), true)]);
        counter.count(&[record("a", None, false), record("b", None, false)]);
        assert_eq!((counter.keys, counter.expiring), (2, 0));
        counter.count(&[record("b", Some(9), false)]);
        assert_eq!((counter.keys, counter.expiring), (2, 1));
    }
}
