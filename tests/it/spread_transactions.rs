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

#[test]
#[ignore = "needs Redis"]
fn a_hold_shows_in_the_status_and_ends_without_a_restart() {
    let loopback = Loopback::registered(1);
    loopback.ok("modify config -n c0 hold_formats=0.5.0");
    let [port] = slaves(&loopback, [("c0", "default")]);
    let [one, other] = key_of_each_tablet::<2>();
    let transaction = format!("multi\r\nset {one} 1\r\nset {other} 2\r\nexec\r\nquit\r\n");
    let committed = crate::support::exchange(port.parse().expect("a port"), &transaction);
    assert!(committed.contains("*2\r\n+OK\r\n+OK"), "{committed}");
    loopback.dkc("status").ok().says("the disk formats of 0.5.0 are held");
    loopback.ok("status --drift --exit-code");

    let pid = loopback.pid(0);
    loopback.dkc("upgrade -n c0 --finish --dry-run").ok().says("reload, no restart: hold_formats");
    assert!(loopback.ok("show config -c c0 hold_formats -o json").contains(r#""value": "0.5.0""#));
    loopback.ok("upgrade -n c0 --finish --yes");
    assert_eq!(loopback.pid(0), pid, "a reload ends the hold");
    assert!(!loopback.ok("status").contains("are held"));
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
