//! Pins the bytes of each command's operation, which requests and log entries contain.
//!
//! `UPDATE=1` adds the examples that `golden.txt` lacks. It never changes a line, because replicas must be
//! able to replay the logs of every release.

use std::collections::BTreeMap;
use std::fmt::Write;

use dkc_kv::codec::{pack, unpack};

use crate::examples::{EXAMPLES, words_of};

const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src/golden.txt");

#[test]
#[expect(clippy::disallowed_methods, reason = "the test maintains its file")]
fn every_operation_keeps_its_bytes() {
    let mut text = std::fs::read_to_string(FILE).unwrap();
    let pinned = BTreeMap::from_iter(text.lines().filter_map(|line| line.split_once('\t')));
    let mut missing = String::new();
    for example in EXAMPLES {
        let request = crate::request(&words_of(example), 0).unwrap();
        let Some(operation) = request.operation() else { continue };
        let bytes = pack(operation);
        assert_eq!(unpack(&bytes, "operation").as_ref(), Ok(operation), "{example}");
        match pinned.get(example) {
            Some(want) => assert_eq!(hex::encode(&bytes), *want, "{example}"),
            None => writeln!(missing, "{example}\t{}", hex::encode(&bytes)).unwrap(),
        }
    }
    if std::env::var_os("UPDATE").is_some() {
        text += &std::mem::take(&mut missing);
        std::fs::write(FILE, text).unwrap();
    }
    assert!(missing.is_empty(), "run this test with UPDATE=1 to pin:\n{missing}");
}
