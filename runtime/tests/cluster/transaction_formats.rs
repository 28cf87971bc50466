//! Tests the stored form of transactions across slots.
//!
//! `KEEP=transactions-11 cargo test -p dkcd --test cluster -- --ignored keeps_an_unfinished` created
//! `tests/formats/transactions-11`. Its tablet 0 has a commit record, and its tablet 1 the prepared part.

use dkc_base::ids::{ClusterId, Namespace, NodeUuid};
use dkc_cluster::control::{ControlReply, DataRequest};
use dkc_cluster::ring::slot_of;
use dkc_kv::{Reply, Value};
use uuid::Uuid;

use crate::formats::{ADDRESS, keep, kept, reserve_address, server_of, split};
use crate::lab::{Lab, Server, wait_for};

/// Returns one key of each of the two tablets.
fn keys() -> [String; 2] {
    [0, 1].map(|tablet| {
        let is_there = |key: &String| slot_of(&Namespace::default(), key.as_bytes()).0 / 8192 == tablet;
        (0..).map(|number| format!("key{number}")).find(is_there).expect("a key")
    })
}

/// Runs the command on both keys in one transaction.
fn transact(server: &Server, command: &'static str, value: &'static str) -> ControlReply {
    let commands = keys().into_iter().map(|key| vec![command.into(), key.into(), value.into()]).collect();
    server.data(DataRequest::Run { namespace: Namespace::default(), commands, watched: Some(Vec::new()) })
}

fn has_committed(reply: &ControlReply) -> bool {
    matches!(reply, ControlReply::Data(Reply::Value(Value::Array(_))))
}

#[track_caller]
fn assert_both_hold(server: &Server, want: &str) {
    for key in keys() {
        assert_eq!(server.get(&key).as_deref(), Some(want), "{key}");
    }
}

#[test]
#[ignore = "writes into the project; see the head of the file"]
fn keeps_an_unfinished_transaction_as_a_fixture() {
    let to = kept(&std::env::var("KEEP").expect("KEEP=NAME names it"));
    assert!(!to.exists(), "{} exists, and a kept directory never changes", to.display());
    let ids = (ClusterId(Uuid::new_v4()), NodeUuid(Uuid::new_v4()));
    let mut lab = Lab::of_one(ids, ADDRESS, |_| {});
    std::fs::write(lab.servers[0].directory.join("injected-faults"), "panic-apply Resolve").expect("written");
    lab.start_all();
    lab.found();
    lab.wait_for_leaders();
    let server = &mut lab.servers[0];
    assert!(has_committed(&transact(server, "append", "kept")));
    wait_for("tablet 1 stops at the resolve", || !server.status().replica_problems.stopped.is_empty());
    // A clean stop writes the rows into tables.
    assert_eq!(server.stop(), 0);
    keep(server, &ids.0.to_string(), &to);
}

#[test]
fn a_server_finishes_the_unfinished_transaction_in_the_fixture() {
    let _address = reserve_address();
    let mut lab = server_of(&kept("transactions-11"));
    let (status, output) = lab.servers[0].dkcd(&["check-directory"]);
    assert_eq!((status, output.trim()), (0, "ok"));
    lab.start_all();
    lab.wait_for_leaders();
    let server = &lab.servers[0];
    assert_both_hold(server, "kept");
    // Tablet 0 splits only after its commit record is deleted.
    split(server);
    assert!(has_committed(&transact(server, "append", " and more")));
    assert_both_hold(server, "kept and more");
}
