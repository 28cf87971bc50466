//! Namespaces with a quota: which keys are evicted, which writes are refused, and how the shell reports it.

use crate::applications::{LIMIT, ask, pair, slaves};
use crate::backup::client::Client;
use crate::clients::{PYTHON, runs};
use crate::loopback::Loopback;
use crate::support::shared::free_port;
use crate::support::wait_for;
use crate::true_answers::{last, pipe};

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

/// Writes keys of 1 kB into a database, and returns how many were accepted.
fn store(client: &mut Client, database: u32, keys: usize) -> usize {
    last(client, &format!("select {database}"));
    let writes = Vec::from_iter((0..keys).map(|number| format!("setrange key{number} 999 x")));
    pipe(client, &writes.join(" ; ")).iter().filter(|reply| *reply == "1000").count()
}

#[test]
fn the_databases_of_an_application_share_its_quota_and_the_oldest_keys_of_all_are_evicted() {
    let loopback = Loopback::running(1);
    for (name, layout) in [("{shop}", "--one-slot"), ("pages", "--spread")] {
        let port = free_port().to_string();
        let options = format!("--on 127.0.0.1 --listen {port} {layout} --no-password --yes");
        loopback.ok(&format!("register app {name} {options} --quota 4MB:lru"));
        let own = format!("modify config -c c0 quotas={name}:4MB:lru:all,{name}-2:2MB:refuse");
        loopback.ok(&format!("--yes -c '{own}; apply config -c c0'"));
        let mut client = Client::to(&port);
        assert_eq!([(2, 1000), (15, 3000)].map(|(at, keys)| store(&mut client, at, keys)), [1000, 3000]);
        assert_eq!([(0, 200), (1, 1400)].map(|(at, keys)| store(&mut client, at, keys)), [200, 1400]);
        wait_for("the eviction", LIMIT, || {
            let info = last(&mut client, "info memory");
            let used = info.split("used_memory:").nth(1)?.split(|it: char| !it.is_ascii_digit()).next()?;
            (3_000_000..=4_000_000).contains(&used.parse::<u64>().ok()?).then_some(())
        });
        let mut size = |at| last(&mut client, &format!("select {at} ; dbsize"));
        assert_eq!([0, 1, 2].map(&mut size), ["200", "1400", "1000"]);
        assert!(size(15).parse::<u32>().unwrap() < 2400);
        loopback.dkc("status -n c0").says(&format!("namespace {name} with its databases: "));
        loopback.dkc("list namespace -n c0").ok().says(&format!("that of {name}"));

        loopback.ok(&format!("modify app {name} --quota 2MB --yes"));
        last(&mut client, "select 7");
        wait_for("the refusal", LIMIT, || last(&mut client, "set more v").contains("OOM").then_some(()));
        last(&mut client, "select 15 ; flushdb ; select 1 ; flushdb");
        assert_eq!(store(&mut client, 7, 100), 100);
    }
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
