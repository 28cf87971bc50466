//! Tests transactions whose `WATCH` has failed.

use dkc_kv::WATCH_LOST;

use super::budget::Client;
use super::redis::{Answers, RespReply};
use super::*;

/// Starts a slave whose servers refuse every command on the key `bad`.
async fn start() -> TestSlave {
    let store = Store::default();
    let script = move |_: NodeId, request: &Request, tablet: TabletId| {
        if request.command.key().is_some_and(|key| key.bytes == "bad") {
            return Act::Answer(Answer::Refused("not this key".into()));
        }
        store.carry_out(request, tablet)
    };
    TestSlave::start(Cluster::start(1, 1, script).await, 10_000).await
}

#[tokio::test]
async fn exec_fails_after_a_failed_watch() {
    let slave = start().await;
    let mut client = Client::of(&slave).await;
    assert_eq!(client.ask("set n 0").await, "+OK");
    for line in
        ["watch bad", "watch k bad", "watch k; watch bad", "watch bad; watch k", "watch bad; select 1"]
    {
        assert_eq!(
            client.ask(&format!("{line}; multi; incr n; exec")).await,
            format!("-{WATCH_LOST}"),
            "{line}"
        );
        assert_eq!(client.ask("select 0; get n").await, "0", "{line}");
    }

    // The failure ends with the watch.
    assert_eq!(client.ask("multi; incr n; exec").await, "[:1]");
    assert_eq!(client.ask("watch bad; unwatch; multi; incr n; exec").await, "[:2]");
    assert_eq!(client.ask("watch bad; multi; discard; watch k; multi; incr n; exec").await, "[:3]");
}

#[tokio::test]
async fn a_pipelined_exec_fails_after_a_failed_watch() {
    let slave = start().await;
    let mut pipeline = Answers::new(TcpStream::connect(&slave.redis).await.unwrap());
    pipeline.stream.write_all(b"watch bad\r\nping\r\nwatch k\r\nmulti\r\nincr n\r\nexec\r\n").await.unwrap();
    assert!(matches!(pipeline.next().await, RespReply::Line(line) if line.starts_with('-')));
    for want in ["+PONG", "+OK", "+OK", "+QUEUED", &format!("-{WATCH_LOST}")] {
        assert_eq!(pipeline.next().await, RespReply::Line(want.into()));
    }
}
