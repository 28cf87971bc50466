//! Clients that read their replies late or never. Most tests use a Unix socket, because its small buffers
//! fill up after a few thousand commands.

use dkc_cluster::config::PasswordHash;

use super::binary::packet;
use super::passwords::{connect, rest};
use super::redis::{Answers, RespReply, encode};
use super::*;

const VALUE_BYTES: usize = 200;
/// A long pipeline takes a while on a loaded machine.
const SEND_LIMIT: Duration = Duration::from_secs(120);

/// A slave whose Unix socket speaks this protocol, in the namespace of the other pairs.
async fn start(protocol: Protocol, slave_memory_bytes: u64) -> TestSlave {
    let store = Store::default();
    let script = move |_: NodeId, request: &Request, tablet: TabletId| store.carry_out(request, tablet);
    let parameters = Parameters { slave_memory_bytes, ..Parameters::default() };
    let change = |pairs: &mut Vec<Pair>| {
        pairs[1] = Pair::new(&pairs[1].listen, protocol, "default".parse().unwrap());
    };
    let slave = TestSlave::start_pairs(Cluster::start(1, 1, script).await, parameters, change).await;
    slave.check(&format!("set v 0 0 {VALUE_BYTES}\r\n{}\r\n", value()), "STORED\r\n").await;
    slave
}

fn value() -> String {
    "x".repeat(VALUE_BYTES)
}

/// Sends everything before it reads anything, like `pipeline()` of redis-py.
async fn send_all(slave: &TestSlave, sent: &[u8]) -> UnixStream {
    let mut stream = UnixStream::connect(&slave.socket).await.unwrap();
    let sending = tokio::time::timeout(SEND_LIMIT, stream.write_all(sent));
    sending.await.expect("the slave keeps reading").unwrap();
    stream
}

async fn expect(stream: &mut (impl AsyncReadExt + Unpin), want: &[u8]) {
    let mut got = vec![0; want.len()];
    tokio::time::timeout(SEND_LIMIT, stream.read_exact(&mut got)).await.expect("replies in time").unwrap();
    assert_eq!(got.iter().zip(want).position(|(got, want)| got != want), None, "the first difference");
}

async fn key_count(slave: &TestSlave) -> usize {
    let mut client = Answers::new(TcpStream::connect(&slave.redis).await.unwrap());
    client.stream.write_all(&encode(&["dbsize"])).await.unwrap();
    let RespReply::Line(count) = client.next().await else { panic!("a number") };
    count[1..].parse().unwrap()
}

/// The replies are five times the slave's memory. A blocking pop and a half-close are among the requests.
#[tokio::test]
async fn a_redis_client_can_send_a_long_pipeline_before_reading_any_reply() {
    let slave = start(Protocol::Redis, 8 << 20).await;
    slave.check(&format!("set w 0 0 1000\r\n{}\r\n", "y".repeat(1000)), "STORED\r\n").await;
    let (mut sent, mut want) = (Vec::new(), String::new());
    for n in 0..40_000 {
        sent.extend([encode(&["get", "w"]), encode(&["echo", &format!("{n:05}")])].concat());
        want += &format!("$1000\r\n{}\r\n$5\r\n{n:05}\r\n", "y".repeat(1000));
        if n == 20_000 {
            sent.extend(encode(&["blpop", "none", "0.01"]));
            want += "*-1\r\n";
        }
    }
    let mut stream = send_all(&slave, &sent).await;
    stream.shutdown().await.unwrap();
    expect(&mut stream, want.as_bytes()).await;
    assert!(rest(stream).await.is_empty());
}

/// The requests are larger than the slave's memory, so the slave has to execute them and keep the replies.
#[tokio::test]
async fn a_memcached_client_can_send_a_long_pipeline_before_reading_any_reply() {
    let slave = start(Protocol::Memcache, 4 << 20).await;
    let (value, large) = (value(), "z".repeat(2000));
    let (mut sent, mut want) = (String::new(), String::new());
    for n in 0..4000 {
        sent += &format!("ms k{n} 2000 O{n}\r\n{large}\r\nget v\r\n");
        want += &format!("HD O{n}\r\nVALUE v 0 {VALUE_BYTES}\r\n{value}\r\nEND\r\n");
    }
    let mut stream = send_all(&slave, sent.as_bytes()).await;
    expect(&mut stream, want.as_bytes()).await;
    exchange(&mut stream, b"mg k3999 s\r\n", "HD s2000\r\n").await;
}

#[tokio::test]
async fn a_tls_client_can_send_a_long_pipeline_before_reading_any_reply() {
    let cluster = Cluster::start(1, 1, |_, _, _| Act::Silence).await;
    let protect = |pairs: &mut Vec<Pair>| {
        pairs.drain(..2);
        pairs[0].password_sha256 = Some(PasswordHash::of(b"secret"));
    };
    let slave = TestSlave::start_pairs(cluster, Parameters::default(), protect).await;
    let (mut sent, mut want) = (encode(&["auth", "secret"]), "+OK\r\n".to_owned());
    for n in 0..8000 {
        let text = format!("{n:04}").repeat(1000);
        sent.extend(encode(&["echo", &text]));
        want += &format!("$4000\r\n{text}\r\n");
    }
    let mut stream = connect(&slave, &slave.redis).await;
    let sending = async { stream.write_all(&sent).await.and(stream.flush().await) };
    tokio::time::timeout(SEND_LIMIT, sending).await.expect("the slave keeps reading").unwrap();
    expect(&mut stream, want.as_bytes()).await;
}

/// Pairs of a write and a read that do not fit into a backlog of 1 MiB.
const TOO_MANY: usize = 20_000;

#[tokio::test]
async fn every_redis_command_past_the_limit_gets_an_error_and_has_no_effect() {
    let slave = start(Protocol::Redis, 2 << 20).await;
    let pair = |n| [encode(&["set", &format!("k{n}"), &value()]), encode(&["get", "v"])].concat();
    let stream = send_all(&slave, &(0..TOO_MANY).flat_map(pair).collect::<Vec<_>>()).await;
    let output = String::from_utf8(rest(stream).await).unwrap();
    let replies: Vec<&str> = output.lines().filter(|line| !line.starts_with('$')).collect();
    assert_eq!(replies.len(), 2 * TOO_MANY);
    let executed = replies.iter().take_while(|reply| !reply.starts_with('-')).count();
    assert!((1000..2 * TOO_MANY).contains(&executed), "{executed}");
    assert!(replies[executed..].iter().all(|reply| reply.starts_with("-OOM the pipeline is too long")));
    assert_eq!(key_count(&slave).await, 1 + executed.div_ceil(2));
}

#[tokio::test]
async fn the_first_text_command_past_the_limit_gets_an_error() {
    let slave = start(Protocol::Memcache, 2 << 20).await;
    let pair = |n| format!("set k{n} 0 0 {VALUE_BYTES}\r\n{}\r\nget v\r\n", value());
    let stream = send_all(&slave, (0..TOO_MANY).map(pair).collect::<String>().as_bytes()).await;
    let reply = String::from_utf8(rest(stream).await).unwrap();
    let last = reply.lines().last().unwrap();
    assert!(last.starts_with("SERVER_ERROR out of memory: the pipeline is too long"), "{last}");
    assert_eq!(reply.matches("SERVER_ERROR").count(), 1);
    assert_eq!(key_count(&slave).await, 1 + reply.matches("STORED").count());
}

#[tokio::test]
async fn the_first_binary_command_past_the_limit_gets_an_error() {
    let slave = start(Protocol::Memcache, 2 << 20).await;
    let request = |n: u32| match n % 2 {
        0 => packet(0x01, n, 0, [&[0; 8], format!("k{n}").as_bytes(), value().as_bytes()]),
        _ => packet(0x00, n, 0, [b"", b"v", b""]),
    };
    let stream = send_all(&slave, &(0..2 * TOO_MANY as u32).flat_map(request).collect::<Vec<_>>()).await;
    let reply = rest(stream).await;
    let (mut left, mut executed) = (&reply[..], 0_u32);
    loop {
        assert_eq!(left[12..16], executed.to_be_bytes(), "the opaque");
        let end = 24 + u32::from_be_bytes(left[8..12].try_into().unwrap()) as usize;
        if left[7] != 0 {
            assert_eq!((left[7], end), (0x82, left.len()));
            break;
        }
        (left, executed) = (&left[end..], executed + 1);
    }
    assert_eq!(key_count(&slave).await, 1 + executed.div_ceil(2) as usize);
}

#[tokio::test]
async fn writes_are_executed_although_the_client_has_closed_without_reading() {
    const KEYS: usize = 1000;
    let slave = start(Protocol::Memcache, 64 << 20).await;
    let sets: String = (0..KEYS).map(|n| format!("set k{n} 0 0 1 noreply\r\nx\r\n")).collect();
    let text: String = (0..KEYS).map(|n| format!("md k{n} q\r\nmn\r\n")).collect();
    let redis: String = (0..KEYS).map(|n| format!("del k{n}\r\nget v\r\n")).collect();
    for (listen, sent) in [(&slave.listen, &text), (&slave.socket, &text), (&slave.redis, &redis)] {
        slave.check(&sets, "").await;
        if listen.starts_with('/') {
            drop(send_all(&slave, sent.as_bytes()).await);
        } else {
            TcpStream::connect(listen).await.unwrap().write_all(sent.as_bytes()).await.unwrap();
        }
        let until = Instant::now() + LIMIT;
        while let left @ 2.. = key_count(&slave).await {
            assert!(Instant::now() < until, "{listen}: {} deletes never ran", left - 1);
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}
