//! Tests transactions across servers with real clients. `backup/transfers.rs` covers crashes and backups.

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
