//! Tests transactions across servers with real clients. `backup/transfers.rs` covers crashes and backups.

use std::io::{ErrorKind, Write};
use std::net::TcpStream;
use std::time::Duration;

use dkc_base::ids::{Namespace, TabletId};
use dkc_cluster::ring::{founding_slots, slot_of};

use crate::applications::{LIMIT, ask, pair, slaves};
use crate::clients::{PYTHON, runs};
use crate::loopback::Loopback;
use crate::support::shared::free_port;
use crate::support::wait_for;
use crate::two_slots::Sources;

/// Returns one key of the default namespace for each tablet of a new cluster.
pub fn key_of_each_tablet<const TABLETS: usize>() -> [String; TABLETS] {
    std::array::from_fn(|tablet| {
        let slots = founding_slots(TabletId(tablet as _), TABLETS as _);
        let is_there = |key: &String| slots.contains(&slot_of(&Namespace::default(), key.as_bytes()));
        (0..).map(|number| format!("key{number}")).find(is_there).expect("a key")
    })
}

#[test]
#[ignore = "needs Python and Redis"]
fn transactions_across_servers_work_with_other_commands_quotas_and_a_grow() {
    let loopback = Loopback::registered(2);
    // With the default size, a transaction reaches its limit of bytes before its limit of commands.
    loopback.ok("modify config -n c0 value_max_bytes=2MiB quotas=cache:1MB:lru,jobs:1MB:refuse");
    let [port] = slaves(&loopback, [("c0", "default")]);
    let [lru, refuse] =
        ["cache", "jobs"].map(|name| pair(&loopback, &format!("--protocol redis --namespace {name}")));
    loopback.ok("deploy --yes");
    runs(PYTHON, &["tests/clients/spread_transactions.py", &port, &lru, &refuse]);

    std::thread::scope(|scope| {
        let caches = scope.spawn(|| runs(PYTHON, &["tests/clients/caches.py", &port]));
        wait_for("the first round", LIMIT, || {
            (caches.is_finished() || ask(&port, "exists rounds") == "1").then_some(())
        });
        let grown = loopback.dkc(&format!("grow -n c0 127.0.0.1:{} --yes", free_port()));
        assert_eq!(ask(&port, "set stop 1"), "OK");
        grown.ok();
    });
}

/// Runs transactions across tablets that only read, while other clients keep changing their keys.
fn assert_reads_start_no_format(loopback: &Loopback, port: &str) {
    let [one, other] = key_of_each_tablet::<2>();
    let run = |lines: String| {
        let lines = format!("{lines};quit;").replace(';', "\r\n");
        crate::support::exchange(port.parse().expect("a port"), &lines)
    };
    // As one pipeline, these would be a transaction that writes.
    for line in
        [format!("set {one} 0"), format!("set {other} 0"), "xgroup create jobs workers 0 mkstream".into()]
    {
        run(line);
    }
    let read = format!("multi;get {one};get {other};xpending jobs workers - + 1;exec");
    let unchanged = run(format!("watch {one} {other} absent;{read}"));
    assert!(unchanged.contains("*3\r\n$1\r\n0\r\n$1\r\n0\r\n*0\r\n"), "{unchanged}");
    for change in [format!("set {other} 0"), "set absent 1;del absent".into()] {
        let aborted = run(format!("watch {one} {other} absent;{change};{read}"));
        assert!(aborted.contains("*-1\r\n"), "{aborted}");
    }
    std::thread::scope(|scope| {
        // The many commands make each attempt long enough to meet a write.
        let long_read = format!("multi;{}exec", format!("get {one};get {other};").repeat(500));
        let reader = scope.spawn(move || (0..10).map(|_| run(long_read.clone())).collect::<Vec<_>>());
        while !reader.is_finished() {
            for key in [&one, &other] {
                assert!(run(format!("incr {key}")).starts_with(':'));
            }
        }
        for reply in reader.join().expect("the replies") {
            let values: Vec<u64> = reply.lines().filter_map(|line| line.parse().ok()).collect();
            assert_eq!(values.len(), 1000, "{}", reply.replace("+QUEUED\r\n", ""));
            assert!([values[1], values[1] + 1].contains(&values[0]), "{:?}", &values[..2]);
        }
    });
    let disk = loopback.ask(0, r#"{"do":"status"}"#)["status"]["program"]["disk"].clone();
    assert!(disk["state"].as_u64().expect("a format") <= 9, "{disk}");
}

#[test]
#[ignore = "needs Redis"]
fn held_formats_refuse_a_transaction_across_tablets_until_the_hold_ends() {
    let loopback = Loopback::registered(1);
    loopback.ok("modify config -n c0 hold_formats=0.2.0");
    let [port] = slaves(&loopback, [("c0", "default")]);
    let [one, other] = key_of_each_tablet::<2>();
    let transaction = format!("multi\r\nset {one} 1\r\nset {other} 2\r\nexec\r\nquit\r\n");
    let run = || crate::support::exchange(port.parse().expect("a port"), &transaction);
    let refused = run();
    assert!(refused.contains("upgrade CLUSTER --finish"), "{refused}");
    assert_eq!(ask(&port, &format!("exists {one}")), "0");
    let exchange = |sent: &str| crate::support::exchange(port.parse().expect("a port"), sent);
    let check_held = || Sources::create(&Namespace::default(), &exchange).check(&exchange, ["-CROSSSLOT"; 4]);
    check_held();
    assert_reads_start_no_format(&loopback, &port);
    assert_eq!([ask(&port, "flushdb"), ask(&port, "dbsize")], ["OK", "0"], "a flush needs no new format");
    assert!(loopback.ok("status").contains("the disk formats of 0.2.0 are held"));
    loopback.ok("status --drift --exit-code");

    let pid = loopback.pid(0);
    loopback.dkc("upgrade -n c0 --finish --dry-run").ok().says("prevent a rollback to 0.2.0");
    assert!(loopback.ok("show config -c c0 hold_formats -o json").contains(r#""value": "0.2.0""#));
    loopback.dkc("upgrade -n c0 --finish --yes").ok().says("the next write can prevent a rollback to 0.2.0");
    assert_eq!(loopback.pid(0), pid, "a reload ends the hold");
    assert_reads_start_no_format(&loopback, &port);
    let committed = run();
    assert!(committed.contains("*2\r\n+OK\r\n+OK"), "{committed}");

    loopback.ok("modify config -n c0 hold_formats=0.2.0");
    loopback.ok("apply config -c c0 --yes");
    assert!(loopback.ok("status").contains("hold_formats is 0.2.0, but the data already has newer formats"));
    loopback.ok("modify config -n c0 hold_formats=0.3.0");
    loopback.ok("apply config -c c0 --yes");
    check_held();
}

#[test]
#[ignore = "needs Redis"]
fn a_script_in_the_deciding_tablet_leaves_other_tablets_readable() {
    let loopback = Loopback::registered(1);
    let [port] = slaves(&loopback, [("c0", "default")]);
    let [one, other] = key_of_each_tablet::<2>();
    let transaction = format!("multi\r\nincr {one}\r\nincr {other}\r\nexec\r\nquit\r\n");
    // The first transaction of a session waits for its deciding tablet before it takes locks.
    for _ in 0..2 {
        crate::support::exchange(port.parse().expect("a port"), &transaction);
    }
    // If a pause is too short for its command to start, the test passes without a lock.
    let [script, _writer] = [format!("eval \"while true do end\" 1 {one}\r\n"), transaction].map(|lines| {
        let mut client = TcpStream::connect(format!("127.0.0.1:{port}")).expect("a connection");
        client.write_all(lines.as_bytes()).expect("sent");
        std::thread::sleep(Duration::from_millis(300));
        client
    });
    assert_eq!(ask(&port, &format!("exists {other}")), "1");
    script.set_nonblocking(true).expect("a socket");
    let reply = script.peek(&mut [0]).map_err(|error| error.kind());
    assert_eq!(reply, Err(ErrorKind::WouldBlock), "the read has waited for the script");
}
