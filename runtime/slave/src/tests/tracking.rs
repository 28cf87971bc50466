//! Tests the invalidations that the slave creates itself. The servers of these tests send none.

use super::budget::Client;
use super::reply_modes::{first_read, raw_replies};
use super::*;

const KEY: &str = ">2 $10 invalidate *1 $1 k ";
const ALL: &str = ">2 $10 invalidate _ ";

async fn tracking_client(slave: &TestSlave) -> TcpStream {
    let mut client = TcpStream::connect(&slave.redis).await.unwrap();
    raw_replies(&mut client, "set k 0; hello 3; client tracking on").await;
    client
}

#[tokio::test]
async fn the_reply_to_a_write_comes_with_its_invalidation() {
    let slave = TestSlave::with_store().await;
    for (line, replies, push) in [
        ("set k 1", "+OK ", KEY),
        ("mset {k}j 1 k 1", "+OK ", KEY),
        ("rename {k}j k", "+OK ", KEY),
        ("multi; incr k; exec", "+OK +QUEUED *1 :1 ", KEY),
        ("eval \"return redis.call('incr', KEYS[1])\" 1 k", ":1 ", KEY),
        ("set unread 1", "+OK ", ""),
        ("multi; incr k; discard", "+OK +QUEUED +OK ", ""),
        ("flushdb", "+OK ", ALL),
    ] {
        let mut client = tracking_client(&slave).await;
        assert_eq!(first_read(&mut client, "get k").await, "$1 0 ");
        assert_eq!(first_read(&mut client, line).await, format!("{replies}{push}"), "{line}");
    }
}

#[tokio::test]
async fn an_invalidation_follows_the_reads_of_an_unbatched_transaction() {
    let slave = TestSlave::with_store().await;
    let mut client = tracking_client(&slave).await;
    for command in ["multi", "get k", "incr k", "client getname"] {
        first_read(&mut client, command).await;
    }
    assert_eq!(first_read(&mut client, "exec").await, format!("*3 $1 0 :1 _ {KEY}"));
}

#[tokio::test]
async fn a_flush_reaches_a_client_that_has_read_nothing() {
    for namespace in ["spread", "{one}"] {
        let slave = flush::start(namespace).await;
        let mut client = tracking_client(&slave).await;
        for line in ["flushdb", "flushall", "multi; flushdb; exec", "multi; flushall; exec"] {
            Client::of(&slave).await.ask(line).await;
            tokio::time::timeout(LIMIT, client.peek(&mut [0])).await.expect(line).unwrap();
            assert_eq!(raw_replies(&mut client, "ping").await, format!("{ALL}+PONG "), "{namespace}: {line}");
        }
    }
}

#[tokio::test]
async fn invalidations_stand_between_the_reads_of_a_pipeline() {
    let slave = TestSlave::with_store().await;
    let mut client = tracking_client(&slave).await;
    let replies = raw_replies(&mut client, "get k; incr k; get k; incr k; get k").await;
    assert_eq!(replies, format!("$1 0 :1 {KEY}$1 1 :2 {KEY}$1 2 "));
}

/// A failed registration queues an invalidation at once, as a write of another client could.
#[tokio::test]
async fn no_invalidation_stands_between_the_registration_of_a_read_and_its_reply() {
    let store = Store::default();
    let script = move |_: NodeId, request: &Request, tablet: TabletId| {
        if request.is_tracked {
            Act::Answer(Answer::Refused("no".into()))
        } else {
            store.carry_out(request, tablet)
        }
    };
    let slave = TestSlave::start(Cluster::start(1, 1, script).await, 10_000).await;
    let mut client = tracking_client(&slave).await;
    let replies = raw_replies(&mut client, "multi; get k; exec; xread block 1 streams s 0").await;
    assert!(replies.starts_with("+OK +QUEUED *1 $1 0 _ "), "{replies}");
}
