//! Tests readers that must create or refresh a record, first in a fixed order against the real memcached and
//! then concurrently.

use futures::future::join_all;

use super::differential::{Memcached, answers};
use super::*;

/// These commands omit the flag `t`, because its value may change between two replies.
const SEQUENCE: &[&str] = &[
    // The record is missing. The first reader creates it, and the other readers see that a client is already
    // filling it.
    "mg a N9000 v c k",
    "mg a N9000 v c k",
    "mg a q O1",
    "get a",
    "ms a 1 c\r\n1",
    "mg a N9000 v",
    // The record is about to expire.
    "mg a R9000",
    "mg a T100",
    "mg a R50",
    "mg a R200 v",
    "mg a R200 v",
    "ms a 1 T100\r\n2",
    "mg a T100 R200",
    // The record is invalidated. The reader that wins the claim stores with the CAS value that it has read.
    "md a I",
    "get a",
    "mg a v c",
    "mg a v c",
    "ms a 1 C4 c\r\n3",
    "mg a v",
    "md a I k T9000",
    "ms a 1 C1 I c\r\n4",
    "ms a 1 C99 I c\r\n5",
    "mg a v c",
    "incr a 1",
    "mg a v",
    "incr a 10",
    "mg a v",
    "md a I C1",
    "md a I q",
    "touch a 9000",
    "mg a v",
    "append a 0 0 1\r\n6",
    "mg a v",
    // The record expires immediately.
    "md a I T-1",
    "mg a",
    "md a I",
    "mg a N-1 v",
    "mg a N-1 v",
    "mg a N0 c",
];

#[tokio::test]
#[ignore = "needs memcached"]
async fn recache_flags_behave_as_in_memcached() {
    let store = Store::at_time_of_day();
    let script = move |_: NodeId, request: &Request, tablet: TabletId| store.carry_out(request, tablet);
    let slave = TestSlave::start(Cluster::start(1, 1, script).await, 10_000).await;
    let memcached = Memcached::start();
    let (mut ours, mut theirs) = (slave.connect().await, memcached.connect().await);
    for (at, command) in SEQUENCE.iter().enumerate() {
        let sent = format!("{command}\r\nmn\r\n");
        let (got, want) = (answers(&mut ours, &sent).await, answers(&mut theirs, &sent).await);
        assert_eq!(got, want, "command {at}: {command}");
    }
}

#[tokio::test]
async fn only_one_of_many_readers_wins_the_recache() {
    let slave = TestSlave::with_store().await;
    let mut readers = Vec::new();
    for _ in 0..6 {
        readers.push(slave.connect().await);
    }
    // The value is larger than a server sends without an explicit request, so the slave reads it separately.
    let large = format!("ms large 100000\r\n{}\r\nmd large I\r\nmn\r\n", "x".repeat(100_000));
    assert_eq!(answers(&mut readers[0], &large).await, "HD\r\nHD\r\nMN\r\n");
    assert_eq!(answers(&mut readers[0], "ms k 1\r\n1\r\nmd k I\r\nmn\r\n").await, "HD\r\nHD\r\nMN\r\n");
    for (command, winner, other) in [
        ("mg missing N30", "HD W", "HD Z"),
        ("mg k", "HD X W", "HD Z X"),
        ("mg large v", "VA 100000 X W", "VA 100000 Z X"),
    ] {
        let sent = format!("{command}\r\nmn\r\n");
        let replies = join_all(readers.iter_mut().map(|reader| answers(reader, &sent))).await;
        let mut heads: Vec<&str> = replies.iter().filter_map(|replies| replies.lines().next()).collect();
        heads.sort_by_key(|head| *head != winner);
        assert!(heads[0] == winner && heads[1..].iter().all(|head| *head == other), "{command}: {heads:?}");
    }
}
