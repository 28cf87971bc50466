//! The model of the keys that a cluster has acknowledged.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::site::WAIT_MAX;
use crate::loopback::Loopback;
use crate::support::{Ran, wait_for};

/// The keys in one batch. With this many, a batch is very likely to reach every tablet.
const BATCH_KEYS: usize = 64;

/// Keys with their values. A key is written only once.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Keys(BTreeMap<String, String>);

impl Keys {
    /// Reads all keys of `c0`.
    pub fn exported(loopback: &Loopback) -> Keys {
        let export = once_served(loopback, "data export -n c0");
        let lines = export.stdout.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON"));
        let record = |line: Value| {
            let key = line["key"]["text"].as_str()?;
            Some((key.to_owned(), line["value"]["text"].as_str().expect("a text value").to_owned()))
        };
        Keys(lines.filter_map(record).collect())
    }

    /// Writes a batch of keys to `c0`. No earlier batch may have had this name.
    pub fn write_batch(&mut self, loopback: &Loopback, name: &str) {
        self.write(
            loopback,
            (0..BATCH_KEYS).map(|at| (format!("{name}-{at}"), format!("value {at} of {name}"))),
        );
    }

    pub fn write(&mut self, loopback: &Loopback, records: impl Iterator<Item = (String, String)>) {
        let mut lines = String::new();
        for (key, value) in records {
            lines += &json!({"key": {"text": key}, "type": "string", "value": {"text": value}}).to_string();
            lines.push('\n');
            self.0.insert(key, value);
        }
        let file = loopback.stage.inventory().with_extension("jsonl");
        std::fs::write(&file, lines).expect("the records are written");
        once_served(loopback, &format!("data import -n c0 {} --confirm c0", file.display()));
    }

    /// Asserts that `found` has exactly these keys and values.
    #[track_caller]
    pub fn assert_equal(&self, found: &Keys, place: &str) {
        let missing = self.absent_from(found);
        assert!(missing.is_empty(), "{place} lacks {} acknowledged keys: {missing:?}", missing.len());
        self.assert_includes(found, place);
    }

    /// Asserts that `found` has no other keys or values than these.
    #[track_caller]
    pub fn assert_includes(&self, found: &Keys, place: &str) {
        let unknown = found.absent_from(self);
        assert!(unknown.is_empty(), "{place} has {} unexpected keys: {unknown:?}", unknown.len());
    }

    fn absent_from(&self, other: &Keys) -> Vec<&String> {
        self.0.iter().filter(|(key, value)| other.0.get(*key) != Some(*value)).map(|(key, _)| key).collect()
    }
}

/// Repeats a command until it succeeds, because a request may fail during an election.
fn once_served(loopback: &Loopback, line: &str) -> Ran {
    wait_for(line, WAIT_MAX, || {
        let ran = loopback.dkc(line);
        if ran.status != 0 {
            eprintln!("  dkc {line}\n{}", ran.stderr);
        }
        (ran.status == 0).then_some(ran)
    })
}
