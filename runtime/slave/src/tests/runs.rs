//! Pipelines whose commands share a run: lost replies, `WATCH`, messages, and stale or large records.

use dkc_base::mutant::Mutant;
use dkc_cluster::config::PairCache;

use super::differential::{Memcached, answers};
use super::*;

/// A slave that is connected to its leader, and so plans runs.
async fn start(script: impl Fn(NodeId, &Request, TabletId) -> Act + Send + Sync + 'static) -> TestSlave {
    let slave = TestSlave::start(Cluster::start(1, 1, script).await, 60_000).await;
    slave.check("set warm 0 0 1\r\n1\r\n", "STORED\r\n").await;
    slave
}

async fn start_with_store() -> TestSlave {
    let store = Store::at_time_of_day();
    start(move |_, request, tablet| store.carry_out(request, tablet)).await
}

async fn check(stream: &mut TcpStream, sent: &str, want: &str) {
    stream.write_all(sent.as_bytes()).await.unwrap();
    let mut got = vec![0; want.len()];
    tokio::time::timeout(LIMIT, stream.read_exact(&mut got)).await.expect("replies in time").unwrap();
    assert_eq!(String::from_utf8_lossy(&got), want, "to {sent:?}");
}

/// The leader applies the whole run, and closes the connection before it answers.
#[tokio::test]
async fn a_read_whose_reply_was_lost_gets_its_own_value_or_an_error() {
    let store = Store::default();
    let slave = start(move |_, request, tablet| {
        let act = store.carry_out(request, tablet);
        let is_last = matches!(request.command, Command::Write(Write::Delete { .. }));
        if is_last && !request.is_retry { Act::Hang } else { act }
    })
    .await;
    let (mut redis, large) = (TcpStream::connect(&slave.redis).await.unwrap(), "x".repeat(1100));
    let lost = |line: &str, kind: &str| line.starts_with(kind) && line.contains("its reply was lost");

    let sent = format!(
        "SET k a\r\nGET k\r\nAPPEND k {large}\r\nGET k\r\nGETRANGE k 0 -1\r\nAPPEND k b\r\nDEL k\r\n"
    );
    redis.write_all(sent.as_bytes()).await.unwrap();
    redis.shutdown().await.unwrap();
    let reply = String::from_utf8(passwords::rest(redis).await).unwrap();
    let reply: Vec<&str> = reply.lines().collect();
    assert_eq!((&reply[..4], &reply[6..]), (&["+OK", "$1", "a", ":1101"][..], &[":1102", ":1"][..]));
    assert!(reply[4..6].iter().all(|line| lost(line, "-CLUSTERDOWN send the read again")), "{reply:?}");

    let sent = format!("set k 0 0 1100\r\n{large}\r\nget k\r\nmg k v\r\ndelete k\r\nmn\r\n");
    let reply = answers(&mut slave.connect().await, &sent).await;
    let reply: Vec<&str> = reply.lines().collect();
    assert_eq!((reply[0], &reply[3..]), ("STORED", &["DELETED", "MN"][..]));
    assert!(reply[1..3].iter().all(|line| lost(line, "SERVER_ERROR ")), "{reply:?}");
}

#[tokio::test]
async fn a_watch_that_was_answered_before_exec_sees_later_writes() {
    let slave = start_with_store().await;
    let mut redis = TcpStream::connect(&slave.redis).await.unwrap();
    for (before, replies, after, want) in [
        ("WATCH k\r\n", "+OK\r\n", "MULTI\r\nINCR k\r\nEXEC\r\n", "+OK\r\n+QUEUED\r\n*-1\r\n"),
        (
            "WATCH k\r\nWATCH k\r\nMULTI\r\nINCR k\r\nEX",
            "+OK\r\n+OK\r\n+OK\r\n+QUEUED\r\n",
            "EC\r\n",
            "*-1\r\n",
        ),
        (
            "WATCH k\r\n",
            "+OK\r\n",
            "WATCH k\r\nMULTI\r\nINCR k\r\nEXEC\r\n",
            "+OK\r\n+OK\r\n+QUEUED\r\n*-1\r\n",
        ),
        (
            "WATCH k\r\nUNWATCH\r\n",
            "+OK\r\n+OK\r\n",
            "MULTI\r\nINCR k\r\nEXEC\r\n",
            "+OK\r\n+QUEUED\r\n*1\r\n:2\r\n",
        ),
    ] {
        check(&mut redis, before, replies).await;
        slave.check("set k 0 0 1\r\n1\r\n", "STORED\r\n").await;
        check(&mut redis, after, want).await;
    }
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn pipelines_with_watch_and_messages_are_answered_as_by_redis() {
    let (slave, real) = (start_with_store().await, redis::Redis::start());
    for pipeline in [
        "SET k 1;WATCH k;WATCH k;MULTI;INCR k;ECHO e;EXEC;WATCH k;MULTI;GET k;EXEC",
        "WATCH k;SET k 5;MULTI;INCR k;EXEC;GET k",
        "WATCH k;GET k;MULTI;INCR k;EXEC",
        "WATCH k;MULTI;INCR k;DISCARD;SET k 7;MULTI;INCR k;EXEC",
        "WATCH k;MULTI;EXEC;WATCH k;MULTI;PING;EXEC",
        "WATCH k;MULTI;INCR k;WATCH k;INCR k;EXEC",
        "WATCH k;MULTI;INCR k;GET;EXEC;GET k",
        "WATCH k;CLIENT REPLY SKIP;MULTI;INCR k;EXEC",
        "CLIENT REPLY SKIP;WATCH k;MULTI;INCR k;EXEC",
        "WATCH k;MULTI;INCR k;RESET;GET k",
        "WATCH k;MULTI;INCR k;QUIT;GET k",
        "MULTI;PUBLISH c 1;INCR k;ECHO e;PUBLISH c 2;GET k;EXEC;MULTI;GET k;PUBLISH c 3;EXEC",
        "MULTI;PUBLISH c 1;PING;PUBLISH c 2;EXEC;WATCH k;MULTI;PUBLISH c 3;EXEC",
        "WATCH k;GET k;MULTI;PUBLISH c 1;EXEC;WATCH k;INCR k;MULTI;PUBLISH c 2;EXEC",
    ] {
        let sent = format!("{};QUIT;", pipeline).replace(';', "\r\n");
        let mut reply = Vec::new();
        for mut stream in [TcpStream::connect(&slave.redis).await.unwrap(), real.connect().await] {
            stream.write_all(sent.as_bytes()).await.unwrap();
            let replies = String::from_utf8(passwords::rest(stream).await).unwrap();
            // Only the kind of an error has to be the same.
            let word = |line: &str| line.split(' ').next().unwrap_or_default().to_owned();
            reply.push(replies.lines().map(word).collect::<Vec<_>>());
        }
        assert_eq!(reply[0], reply[1], "{pipeline}");
    }
}

#[tokio::test]
#[ignore = "needs memcached"]
async fn writes_behind_reads_of_stale_and_large_records_are_answered_as_by_memcached() {
    let (slave, memcached) = (start_with_store().await, Memcached::start());
    let large = "x".repeat(100_000);
    let before = format!("ms f 1\r\n1\r\nms s 1\r\n1\r\nmd s I\r\nms l 100000\r\n{large}\r\nmn\r\n");
    for pipeline in [
        "ma f;mg f v;ma f;mg s v;ms s 1;2;mg s v;mg f v;md f",
        "ma f;mg s T100 v;mg s v;md s;mg none v;ms none 1;1;md none",
        "ma f;gat 100 f l s;append l 0 0 1;y;mg l s;gat -1 l;add l 0 0 1;z;mg l v;md l",
        "ma f;md f I;mg f v;ms f 1;3;mg v N100 v;md v;mg v v",
    ] {
        let (sent, mut reply) = (format!("{pipeline};mn;").replace(';', "\r\n"), Vec::new());
        for (mut setup, mut stream) in [
            (slave.connect().await, slave.connect().await),
            (memcached.connect().await, memcached.connect().await),
        ] {
            answers(&mut setup, &before).await;
            reply.push(answers(&mut stream, &sent).await.replace(&large, "LARGE"));
        }
        assert_eq!(reply[0], reply[1], "{pipeline}");
    }
}

#[tokio::test]
async fn the_messages_of_a_transaction_need_not_fit_into_one_write() {
    let slave = start_with_store().await;
    let mut redis = TcpStream::connect(&slave.redis).await.unwrap();
    let publish = format!("*3\r\n$7\r\nPUBLISH\r\n$1\r\nc\r\n$700000\r\n{}\r\n", "m".repeat(700_000));
    let sent = format!("MULTI\r\n{publish}{publish}EXEC\r\n");
    check(&mut redis, &sent, "+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n:0\r\n:0\r\n").await;
}

/// Pipelines five stores to a one-slot namespace, whose leader refuses the second and the fourth. Returns the
/// first character of each reply, and the values that the leader has stored.
async fn send_partly_refused_stores(cache: Option<PairCache>) -> (String, String) {
    let (store, stored) = (Store::default(), Arc::new(Mutex::new(String::new())));
    let recorder = stored.clone();
    let script = move |_: NodeId, request: &Request, tablet: TabletId| {
        // This also refuses the transaction into which the slave combines the stores.
        if format!("{:?}", request.command).contains("refused") {
            return Act::Answer(Answer::Refused("no".into()));
        }
        if let Command::Write(Write::Store { value, .. }) = &request.command {
            recorder.lock().push_str(&String::from_utf8_lossy(value));
        }
        store.carry_out(request, tablet)
    };
    let parameters = Parameters { request_deadline_ms: 60_000, ..Parameters::default() };
    let one_slot =
        |pairs: &mut Vec<Pair>| (pairs[2].namespace, pairs[2].cache) = ("{app}".parse().unwrap(), cache);
    let slave = TestSlave::start_pairs(Cluster::start(1, 1, script).await, parameters, one_slot).await;
    let mut redis = TcpStream::connect(&slave.redis).await.unwrap();
    // The slave sends a run only if it is already connected to the leader.
    check(&mut redis, "GET a\r\n", "$-1\r\n").await;
    redis.write_all(b"SET a 1\r\nSET b refused\r\nSET c 3\r\nSET d refused\r\nSET e 5\r\n").await.unwrap();
    redis.shutdown().await.unwrap();
    let replies = String::from_utf8(passwords::rest(redis).await).unwrap();
    let stored = stored.lock().clone();
    (replies.lines().map(|line| &line[..1]).collect(), stored)
}

#[tokio::test]
async fn a_refused_store_does_not_fail_the_later_stores() {
    // With a cache, the stores need not keep their order, and take another path.
    let cache = Some(PairCache { bytes: 1 << 20, ttl_ms: 600_000 });
    for cache in [None, cache.clone()] {
        assert_eq!(send_partly_refused_stores(cache).await, ("+-+-+".to_owned(), "135".to_owned()));
    }

    // The mutant's effect also shows that the stores were sent as a run.
    Mutant::set_active(Some(Mutant::RefusalFailsLaterStores));
    let with_mutant = send_partly_refused_stores(cache).await;
    Mutant::set_active(None);
    assert_eq!(with_mutant, ("+----".to_owned(), "1".to_owned()));
}

#[tokio::test]
async fn a_leading_delete_succeeds_while_a_full_namespace_delays_the_store_after_it() {
    let store = Store::default();
    let script = move |_: NodeId, request: &Request, tablet: TabletId| match &request.command {
        Command::Write(write) if !write.only_frees() => Act::Answer(Answer::Busy),
        _ => store.carry_out(request, tablet),
    };
    let parameters = Parameters { request_deadline_ms: 2000, ..Parameters::default() };
    let one_slot = |pairs: &mut Vec<Pair>| pairs[2].namespace = "{app}".parse().unwrap();
    let slave = TestSlave::start_pairs(Cluster::start(1, 1, script).await, parameters, one_slot).await;
    let mut redis = TcpStream::connect(&slave.redis).await.unwrap();
    check(&mut redis, "GET a\r\n", "$-1\r\n").await;
    check(&mut redis, "DEL a\r\nSET b 1\r\n", ":0\r\n-").await;
}

#[tokio::test]
async fn pipelined_read_only_transactions_share_requests_and_survive_a_failure_of_the_shared_one() {
    for refuses_combined in [false, true] {
        let (store, reads) = (Store::default().with_tablets(4), Arc::new(parking_lot::Mutex::new(0)));
        let counted = reads.clone();
        let script = move |_: NodeId, request: &Request, tablet: TabletId| {
            let operations = request.command.operations().filter(|all| !all.key.namespace.is_settings());
            *counted.lock() += usize::from(operations.is_some());
            if refuses_combined && operations.is_some_and(|all| all.all.len() > 2) {
                return Act::Answer(Answer::Refused("too much".into()));
            }
            store.carry_out(request, tablet)
        };
        let slave = TestSlave::start(Cluster::start(1, 4, script).await, 60_000).await;
        let mut redis = TcpStream::connect(&slave.redis).await.unwrap();
        check(&mut redis, "SET a 1\r\nHSET h f 2\r\n", "+OK\r\n:1\r\n").await;
        *reads.lock() = 0;
        let sent = "MULTI\r\nGET a\r\nHGET h f\r\nEXEC\r\nGET none\r\nMGET a h\r\nGET h\r\n";
        let want = "+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n$1\r\n1\r\n$1\r\n2\r\n$-1\r\n*2\r\n$1\r\n1\r\n$-1\r\n\
            -WRONGTYPE Operation against a key holding the wrong kind of value\r\n";
        let (sent, want) = (sent.repeat(20) + "INCR a\r\n", want.repeat(20) + ":2\r\n");
        check(&mut redis, &sent, &want).await;
        let requests = *reads.lock();
        assert_eq!(requests < 10, !refuses_combined, "{requests} requests");
    }
}

#[tokio::test]
async fn a_series_of_counts_or_draws_ends_at_another_command_and_at_the_end_of_the_input() {
    let slave = start_with_store().await;
    let mut redis = TcpStream::connect(&slave.redis).await.unwrap();
    let sent = "DBSIZE\r\nDBSIZE\r\nSET a 1\r\nDBSIZE\r\nMULTI\r\nDBSIZE\r\nDEL a\r\nEXEC\r\nDBSIZE\r\n";
    check(&mut redis, sent, ":1\r\n:1\r\n+OK\r\n:2\r\n+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n:2\r\n:1\r\n:1\r\n")
        .await;
    slave.check("delete warm\r\n", "DELETED\r\n").await;
    check(&mut redis, "DBSIZE\r\nSET b 1\r\n", ":0\r\n+OK\r\n").await;
    check(&mut redis, &"RANDOMKEY\r\n".repeat(100), &"$1\r\nb\r\n".repeat(100)).await;
    slave.check("delete b\r\n", "DELETED\r\n").await;
    check(&mut redis, "RANDOMKEY\r\n", "$-1\r\n").await;
}
