//! Tests the order of a pipeline's writes, and replies that depend on the moment of a write.

use bytes::Bytes;
use dkc_cluster::wire::REPLY_BOUNDED_MAX_BYTES;

use super::binary::{END, NOOP, answers, packet};
use super::differential::{self, Memcached};
use super::redis::Answers;
use super::*;

/// A slave whose server delays every write to the key `data`, and the keys of the writes as they are applied.
async fn start_with_slow_key() -> (TestSlave, Arc<Mutex<Vec<Bytes>>>) {
    let (store, applied) = (Store::default(), Arc::new(Mutex::new(Vec::new())));
    let (log, attempts) = (applied.clone(), AtomicUsize::new(0));
    let script = move |_: NodeId, request: &Request, tablet: TabletId| {
        if let (Command::Write(_), Some(key)) = (&request.command, request.command.key()) {
            if key.bytes == "data" && attempts.fetch_add(1, Ordering::SeqCst).is_multiple_of(2) {
                return Act::Answer(Answer::Busy);
            }
            log.lock().push(key.bytes.clone());
        }
        store.carry_out(request, tablet)
    };
    (TestSlave::start(Cluster::start(1, 1, script).await, 10_000).await, applied)
}

#[tokio::test]
async fn a_pipelined_delete_of_a_lock_key_is_applied_after_the_writes_before_it() {
    let (slave, applied) = start_with_slow_key().await;
    let first_applied = || std::mem::take(&mut *applied.lock()).remove(0);
    let mut text = slave.connect().await;
    for write in ["set data 0 0 1 noreply\r\n1", "incr data 1 noreply", "ms data 1 q\r\n1"] {
        for unlock in ["delete lock noreply", "md lock q", "md lock I q", "touch lock -1 noreply"] {
            differential::answers(&mut text, &format!("{write}\r\n{unlock}\r\nmn\r\n")).await;
            assert_eq!(first_applied(), "data", "{write}, {unlock}");
        }
    }
    let quiet_set = packet(0x11, 1, 0, [&[0; 8], b"data", b"1"]);
    let sent = [quiet_set, packet(0x14, 2, 0, [b"", b"lock", b""]), packet(NOOP, END, 0, [b"", b"", b""])];
    answers(&mut slave.connect().await, &sent.concat()).await;
    assert_eq!(first_applied(), "data", "binary");

    let mut redis = Answers::new(TcpStream::connect(&slave.redis).await.unwrap());
    let unlocks = [
        "del lock",
        "unlink lock other",
        "getdel lock",
        "expire lock 0",
        "expire lock -1",
        "hdel lock a",
        "srem lock a",
        "zrem lock a",
        "lrem lock 1 a",
    ];
    let pairs = unlocks.map(|unlock| ("set data 1", unlock));
    for (write, signal) in
        pairs.into_iter().chain([("rpush data 1", "del lock"), ("del data", "rpush jobs 1")])
    {
        redis.stream.write_all(format!("{write}\r\n{signal}\r\n").as_bytes()).await.unwrap();
        redis.next().await;
        redis.next().await;
        assert_eq!(first_applied(), "data", "{write}, {signal}");
    }
}

#[tokio::test]
async fn deletes_of_different_keys_do_not_wait_for_each_other() {
    let (slave, applied) = start_with_slow_key().await;
    slave.check("delete data noreply\r\ndelete other noreply\r\n", "").await;
    assert_eq!(*applied.lock(), ["other", "data"]);
}

/// Each command is the first large reply of its connection, so the slave does not expect the size.
#[tokio::test]
#[ignore = "needs memcached"]
async fn a_touch_that_expires_a_large_value_still_returns_it() {
    let (slave, memcached) = (TestSlave::with_store().await, Memcached::start());
    let value = "x".repeat(REPLY_BOUNDED_MAX_BYTES + 1);
    let set = |key| format!("set {key} 5 0 {}\r\n{value}\r\n", value.len());
    let sets = format!("{}{}set small 0 0 1\r\ns\r\nmn\r\n", set("a"), set("b"));
    for command in ["gat -1 a", "gat -1 a small none b", "mg a T-1 v f", "mg a T-1 s", "get b\r\ngat -1 a"] {
        let mut replies = Vec::new();
        for listen in [&slave.listen, &memcached.listen] {
            differential::answers(&mut memcached.connect().await, "mn\r\n").await;
            differential::answers(&mut TcpStream::connect(listen).await.unwrap(), &sets).await;
            let sent = format!("{command}\r\nget a\r\nmn\r\n");
            replies.push(differential::answers(&mut TcpStream::connect(listen).await.unwrap(), &sent).await);
        }
        assert!(replies[0] == replies[1], "{command}: {:?}", replies[0].replace('x', ""));
    }
    // A Unix time in 1970.
    let past = 3_000_000_u32.to_be_bytes();
    for (opcode, has_value) in [(0x1d, true), (0x23, true), (0x1c, false)] {
        slave.check(&set("a"), "STORED\r\n").await;
        let reply = answers(&mut slave.connect().await, &packet(opcode, END, 0, [&past, b"a", b""])).await;
        assert!(!reply[0].contains("Not found") && reply[0].ends_with(&value) == has_value, "{opcode}");
        slave.check("get a\r\n", "END\r\n").await;
    }
}

#[tokio::test]
async fn redis_commands_that_remove_a_large_value_return_it() {
    let slave = TestSlave::with_store().await;
    let value = "x".repeat(REPLY_BOUNDED_MAX_BYTES + 1);
    for command in ["getdel a", "getex a pxat 1", "getset a b", "set a b get"] {
        for key in ["a", "other"] {
            slave.check(&format!("set {key} 0 0 {}\r\n{value}\r\n", value.len()), "STORED\r\n").await;
        }
        let mut redis = Answers::new(TcpStream::connect(&slave.redis).await.unwrap());
        // The read before it is fetched again, which drops all replies that can be repeated.
        redis.stream.write_all(format!("get other\r\n{command}\r\n").as_bytes()).await.unwrap();
        for _ in 0..2 {
            assert!(redis.next().await == redis::RespReply::Text(value.clone().into()), "{command}");
        }
    }
}

#[tokio::test]
async fn a_touch_without_memory_for_its_reply_changes_nothing() {
    let store = Store::default();
    let script = move |_: NodeId, request: &Request, tablet: TabletId| store.carry_out(request, tablet);
    let parameters = Parameters { slave_memory_bytes: 1 << 20, ..Parameters::default() };
    let slave = TestSlave::start_with(Cluster::start(1, 1, script).await, parameters).await;
    let part = "x".repeat(300_000);
    for verb in ["set", "append", "append"] {
        slave.check(&format!("{verb} a 0 0 300000\r\n{part}\r\n"), "STORED\r\n").await;
    }
    slave.check("gat -1 a\r\n", "SERVER_ERROR out of memory writing get response\r\n").await;
    slave.check("delete a\r\n", "DELETED\r\n").await;
}
