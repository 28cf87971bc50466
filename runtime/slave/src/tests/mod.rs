//! Tests a whole slave, from its directory to its sockets, against scripted servers that execute commands
//! with the real state machine. The tests act as applications and send raw protocol bytes.

mod activity;
mod allocations;
mod binary;
mod budget;
mod chains;
mod channels;
mod cost;
mod counting_store;
mod crossings;
mod differential;
mod discovery;
mod examples;
mod extremes;
mod failed_watch;
mod flush;
mod geo;
mod joint_transactions;
mod like_redis;
mod order;
mod pairs;
mod passwords;
mod pipelines;
mod read_cache;
mod recache;
mod redis;
mod redis_fixed;
mod redis_newer;
mod refusals;
mod reply_modes;
mod restore;
mod round_trips;
mod runs;
mod scan;
mod size_limits;
mod standby;
mod store;
mod tracking;
mod transactions;
mod upstream;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use dkc_base::ids::{NodeId, SlaveId, TabletId};
use dkc_cluster::config::{NodeConfig, Pair, Parameters, Protocol, Role, SlaveRole};
use dkc_cluster::control::{ControlReply, RoleStatus};
use dkc_cluster::wire::{Answer, Request};
use dkc_kv::{Command, VALUE_MAX_BYTES_DEFAULT, Write};
use dkc_net::testing::free_address;
use dkc_router::testing::{Act, Cluster};
use parking_lot::Mutex;
use store::Store;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UnixStream};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::*;

const LIMIT: Duration = Duration::from_secs(20);
/// The current time for every command, so that nothing expires on its own in these tests.
const NOW_MS: u64 = 1_700_000_000_000;

struct TestSlave {
    cluster: Cluster,
    directory: std::path::PathBuf,
    listen: String,
    /// The address of the Redis pair, which has the same namespace as `listen`.
    redis: String,
    socket: String,
    stop: watch::Sender<bool>,
    running: JoinHandle<Result<(), SlaveError>>,
}

impl TestSlave {
    async fn start(cluster: Cluster, deadline_ms: u64) -> TestSlave {
        let parameters =
            Parameters { request_deadline_ms: deadline_ms, connections_max: 8, ..Parameters::default() };
        TestSlave::start_with(cluster, parameters).await
    }

    async fn start_with(cluster: Cluster, parameters: Parameters) -> TestSlave {
        TestSlave::start_pairs(cluster, parameters, |_| {}).await
    }

    async fn start_pairs(
        cluster: Cluster,
        parameters: Parameters,
        change: impl FnOnce(&mut Vec<Pair>),
    ) -> TestSlave {
        let identity = cluster.authority.identity(NodeRole::Slave);
        let directory = cluster.authority.node(identity);
        let listen = free_address().to_string();
        let socket = directory.join("app.sock").display().to_string();
        let redis = free_address().to_string();
        let pair =
            |listen: &str, protocol, namespace: &str| Pair::new(listen, protocol, namespace.parse().unwrap());
        let mut pairs = vec![
            pair(&listen, Protocol::Memcache, "default"),
            pair(&socket, Protocol::Memcache, "other"),
            pair(&redis, Protocol::Redis, "default"),
        ];
        change(&mut pairs);
        let config = NodeConfig {
            version: 1,
            moved: Default::default(),
            cluster: "c0".parse().unwrap(),
            cluster_id: identity.cluster,
            node_uuid: identity.node,
            role: Role::Slave(SlaveRole { id: SlaveId(0), pairs }),
            servers: cluster.servers.clone(),
            parameters,
        };
        let (stop, stopped) = watch::channel(false);
        let (started, has_started) = tokio::sync::oneshot::channel();
        let place = directory.clone();
        let running =
            tokio::spawn(
                async move { run(&place, config, || started.send(()).expect("awaited"), stopped).await },
            );
        tokio::time::timeout(LIMIT, has_started).await.expect("starts in time").expect("starts");
        TestSlave { cluster, directory, listen, redis, socket, stop, running }
    }

    async fn with_store() -> TestSlave {
        let store = Store::default().with_tablets(4);
        let script = move |_: NodeId, request: &Request, tablet: TabletId| store.carry_out(request, tablet);
        TestSlave::start(Cluster::start(3, 4, script).await, 10_000).await
    }

    async fn connect(&self) -> TcpStream {
        TcpStream::connect(&self.listen).await.unwrap()
    }

    /// Sends `sent` at once on a new connection, and checks that the reply is exactly `want`.
    async fn check(&self, sent: &str, want: &str) {
        exchange(&mut self.connect().await, sent.as_bytes(), want).await;
    }

    async fn stop(self) {
        self.stop.send_replace(true);
        tokio::time::timeout(LIMIT, self.running).await.expect("stops in time").unwrap().unwrap();
    }
}

/// Sends `sent` and checks that the reply is `want`. A `version` command follows, so that surplus bytes are
/// detected.
async fn exchange(stream: &mut (impl AsyncReadExt + AsyncWriteExt + Unpin), sent: &[u8], want: &str) {
    let (want_all, mark) = (format!("{want}VERSION {}\r\n", memcache::VERSION), b"version\r\n");
    stream.write_all(&[sent, mark].concat()).await.unwrap();
    stream.flush().await.unwrap();
    let mut got = vec![0; want_all.len()];
    let read = tokio::time::timeout(LIMIT, async {
        let mut filled = 0;
        while filled < got.len() && !got[..filled].ends_with(&want_all.as_bytes()[want.len()..]) {
            match stream.read(&mut got[filled..]).await {
                Ok(0) | Err(_) => break,
                Ok(count) => filled += count,
            }
        }
        filled
    });
    let filled =
        read.await.unwrap_or_else(|_| panic!("no answer in time to {}", String::from_utf8_lossy(sent)));
    let got = String::from_utf8_lossy(&got[..filled]);
    assert_eq!(got, want_all, "sent {:?}", String::from_utf8_lossy(&sent[..sent.len().min(200)]));
}

#[tokio::test]
async fn an_application_sets_and_gets_and_never_learns_of_the_servers() {
    let slave = TestSlave::with_store().await;
    let check = async |sent: &str, want: &str| slave.check(sent, want).await;
    check("get nothing\r\n", "END\r\n").await;
    check("set a 7 0 5\r\nhello\r\n", "STORED\r\n").await;
    check("get a\r\n", "VALUE a 7 5\r\nhello\r\nEND\r\n").await;
    check("add a 0 0 1\r\nx\r\nreplace b 0 0 1\r\nx\r\n", "NOT_STORED\r\nNOT_STORED\r\n").await;
    check(
        "append a 0 0 1\r\n!\r\nprepend a 0 0 1\r\n>\r\nget a\r\n",
        "STORED\r\nSTORED\r\nVALUE a 7 7\r\n>hello!\r\nEND\r\n",
    )
    .await;
    check(
        "set n 0 0 1\r\n9\r\nincr n 3\r\ndecr n 20\r\nincr a 1\r\nincr none 1\r\n",
        "STORED\r\n12\r\n0\r\nCLIENT_ERROR cannot increment or decrement non-numeric value\r\nNOT_FOUND\r\n",
    )
    .await;
    check(
        "touch a 100\r\ntouch none 100\r\ngat 0 a none\r\n",
        "TOUCHED\r\nNOT_FOUND\r\nVALUE a 7 7\r\n>hello!\r\nEND\r\n",
    )
    .await;
    check("delete a\r\ndelete a\r\nget a\r\n", "DELETED\r\nNOT_FOUND\r\nEND\r\n").await;
    check(
        "ms m 2 c F5 k O1\r\nhi\r\nmg m v f k q\r\nmg none q\r\nma m2 N0 J4 v\r\nma m2 D3 v\r\nmd m q\r\nmd m\r\nmn\r\n",
        "HD c1 km O1\r\nVA 2 f5 km\r\nhi\r\nVA 1\r\n4\r\nVA 1\r\n7\r\nNF\r\nMN\r\n",
    )
    .await;
    check("verbosity 1\r\nmn\r\nnonsense\r\n", "OK\r\nMN\r\nERROR\r\n").await;
    check("stats nonsense\r\nstats conns\r\nstats reset\r\n", "ERROR\r\nEND\r\nRESET\r\n").await;
    slave.stop().await;
}

#[tokio::test]
async fn cas_stores_only_over_the_version_that_was_read() {
    let slave = TestSlave::with_store().await;
    slave.check("set c 0 0 1\r\n1\r\n", "STORED\r\n").await;
    let mut stream = slave.connect().await;
    stream.write_all(b"gets c\r\n").await.unwrap();
    let mut got = String::new();
    while !got.ends_with("END\r\n") {
        got.push(stream.read_u8().await.unwrap() as char);
    }
    let version = got.split_whitespace().nth(4).unwrap();
    let cas = |version: &str| format!("cas c 0 0 1 {version}\r\n2\r\n");
    slave.check(&cas(version), "STORED\r\n").await;
    slave.check(&cas(version), "EXISTS\r\n").await;
    slave.check("cas none 0 0 1 5\r\n2\r\n", "NOT_FOUND\r\n").await;
}

#[tokio::test]
async fn a_pipeline_is_answered_in_order_and_sees_its_own_writes() {
    let slave = TestSlave::with_store().await;
    let (mut sent, mut want) = (String::new(), String::new());
    for n in 0..300 {
        let key = n % 70;
        sent += &format!("set k{key} 0 0 3\r\n{n:03}\r\nget k{key} none\r\nincr counter 1\r\n");
        want += &format!("STORED\r\nVALUE k{key} 0 3\r\n{n:03}\r\nEND\r\n");
        want += &if n == 0 { "NOT_FOUND\r\n".to_owned() } else { format!("{n}\r\n") };
        if n == 0 {
            sent += "set counter 0 0 1 noreply\r\n0\r\n";
        }
    }
    slave.check(&sent, &want).await;
}

#[tokio::test]
async fn a_get_of_a_thousand_keys_is_answered_in_the_order_of_the_keys() {
    let slave = TestSlave::with_store().await;
    let (mut sets, mut get, mut want) = (String::new(), "get".to_owned(), String::new());
    for n in 0..1000 {
        get += &format!(" key{n}");
        if n % 3 != 0 {
            sets += &format!("set key{n} 0 0 4 noreply\r\n{n:04}\r\n");
            want += &format!("VALUE key{n} 0 4\r\n{n:04}\r\n");
        }
    }
    slave.check(&sets, "").await;
    slave.check(&format!("{get}\r\n"), &format!("{want}END\r\n")).await;
    // The same key many times in one get.
    slave
        .check("get key1 key1 key1\r\n", &format!("{}END\r\n", "VALUE key1 0 4\r\n0001\r\n".repeat(3)))
        .await;
}

#[tokio::test]
async fn noreply_is_silent_and_flush_all_reaches_every_tablet() {
    let slave = TestSlave::with_store().await;
    let sets: String = (0..50).map(|n| format!("set f{n} 0 0 1 noreply\r\nx\r\n")).collect();
    let gets: String = (0..50).map(|n| format!("get f{n}\r\n")).collect();
    slave.check(&sets, "").await;
    slave.check(&gets, &(0..50).map(|n| format!("VALUE f{n} 0 1\r\nx\r\nEND\r\n")).collect::<String>()).await;
    slave.check("flush_all\r\n", "OK\r\n").await;
    slave.check(&gets, &"END\r\n".repeat(50)).await;
    slave.check("flush_all noreply\r\ndelete none noreply\r\n", "").await;
}

#[tokio::test]
async fn limits_match_memcached() {
    let slave = TestSlave::with_store().await;
    let long = "k".repeat(250);
    slave.check(&format!("set {long} 0 0 1\r\nx\r\n"), "STORED\r\n").await;
    slave.check(&format!("get {long}k\r\n"), "CLIENT_ERROR bad command line format\r\n").await;
    let large = "x".repeat(VALUE_MAX_BYTES_DEFAULT);
    let set = |value: &str| format!("set large 0 0 {}\r\n{value}\r\n", value.len());
    slave.check(&set(&large), "STORED\r\n").await;
    slave.check(&set(&format!("{large}x")), "SERVER_ERROR object too large for cache\r\n").await;
    slave.check("get large\r\n", "END\r\n").await;
    slave.check(&set(&large), "STORED\r\n").await;
    let block = format!("VALUE large 0 {}\r\n{large}\r\nEND\r\n", large.len());
    slave.check("get large\r\n", &block).await;
    slave.check("append large 0 0 1\r\nx\r\n", "NOT_STORED\r\n").await;
}

#[tokio::test]
async fn garbage_and_partial_requests_do_not_affect_other_clients() {
    let slave = TestSlave::with_store().await;
    let mut other = slave.connect().await;
    for garbage in
        [&[0xff_u8; 100_000][..], b"\x16\x03\x01\x02\x00\x01", b"set a 0 0 100\r\nhalf", b"", b"get"]
    {
        let mut bad_client = slave.connect().await;
        // The slave may close the connection before everything is sent.
        let _ = bad_client.write_all(garbage).await;
        let _ = bad_client.shutdown().await;
        let mut rest = Vec::new();
        let ended = tokio::time::timeout(LIMIT, bad_client.read_to_end(&mut rest)).await;
        assert!(ended.is_ok(), "the connection stays open");
        exchange(&mut other, b"get a\r\n", "END\r\n").await;
    }
    let mut quitter = slave.connect().await;
    quitter.write_all(b"version\r\nquit\r\nversion\r\n").await.unwrap();
    let mut reply = String::new();
    quitter.read_to_string(&mut reply).await.unwrap();
    assert_eq!(reply, format!("VERSION {}\r\n", memcache::VERSION));
}

/// The slave has memory for two values at a time, and the client requests sixteen at once.
#[tokio::test]
async fn values_that_do_not_fit_together_are_answered_one_by_one_and_in_order() {
    const VALUE_BYTES: usize = 512 * 1024;
    let store = Store::default();
    let script = move |_: NodeId, request: &Request, tablet: TabletId| store.carry_out(request, tablet);
    let parameters = Parameters { slave_memory_bytes: 2 << 20, ..Parameters::default() };
    let slave = TestSlave::start_with(Cluster::start(1, 4, script).await, parameters).await;
    let value = |n: usize| n.to_string().repeat(VALUE_BYTES / n.to_string().len());
    let mut stream = slave.connect().await;
    let (mut gets, mut want) = (String::new(), String::new());
    for n in 0..16 {
        let value = value(n);
        exchange(
            &mut stream,
            format!("set k{n} 0 0 {}\r\n{value}\r\n", value.len()).as_bytes(),
            "STORED\r\n",
        )
        .await;
        gets += &format!("get k{n}\r\nmg k{n} O{n} s\r\ngat 0 k{n}\r\nset small{n} 0 0 1\r\n1\r\n");
        let block = format!("VALUE k{n} 0 {}\r\n{value}\r\nEND\r\n", value.len());
        want += &format!("{block}HD O{n} s{}\r\n{block}STORED\r\n", value.len());
    }
    exchange(&mut stream, gets.as_bytes(), &want).await;
    let names: String = (0..16).map(|n| format!(" k{n} small{n} none{n}")).collect();
    let blocks: String = (0..16)
        .map(|n| {
            let value = value(n);
            format!("VALUE k{n} 0 {}\r\n{value}\r\nVALUE small{n} 0 1\r\n1\r\n", value.len())
        })
        .collect();
    exchange(&mut stream, format!("get{names}\r\n").as_bytes(), &format!("{blocks}END\r\n")).await;
}

/// Many more connections than the in-flight limit allows request a large value and never read it.
async fn check_large_reads_queue(sent: &str, is_redis: bool) {
    const VALUE_BYTES: usize = 1 << 20;
    const PART_BYTES: usize = VALUE_BYTES / 16;
    /// The number of 1 MiB values that may be in flight at once. Each request is retried if it gets no reply.
    const AT_ONCE_MAX: usize = 16;
    const ATTEMPTS_MAX: usize = 7;
    const CONNECTIONS: usize = 2 * AT_ONCE_MAX * ATTEMPTS_MAX;
    let store = Store::default();
    let requests = Arc::new(AtomicUsize::new(0));
    let counted = requests.clone();
    // The server never delivers large values, so every request for one stays in flight until the test ends.
    let script = move |_: NodeId, request: &Request, tablet: TabletId| {
        let act = store.carry_out(request, tablet);
        match &act {
            Act::Answer(Answer::Reply(reply)) if reply.value_bytes() >= VALUE_BYTES => {
                counted.fetch_add(1, Ordering::SeqCst);
                Act::Silence
            }
            _ => act,
        }
    };
    let parameters = Parameters { request_deadline_ms: 60_000, ..Parameters::default() };
    let slave = TestSlave::start_with(Cluster::start(1, 1, script).await, parameters).await;
    let large = "x".repeat(VALUE_BYTES);
    for n in 0..4 {
        slave.check(&format!("set large{n} 0 0 {VALUE_BYTES}\r\n{large}\r\n"), "STORED\r\n").await;
    }
    let mut filling = redis::Answers::new(TcpStream::connect(&slave.redis).await.unwrap());
    for n in 0..16 {
        let part = "x".repeat(PART_BYTES);
        for args in [["hset", "hash", &n.to_string(), &part].as_slice(), &["rpush", "list", &part]] {
            filling.stream.write_all(&redis::encode(args)).await.unwrap();
            assert!(matches!(filling.next().await, redis::RespReply::Line(_)));
        }
    }
    let line = |line: &str| {
        if is_redis {
            redis::encode(&line.split(' ').collect::<Vec<_>>())
        } else {
            format!("{line}\r\n").into_bytes()
        }
    };
    let sent: Vec<u8> = sent.lines().flat_map(line).collect();
    let mut greedy = Vec::new();
    let place = if is_redis { &slave.redis } else { &slave.listen };
    for _ in 0..CONNECTIONS {
        let mut stream = TcpStream::connect(place).await.unwrap();
        stream.write_all(&sent.repeat(32)).await.unwrap();
        greedy.push(stream);
    }
    tokio::time::timeout(LIMIT, async {
        while requests.load(Ordering::SeqCst) < AT_ONCE_MAX - 1 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    })
    .await
    .expect("as many as may are asked for");
    for round in 0..100 {
        let set = format!("set own 0 0 3\r\n{round:03}\r\nget own\r\n");
        slave.check(&set, &format!("STORED\r\nVALUE own 0 3\r\n{round:03}\r\nEND\r\n")).await;
    }
    let requests = requests.load(Ordering::SeqCst);
    assert!(requests <= AT_ONCE_MAX * ATTEMPTS_MAX, "{requests} large values were asked for");
}

/// All replies from a server arrive on one connection. Clients that request large values take turns, and
/// other clients do not wait behind them.
#[tokio::test]
async fn reads_of_large_values_queue_while_other_clients_are_served() {
    check_large_reads_queue("get large0", false).await;
}

#[tokio::test]
async fn get_and_touch_of_large_values_queues_while_other_clients_are_served() {
    check_large_reads_queue("gat 0 large0 large1 large2 large3", false).await;
}

#[tokio::test]
async fn reads_of_large_collections_queue_while_other_clients_are_served() {
    check_large_reads_queue("hgetall hash\nlrange list 0 -1", true).await;
}

#[tokio::test]
async fn transactions_and_scans_of_large_collections_queue_while_other_clients_are_served() {
    let sent = "hscan hash 0 count 100\nmulti\nhgetall hash\nexec";
    check_large_reads_queue(sent, true).await;
}

/// The slave returns a popped element even if it has no memory for it, because no client could request that
/// element again.
#[tokio::test]
async fn a_popped_element_is_returned_even_without_free_memory() {
    const COUNT: usize = 12;
    let store = Store::default();
    let script = move |_: NodeId, request: &Request, tablet: TabletId| store.carry_out(request, tablet);
    let parameters = Parameters { slave_memory_bytes: 1 << 20, ..Parameters::default() };
    let slave = TestSlave::start_with(Cluster::start(1, 1, script).await, parameters).await;
    let mut answers = redis::Answers::new(TcpStream::connect(&slave.redis).await.unwrap());
    let part = "x".repeat(80 * 1024);
    for _ in 0..COUNT {
        answers.stream.write_all(&redis::encode(&["rpush", "list", &part])).await.unwrap();
        assert!(matches!(answers.next().await, redis::RespReply::Line(_)));
    }
    answers.stream.write_all(&redis::encode(&["lpop", "list", &COUNT.to_string()])).await.unwrap();
    let all = vec![redis::RespReply::Text(part.into_bytes()); COUNT];
    assert!(answers.next().await == redis::RespReply::All('*', all));
    answers.stream.write_all(&redis::encode(&["llen", "list"])).await.unwrap();
    assert_eq!(answers.next().await, redis::RespReply::Line(":0".into()));
}

/// A slave whose memory holds only a few of the collections returns all of them, in order.
#[tokio::test]
async fn collections_that_do_not_fit_together_are_answered_one_by_one_and_in_order() {
    // An atomic `MGET` needs memory for its whole reply. With a cache, it reads key by key.
    check_large_replies(None, 3).await;
    check_large_replies(Some(dkc_cluster::config::PairCache { bytes: 1 << 16, ttl_ms: 1 }), 12).await;
}

async fn check_large_replies(cache: Option<dkc_cluster::config::PairCache>, text_count: usize) {
    const PART_BYTES: usize = 64 * 1024;
    const PARTS: usize = 8;
    let store = Store::default().with_tablets(4);
    let script = move |_: NodeId, request: &Request, tablet: TabletId| store.carry_out(request, tablet);
    let parameters = Parameters { slave_memory_bytes: 2 << 20, ..Parameters::default() };
    let slave = TestSlave::start_pairs(Cluster::start(1, 4, script).await, parameters, |pairs| {
        pairs[2].cache = cache
    })
    .await;
    let mut answers = redis::Answers::new(TcpStream::connect(&slave.redis).await.unwrap());
    let part = |n: usize, i: usize| format!("{n}-{i}-").repeat(PART_BYTES / 3)[..PART_BYTES].to_owned();
    let mut ask = Vec::new();
    for n in 0..12 {
        let (list, text) = (format!("{{t{n}}}list"), format!("{{t{n}}}text"));
        for i in 0..PARTS {
            answers.stream.write_all(&redis::encode(&["rpush", &list, &part(n, i)])).await.unwrap();
            answers.next().await;
        }
        answers.stream.write_all(&redis::encode(&["set", &text, &part(n, 0).repeat(PARTS)])).await.unwrap();
        answers.next().await;
        for args in [
            ["lrange", list.as_str(), "0", "-1"].as_slice(),
            &["set", "small", "1"],
            &["multi"],
            &["lrange", &list, "0", "-1"],
            &["exec"],
        ] {
            ask.extend_from_slice(&redis::encode(args));
        }
    }
    let texts: Vec<String> = (0..text_count).map(|n| format!("{{t{n}}}text")).collect();
    let all: Vec<&str> = std::iter::once("mget").chain(texts.iter().map(String::as_str)).collect();
    ask.extend_from_slice(&redis::encode(&all));
    ask.extend_from_slice(&redis::encode(&["mget", "none", "{t3}list", "small"]));
    let (reader, mut writer) = answers.stream.into_split();
    let sending = tokio::spawn(async move {
        writer.write_all(&ask).await.unwrap();
        writer
    });
    let mut answers = redis::Answers::new(reader);
    let line = |text: &str| redis::RespReply::Line(text.to_owned());
    for n in 0..12 {
        let parts = (0..PARTS).map(|i| redis::RespReply::Text(part(n, i).into_bytes())).collect();
        let list = redis::RespReply::All('*', parts);
        assert!(answers.next().await == list, "list {n}");
        assert_eq!(answers.next().await, line("+OK"));
        assert_eq!(answers.next().await, line("+OK"), "multi");
        assert_eq!(answers.next().await, line("+QUEUED"));
        assert!(answers.next().await == redis::RespReply::All('*', vec![list]), "transaction {n}");
    }
    let texts =
        (0..text_count).map(|n| redis::RespReply::Text(part(n, 0).repeat(PARTS).into_bytes())).collect();
    assert!(answers.next().await == redis::RespReply::All('*', texts));
    let small = redis::RespReply::Text(b"1".to_vec());
    assert_eq!(answers.next().await, redis::RespReply::All('*', vec![line("$-1"), line("$-1"), small]));
    drop(sending.await.unwrap());
}

#[tokio::test]
async fn a_value_that_can_never_fit_gets_memcacheds_error_and_the_connection_stays_open() {
    let store = Store::default();
    let script = move |_: NodeId, request: &Request, tablet: TabletId| store.carry_out(request, tablet);
    let cluster = Cluster::start(1, 1, script).await;
    let large = "x".repeat(1 << 20);
    let set = |flags: &str| format!("set large 0 0 {}{flags}\r\n{large}\r\n", large.len());
    let parameters = Parameters { slave_memory_bytes: 1 << 20, ..Parameters::default() };
    let slave = TestSlave::start_with(cluster, parameters).await;
    slave.check("set large 0 0 1\r\nx\r\n", "STORED\r\n").await;
    slave.check(&set(""), "SERVER_ERROR out of memory storing object\r\n").await;
    slave.check("get large\r\nadd large 0 0 1\r\nx\r\n", "END\r\nSTORED\r\n").await;
    slave.check(&set(" noreply"), "").await;
    let meta = format!("ms large {}\r\n{large}\r\n", large.len());
    slave.check(&meta, "SERVER_ERROR out of memory storing object\r\n").await;
    slave
        .check("get large\r\nset a 0 0 1\r\n1\r\nget a\r\n", "END\r\nSTORED\r\nVALUE a 0 1\r\n1\r\nEND\r\n")
        .await;
    let half = "y".repeat(300_000);
    slave.check(&format!("set b 0 0 300000\r\n{half}\r\n"), "STORED\r\n").await;
    let no_room = "SERVER_ERROR out of memory writing get response\r\n";
    for (meta, get) in
        [("HD\r\n", format!("VALUE b 0 600000\r\n{half}{half}\r\nEND\r\n")), (no_room, no_room.into())]
    {
        slave.check(&format!("append b 0 0 300000\r\n{half}\r\n"), "STORED\r\n").await;
        slave.check("mg b\r\nget a\r\n", &format!("{meta}VALUE a 0 1\r\n1\r\nEND\r\n")).await;
        slave.check("get b\r\nget a\r\n", &format!("{get}VALUE a 0 1\r\n1\r\nEND\r\n")).await;
    }
}

/// An attacker can make a browser or a proxy send a request body.
#[tokio::test]
async fn a_client_of_another_protocol_is_disconnected_and_executes_nothing() {
    let slave = TestSlave::with_store().await;
    slave.check("set a 0 0 1\r\n1\r\n", "STORED\r\n").await;
    for (sent, want) in [
        ("POST / HTTP/1.1\r\nHost: x\r\n\r\nflush_all\r\n", ""),
        // This is the first byte of a TLS handshake.
        ("\u{16}", ""),
        ("mz foo 9\r\nflush_all\r\n", "ERROR\r\n"),
    ] {
        let mut bad_client = slave.connect().await;
        let sent: Vec<u8> = sent.chars().map(|letter| letter as u8).collect();
        bad_client.write_all(&sent).await.unwrap();
        let mut reply = Vec::new();
        // The kernel reports a reset if the slave closes the connection before it has read everything.
        let _ =
            tokio::time::timeout(LIMIT, bad_client.read_to_end(&mut reply)).await.expect("closes at once");
        assert_eq!(String::from_utf8_lossy(&reply), want);
    }
    slave.check("get a\r\n", "VALUE a 0 1\r\n1\r\nEND\r\n").await;
}

#[tokio::test]
async fn flush_all_with_an_absolute_time_is_delayed_until_then() {
    let slave = TestSlave::with_store().await;
    let now_s = dkc_platform::clock::now_ms() / 1000;
    slave.check("set a 0 0 1\r\n1\r\n", "STORED\r\n").await;
    slave.check(&format!("flush_all {}\r\n", now_s + 1000), "OK\r\n").await;
    slave.check("get a\r\n", "VALUE a 0 1\r\n1\r\nEND\r\n").await;
    slave.check(&format!("flush_all {}\r\n", now_s - 1000), "OK\r\n").await;
    slave.check("get a\r\n", "END\r\n").await;
}

#[tokio::test]
async fn a_get_of_a_hundred_thousand_keys_is_answered() {
    let slave = TestSlave::with_store().await;
    slave.check("set key99999 0 0 1\r\n1\r\n", "STORED\r\n").await;
    let keys: String = (0..100_000).map(|n| format!(" key{n}")).collect();
    slave.check(&format!("get{keys}\r\n"), "VALUE key99999 0 1\r\n1\r\nEND\r\n").await;
    let keys: String = (99_000..100_000).map(|n| format!(" key{n}")).collect();
    slave.check(&format!("gat 0{keys}\r\n"), "VALUE key99999 0 1\r\n1\r\nEND\r\n").await;
}

/// Clients such as libmemcached parse the version as three numbers that are separated by dots.
#[test]
fn the_version_begins_with_the_emulated_memcached_version() {
    let numbers: Vec<&str> = memcache::VERSION.splitn(3, '.').collect();
    assert_eq!((numbers[0], numbers[1]), ("1", "6"));
    assert!(numbers[2].starts_with("18-"), "{}", memcache::VERSION);
}

#[tokio::test]
async fn a_unix_socket_is_a_namespace_of_its_own() {
    let slave = TestSlave::with_store().await;
    slave.check("set a 0 0 1\r\n1\r\n", "STORED\r\n").await;
    let mut stream = UnixStream::connect(&slave.socket).await.unwrap();
    exchange(&mut stream, b"get a\r\nset a 0 0 1\r\n2\r\n", "END\r\nSTORED\r\n").await;
    slave.check("get a\r\n", "VALUE a 0 1\r\n1\r\nEND\r\n").await;
    slave.stop().await;
}

#[tokio::test]
async fn a_connection_past_the_limit_is_refused_with_memcacheds_error() {
    let slave = TestSlave::with_store().await;
    let mut all = Vec::new();
    for _ in 0..8 {
        let mut stream = slave.connect().await;
        exchange(&mut stream, b"", "").await;
        all.push(stream);
    }
    let mut reply = String::new();
    slave.connect().await.read_to_string(&mut reply).await.unwrap();
    assert_eq!(reply, "ERROR Too many open connections\r\n");
}

/// Asks for the version as another user of this host, and returns the answer.
async fn as_nobody(listen: &str) -> String {
    const NOBODY: u32 = 65_534;
    let (host, port) = listen.rsplit_once(':').unwrap();
    let script = format!("exec 3<>/dev/tcp/{host}/{port}; printf 'version\\r\\n' >&3; head -n 1 <&3");
    let mut command = tokio::process::Command::new("bash");
    let output = command.args(["-c", &script]).current_dir("/").uid(NOBODY).gid(NOBODY).output();
    let output = tokio::time::timeout(LIMIT, output).await.expect("answers in time").expect("bash runs");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[tokio::test]
#[ignore = "needs root"]
async fn one_user_with_all_connections_does_not_lock_out_another() {
    let slave = TestSlave::with_store().await;
    let mut all = Vec::new();
    for _ in 0..8 {
        let mut stream = slave.connect().await;
        exchange(&mut stream, b"", "").await;
        all.push(stream);
    }
    for _ in 0..2 {
        let mut reply = String::new();
        slave.connect().await.read_to_string(&mut reply).await.unwrap();
        assert_eq!(reply, "ERROR Too many open connections\r\n");
        assert_eq!(as_nobody(&slave.listen).await, format!("VERSION {}\r\n", memcache::VERSION));
    }
}

#[tokio::test]
async fn different_failures_get_different_errors() {
    let silent = TestSlave::start(Cluster::start(1, 1, |_, _, _| Act::Silence).await, 600).await;
    silent
        .check(
            "set a 0 0 1\r\nx\r\n",
            "SERVER_ERROR outcome unknown: the write may or may not have been carried out\r\n",
        )
        .await;
    let busy = TestSlave::start(Cluster::start(1, 1, |_, _, _| Act::Answer(Answer::Busy)).await, 600).await;
    for command in ["set a 0 0 1\r\nx\r\n", "get a\r\n"] {
        let mut stream = busy.connect().await;
        stream.write_all(command.as_bytes()).await.unwrap();
        let mut reply = vec![0; 200];
        let count = stream.read(&mut reply).await.unwrap();
        let reply = String::from_utf8_lossy(&reply[..count]);
        assert!(
            reply.starts_with("SERVER_ERROR no server executed it within") && reply.ends_with("is busy\r\n"),
            "{reply}"
        );
    }
}

/// Sends a command, and returns the reply up to and including `END`.
async fn read_until_end(stream: &mut TcpStream, sent: &str) -> String {
    stream.write_all(sent.as_bytes()).await.unwrap();
    let mut reply = String::new();
    let reading = async {
        while !reply.ends_with("END\r\n") {
            reply.push(stream.read_u8().await.unwrap() as char);
        }
    };
    tokio::time::timeout(LIMIT, reading).await.unwrap_or_else(|_| panic!("no end after {sent:?}"));
    reply
}

#[tokio::test]
async fn statistics_have_the_names_that_clients_expect() {
    let slave = TestSlave::with_store().await;
    slave
        .check(
            "set a 0 0 1\r\nx\r\nadd a 0 0 1\r\ny\r\nget a\r\nget b\r\nmg a\r\n",
            "STORED\r\nNOT_STORED\r\nVALUE a 0 1\r\nx\r\nEND\r\nEND\r\nHD\r\n",
        )
        .await;
    let mut stream = slave.connect().await;
    let reply = read_until_end(&mut stream, "stats\r\n").await;
    let lines: HashMap<&str, &str> =
        reply.lines().filter_map(|line| line.strip_prefix("STAT ")?.split_once(' ')).collect();
    let pid = std::process::id().to_string();
    for (name, want) in [
        ("pid", pid.as_str()),
        ("version", memcache::VERSION),
        ("threads", "1"),
        ("curr_connections", "1"),
        ("accepting_conns", "1"),
        ("cmd_get", "3"),
        ("cmd_set", "2"),
        ("cmd_meta", "1"),
        ("get_hits", "2"),
        ("get_misses", "1"),
        ("total_items", "1"),
        ("curr_items", "1"),
        ("evictions", "0"),
        ("limit_maxbytes", "0"),
    ] {
        assert_eq!(lines.get(name), Some(&want), "{name} in {reply}");
    }
    for name in ["rusage_user", "rusage_system"] {
        let microseconds = lines[name].split_once('.').map(|(_, microseconds)| microseconds.len());
        assert_eq!(microseconds, Some(6), "{name} in {reply}");
    }
    let items = read_until_end(&mut stream, "stats items\r\n").await;
    assert!(items.starts_with("STAT items:1:number 1\r\nSTAT items:1:mem_requested 2\r\n"), "{items}");
    let settings = read_until_end(&mut stream, "stats settings\r\n").await;
    assert!(settings.contains("STAT lru_crawler no\r\n"), "{settings}");
}

#[tokio::test]
async fn key_prefixes_are_counted_while_stats_detail_is_on() {
    let slave = TestSlave::with_store().await;
    slave.check("set user:1 0 0 1\r\nx\r\nstats detail on\r\n", "STORED\r\nOK\r\n").await;
    let used = "get user:1 user:2\r\nms user:3 1\r\nx\r\ndelete user:3\r\nget plain\r\nmg user:4\r\n";
    slave.check(used, "VALUE user:1 0 1\r\nx\r\nEND\r\nHD\r\nDELETED\r\nEND\r\nEN\r\n").await;
    slave.check("stats detail off\r\nget user:1\r\n", "OK\r\nVALUE user:1 0 1\r\nx\r\nEND\r\n").await;
    slave.check("stats detail dump\r\n", "PREFIX user get 3 hit 1 set 1 del 1\r\nEND\r\n").await;
    slave.check("stats reset\r\nstats detail dump\r\n", "RESET\r\nEND\r\n").await;
}

/// The keys span several tablets, and there are more of them than one step can list.
#[tokio::test]
async fn all_keys_are_listed_and_the_pipeline_continues_afterwards() {
    const KEYS: usize = 2000;
    let slave = TestSlave::with_store().await;
    let sets: String = (0..KEYS).map(|n| format!("set k:{n:04} 0 0 2 noreply\r\nxy\r\n")).collect();
    slave.check(&sets, "").await;
    let mut redis = redis::Answers::new(TcpStream::connect(&slave.redis).await.unwrap());
    redis.stream.write_all(&redis::encode(&["rpush", "list", "x"])).await.unwrap();
    assert_eq!(redis.next().await, redis::RespReply::Line(":1".into()));
    let mut stream = slave.connect().await;
    let keys_of = |reply: &str, head: &str, tail: &str| {
        let key = |line: &str| {
            let (key, about) = line.strip_prefix(head)?.split_once(' ')?;
            assert!(about.contains(tail), "{line}");
            Some(key.to_owned())
        };
        let mut keys: Vec<String> = reply.lines().filter_map(key).collect();
        keys.sort();
        keys
    };
    let all = |colon: &str| -> Vec<String> { (0..KEYS).map(|n| format!("k{colon}{n:04}")).collect() };
    for classes in ["all", "hash", "1,2"] {
        let reply = read_until_end(&mut stream, &format!("lru_crawler metadump {classes}\r\n")).await;
        assert_eq!(keys_of(&reply, "key=", "size=8"), all("%3A"));
    }
    let reply = read_until_end(&mut stream, "stats cachedump 1 0\r\n").await;
    assert_eq!(keys_of(&reply, "ITEM ", "[2 b; 0 s]"), all(":"));
    let reply = read_until_end(&mut stream, "stats cachedump 1 300\r\n").await;
    assert_eq!(keys_of(&reply, "ITEM ", "[2 b; 0 s]").len(), 300);
    assert_eq!(read_until_end(&mut stream, "lru_crawler metadump 2\r\n").await, "END\r\n");
    let reply = read_until_end(&mut stream, "lru_crawler metadump all\r\nget k:0001\r\n").await;
    assert_eq!(reply.lines().count(), KEYS + 1);
    exchange(&mut stream, b"", "VALUE k:0001 0 2\r\nxy\r\nEND\r\n").await;
}

#[tokio::test]
async fn status_and_control_words_are_answered_on_the_control_socket() {
    let slave = TestSlave::with_store().await;
    slave.check("set a 0 0 1\r\nx\r\n", "STORED\r\n").await;
    let socket = slave.directory.join(paths::CONTROL_SOCKET);
    let ask = async |line: &'static str| {
        let socket = socket.clone();
        tokio::task::spawn_blocking(move || control::ask(&socket, line, LIMIT).unwrap()).await.unwrap()
    };
    assert_eq!(ask("VERSION").await, format!("dkcd {}\n", env!("CARGO_PKG_VERSION")));
    let status = ask("SELFSTATUS").await;
    assert!(status.starts_with("slave 0 of cluster c0: ring 1, 1 operations"), "{status}");
    assert!(ask("MERGE").await.starts_with("ERROR: a slave does not know MERGE"));
    let reply: ControlReply = serde_json::from_str(&ask(r#"{"do":"status"}"#).await).unwrap();
    let ControlReply::Status(status) = reply else { panic!("{reply:?}") };
    let RoleStatus::Slave(of_slave) = status.role else { panic!("not a slave") };
    assert_eq!((of_slave.operations, of_slave.servers.len(), of_slave.listeners.len()), (1, 3, 3));
    assert!(status.memory_bytes > 0);
}

#[tokio::test]
async fn the_saved_ring_outlives_the_configured_servers() {
    let slave = TestSlave::with_store().await;
    slave.check("set a 0 0 1\r\nx\r\n", "STORED\r\n").await;
    let file = slave.directory.join("data/servers.yaml");
    let until = Instant::now() + LIMIT;
    while !slave.directory.join("data/ring").exists() {
        assert!(Instant::now() < until, "not written down");
        tokio::task::yield_now().await;
    }
    let yaml = std::fs::read_to_string(file).unwrap();
    assert!(yaml.contains(&slave.cluster.servers[2].address.to_string()), "{yaml}");
    assert!(yaml.contains("ring_version: 1"), "{yaml}");
}

#[tokio::test]
async fn stopping_waits_for_requests_in_flight() {
    let gate = Arc::new(tokio::sync::Semaphore::new(0));
    let store = Store::default();
    let opened = gate.clone();
    // The server delays the first request until the slave has been asked to stop.
    let cluster = Cluster::start(1, 1, move |_, request, tablet| match opened.available_permits() {
        0 => Act::Answer(Answer::Busy),
        _ => store.carry_out(request, tablet),
    })
    .await;
    let slave = TestSlave::start(cluster, 10_000).await;
    let mut stream = slave.connect().await;
    stream.write_all(b"set a 0 0 1\r\nx\r\n").await.unwrap();
    let socket = slave.directory.join(paths::CONTROL_SOCKET);
    let has_started = || {
        let socket = socket.clone();
        tokio::task::spawn_blocking(move || {
            control::ask(&socket, "SELFSTATUS", LIMIT).unwrap().contains(" 1 operations")
        })
    };
    while !has_started().await.unwrap() {}
    slave.stop.send_replace(true);
    gate.add_permits(1);
    let mut reply = [0; 8];
    stream.read_exact(&mut reply).await.unwrap();
    assert_eq!(&reply, b"STORED\r\n");
    slave.stop().await;
}
