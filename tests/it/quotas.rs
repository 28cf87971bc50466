//! Namespaces with a quota: which keys are evicted, which writes are refused, and how the shell reports it.

use crate::applications::{LIMIT, ask, pair, slaves};
use crate::clients::{PYTHON, runs};
use crate::loopback::Here;
use crate::support::wait_for;

#[test]
fn each_policy_keeps_its_namespace_within_the_quota_and_no_other_loses_a_key() {
    let here = Here::registered(1);
    let [kept] = slaves(&here, [("c0", "default")]);
    let lru = pair(&here, "--namespace cache");
    let [ttl, refuse] = ["sessions", "jobs"]
        .map(|name| pair(&here, &format!("--protocol redis --one-slot --namespace {name}")));
    here.ok("deploy --yes");
    let pid = here.pid(0);
    assert!(here.exits("modify config -n c0 quotas=cache:2MB", 2).contains("NAMESPACE:SIZE:POLICY"));
    here.ok("modify config -n c0 quotas=cache:2MB:lru,{sessions}:1MB:ttl,{jobs}:1MB:refuse");
    here.ok("apply config -n c0 --yes");
    runs(PYTHON, &["tests/clients/quotas.py", &kept, &lru, &ttl, &refuse]);
    assert_eq!(here.pid(0), pid);
    let status = here.ok("status -n c0");
    assert!(status.contains("namespace cache: ") && status.contains("(refuse), 0 keys evicted"), "{status}");
    assert!(here.ok("metrics -n c0").contains("dkc_quota_bytes"));
}

#[test]
fn an_export_does_not_change_which_keys_are_evicted() {
    let here = Here::registered(1);
    slaves(&here, [("c0", "default")]);
    let port = pair(&here, "--protocol redis --one-slot --namespace cache");
    here.ok("deploy --yes");
    here.ok("modify config -n c0 quotas={cache}:2MB:lru");
    here.ok("apply config -n c0 --yes");
    // An export reads the keys in their order, so it would make the newer keys the older ones.
    fill(&port, "older", 140);
    fill(&port, "newer", 20);
    here.ok("data export -n c0 --namespace {cache}");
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
fn a_live_restore_announces_quota_effects_and_its_undo_works_in_a_full_namespace() {
    let here = Here::registered(1);
    slaves(&here, [("c0", "default")]);
    let port = pair(&here, "--protocol redis --one-slot --namespace app");
    here.ok("deploy --yes");
    let set_quota = |quota: &str| {
        here.ok(&format!("modify config -n c0 quotas={quota}"));
        here.ok("apply config -n c0 --yes");
    };
    fill(&port, "old", 80);
    for line in
        ["zadd z 1 a 2 bc", "rpush l a bc", "sadd s a bc", "hset h a 1 b 2", "hexpire h 9999 fields 1 a"]
    {
        ask(&port, line);
    }
    here.ok("backup create -n c0 --name one --yes");
    let keys: Vec<String> = (0..80).map(|number| format!("old{number}")).collect();
    assert_eq!(ask(&port, &format!("del {}", keys.join(" "))), "80");
    ask(&port, "mset old1 small old2 small");
    fill(&port, "new", 60);

    let restore = "restore -n c0 --into-live --backup one";
    set_quota("{app}:1MB:lru");
    let said = here.ok(&format!("{restore} --dry-run"));
    assert!(said.contains("are evicted") && !said.contains("other keys stay"), "{said}");
    let said = here.dkc(&format!("{restore} --yes"));
    assert!(said.stderr.contains("--confirm"), "{}", said.stderr);
    assert!(here.ok(&format!("{restore} --key old3 --dry-run")).contains("other keys stay as they are"));
    set_quota("{app}:1MB:refuse");
    let said = here.exits(&format!("{restore} --yes"), 4);
    assert!(said.contains("modify config -c c0 quotas='{app}:2MiB:refuse'"), "{said}");
    assert_eq!(ask(&port, "dbsize"), "66");

    set_quota("{app}:2MiB:refuse");
    let said = here.ok(&format!("{restore} --yes"));
    let undo = said.lines().find_map(|line| line.strip_prefix("to undo it: ")).expect(&said);
    // With these keys, the namespace would still be full after the undo.
    fill(&port, "late", 45);
    set_quota("{app}:1MB:refuse");
    assert!(here.exits(&format!("{undo} --yes"), 4).contains("to raise the quota first"));
    assert_eq!(ask(&port, "strlen old1"), "10000");
    let late: Vec<String> = (0..45).map(|number| format!("late{number}")).collect();
    assert_eq!(ask(&port, &format!("del {}", late.join(" "))), "45");
    assert!(ask(&port, "set more v").contains("OOM"));
    assert!(here.ok("status -n c0").contains("refuses writes to namespace {app}"));
    // The collections have not changed, and the shell counts their size as the server does.
    let said = here.ok(&format!("{restore} --key z --key l --key s --key h --dry-run"));
    assert!(said.contains("replaces 4") && !said.contains("has a quota"), "{said}");
    assert!(here.ok(&format!("{undo} --yes")).contains("first deletes the keys that have grown"));
    assert_eq!([ask(&port, "dbsize"), ask(&port, "get old1"), ask(&port, "zcard z")], ["66", "small", "2"]);
}

#[test]
fn a_live_restore_keeps_a_key_whose_hash_fields_in_the_backup_have_all_expired() {
    let here = Here::registered(1);
    let [port] = slaves(&here, [("c0", "default")]);
    for line in ["hset gone a 1", "hset partly a 1 b 2"] {
        ask(&port, line);
    }
    for key in ["gone", "partly"] {
        ask(&port, &format!("hpexpire {key} 4000 fields 1 a"));
    }
    here.ok("backup create -n c0 --name one --yes");
    wait_for("the expiry", LIMIT, || (ask(&port, "hexists partly a") == "0").then_some(()));
    ask(&port, "mset gone live partly live");
    let said = here.exits("restore -n c0 --into-live --backup one --key gone --yes", 3);
    assert!(said.contains("has no key gone"), "{said}");
    let said = here.ok("restore -n c0 --into-live --backup one --yes");
    assert!(said.contains("adds 0 keys, replaces 1"), "{said}");
    assert_eq!([ask(&port, "get gone"), ask(&port, "hkeys partly")], ["live", "b"]);
}
