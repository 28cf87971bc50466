//! Summarises records in a digest for each namespace, so that a backup and a cluster can be compared in
//! constant memory.
//!
//! *Invariant:* a digest does not depend on the order of the keys, on the division of a collection into
//! records, or on the encoding of bytes and scores. Only the elements of a list have an order.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher as _};

use dkc_base::ids::Namespace;
use dkc_base::ordering::Gather;
use dkc_base::text::count;
use dkc_cluster::control::ExportedRecord;
use dkc_kv::codec::pack;
use dkc_kv::operation::Content;

/// The digests of the data that is still live at one moment. They are valid only within one process.
pub struct Contents {
    at_ms: u64,
    /// The earliest time at which a live key or field expires.
    next_expiry_ms: u64,
    namespaces: BTreeMap<Namespace, Sum>,
    /// The namespace and the name of the key whose records are being added.
    current: Option<(Namespace, Vec<u8>)>,
    elements: Sum,
    expired_keys: u64,
}

/// The number of items in a set, and the sum of their hashes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Sum {
    items: u64,
    digest: u64,
}

impl Sum {
    fn add(&mut self, item: impl Hash) {
        let mut hasher = DefaultHasher::new();
        item.hash(&mut hasher);
        self.items += 1;
        self.digest = self.digest.wrapping_add(hasher.finish());
    }
}

/// The result of comparing restored data with its backup.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Comparison {
    /// The backup's live keys. The counts leave out users and functions, which are compared too.
    pub keys: u64,
    pub expired_keys: u64,
    pub namespaces: u64,
    /// A sentence for each namespace that differs.
    pub differences: Vec<String>,
}

impl Contents {
    /// Keys and hash fields that have expired at this time are left out.
    pub fn at(at_ms: u64) -> Contents {
        Contents {
            at_ms,
            next_expiry_ms: u64::MAX,
            namespaces: BTreeMap::new(),
            current: None,
            elements: Sum::default(),
            expired_keys: 0,
        }
    }

    pub fn at_ms(&self) -> u64 {
        self.at_ms
    }

    /// Returns whether exactly the same keys and fields are live at another time.
    pub fn is_valid_at(&self, at_ms: u64) -> bool {
        (self.at_ms..self.next_expiry_ms).contains(&at_ms)
    }

    /// Adds a record. The records of one key must follow each other. Fails if the record is malformed.
    pub fn add(&mut self, namespace: &Namespace, record: &ExportedRecord) -> Result<(), String> {
        let key = Some((namespace.clone(), record.key.to_bytes().map_err(|error| error.to_string())?));
        if key != self.current {
            self.end_key();
            self.current = key;
        } else if !record.continues {
            // An undo backup may hold a key twice, and the later copy replaces the earlier copy.
            self.elements = Sum::default();
        }
        let (at_ms, next_expiry_ms) = (self.at_ms, &mut self.next_expiry_ms);
        let mut is_live = |expiry_ms: Option<u64>| {
            let expiry_ms = expiry_ms.unwrap_or(u64::MAX);
            if expiry_ms > at_ms {
                *next_expiry_ms = expiry_ms.min(*next_expiry_ms);
            }
            expiry_ms > at_ms
        };
        if !is_live(record.expires_at_ms) {
            return Ok(());
        }
        let (part, sum) = (record.content.decode()?, &mut self.elements);
        let shared = (std::mem::discriminant(&part.content), record.expires_at_ms);
        match &part.content {
            Content::String(value) => sum.add((shared, value, record.flags, pack(&record.recache))),
            Content::List(all) => all.iter().zip(sum.items..).for_each(|item| sum.add((shared, item))),
            Content::Hash(all) => {
                let times = part.expiry_by_field();
                let fields = all.iter().map(|(field, value)| (field, value, times.get(field).copied()));
                fields.filter(|field| is_live(field.2)).for_each(|field| sum.add((shared, field)));
            }
            Content::Set(all) => all.iter().for_each(|member| sum.add((shared, member))),
            Content::SortedSet(all) => {
                // The addition turns -0 into 0, as a tablet may do.
                all.iter().for_each(|(score, member)| sum.add((shared, member, (score.0 + 0.0).to_bits())));
            }
            Content::Stream(all) => all.iter().for_each(|part| sum.add((shared, pack(part)))),
        }
        Ok(())
    }

    fn end_key(&mut self) {
        let Some((namespace, key)) = self.current.take() else { return };
        match std::mem::take(&mut self.elements) {
            Sum { items: 0, .. } => self.expired_keys += u64::from(!namespace.is_settings()),
            elements => self.namespaces.entry(namespace).or_default().add((key, elements)),
        }
    }

    /// Compares these contents of a backup with the restored data. Both must be valid at one moment.
    pub fn compare(mut self, mut restored: Contents) -> Comparison {
        self.end_key();
        restored.end_key();
        let mut result = Comparison { expired_keys: self.expired_keys, ..Comparison::default() };
        for name in self.namespaces.keys().chain(restored.namespaces.keys()).gather::<BTreeSet<_>>() {
            let [wanted, found] =
                [&self, &restored].map(|side| side.namespaces.get(name).copied().unwrap_or_default());
            if !name.is_settings() {
                result.keys += wanted.items;
                result.namespaces += 1;
            }
            let keys = count(found.items, "key");
            if wanted.items != found.items {
                result
                    .differences
                    .push(format!("namespace {name} has {keys}, but the backup has {}", wanted.items));
            } else if wanted != found {
                result
                    .differences
                    .push(format!("namespace {name} has {keys} like the backup, but other data"));
            }
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A record is written as `NAMESPACE KEY TYPE VALUE`, and `<a>` stands for the text `a`.
    fn contents(records: &str) -> Contents {
        let mut contents = Contents::at(10);
        for record in records.split("; ") {
            let [namespace, key, kind, value] = record.split(' ').collect::<Vec<_>>()[..] else {
                panic!("{record}")
            };
            let line = format!(r#"{{"key":<{key}>,"type":"{kind}","value":{value}}}"#);
            let line = line.replace('<', r#"{"text":""#).replace('>', r#""}"#);
            contents.add(&namespace.parse().unwrap(), &serde_json::from_str(&line).unwrap()).unwrap();
        }
        contents
    }

    #[test]
    fn equal_data_in_another_form_has_no_differences() {
        for (backup, restored) in [
            ("n a string <1>; n b string <2>", "n b string <2>; n a string <1>"),
            ("n k string <a>", r#"n k string {"base64":"YQ=="}"#),
            ("n k list [<a>,<b>]", r#"n k list [<a>]; n k list [<b>],"continues":true"#),
            ("n k set [<old>]; n k set [<a>,<b>]", "n k set [<b>,<a>]"),
            (r#"n k sorted_set [[<a>,"1e3"]]"#, r#"n k sorted_set [[<a>,"1000"]]"#),
            ("n k expiring_hash [[<a>,<1>,10],[<b>,<2>,null]]", "n k hash [[<b>,<2>]]"),
        ] {
            assert!(contents(backup).compare(contents(restored)).differences.is_empty(), "{backup}");
        }
    }

    #[test]
    fn expired_keys_are_counted_but_not_compared() {
        let backup = r#"n a string <1>; m b string <2>,"expires_at_ms":10; n c expiring_hash [[<f>,<v>,9]]"#;
        let wanted = Comparison { keys: 1, expired_keys: 2, namespaces: 1, differences: Vec::new() };
        assert_eq!(contents(backup).compare(contents("n a string <1>")), wanted);
    }

    #[test]
    fn contents_are_valid_until_the_next_key_or_field_expires() {
        for records in [
            r#"n a string <1>,"expires_at_ms":12; n b string <2>,"expires_at_ms":5; n c string <3>"#,
            "n k expiring_hash [[<a>,<1>,10],[<b>,<2>,12],[<c>,<3>,20]]",
        ] {
            let valid = [9, 10, 11, 12].map(|at_ms| contents(records).is_valid_at(at_ms));
            assert_eq!(valid, [false, true, true, false], "{records}");
        }
    }

    #[test]
    fn every_change_of_the_data_is_a_difference() {
        let all = [
            "n k string <a>",
            "m k string <a>",
            "n l string <a>",
            "n k string <b>",
            "n k string <a>; n l string <b>",
            "n k string <b>; n l string <a>",
            r#"n k string <a>,"flags":1"#,
            r#"n k string <a>,"expires_at_ms":9"#,
            r#"n k string <a>,"expires_at_ms":11"#,
            "n k list [<a>,<b>]",
            "n k list [<b>,<a>]",
            "n k set [<a>,<b>]",
            "n k hash [[<a>,<b>]]",
            "n k expiring_hash [[<a>,<b>,11]]",
            r#"n k sorted_set [[<a>,"1"]]"#,
            r#"n k sorted_set [[<a>,"2"]]"#,
        ];
        for backup in all {
            for restored in all {
                let differences = contents(backup).compare(contents(restored)).differences;
                assert_eq!(differences.is_empty(), backup == restored, "{backup} and {restored}");
            }
        }
    }
}
