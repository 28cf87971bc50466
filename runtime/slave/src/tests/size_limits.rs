//! Compares the handling of values that do not fit with the real memcached. The cases are a full cache
//! (`memcached -M`) and an append past the size limit.

use std::sync::atomic::AtomicBool;

use dkc_kv::quota::QUOTA_USED;

use super::binary::{self, END, NOOP, packet};
use super::differential::{Memcached, answers};
use super::*;

/// `@` is a key that holds `5`.
const COMMANDS: [&str; 27] = [
    "set @ 0 0 1\r\n2",
    "set @ 0 0 1 noreply\r\n2",
    "add @ 0 0 1\r\n2",
    "replace @ 0 0 1\r\n2",
    "append @ 0 0 1\r\n2",
    "prepend @ 0 0 1\r\n2",
    "cas @ 0 0 1 1\r\n2",
    "incr @ 1",
    "decr @ 1",
    "incr none 1",
    "touch @ 100",
    "gat 100 @",
    "delete @",
    "ms @ 1\r\n2",
    "ms @ 1 q O1\r\n2",
    "ms @ 1 ME\r\n2",
    "ms @ 1 MA\r\n2",
    "ms @ 1 MR\r\n2",
    "ms @ 1 C1\r\n2",
    "ma @ v",
    "ma @ N0 v",
    "ma none N0 v",
    "ma none",
    "mg none N30 v",
    "mg @ T30 v",
    "md @ I\r\nmg @ v",
    "md @",
];

/// Opcode, length of the extras, cas value, and whether the key exists.
const PACKETS: [(u8, usize, u64, bool); 10] = [
    (0x01, 8, 0, true),
    (0x11, 8, 0, true),
    (0x01, 8, 1, true),
    (0x02, 8, 0, true),
    (0x03, 8, 0, true),
    (0x03, 8, 1, true),
    (0x0e, 0, 0, true),
    (0x05, 20, 0, true),
    (0x05, 20, 0, false),
    (0x1c, 4, 0, true),
];

/// Stores small records until memcached has no room for another one.
async fn fill(stream: &mut TcpStream, stored: &mut usize) {
    loop {
        let sets: String = (*stored..*stored + 200).map(|n| format!("set f{n} 0 0 1\r\nx\r\n")).collect();
        *stored += 200;
        if answers(stream, &format!("{sets}mn\r\n")).await.contains("SERVER_ERROR") {
            return;
        }
    }
}

#[tokio::test]
#[ignore = "needs memcached"]
async fn a_full_namespace_answers_like_a_full_memcached() {
    let (store, is_full) = (Store::at_time_of_day(), Arc::new(AtomicBool::new(false)));
    let refuses = is_full.clone();
    let script = move |_: NodeId, request: &Request, tablet: TabletId| match &request.command {
        Command::Write(write) if refuses.load(Ordering::SeqCst) && !write.only_frees() => {
            Act::Answer(Answer::Refused(format!("{QUOTA_USED}n has used its quota")))
        }
        _ => store.carry_out(request, tablet),
    };
    let slave = TestSlave::start(Cluster::start(1, 1, script).await, 10_000).await;
    let options = ["-t", "1", "-M", "-m", "2", "-I", "512k", "-o", "no_modern,slab_chunk_max=16384"];
    let memcached = Memcached::start_with(&options);
    let (mut ours, mut theirs) = (slave.connect().await, memcached.connect().await);
    let keys = 0..COMMANDS.len() + PACKETS.len();
    let sets = keys.map(|n| format!("set k{n} 0 0 1\r\n5\r\n")).collect::<String>() + "mn\r\n";
    assert_eq!(answers(&mut ours, &sets).await, answers(&mut theirs, &sets).await);
    is_full.store(true, Ordering::SeqCst);
    let mut stored = 0;
    for (n, command) in COMMANDS.iter().enumerate() {
        fill(&mut theirs, &mut stored).await;
        let sent = format!("{command}\r\nget @\r\nmn\r\n").replace('@', &format!("k{n}"));
        assert_eq!(answers(&mut ours, &sent).await, answers(&mut theirs, &sent).await, "{command}");
    }
    let mut streams = [slave.connect().await, memcached.connect().await];
    for (n, (opcode, extras_bytes, version, exists)) in PACKETS.into_iter().enumerate() {
        fill(&mut theirs, &mut stored).await;
        let key = if exists { format!("k{}", COMMANDS.len() + n) } else { "none".into() };
        let value: &[u8] = if matches!(extras_bytes, 0 | 8) { b"2" } else { b"" };
        let request = packet(opcode, 1, version, [&vec![0; extras_bytes], key.as_bytes(), value]);
        let sent = [request, packet(NOOP, END, 0, [b"", b"", b""])].concat();
        let mut replies = Vec::new();
        for stream in &mut streams {
            let reply = binary::answers(stream, &sent).await.remove(0);
            // The header of a successful reply contains a CAS value, and the two servers' CAS values differ
            // by now.
            let is_error = reply.contains("memory");
            replies.push(if is_error { reply } else { reply.chars().take(30).collect() });
        }
        assert_eq!(replies[0], replies[1], "opcode {opcode}");
        let get = format!("get {key}\r\nmn\r\n");
        assert_eq!(answers(&mut ours, &get).await, answers(&mut theirs, &get).await, "opcode {opcode}");
    }
}

#[tokio::test]
#[ignore = "needs memcached"]
async fn an_append_past_the_size_limit_gets_the_same_refusal_as_in_memcached() {
    let (slave, memcached) = (TestSlave::with_store().await, Memcached::start());
    let (mut ours, mut theirs) = (slave.connect().await, memcached.connect().await);
    let more = "y".repeat(1000);
    let mut sent = format!("set k 0 0 1048000\r\n{}\r\n", "x".repeat(1_048_000));
    for line in ["append k 0 0 1000", "prepend k 0 0 1000", "ms k 1000 MA c k O1", "ms k 1000 MP q"] {
        sent += &format!("{line}\r\n{more}\r\nmg k s\r\n");
    }
    sent += "mn\r\n";
    assert_eq!(answers(&mut ours, &sent).await, answers(&mut theirs, &sent).await);
    let append = |opcode, opaque| packet(opcode, opaque, 0, [b"", b"k", more.as_bytes()]);
    let sent = [append(0x1a, 1), append(0x0e, END)].concat();
    let want = binary::answers(&mut memcached.connect().await, &sent).await;
    assert_eq!(binary::answers(&mut slave.connect().await, &sent).await, want);
}
