//! Fuzzes the Redis protocol. The parsed commands must not depend on how the input is split into chunks. A
//! tablet then executes the commands, and the replies are encoded.

#![no_main]

use bytes::{Bytes, BytesMut};
use dkc_base::ids::Namespace;
use dkc_cluster::ring::slot_of;
use dkc_kv::{Command, Key, Operation, Operations, Read, Reply, Write};
use dkc_resp::acl::User;
use dkc_resp::testing::parsed;
use dkc_resp::{Request, RespParseOutcome, Version, request, write_value};
use dkc_tablet::testing::Replicas;
use libfuzzer_sys::fuzz_target;

const VALUE_MAX_BYTES: usize = 4096;
/// The step of the simulated clock. It is large enough for some records to expire.
const STEP_MS: u64 = 10;

fuzz_target!(|data: &[u8]| dkc_fuzz::run(data, check));

fn check(data: &[u8]) {
    let Some((size, data)) = data.split_first() else { return };
    let whole = parsed(data, data.len(), VALUE_MAX_BYTES);
    assert_eq!(whole, parsed(data, (*size).into(), VALUE_MAX_BYTES), "in pieces of {size}");
    let (mut replicas, mut out) = (Replicas::new(STEP_MS), BytesMut::new());
    for (seed, found) in (1..).zip(whole) {
        let RespParseOutcome::Command(words) = found else { continue };
        // If the words are valid ACL rules, the resulting user must survive a round trip through its text
        // form.
        if let Ok(user) = User::of_text("").with(words.iter().filter_map(|word| str::from_utf8(word).ok())) {
            assert_eq!(User::of_text(&user.to_string()).to_string(), user.to_string());
        }
        let operation = match request(&words, seed) {
            Ok(Request::Operation(operation)) => operation,
            Ok(Request::Derived { operation, .. }) => *operation,
            Ok(Request::Blocking(blocking)) => blocking.operation,
            _ => continue,
        };
        if let Some(Reply::Value(value)) = command(operation).and_then(|it| replicas.carry_out(it)) {
            out.clear();
            write_value(&mut out, &value, Version::Two, replicas.now_ms());
            write_value(&mut out, &value, Version::Three, replicas.now_ms());
        }
    }
    replicas.end();
}

/// Converts an operation into a command. Returns `None` if a slave would answer `CROSSSLOT`.
fn command(operation: Operation) -> Option<Command> {
    let namespace = Namespace::default();
    let slot = |key: &Bytes| slot_of(&namespace, key);
    let first = slot(&operation.key);
    if operation.keys().any(|key| slot(key) != first) {
        return None;
    }
    let is_write = operation.act.is_write();
    let key = Key { namespace, bytes: operation.key.clone() };
    let operations = Box::new(Operations { key, watched: None, all: vec![operation] });
    Some(match is_write {
        true => Command::Write(Write::Operations(operations)),
        false => Command::Read(Read::Operations(operations)),
    })
}
