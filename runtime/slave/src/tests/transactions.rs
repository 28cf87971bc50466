//! Tests the slave's part in transactions across slots: splitting, replies, refusals and order.

use dkc_cluster::config::{Emulation, PairCache};
use dkc_kv::operation::OPERATIONS_MAX;
use dkc_kv::{Fault, Reply, Value};
use dkc_tablet::transactions::spans_slots;

use super::budget::Client;
use super::redis::{Answers, Redis};
use super::*;

/// Starts a slave on four tablets, and returns it with the number of transactions across slots that it sends.
async fn start(change: fn(&mut Pair)) -> (TestSlave, Arc<AtomicUsize>) {
    let (store, count) = (Store::default().with_tablets(4), Arc::new(AtomicUsize::new(0)));
    let counted = count.clone();
    let script = move |_: NodeId, request: &Request, tablet: TabletId| {
        counted.fetch_add(usize::from(spans_slots(&request.command)), Ordering::SeqCst);
        store.carry_out(request, tablet)
    };
    let cluster = Cluster::start(1, 4, script).await;
    (TestSlave::start_pairs(cluster, Parameters::default(), |pairs| change(&mut pairs[2])).await, count)
}

/// Sends each line as one pipeline, to both the slave and Redis, and compares their replies.
async fn compare_with_redis(slave: &TestSlave, lines: &[&str]) {
    let redis = Redis::start();
    let mut ours = Answers::new(TcpStream::connect(&slave.redis).await.unwrap());
    let mut theirs = Answers::new(redis.connect().await);
    for line in lines {
        let sent = line.replace("; ", "\r\n") + "\r\n";
        ours.stream.write_all(sent.as_bytes()).await.unwrap();
        theirs.stream.write_all(sent.as_bytes()).await.unwrap();
        for command in line.split("; ") {
            assert_eq!(ours.next().await, theirs.next().await, "{command} in {line}");
        }
    }
}

fn numbered_keys(count: usize) -> String {
    Vec::from_iter((0..count).map(|number| number.to_string())).join(" ")
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn pipelined_transactions_across_slots_are_answered_as_redis_answers_them() {
    let lines = [
        "rpush l x; multi; mset a 1 b 2 a 3; echo e; mget a l b none; incr l; exists a b a none; exec",
        "multi; publish c 1; del a b a; publish c 2; mset a 1 b 2; get b; exec",
        "set a 5; multi; incr a; incr b; incr c; incr d; exec; incr a; get b; get c; get d",
        "set a 1; multi; mget a b; exec; set a 2; set b 2",
        "get b; get b; multi; set a 7; set b 8; exec; get b",
        "watch a b; multi; incr c; incr d; exec",
        "watch a; watch b; get a; multi; incr c; exec",
        "watch a b; incr b; multi; mset c 0 d 0; exec; mget c d",
        "watch a b; incr b; multi; exec",
        "multi; mset a 1 b 2; mget b a; incr c; client getname; exec",
        "multi; select 1; mset a 4 b 5; mget a b c; exec",
        "multi; set a 1; rename a b; msetnx a 1 b 2; sort l alpha store c; exec; get b; rename b a; get b",
        "multi; mset a 1 b 2; eval return(redis.call(ARGV[1],KEYS[2])) 2 a b incr; mget a b; exec; get b",
        "rpush q 1 2; mset w1 5 w2 4; sort q by w*; set w2 6; watch a b; multi; sort q by w* get w*; exec",
        "lmove q r left right; llen r; blpop none r q 0; brpoplpush q r 0; lmpop 2 q r left",
        // The reply exceeds the size that a server sends without a reservation.
        "setrange big 600000 x",
        "multi; mget a big; get b; exec",
    ];
    let (slave, _) = start(|pair| pair.cache = Some(PairCache { bytes: 1 << 20, ttl_ms: 600_000 })).await;
    compare_with_redis(&slave, &lines).await;
}

#[tokio::test]
async fn a_transaction_with_too_many_keys_is_refused_when_they_are_queued() {
    let (slave, sent) = start(|_| {}).await;
    let mut client = Client::of(&slave).await;
    assert_eq!(client.ask(&format!("multi; del {}", numbered_keys(OPERATIONS_MAX))).await, "+QUEUED");
    assert!(client.ask("get a").await.contains("counts once for each key"));
    assert!(client.ask("exec").await.starts_with("-EXECABORT"));
    assert_eq!(client.ask("exists a").await, ":0");
    assert_eq!(client.ask("multi; mset {t}a 1 {t}b 2; eval return 1 {t}a; exec").await, "[+OK $-1]");
    assert_eq!(sent.load(Ordering::SeqCst), 0);
}

/// Starts a slave whose server gives this answer to every transaction across slots.
async fn start_answering(answer: Value) -> TestSlave {
    let store = Store::default();
    let script = move |_: NodeId, request: &Request, tablet: TabletId| {
        if spans_slots(&request.command) {
            return Act::Answer(Answer::Reply(Reply::Value(answer.clone())));
        }
        store.carry_out(request, tablet)
    };
    TestSlave::start(Cluster::start(1, 1, script).await, 10_000).await
}

#[tokio::test]
async fn a_split_mget_does_not_report_an_oversized_answer_as_a_miss() {
    let slave = start_answering(Value::Array(vec![Value::Nil, Value::Fault(Fault::AnswerTooLarge)])).await;
    let reply = Client::of(&slave).await.ask("multi; mget a b; exec").await;
    assert!(reply.starts_with("[-") && reply.contains("too large"), "{reply}");
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn an_atomic_pair_sends_each_command_across_slots_as_one_transaction() {
    let (slave, sent) = start(|pair| pair.atomic = true).await;
    let lines = [
        "rpush l x; mset a 1 b 2; incr b; mget a l b none; incr b; exists a b a; del a b none; mget {t}a {t}b",
        "watch b; mset a 1 b 2; multi; get b; exec",
    ];
    compare_with_redis(&slave, &lines).await;
    assert_eq!(sent.load(Ordering::SeqCst), 2, "the commands of a pipeline share a transaction");
    // Consecutive reads share a transaction.
    compare_with_redis(&slave, &["mget x y z; exists x y x"]).await;
    assert_eq!(sent.load(Ordering::SeqCst), 3);

    // A command without a reply keeps its order too.
    let mut pipeline = Answers::new(TcpStream::connect(&slave.redis).await.unwrap());
    pipeline.stream.write_all(b"client reply skip\r\nmset a 7 b 8\r\nincr b\r\n").await.unwrap();
    assert_eq!(pipeline.next().await, redis::RespReply::Line(":9".into()));

    let reply = Client::of(&slave).await.ask(&format!("del {}", numbered_keys(OPERATIONS_MAX + 1))).await;
    assert_eq!(reply, "-TOOLARGE an atomic command takes at most 65536 keys");
}

#[tokio::test]
async fn an_atomic_mset_may_exceed_the_size_of_a_value_and_an_oversized_one_reports_its_total_size() {
    let (slave, _) = start(|pair| pair.atomic = true).await;
    let (mut client, value) = (Client::of(&slave).await, "v".repeat(500_000));
    for tag in ["", "{t}"] {
        assert_eq!(client.ask(&format!("mset {tag}a {value} {tag}b {value} {tag}c {value}")).await, "+OK");
        assert_eq!(client.ask(&format!("exists {tag}a {tag}b {tag}c")).await, ":3");
    }
    // The parser accepts this command, but the write has its first key twice.
    let (key, value) = ("k".repeat(60_000), "v".repeat(1 << 20));
    let others: Vec<String> = (0..64).map(|number| format!("d{number}")).collect();
    let mut args = vec!["mset", key.as_str(), &value[..170_000]];
    args.extend(others.iter().flat_map(|other| [other.as_str(), value.as_str()]));
    let redis::RespReply::Line(reply) = client.send(&args).await else { panic!("an error") };
    assert!(reply.starts_with("-TOOLARGE") && reply.contains("together; the limit is 67371008"), "{reply}");
    assert_eq!(client.ask("exists d0").await, ":0");
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn sort_stores_in_another_slot_as_redis_does() {
    let lines = [
        "rpush a 3 10 2; set b old ex 1000; get b; sort a store b; get b; lrange b 0 -1; ttl b",
        "sort a alpha desc limit 1 2 store b; lrange b 0 -1; lrange a 0 -1",
        "sort a by nosort get # get constant store b; lrange b 0 -1",
        "sadd s y x; sort s store b; set c 1; sort c store b; llen b; sort s alpha store b; lrange b 0 -1",
        "watch b; sort none store b; multi; ping; exec; exists b",
    ];
    let (slave, _) = start(|pair| pair.cache = Some(PairCache { bytes: 1 << 20, ttl_ms: 600_000 })).await;
    compare_with_redis(&slave, &lines).await;

    // The result may exceed the limit of an ordinary write.
    let pushes = format!("rpush large {}; ", "v".repeat(500_000)).repeat(3);
    assert_eq!(Client::of(&slave).await.ask(&format!("{pushes}sort large alpha store b")).await, ":3");
}

#[tokio::test]
async fn sort_crosses_slots_with_patterns_and_in_cluster_emulation() {
    let (slave, _) = start(|pair| pair.emulate = Some(Emulation::Cluster)).await;
    let line = "rpush a 1 2; mset w1 9 w2 8; sort a by w* store b; lrange b 0 -1";
    assert_eq!(Client::of(&slave).await.ask(line).await, "[2 1]");
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn a_watched_key_stays_in_its_database_after_select() {
    let lines = [
        "set k 0; watch k; select 1; set k 1; multi; get k; exec",
        "select 0; watch k; incr k; select 1; multi; get k; exec",
        "select 0; watch new; set new 1; select 1; multi; mset a 1 b 2; exec; exists a b",
        "select 0; watch none; set none 1; del none; select 1; multi; ping; exec",
        "select 0; watch k; incr k; select 1; multi; flushdb; exec; get k",
        "select 0; watch k; select 1; incr k; select 0; select 0; multi; incr k; incr a; exec",
        "watch k; incr k; select 1; select 0; multi; incr k; exec",
        "watch k; select 1; watch k; incr k; select 2; multi; exec",
        "watch k; incr k; select 1; unwatch; multi; incr k; exec",
    ];
    let (slave, _) = start(|_| {}).await;
    compare_with_redis(&slave, &lines).await;

    let mut client = Client::of(&slave).await;
    for line in [
        "watch k; select 1; multi; incr x; incr y",
        "watch a b; select 1; multi; incr x",
        "watch k; select 1; watch k; multi; incr x",
    ] {
        let reply = client.ask(&format!("select 0; {line}; exec")).await;
        assert!(reply.starts_with("-EXECABORT") && reply.contains("another database"), "{line}: {reply}");
    }
    assert_eq!(client.ask("exists x y").await, ":0");
}

#[tokio::test]
async fn a_flush_is_sent_with_its_transaction() {
    let (slave, sent) = start(|_| {}).await;
    let mut client = Client::of(&slave).await;
    for (line, want, count) in [
        ("mset a 1 b 1; flushdb; exists a b", ":0", 3),
        ("multi; mset a 1 b 1; flushdb; incr a; exists a b; exec", "[+OK +OK :1 :1]", 1),
        ("watch a; multi; flushdb; incr a; exec", "[+OK :1]", 1),
        ("watch a; incr a; multi; flushdb; exec; exists a", ":1", 1),
        ("multi; select 1; flushdb; select 0; incr a; flushdb; dbsize; exec", "[+OK +OK +OK :3 +OK :0]", 2),
        ("set a 1; multi; flushdb; eval return 1 a; incr a; exec", "[+OK $-1 :1]", 1),
        ("multi; flushdb; incr a; rename a b; exec", "[+OK :1 +OK]", 2),
    ] {
        assert_eq!(client.ask(line).await, want, "{line}");
        assert_eq!(sent.swap(0, Ordering::SeqCst), count, "{line}");
    }
}
