//! `RESTORE` of collections that are larger than `value_max_bytes`, through a real slave and on the real
//! storage engine.

use bytes::Bytes;
use dkc_kv::operation::Content;
use dkc_kv::{RESTORE_MAX_BYTES, rdb};

use super::extremes::slave_on;
use super::redis::{Answers, RespReply};
use super::*;

struct Client(Answers);

impl Client {
    async fn start() -> (TestSlave, Client) {
        let (slave, _) = slave_on(Store::default(), VALUE_MAX_BYTES_DEFAULT).await;
        let stream = TcpStream::connect(&slave.redis).await.unwrap();
        (slave, Client(Answers::new(stream)))
    }

    /// Sends the words of `line`, with `payload` in place of `PAYLOAD`, and returns the answer as text.
    async fn send(&mut self, line: &str, payload: &[u8]) -> String {
        let mut bytes = format!("*{}\r\n", line.split(' ').count()).into_bytes();
        for word in line.split(' ').map(|word| if word == "PAYLOAD" { payload } else { word.as_bytes() }) {
            bytes.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
            bytes.extend_from_slice(word);
            bytes.extend_from_slice(b"\r\n");
        }
        self.0.stream.write_all(&bytes).await.unwrap();
        text_of(self.0.next().await)
    }

    async fn ask(&mut self, line: &str) -> String {
        self.send(line, b"").await
    }
}

fn text_of(reply: RespReply) -> String {
    match reply {
        RespReply::Line(line) => line,
        RespReply::Text(text) => String::from_utf8(text).unwrap(),
        RespReply::All(_, all) => all.into_iter().map(text_of).collect::<Vec<_>>().join(" "),
    }
}

fn list_of(lengths: impl IntoIterator<Item = usize>) -> Bytes {
    rdb::encode(&Content::List(lengths.into_iter().map(|bytes| vec![b'x'; bytes].into()).collect()))
}

#[tokio::test]
async fn a_large_hash_of_small_fields_is_restored_directly_and_in_a_transaction() {
    let (_slave, mut client) = Client::start().await;
    let fields = (0..4_000).map(|number| (format!("f{number}").into(), format!("{number:0400}").into()));
    let payload = rdb::encode(&Content::Hash(fields.collect()));
    assert!(payload.len() > 1_600_000);
    assert_eq!(client.send("RESTORE a 0 PAYLOAD", &payload).await, "+OK");
    assert_eq!(client.ask("hget a f3999").await, format!("{:0400}", 3999));
    client.ask("multi").await;
    for line in ["restore a 0 PAYLOAD replace", "restore b 0 PAYLOAD", "hlen a", "hlen b"] {
        assert_eq!(client.send(line, &payload).await, "+QUEUED", "{line}");
    }
    assert_eq!(client.ask("exec").await, "+OK +OK :4000 :4000");
}

#[tokio::test]
async fn the_value_limit_applies_to_restored_elements_and_to_arguments_other_than_the_payload() {
    let (_slave, mut client) = Client::start().await;
    let large = vec![b'x'; VALUE_MAX_BYTES_DEFAULT + 1];
    for payload in [list_of([1, large.len()]), rdb::encode(&Content::String(large.clone().into()))] {
        let answer = client.send("restore k 0 PAYLOAD", &payload).await;
        assert_eq!(answer, "-TOOLARGE string exceeds maximum allowed size (value_max_bytes)");
    }
    for line in ["restore PAYLOAD 0 x", "restore k 0 x PAYLOAD", "hset k f PAYLOAD"] {
        let answer = client.send(line, &large).await;
        assert_eq!(answer, "-TOOLARGE the value is too large; the limit is 1048576 bytes (value_max_bytes)");
    }
    assert_eq!(client.ask("exists k").await, ":0");
}

#[tokio::test]
async fn the_largest_payload_is_restored_and_one_more_byte_is_refused() {
    let (_slave, mut client) = Client::start().await;
    // The type, the count and the footer take 13 bytes, and each element takes 5 for its length.
    let element = VALUE_MAX_BYTES_DEFAULT - 5;
    let payload = list_of([element; 63].into_iter().chain([element - 13]));
    assert_eq!(payload.len(), RESTORE_MAX_BYTES);
    let answer = client.send("restore k 0 PAYLOAD", &[&payload[..], b"x"].concat()).await;
    assert_eq!(answer, "-TOOLARGE the payload of RESTORE is too large; the limit is 67108864 bytes");
    client.ask("multi").await;
    assert_eq!(client.send("restore k 0 PAYLOAD replace", &payload).await, "+QUEUED");
    assert_eq!(client.ask("llen k").await, "+QUEUED");
    assert_eq!(client.ask("exec").await, "+OK :64");
    client.ask("multi").await;
    client.send("restore small 0 PAYLOAD", &list_of([element])).await;
    let answer = client.send("restore other 0 PAYLOAD", &payload).await;
    assert_eq!(answer, "-TOOLARGE a transaction queues at most 67371008 bytes");
    assert!(client.ask("exec").await.starts_with("-EXECABORT"));
}

#[tokio::test]
async fn a_dump_keeps_the_expiry_of_fields_even_in_a_transaction_that_writes() {
    let (_slave, mut client) = Client::start().await;
    for line in ["hset a z 1 b 2", "hexpireat a 9000000000 fields 1 b", "hset c b 3"] {
        client.ask(line).await;
    }
    let dump = client.0.ask(&[b"DUMP", b"a"]).await;
    for line in ["multi", "dump a", "del a"] {
        client.ask(line).await;
    }
    let RespReply::All(_, replies) = client.0.ask(&[b"EXEC"]).await else { panic!("an array") };
    assert_eq!(replies[0], dump);
    let RespReply::Text(payload) = dump else { panic!("a dump") };
    assert!(client.send("restore c 0 PAYLOAD", &payload).await.starts_with("-BUSYKEY"));
    assert_eq!(client.ask("hexpiretime c fields 2 z b").await, ":-2 :-1");
    assert_eq!(client.send("restore c 0 PAYLOAD replace", &payload).await, "+OK");
    assert_eq!(client.ask("hexpiretime c fields 2 z b").await, ":-1 :9000000000");
    assert_eq!(client.ask("hgetall c").await, "z 1 b 2");
}
