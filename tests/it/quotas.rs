//! Namespaces with a quota, and a disk that is full: what is forgotten, what is refused, and who tells of it.

use crate::applications::{LIMIT, ask, pair, slaves};
use crate::clients::{PYTHON, runs};
use crate::here::Here;
use crate::support::cluster::{founded, talk};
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

#[test]
fn a_full_disk_refuses_what_adds_and_takes_what_frees() {
    let lab = founded(4, &[]);
    let say = |lines: &str| talk(&lab, "h4", 11211, &format!("{lines}\r\nquit\r\n"));
    assert_eq!(say("set a 0 0 1\r\na\r\nset b 0 0 1\r\nb"), "STORED\r\nSTORED\r\n");
    let fill = "cd /var/lib/dkc; fallocate -l $(($(df -m --output=avail . | tail -1) - 220))M filler";
    ["h1", "h2", "h3"].iter().for_each(|host| drop(lab.sh(host, fill).ok()));
    let set = "set c 0 0 1\r\nc";
    wait_for("the refusal", LIMIT, || say(set).contains("disks are full").then_some(()));
    assert!(say("set b 0 0 1\r\nx").contains("disks are full"));
    assert_eq!(say("delete a\r\nget a b"), "DELETED\r\nVALUE b 0 1\r\nb\r\nEND\r\n");
    assert_eq!(say("flush_all\r\nget b"), "OK\r\nEND\r\n");
    ["h1", "h2"].iter().for_each(|host| drop(lab.sh(host, "rm /var/lib/dkc/filler").ok()));
    wait_for("a majority with space", LIMIT, || (say(set) == "STORED\r\n").then_some(()));
}
