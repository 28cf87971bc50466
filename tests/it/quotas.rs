//! Namespaces with a quota: which keys are evicted, which writes are refused, and how the shell reports it.

use crate::applications::{LIMIT, ask, pair, slaves};
use crate::clients::{PYTHON, runs};
use crate::loopback::Loopback;
use crate::support::wait_for;

#[test]
#[ignore = "needs Python"]
fn each_policy_keeps_its_namespace_within_the_quota_and_no_other_loses_a_key() {
    let loopback = Loopback::registered(1);
    let [kept] = slaves(&loopback, [("c0", "default")]);
    let lru = pair(&loopback, "--namespace cache");
    let [ttl, refuse] = ["sessions", "jobs"]
        .map(|name| pair(&loopback, &format!("--protocol redis --one-slot --namespace {name}")));
    loopback.ok("deploy --yes");
    let pid = loopback.pid(0);
    assert!(loopback.exits("modify config -n c0 quotas=cache:2MB", 2).contains("NAMESPACE:SIZE:POLICY"));
    loopback.ok("modify config -n c0 quotas=cache:2MB:lru,{sessions}:1MB:ttl,{jobs}:1MB:refuse");
    loopback.ok("apply config -n c0 --yes");
    runs(PYTHON, &["tests/clients/quotas.py", &kept, &lru, &ttl, &refuse]);
    assert_eq!(loopback.pid(0), pid);
    let status = loopback.ok("status -n c0");
    assert!(status.contains("namespace cache: ") && status.contains("(refuse), 0 keys evicted"), "{status}");
    assert!(loopback.ok("metrics -n c0").contains("dkc_quota_bytes"));
}

#[test]
#[ignore = "needs Redis"]
fn an_export_does_not_change_which_keys_are_evicted() {
    let loopback = Loopback::registered(1);
    slaves(&loopback, [("c0", "default")]);
    let port = pair(&loopback, "--protocol redis --one-slot --namespace cache");
    loopback.ok("deploy --yes");
    loopback.ok("modify config -n c0 quotas={cache}:2MB:lru");
    loopback.ok("apply config -n c0 --yes");
    // An export reads the keys in their order, so it would make the newer keys the older ones.
    fill(&port, "older", 140);
    fill(&port, "newer", 20);
    loopback.ok("data export -n c0 --namespace {cache}");
    fill(&port, "added", 70);
    wait_for("an eviction", LIMIT, || {
        ask(&port, "keys older*").matches("older").count().lt(&130).then_some(())
    });
    assert_eq!(ask(&port, "keys newer*").matches("newer").count(), 20);
}

/// Writes keys of 10 kB.
fn fill(port: &str, prefix: &str, count: usize) {
    (0..count).for_each(|number| drop(ask(port, &format!("setrange {prefix}{number} 9999 x"))));
}

#[test]
#[ignore = "needs Redis"]
fn a_live_restore_announces_quota_effects_and_its_undo_works_in_a_full_namespace() {
    let loopback = Loopback::registered(1);
    slaves(&loopback, [("c0", "default")]);
    let port = pair(&loopback, "--protocol redis --one-slot --namespace app");
    loopback.ok("deploy --yes");
    let set_quota = |quota: &str| {
        loopback.ok(&format!("modify config -n c0 quotas={quota}"));
        loopback.ok("apply config -n c0 --yes");
    };
    fill(&port, "old", 80);
    for line in
        ["zadd z 1 a 2 bc", "rpush l a bc", "sadd s a bc", "hset h a 1 b 2", "hexpire h 9999 fields 1 a"]
    {
        ask(&port, line);
    }
    loopback.ok("backup create -n c0 --name one --yes");
    let keys: Vec<String> = (0..80).map(|number| format!("old{number}")).collect();
    assert_eq!(ask(&port, &format!("del {}", keys.join(" "))), "80");
    ask(&port, "mset old1 small old2 small");
    fill(&port, "new", 60);

    let restore = "restore -n c0 --into-live --backup one";
    set_quota("{app}:1MB:lru");
    let output = loopback.ok(&format!("{restore} --dry-run"));
    assert!(output.contains("are evicted") && !output.contains("other keys stay"), "{output}");
    let output = loopback.dkc(&format!("{restore} --yes"));
    assert!(output.stderr.contains("--confirm"), "{}", output.stderr);
    assert!(loopback.ok(&format!("{restore} --key old3 --dry-run")).contains("other keys stay as they are"));
    set_quota("{app}:1MB:refuse");
    let output = loopback.exits(&format!("{restore} --yes"), 4);
    assert!(output.contains("modify config -c c0 quotas='{app}:2MiB:refuse'"), "{output}");
    assert_eq!(ask(&port, "dbsize"), "66");

    set_quota("{app}:2MiB:refuse");
    let output = loopback.ok(&format!("{restore} --yes"));
    let undo = output.lines().find_map(|line| line.strip_prefix("to undo it: ")).expect(&output);
    // With these keys, the namespace would still be full after the undo.
    fill(&port, "late", 45);
    set_quota("{app}:1MB:refuse");
    assert!(loopback.exits(&format!("{undo} --yes"), 4).contains("to raise the quota first"));
    assert_eq!(ask(&port, "strlen old1"), "10000");
    let late: Vec<String> = (0..45).map(|number| format!("late{number}")).collect();
    assert_eq!(ask(&port, &format!("del {}", late.join(" "))), "45");
    assert!(ask(&port, "set more v").contains("OOM"));
    assert!(loopback.ok("status -n c0").contains("refuses writes to namespace {app}"));
    // The collections have not changed, and the shell counts their size as the server does.
    let output = loopback.ok(&format!("{restore} --key z --key l --key s --key h --dry-run"));
    assert!(output.contains("replaces 4") && !output.contains("has a quota"), "{output}");
    assert!(loopback.ok(&format!("{undo} --yes")).contains("first deletes the keys that have grown"));
    assert_eq!([ask(&port, "dbsize"), ask(&port, "get old1"), ask(&port, "zcard z")], ["66", "small", "2"]);
}

#[test]
#[ignore = "needs Redis"]
fn a_live_restore_keeps_a_key_whose_hash_fields_in_the_backup_have_all_expired() {
    let loopback = Loopback::registered(1);
    let [port] = slaves(&loopback, [("c0", "default")]);
    for line in ["hset gone a 1", "hset partly a 1 b 2"] {
        ask(&port, line);
    }
    for key in ["gone", "partly"] {
        ask(&port, &format!("hpexpire {key} 4000 fields 1 a"));
    }
    loopback.ok("backup create -n c0 --name one --yes");
    wait_for("the expiry", LIMIT, || (ask(&port, "hexists partly a") == "0").then_some(()));
    ask(&port, "mset gone live partly live");
    let output = loopback.exits("restore -n c0 --into-live --backup one --key gone --yes", 3);
    assert!(output.contains("has no key gone"), "{output}");
    let output = loopback.ok("restore -n c0 --into-live --backup one --yes");
    assert!(output.contains("adds 0 keys, replaces 1"), "{output}");
    assert_eq!([ask(&port, "get gone"), ask(&port, "hkeys partly")], ["live", "b"]);
}
