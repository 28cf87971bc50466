//! Tests a slave in front of an existing memcached or Redis. Keys that the cluster lacks are copied from
//! there once.

mod failover;

use std::sync::atomic::AtomicU64;

use dkc_cluster::config::{Upstream, UpstreamAccess, UpstreamWrites};
use dkc_cluster::control::UpstreamStatus;
use futures::future::join_all;
use tokio::net::TcpListener;

use super::differential::Memcached;
use super::redis::{Answers, Redis, RespReply, encode};
use super::*;

async fn start(protocol: Protocol, address: &str, writes: UpstreamWrites) -> TestSlave {
    let store = Store::at_time_of_day().with_tablets(4);
    let script = move |_: NodeId, request: &Request, tablet: TabletId| store.carry_out(request, tablet);
    start_on(script, protocol, address, writes).await
}

/// Starts a slave in which every pair of this protocol has this upstream.
async fn start_on(
    script: impl Fn(NodeId, &Request, TabletId) -> Act + Send + Sync + 'static,
    protocol: Protocol,
    address: &str,
    writes: UpstreamWrites,
) -> TestSlave {
    let upstream = Upstream { address: address.parse().unwrap(), writes };
    let change = |pairs: &mut Vec<Pair>| {
        let of_protocol = pairs.iter_mut().filter(|pair| pair.protocol == protocol);
        of_protocol.for_each(|pair| pair.upstream = Some(upstream.clone()));
    };
    TestSlave::start_pairs(Cluster::start(3, 4, script).await, Parameters::default(), change).await
}

async fn status(slave: &TestSlave) -> UpstreamStatus {
    let socket = slave.directory.join(paths::CONTROL_SOCKET);
    let ask = move || control::ask(&socket, r#"{"do":"status"}"#, LIMIT).unwrap();
    let reply: ControlReply = serde_json::from_str(&tokio::task::spawn_blocking(ask).await.unwrap()).unwrap();
    let ControlReply::Status(status) = reply else { panic!("{reply:?}") };
    let RoleStatus::Slave(slave) = status.role else { panic!("it is a slave") };
    slave.upstreams.into_iter().next().expect("it has one")
}

/// Sends a line to the real memcached, and checks that the reply is `want`.
async fn old(stream: &mut TcpStream, sent: &str, want: &str) {
    stream.write_all(sent.as_bytes()).await.unwrap();
    let mut got = vec![0; want.len()];
    tokio::time::timeout(LIMIT, stream.read_exact(&mut got)).await.expect("answers in time").unwrap();
    assert_eq!(String::from_utf8_lossy(&got), want, "to {sent:?}");
}

#[tokio::test]
#[ignore = "needs memcached"]
async fn memcached_items_migrate_with_flags_and_ttl_and_do_not_reappear() {
    let memcached = Memcached::start();
    let mut upstream = memcached.connect().await;
    for (key, flags, exptime) in [("a", 7, 0), ("b", 0, 950), ("c", 9, 950), ("d", 0, 0), ("e", 3, 0)] {
        old(&mut upstream, &format!("set {key} {flags} {exptime} 2\r\n10\r\n"), "STORED\r\n").await;
    }
    let slave = start(Protocol::Memcache, &memcached.listen, UpstreamWrites::Cluster).await;
    let check = async |sent: &str, want: &str| slave.check(sent, want).await;
    check("get a none b\r\n", "VALUE a 7 2\r\n10\r\nVALUE b 0 2\r\n10\r\nEND\r\n").await;
    check("incr d 5\r\nappend e 0 0 1\r\n!\r\nget e\r\n", "15\r\nSTORED\r\nVALUE e 3 3\r\n10!\r\nEND\r\n")
        .await;
    check("add c 0 0 1\r\nx\r\nmg c v f\r\n", "NOT_STORED\r\nVA 2 f9\r\n10\r\n").await;
    for (key, want) in [("a", "-1"), ("b", "9"), ("c", "9")] {
        let mut stream = slave.connect().await;
        old(&mut stream, &format!("mg {key} t\r\n"), &format!("HD t{want}")).await;
    }
    // The upstream still has the keys, with their original values.
    check("delete a\r\nget a\r\n", "DELETED\r\nEND\r\n").await;
    check("set b 0 -1 1\r\nx\r\nget b\r\n", "STORED\r\nEND\r\n").await;
    old(&mut upstream, "get a d\r\n", "VALUE a 7 2\r\n10\r\nVALUE d 0 2\r\n10\r\nEND\r\n").await;
    let refused = format!(
        "SERVER_ERROR all keys would reappear from the upstream {}, which is not written to; \
         set --upstream-writes both, or end the upstream first\r\n",
        memcached.listen
    );
    check("flush_all\r\nget d\r\n", &format!("{refused}VALUE d 0 2\r\n15\r\nEND\r\n")).await;
}

#[tokio::test]
#[ignore = "needs memcached"]
async fn writes_also_reach_the_upstream_if_configured() {
    let memcached = Memcached::start();
    let mut upstream = memcached.connect().await;
    old(&mut upstream, "set n 5 0 2\r\n10\r\nset gone 0 0 1\r\nx\r\n", "STORED\r\nSTORED\r\n").await;
    let slave = start(Protocol::Memcache, &memcached.listen, UpstreamWrites::Both).await;
    slave.check("incr n 1\r\ndelete gone\r\nset new 3 100 1\r\nx\r\n", "11\r\nDELETED\r\nSTORED\r\n").await;
    old(&mut upstream, "get n gone new\r\n", "VALUE n 5 2\r\n11\r\nVALUE new 3 1\r\nx\r\nEND\r\n").await;
    let reply = status(&slave).await;
    assert_eq!((reply.found, reply.stored, reply.written, reply.unwritten, reply.error), (2, 2, 3, 0, None));
    slave.check("flush_all\r\nget n new\r\n", "OK\r\nEND\r\n").await;
    old(&mut upstream, "get n new\r\n", "END\r\n").await;
}

/// Starts a proxy to `store` that delays each reply by `delay_ms`.
async fn slow(store: &str, delay_ms: Arc<AtomicU64>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let store = store.to_owned();
    tokio::spawn(async move {
        while let Ok((client_side, _)) = listener.accept().await {
            let server_side = TcpStream::connect(&store).await.unwrap();
            let ((mut from, mut back), (mut answers, mut to)) =
                (client_side.into_split(), server_side.into_split());
            tokio::spawn(async move { tokio::io::copy(&mut from, &mut to).await });
            let delay_ms = delay_ms.clone();
            tokio::spawn(async move {
                let mut answer = Vec::new();
                while answers.read_buf(&mut answer).await.unwrap_or(0) > 0 {
                    tokio::time::sleep(Duration::from_millis(delay_ms.load(Ordering::Relaxed))).await;
                    if back.write_all(&std::mem::take(&mut answer)).await.is_err() {
                        break;
                    }
                }
            });
        }
    });
    address
}

/// The first delay exceeds the slave's timeout, and the second exceeds the duration of a test.
const DELAYS_MS: [u64; 2] = [300, 3_600_000];

/// While the upstream does not answer in time, its keys are neither treated as missing nor settled.
#[tokio::test]
#[ignore = "needs Redis"]
async fn a_slow_redis_upstream_causes_no_data_loss() {
    const SETS: [&str; 6] = ["SET s old", "SET n 5", "RPUSH l a", "HSET h f v", "SADD set m", "ZADD z 1 m"];
    const REFUSED: [&str; 22] = [
        "GET s",
        "MGET s n",
        "MGET s s",
        "EXPIRE s 100",
        "INCR n",
        "RPUSH l b",
        "APPEND s x",
        "SETNX s x",
        "SET s x KEEPTTL",
        "GETDEL s",
        "DEL s",
        "DEL s n",
        "EXISTS s",
        "TTL s",
        "HSET h f w",
        "HGET h f",
        "SADD set n",
        "ZADD z 2 n",
        "BLPOP l 1",
        "RENAME {l}x l",
        "WATCH s",
        "GETSET s x",
    ];
    for delay in DELAYS_MS {
        let server = Redis::start();
        let mut upstream = Answers::new(server.connect().await);
        for line in SETS {
            assert!(!redis(&mut upstream, line).await.starts_with('-'), "{line}");
        }
        let delay_ms = Arc::new(AtomicU64::new(delay));
        let address = slow(&server.listen, delay_ms.clone()).await;
        let slave = start(Protocol::Redis, &address, UpstreamWrites::Both).await;
        let mut client = Answers::new(TcpStream::connect(&slave.redis).await.unwrap());
        let refused =
            |reply: &str| reply.starts_with(&format!("-ERR only the upstream {address} may have this key"));
        for line in REFUSED {
            let reply = redis(&mut client, line).await;
            assert!(refused(&reply), "{line}: {reply}");
        }
        // The same holds in transactions and pipelines. Commands that need no old value still succeed.
        for (line, want) in [
            // The first transaction follows the refused `WATCH`.
            ("MULTI", "+OK"),
            ("EXEC", &format!("-{}", dkc_kv::WATCH_LOST)),
            ("MULTI", "+OK"),
            ("INCR n", "+QUEUED"),
            ("EXEC", ""),
            ("MULTI", "+OK"),
            ("GET s", "+QUEUED"),
            ("EXEC", ""),
            ("MULTI", "+OK"),
            ("SET new 1", "+QUEUED"),
            ("EXPIRE new 100", "+QUEUED"),
            ("EXEC", "[+OK :1]"),
            ("GET new", "1"),
        ] {
            let reply = redis(&mut client, line).await;
            assert!(reply == want || want.is_empty() && refused(&reply), "{line}: {reply}, not {want}");
        }
        let lines =
            [&["SET", "p", "1"][..], &["INCR", "n"], &["INCR", "p"], &["MSET", "p", "7", "{p}q", "8"]];
        let lines: Vec<u8> = lines.iter().flat_map(|args| encode(args)).collect();
        client.stream.write_all(&lines).await.unwrap();
        assert_eq!(reply_text(client.next().await), "+OK");
        assert!(refused(&reply_text(client.next().await)));
        assert_eq!(
            (reply_text(client.next().await), reply_text(client.next().await)),
            (":2".into(), "+OK".into())
        );
        assert_eq!(
            redis(&mut upstream, "EXISTS s n l h set z").await,
            ":6",
            "they are still at the upstream"
        );
        // The upstream answers without a delay again.
        delay_ms.store(0, Ordering::Relaxed);
        let until = Instant::now() + LIMIT;
        while redis(&mut client, "GET s").await != "old" {
            assert!(Instant::now() < until, "the key does not come back");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        for (line, want) in [
            ("EXPIRE s 100", ":1"),
            ("INCR n", ":6"),
            ("RPUSH l b", ":2"),
            ("HGETALL h", "[f v]"),
            ("SMEMBERS set", "[m]"),
            ("ZSCORE z m", "1"),
            ("MGET p {p}q", "[7 8]"),
        ] {
            assert_eq!(redis(&mut client, line).await, want, "{line}");
        }
    }
}

#[tokio::test]
#[ignore = "needs memcached"]
async fn a_slow_memcached_upstream_causes_no_data_loss() {
    const REFUSED: [&str; 14] = [
        "incr n 1",
        "decr n 1",
        "append n 0 0 1\r\nx",
        "prepend n 0 0 1\r\nx",
        "add n 0 0 1\r\nx",
        "replace n 0 0 1\r\nx",
        "cas n 0 0 1 1\r\nx",
        "touch n 100",
        "gat 100 n",
        "delete n",
        "mg n N30 v",
        "ma n",
        "md n",
        "ms n 1 ME\r\nx",
    ];
    for delay in DELAYS_MS {
        let memcached = Memcached::start();
        let mut upstream = memcached.connect().await;
        old(&mut upstream, "set n 7 0 1\r\n5\r\n", "STORED\r\n").await;
        let delay_ms = Arc::new(AtomicU64::new(delay));
        let address = slow(&memcached.listen, delay_ms.clone()).await;
        let slave = start(Protocol::Memcache, &address, UpstreamWrites::Both).await;
        let mut client = slave.connect().await;
        for line in REFUSED {
            let reply = super::differential::answers(
                &mut client,
                &format!("{line}\r\nset new 0 0 1\r\n1\r\nget n\r\nmn\r\n"),
            )
            .await;
            let refused = format!("SERVER_ERROR only the upstream {address} may have this key");
            assert!(
                reply.starts_with(&refused) && reply.ends_with("\r\nSTORED\r\nEND\r\nMN\r\n"),
                "{line}: {reply}"
            );
        }
        old(&mut upstream, "get n\r\n", "VALUE n 7 1\r\n5\r\nEND\r\n").await;
        delay_ms.store(0, Ordering::Relaxed);
        let until = Instant::now() + LIMIT;
        while super::differential::line(&mut client, "incr n 1\r\n").await != "6\r\n" {
            assert!(Instant::now() < until, "the key does not come back");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        slave.check("get n\r\n", "VALUE n 7 1\r\n6\r\nEND\r\n").await;
    }
}

/// Uses a stream and a string that are larger than the cluster allows.
#[tokio::test]
#[ignore = "needs Redis"]
async fn keys_that_cannot_be_migrated_stay_in_the_upstream() {
    let server = Redis::start();
    let mut upstream = Answers::new(server.connect().await);
    let large = "x".repeat(VALUE_MAX_BYTES_DEFAULT + 1);
    redis(&mut upstream, &format!("XADD stream * f {large} g {large}")).await;
    redis(&mut upstream, &format!("SET large {large}")).await;
    let slave = start(Protocol::Redis, &server.listen, UpstreamWrites::Both).await;
    let mut client = Answers::new(TcpStream::connect(&slave.redis).await.unwrap());
    for line in ["EXPIRE stream 100", "GET large", "APPEND large x", "DEL stream", "DEL large"] {
        let reply = redis(&mut client, line).await;
        let refused = format!("-ERR the upstream {} has this key, and it cannot be copied: ", server.listen);
        assert!(reply.starts_with(&refused), "{line}: {reply}");
    }
    assert_eq!(redis(&mut upstream, "EXISTS stream large").await, ":2");
    for (line, want) in [("SET large new", "+OK"), ("APPEND large er", ":5")] {
        assert_eq!(redis(&mut client, line).await, want, "{line}");
    }
    assert_eq!(redis(&mut upstream, "GET large").await, "newer");
}

#[tokio::test]
#[ignore = "needs Redis 8 and Valkey 9 from tests/install"]
async fn a_hash_migrates_with_the_expiry_times_of_its_fields() {
    for program in super::redis_newer::SERVERS {
        let server = Redis::start_program(program, &[]);
        let mut upstream = Answers::new(server.connect().await);
        for line in ["HSET h a 1 b 2", "HPEXPIREAT h 4000000000000 FIELDS 1 a", "EXPIRE h 1000"] {
            redis(&mut upstream, line).await;
        }
        let slave = start(Protocol::Redis, &server.listen, UpstreamWrites::Cluster).await;
        let mut client = Answers::new(TcpStream::connect(&slave.redis).await.unwrap());
        for line in ["HPEXPIRETIME h FIELDS 2 a b", "HMGET h a b", "PERSIST h"] {
            assert_eq!(redis(&mut client, line).await, redis(&mut upstream, line).await, "{program}: {line}");
        }
    }
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn a_database_that_the_upstream_lacks_is_empty_and_stays_separate() {
    let server = Redis::start_with(&["--databases", "1"]);
    let mut upstream = Answers::new(server.connect().await);
    redis(&mut upstream, "SET k 5").await;
    let slave = start(Protocol::Redis, &server.listen, UpstreamWrites::Both).await;
    let mut client = Answers::new(TcpStream::connect(&slave.redis).await.unwrap());
    assert_eq!(redis(&mut client, "SELECT 1").await, "+OK");
    for _ in 0..5 {
        assert_eq!(redis(&mut client, "GET k").await, "$-1");
    }
    for (line, want) in [("INCR k", ":1"), ("SET k 7", "+OK"), ("FLUSHDB", "+OK"), ("SELECT 0", "+OK")] {
        assert_eq!(redis(&mut client, line).await, want, "{line}");
    }
    assert_eq!(redis(&mut upstream, "GET k").await, "5");
    assert_eq!(redis(&mut client, "INCR k").await, ":6");
    assert_eq!(redis(&mut upstream, "GET k").await, "6");
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn a_blocking_read_of_new_entries_skips_the_entries_of_the_upstream() {
    let server = Redis::start();
    let mut upstream = Answers::new(server.connect().await);
    assert_eq!(redis(&mut upstream, "XADD s 1-1 f old").await, "1-1");
    let slave = start(Protocol::Redis, &server.listen, UpstreamWrites::Cluster).await;
    let mut client = Answers::new(TcpStream::connect(&slave.redis).await.unwrap());
    assert_eq!(redis(&mut client, "XREAD BLOCK 1 STREAMS s $").await, "*-1");
    assert_eq!(redis(&mut client, "XREAD BLOCK 1 STREAMS s 0").await, "[[s [[1-1 [f old]]]]]");
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn a_failed_check_of_the_database_is_reported_with_its_own_reason() {
    let server = Redis::start();
    let mut upstream = Answers::new(server.connect().await);
    // The slave sends `PING` when it checks a database, but not when it looks up a key.
    for line in ["SELECT 1", "SET n 5", "ACL SETUSER default -ping"] {
        assert_eq!(redis(&mut upstream, line).await, "+OK", "{line}");
    }
    let access = UpstreamAccess { database: Some(1), ..UpstreamAccess::default() };
    let (_slave, mut client) = failover::slave_of(server.listen.parse().unwrap(), access).await;
    let reply = redis(&mut client, "INCR n").await;
    assert!(reply.contains("cannot be asked: NOPERM"), "{reply}");
    assert_eq!(redis(&mut upstream, "ACL SETUSER default +ping").await, "+OK");
    assert_eq!(redis(&mut client, "INCR n").await, ":6");
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn a_command_with_many_keys_stores_fetched_values_before_it_fetches_more() {
    const KEYS: u64 = 150;
    const AT_ONCE_MAX: u64 = 128;
    let server = Redis::start();
    let mut upstream = Answers::new(server.connect().await);
    let keys: Vec<String> = (0..KEYS).map(|n| format!("{{t}}k{n}")).collect();
    assert_eq!(redis(&mut upstream, &format!("MSET {} v", keys.join(" v "))).await, "+OK");
    let store = Store::at_time_of_day();
    let (attempted, mut has_attempted) = watch::channel(false);
    let (allow, is_allowed) = watch::channel(false);
    // The servers delay storing the fetched values until the test has counted the lookups.
    let script = move |_: NodeId, request: &Request, tablet: TabletId| {
        if matches!(request.command, Command::Write(Write::Operations(_))) && !*is_allowed.borrow() {
            attempted.send_replace(true);
            return Act::Answer(Answer::Busy);
        }
        store.carry_out(request, tablet)
    };
    let slave = start_on(script, Protocol::Redis, &server.listen, UpstreamWrites::Cluster).await;
    let mut client = Answers::new(TcpStream::connect(&slave.redis).await.unwrap());
    let counting = async {
        tokio::time::timeout(LIMIT, has_attempted.changed()).await.expect("stores in time").unwrap();
        let asked = status(&slave).await.asked;
        allow.send_replace(true);
        asked
    };
    let sent = format!("EXISTS {}", keys.join(" "));
    let (reply, asked) = tokio::join!(redis(&mut client, &sent), counting);
    assert_eq!(reply, format!(":{KEYS}"));
    assert!(asked <= AT_ONCE_MAX, "{asked} values were held at once");
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn a_write_that_is_refused_leaves_the_old_value() {
    let server = Redis::start();
    let mut upstream = Answers::new(server.connect().await);
    redis(&mut upstream, "SET k old").await;
    let store = Store::at_time_of_day();
    let script = move |_: NodeId, request: &Request, tablet: TabletId| match &request.command {
        Command::Write(Write::Store { value, .. }) if value == "refused" => {
            Act::Answer(Answer::Refused("not now".into()))
        }
        _ => store.carry_out(request, tablet),
    };
    let slave = start_on(script, Protocol::Redis, &server.listen, UpstreamWrites::Both).await;
    let mut client = Answers::new(TcpStream::connect(&slave.redis).await.unwrap());
    for (line, want) in
        [("SET k refused", "-ERR not now"), ("GET k", "old"), ("SET k new", "+OK"), ("DEL k", ":1")]
    {
        assert_eq!(redis(&mut client, line).await, want, "{line}");
    }
    assert_eq!(redis(&mut client, "GET k").await, "$-1");
    assert_eq!(redis(&mut upstream, "EXISTS k").await, ":0");
}

#[tokio::test]
#[ignore = "needs memcached"]
async fn an_item_with_flags_that_many_clients_fetch_at_once_is_migrated_once() {
    let memcached = Memcached::start();
    let mut upstream = memcached.connect().await;
    let slave = start(Protocol::Memcache, &memcached.listen, UpstreamWrites::Cluster).await;
    let mut all = Vec::new();
    for _ in 0..12 {
        all.push(slave.connect().await);
    }
    for n in 0..20 {
        old(&mut upstream, &format!("set n{n} 7 0 2\r\n10\r\n"), "STORED\r\n").await;
        let sent = format!("incr n{n} 1\r\n");
        join_all(all.iter_mut().map(|stream| super::differential::line(stream, &sent))).await;
        slave.check(&format!("get n{n}\r\n"), &format!("VALUE n{n} 7 2\r\n22\r\nEND\r\n")).await;
    }
}

#[tokio::test]
async fn without_the_upstream_reads_miss_and_commands_that_need_the_value_are_refused() {
    let address = free_address().to_string();
    let slave = start(Protocol::Memcache, &address, UpstreamWrites::Both).await;
    for _ in 0..20 {
        slave.check("get k\r\n", "END\r\n").await;
        let reply = super::differential::line(&mut slave.connect().await, "incr k 1\r\n").await;
        assert!(reply.contains("only the upstream") && reply.contains("cannot connect"), "{reply}");
    }
    slave
        .check(
            "set k 0 0 1\r\n1\r\nget k\r\ndelete k\r\n",
            "STORED\r\nVALUE k 0 1\r\n1\r\nEND\r\nDELETED\r\n",
        )
        .await;
    let reply = status(&slave).await;
    assert!(reply.failed > 0 && reply.unwritten > 0 && reply.written == 0, "{reply:?}");
    assert!(reply.error.as_ref().is_some_and(|why| why.starts_with("cannot connect")), "{reply:?}");
}

/// The upstream answers the lookup of a key only after another client has deleted the key through the same
/// slave.
#[tokio::test]
async fn a_key_deleted_during_its_migration_stays_deleted() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let slave =
        start(Protocol::Memcache, &listener.local_addr().unwrap().to_string(), UpstreamWrites::Cluster).await;
    let mut reader = slave.connect().await;
    reader.write_all(b"get k\r\n").await.unwrap();
    let (mut asked, _) = listener.accept().await.unwrap();
    let mut question = [0; 12];
    asked.read_exact(&mut question).await.unwrap();
    assert_eq!(&question, b"mg k v f t\r\n");
    let deleting = async {
        // The delete also looks up the key, and the upstream reports it as missing.
        let (mut other, _) = listener.accept().await.unwrap();
        other.read_exact(&mut [0; 12]).await.unwrap();
        other.write_all(b"EN\r\n").await.unwrap();
    };
    tokio::join!(slave.check("delete k\r\n", "NOT_FOUND\r\n"), deleting);
    asked.write_all(b"VA 3 f0 t-1\r\nold\r\n").await.unwrap();
    old(&mut reader, "", "END\r\n").await;
    slave.check("get k\r\n", "END\r\n").await;
    assert_eq!(status(&slave).await.stored, 0);
}

async fn redis(answers: &mut Answers, sent: &str) -> String {
    let args: Vec<&str> = sent.split(' ').collect();
    answers.stream.write_all(&encode(&args)).await.unwrap();
    reply_text(answers.next().await)
}

fn reply_text(reply: RespReply) -> String {
    match reply {
        RespReply::Line(line) => line,
        RespReply::Text(text) => String::from_utf8_lossy(&text).into_owned(),
        RespReply::All(_, all) => {
            format!("[{}]", all.into_iter().map(reply_text).collect::<Vec<_>>().join(" "))
        }
    }
}

/// The first command makes sure that the slave is connected to the leader, and so plans runs.
async fn pipeline(slave: &TestSlave, commands: &str) -> String {
    let mut client = Answers::new(TcpStream::connect(&slave.redis).await.unwrap());
    redis(&mut client, "SET {t}warm 1").await;
    client.stream.write_all(format!("{commands};").replace(';', "\r\n").as_bytes()).await.unwrap();
    let mut output = Vec::new();
    for _ in commands.split(';') {
        let reply = reply_text(client.next().await);
        output.push(if reply.starts_with('-') { "error".to_owned() } else { reply });
    }
    output.join(" ")
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn a_pipeline_of_dependent_commands_finds_the_keys_of_the_upstream() {
    for (writes, left) in
        [(UpstreamWrites::Cluster, "[1 2 3 4 5 6]"), (UpstreamWrites::Both, "[2 x $-1 5 $-1 5]")]
    {
        let server = Redis::start();
        let mut upstream = Answers::new(server.connect().await);
        redis(&mut upstream, "MSET {t}a 1 {t}b 2 {t}c 3 {t}d 4 {t}e 5 {t}f 6 {t}g 7").await;
        let slave = start(Protocol::Redis, &server.listen, writes).await;
        let sent = "INCR {t}a;GET {t}b;SETEX {t}b 100 x;GET {t}b;SET {t}c y;DEL {t}c;GET {t}c;\
                    WATCH {t}d;MULTI;INCR {t}d;EXEC;RENAME {t}e {t}f;GET {t}e;GET {t}f;GET {t}g";
        let want = ":2 2 +OK x +OK :1 $-1 +OK +OK +QUEUED [:5] +OK $-1 5 7";
        assert_eq!(pipeline(&slave, sent).await, want);
        assert_eq!(redis(&mut upstream, "MGET {t}a {t}b {t}c {t}d {t}e {t}f").await, left);
    }
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn a_pipelined_set_reaches_the_upstream_before_the_push_that_follows_it() {
    let server = Redis::start();
    let slave = start(Protocol::Redis, &server.listen, UpstreamWrites::Both).await;
    let mut monitor = Answers::new(server.connect().await);
    redis(&mut monitor, "MONITOR").await;
    let jobs: Vec<String> = (10..22).map(|n| format!("SET {{t}}job{n} x;LPUSH {{t}}queue{n} 1")).collect();
    assert_eq!(pipeline(&slave, &jobs.join(";")).await, ["+OK :1"; 12].join(" "));
    redis(&mut Answers::new(server.connect().await), "ECHO finished").await;
    let mut seen = String::new();
    while !seen.contains("finished") {
        seen += &reply_text(monitor.next().await);
    }
    for n in 10..22 {
        // The last command on a key is its write.
        let written_at = |name| seen.rfind(&format!("{name}{n}")).expect("the key was written");
        assert!(written_at("job") < written_at("queue"), "{seen}");
    }
}

#[tokio::test]
async fn without_the_upstream_a_pipeline_may_use_the_keys_that_it_has_overwritten() {
    let slave = start(Protocol::Redis, &free_address().to_string(), UpstreamWrites::Cluster).await;
    let sent = "SET {t}a 1;INCR {t}a;INCR {t}b;SETEX {t}b 100 5;INCR {t}b;MULTI;INCR {t}c;EXEC;GET {t}a";
    assert_eq!(pipeline(&slave, sent).await, "+OK :2 error +OK :6 +OK +QUEUED error 2");
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn every_redis_type_migrates_and_commands_find_it() {
    let server = Redis::start();
    let mut upstream = Answers::new(server.connect().await);
    for line in [
        "SET s text PX 500000",
        "SET n 41",
        "RPUSH l 1 2 3",
        "HSET h f v",
        "SADD set m",
        "ZADD z 1.5 m",
        "RPUSH q one",
        "SET {t}a 1",
        "SET {t}b 2",
    ] {
        assert!(!redis(&mut upstream, line).await.starts_with('-'), "{line}");
    }
    let slave = start(Protocol::Redis, &server.listen, UpstreamWrites::Both).await;
    let mut client = Answers::new(TcpStream::connect(&slave.redis).await.unwrap());
    for (line, want) in [
        ("GET s", "text"),
        ("INCR n", ":42"),
        ("MGET n none {t}a", "[42 $-1 1]"),
        ("LRANGE l 0 -1", "[1 2 3]"),
        ("LPOP l", "1"),
        ("HGET h f", "v"),
        ("SMEMBERS set", "[m]"),
        ("ZSCORE z m", "1.5"),
        ("BLPOP q 1", "[q one]"),
        ("EXISTS q", ":0"),
        ("WATCH {t}a", "+OK"),
        ("MULTI", "+OK"),
        ("INCR {t}b", "+QUEUED"),
        ("EXEC", "[:3]"),
        ("DEL s", ":1"),
        ("GET s", "$-1"),
        ("KEYS {t}*", "[{t}b {t}a]"),
    ] {
        let got = redis(&mut client, line).await;
        let is_same = got == want || line.starts_with("KEYS") && got == "[{t}a {t}b]";
        assert!(is_same, "{line}: {got}, not {want}");
    }
    for (line, want) in [
        ("GET n", "42"),
        ("LRANGE l 0 -1", "[2 3]"),
        ("EXISTS q s", ":0"),
        ("GET {t}b", "3"),
        ("HGET h f", "v"),
    ] {
        assert_eq!(redis(&mut upstream, line).await, want, "{line} at the upstream");
    }
    assert_eq!(status(&slave).await.unwritten, 0);
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn transactions_migrate_keys_of_all_slots_and_lose_none_if_they_abort() {
    let server = Redis::start();
    let mut upstream = Answers::new(server.connect().await);
    assert_eq!(redis(&mut upstream, "MSET a 1 b 2 c 3 d 4 {a}e 5").await, "+OK");
    let slave = start(Protocol::Redis, &server.listen, UpstreamWrites::Both).await;
    let mut client = super::budget::Client::of(&slave).await;
    assert_eq!(client.ask("multi; incr a; incr b; del c none; exec").await, "[:2 :3 :1]");
    for key in ["d", "{a}e"] {
        assert_eq!(client.ask(&format!("watch a; incr a; multi; set {key} 0; exec")).await, "*-1");
    }
    assert_eq!(client.ask("mget a b c d {a}e").await, "[4 3 $-1 4 5]");
    assert_eq!(redis(&mut upstream, "MGET a b c d {a}e").await, "[4 3 $-1 4 5]");
}
