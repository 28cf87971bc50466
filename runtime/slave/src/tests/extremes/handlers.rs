//! Empty, oversized and numerically extreme arguments for the memcached parsers and for the Redis commands
//! that the slave answers itself. A panic would end the connection's task, and the last reply would be
//! missing.

use super::super::binary::{END, NOOP, packet};
use super::super::passwords::rest;
use super::super::redis::{Answers, RespReply, encode};
use super::*;

const NUMBERS: [&str; 14] = [
    "",
    "0",
    "-1",
    "2147483647",
    "2147483648",
    "4294967295",
    "4294967296",
    "9223372036854775807",
    "-9223372036854775808",
    "18446744073709551615",
    "18446744073709551616",
    "1e308",
    "nan",
    "é",
];

/// The words of a command, with one argument after the other replaced by each extreme value.
fn variants(command: &str, long_bytes: usize) -> Vec<Vec<String>> {
    let args: Vec<String> = command.split(' ').map(str::to_owned).collect();
    let mut all = Vec::new();
    for at in 1..args.len() {
        // A meta flag keeps its letter.
        let letter: String = args[at].chars().take(1).filter(char::is_ascii_uppercase).collect();
        for extreme in NUMBERS.into_iter().chain([&*"9".repeat(long_bytes)]) {
            let mut variant = args.clone();
            variant[at] = format!("{letter}{extreme}");
            all.push(variant);
        }
    }
    all
}

async fn start() -> TestSlave {
    let store = Store::at_time_of_day();
    let script = move |_: NodeId, request: &Request, tablet: TabletId| store.carry_out(request, tablet);
    TestSlave::start_with(Cluster::start(1, 1, script).await, Parameters::default()).await
}

/// Sends the bytes on a new connection, closes the sending side and returns all replies.
async fn replies(slave: &TestSlave, sent: &[u8]) -> Vec<u8> {
    let mut stream = UnixStream::connect(&slave.socket).await.unwrap();
    stream.write_all(sent).await.unwrap();
    stream.shutdown().await.unwrap();
    rest(stream).await
}

#[tokio::test]
async fn text_and_meta_commands_survive_extreme_arguments() {
    let slave = start().await;
    for command in [
        "set k 0 0 1",
        "cas k 0 0 1 1",
        "append k 0 0 1",
        "ms k 1 T1 F1 C1 I O1 MS c",
        "gat 1 k",
        "incr k 1",
        "decr k 1",
        "touch k 1",
        "delete k 0",
        "mg k T1 N1 R1 O1 t l v",
        "mg aw== b k",
        "ma k N1 J1 D1 T1 C1 MD t v",
        "md k I T1 C1",
        "me k",
        "flush_all 1",
        "verbosity 1",
        "stats cachedump 1 1",
        "lru_crawler metadump 1",
        "cache_memlimit 1",
        "slabs automove ratio 1",
    ] {
        for args in variants(command, 251) {
            let line = args.join(" ");
            let sent = format!("set k 0 0 1 noreply\r\n5\r\n{line}\r\n5\r\nmg k t\r\nme k\r\nmn\r\n");
            let reply = String::from_utf8_lossy(&replies(&slave, sent.as_bytes()).await).into_owned();
            // After an invalid length, the slave reads the remaining input as the value or closes the
            // connection.
            let has_length = ["set", "cas", "append", "ms"].contains(&&*args[0]);
            assert!(reply.ends_with("MN\r\n") || has_length && reply.contains("ERROR"), "{line}: {reply}");
        }
    }
}

#[tokio::test]
async fn binary_commands_survive_extreme_lengths_and_numbers() {
    let slave = start().await;
    for opcode in (0..=0x25).filter(|opcode| ![0x07, 0x17].contains(opcode)) {
        for (extras_bytes, key_bytes, value_bytes) in [
            (0, 0, 0),
            (4, 0, 0),
            (0, 1, 0),
            (0, 1, 1),
            (4, 1, 0),
            (8, 1, 1),
            (20, 1, 0),
            (8, 251, 0),
            (255, 65_535, 0),
        ] {
            for (byte, version) in [(0xff, u64::MAX), (0xfe, 0)] {
                let parts = [vec![byte; extras_bytes], vec![b'k'; key_bytes], vec![b'5'; value_bytes]];
                let request = packet(opcode, 1, version, [&parts[0], &parts[1], &parts[2]]);
                let reply = replies(&slave, &[request, packet(NOOP, END, 0, [b"", b"", b""])].concat()).await;
                let is_served = reply.ends_with(&[&END.to_be_bytes()[..], &[0; 8]].concat());
                assert!(
                    is_served || reply.ends_with(b"Invalid arguments"),
                    "{opcode}: {}",
                    reply.escape_ascii()
                );
            }
        }
        for body_bytes in [0, 8, u32::MAX] {
            let mut request = packet(opcode, 1, 0, [&[0; 8], b"k", b""]);
            request[8..12].copy_from_slice(&body_bytes.to_be_bytes());
            assert!(!replies(&slave, &request).await.is_empty(), "{opcode} with a body of {body_bytes}");
        }
    }
}

#[tokio::test]
async fn redis_commands_of_the_slave_survive_extreme_arguments() {
    let slave = start().await;
    slave.check("set k 0 0 1\r\n5\r\n", "STORED\r\n").await;
    for command in [
        "scan 0 match * count 1 type string",
        "keys *",
        "select 0",
        "hello 2 auth default x setname a",
        "auth a b",
        "wait 0 0",
        "waitaof 0 0 0",
        "watch k",
        "info all",
        "blpop k 1",
        "client pause 0 write",
        "client unblock 1 error",
        "client kill id 1 skipme yes",
        "client list id 1",
        "client setname a",
        "client tracking on redirect 1",
        "client caching yes",
        "config get a",
        "config set maxmemory 0",
        "config set notify-keyspace-events g",
        "command info get",
        "command docs get",
        "command getkeys eval a 1 k",
        "acl cat read",
        "acl genpass 1",
        "acl log 1",
        "acl setuser u on",
        "acl getuser u",
        "acl dryrun u get k",
        "acl deluser u",
        "script exists a",
        "function list libraryname a",
        "function restore a flush",
        "function delete a",
        "slowlog get 1",
        "memory usage k samples 1",
    ] {
        // A command that blocks for an element would never return.
        for args in variants(command, 66_000).into_iter().filter(|args| args[0] != "blpop" || args[1] == "k")
        {
            let mut client = Answers::new(TcpStream::connect(&slave.redis).await.unwrap());
            let request = encode(&args);
            let sent = [&request[..], b"multi\r\n", &request, b"exec\r\nclient unpause\r\nping\r\n"].concat();
            client.stream.write_all(&sent).await.unwrap();
            for _ in 0..5 {
                client.next().await;
            }
            assert_eq!(client.next().await, RespReply::Line("+PONG".into()), "{command}");
        }
    }
}

#[tokio::test]
async fn a_short_request_cannot_make_the_slave_build_an_unbounded_reply() {
    let slave = start().await;
    let mut client = Answers::new(TcpStream::connect(&slave.redis).await.unwrap());
    let mut send = async |args: &[&str]| {
        client.stream.write_all(&encode(args)).await.unwrap();
        let RespReply::Line(line) = client.next().await else { panic!("{} has a long reply", args[0]) };
        line
    };
    let large = "x".repeat(VALUE_MAX_BYTES_DEFAULT);
    let id = send(&["client", "id"]).await;
    assert_eq!(send(&["client", "setname", &large]).await, "+OK");
    let list = [vec!["client", "list", "id"], vec![&id[1..]; 40]].concat();
    assert!(send(&list).await.contains("too large"));
    assert_eq!(send(&["multi"]).await, "+OK");
    for _ in 0..64 {
        assert_eq!(send(&["echo", &large]).await, "+QUEUED");
    }
    assert!(send(&["echo", &large]).await.contains("a transaction queues at most"));
}

#[tokio::test]
async fn the_latest_memcached_expiry_is_a_positive_time_for_redis_clients() {
    let slave = start().await;
    slave.check("set k 0 9223372036854775807 1\r\n5\r\n", "STORED\r\n").await;
    let mut client = Answers::new(TcpStream::connect(&slave.redis).await.unwrap());
    client.stream.write_all(&encode(&["pexpiretime", "k"])).await.unwrap();
    assert_eq!(client.next().await, RespReply::Line(format!(":{}", i64::MAX)));
}
