//! Tests the commands that change how replies are written, such as `CLIENT REPLY` inside a transaction. Some
//! of these replies are not valid RESP, so the tests compare bytes.

use super::redis::Redis;
use super::*;

/// Sends the commands of a line as one pipeline, and returns all bytes before the reply to a final `ECHO`.
pub(super) async fn raw_replies(
    stream: &mut (impl AsyncReadExt + AsyncWriteExt + Unpin),
    line: &str,
) -> String {
    let sent = line.replace("; ", "\r\n") + "\r\necho end\r\n";
    stream.write_all(sent.as_bytes()).await.unwrap();
    let mut got = String::new();
    loop {
        got.push(tokio::time::timeout(LIMIT, stream.read_u8()).await.expect(line).unwrap().into());
        if let Some(replies) = got.strip_suffix("$3\r\nend\r\n") {
            return replies.replace("\r\n", " ");
        }
    }
}

/// Sends the commands of a line as one pipeline, and returns the bytes of a single read.
pub(super) async fn first_read(stream: &mut TcpStream, line: &str) -> String {
    stream.write_all((line.replace("; ", "\r\n") + "\r\n").as_bytes()).await.unwrap();
    let mut got = Vec::with_capacity(4096);
    tokio::time::timeout(LIMIT, stream.read_buf(&mut got)).await.expect(line).unwrap();
    String::from_utf8(got).unwrap().replace("\r\n", " ")
}

#[tokio::test]
async fn the_replies_before_a_reset_keep_their_protocol() {
    let slave = TestSlave::with_store().await;
    let mut client = TcpStream::connect(&slave.redis).await.unwrap();
    raw_replies(&mut client, "hello 3").await;
    assert_eq!(raw_replies(&mut client, "get none; reset; get none").await, "_ +RESET $-1 ");
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn queued_reply_modes_match_redis() {
    let (slave, redis) = (TestSlave::with_store().await, Redis::start());
    let (mut ours, mut theirs) = (TcpStream::connect(&slave.redis).await.unwrap(), redis.connect().await);
    for before in ["ping", "client reply off", "client reply skip", "watch k", "watch k; incr k"] {
        for queued in [
            "incr k; client reply off; exec",
            "client reply off; incr k; client reply on; incr k; exec",
            "client reply skip; incr k; exec",
            "client reply skip; client reply on; incr k; exec",
            "client reply off; client reply skip; incr k; client reply on; exec",
            "client reply off; exec",
            "client reply off; incr k; discard",
            "client reply off; incr; exec",
        ] {
            let line = format!("{before}; multi; {queued}; incr k; incr k; client reply on");
            assert_eq!(raw_replies(&mut ours, &line).await, raw_replies(&mut theirs, &line).await, "{line}");
        }
    }
}

/// Redisson ends a batch with `skipResult()` after its first read.
#[tokio::test]
async fn the_last_replies_of_a_redisson_batch_arrive_together() {
    let slave = TestSlave::with_store().await;
    let mut client = TcpStream::connect(&slave.redis).await.unwrap();
    for command in ["multi", "set a 1", "incr b"] {
        first_read(&mut client, command).await;
    }
    let replies = first_read(&mut client, "client reply off; exec; client reply on").await;
    assert_eq!(replies, "+QUEUED *3 +OK :1 +OK ");
}
