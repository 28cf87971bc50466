//! Namespaces with a quota: which keys are evicted, which writes are refused, and how the shell reports it.

use crate::applications::{LIMIT, ask, pair, slaves};
use crate::clients::{PYTHON, runs};
use crate::here::Here;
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
    let fill = |prefix: &str, count: usize| {
        (0..count).for_each(|number| drop(ask(&port, &format!("setrange {prefix}{number} 9999 x"))));
    };
    // An export reads the keys in their order, so it would make the newer keys the older ones.
    fill("older", 140);
    fill("newer", 20);
    here.ok("data export -n c0 --namespace {cache}");
    fill("added", 70);
    wait_for("an eviction", LIMIT, || {
        ask(&port, "keys older*").matches("older").count().lt(&130).then_some(())
    });
    assert_eq!(ask(&port, "keys newer*").matches("newer").count(), 20);
}
