//! Aborts and resumes `modify namespace` on a cluster of one server, and runs it after a promotion.

use std::fs;
use std::process::Stdio;

use dkc_cluster::control::{NodeStatus, ServerStatus};

use crate::applications::{LIMIT, slaves};
use crate::backup::client::{Answer, Client};
use crate::backup::standby::wait_until_slave_reaches_standby;
use crate::loopback::Loopback;
use crate::support::{wait_for, wait_for_slowly};

/// Starts a cluster in which `{app}` has a quota of 1 MiB.
fn cluster(tablets: u16, round_trip_ms: u64) -> (Loopback, Client) {
    let loopback = Loopback::bare(2);
    loopback.ok(&format!(
        "register cluster -n c0 --replicas 1 --tablets {tablets} 127.0.0.1:{}",
        loopback.port(0)
    ));
    loopback.ok(&format!("modify config -c c0 round_trip_ms={round_trip_ms} quotas={{app}}:1MiB:refuse"));
    loopback.ok("modify config -c c0 request_deadline_ms=50000");
    let [port] = slaves(&loopback, [("c0", "{app}")]);
    (loopback, Client::to(&port))
}

fn status(loopback: &Loopback, server: usize) -> ServerStatus {
    let reported = loopback.ask(server, r#"{"do":"status"}"#)["status"].take();
    serde_json::from_value::<NodeStatus>(reported).unwrap().server().unwrap().clone()
}

/// Returns the quotas that the server enforces, in MiB.
fn quotas(loopback: &Loopback) -> Vec<String> {
    let quotas = status(loopback, 0).quotas;
    quotas.iter().map(|it| format!("{} {}", it.namespace, it.quota.bytes_max >> 20)).collect()
}

#[test]
fn an_early_abort_is_final_and_a_single_tablet_is_shared_after_a_later_spread() {
    let (loopback, mut client) = cluster(1, 100);
    for key in 0..30 {
        client.ok(vec!["SET".into(), format!("k{key}").into(), "v".into()]);
    }
    let mut shell = loopback.terminal(&["modify", "namespace", "app", "--spread"]);
    shell.expect("up to 3.4 seconds").expect("[y/N]");
    // The edited file stops the plan after the server has got the new quota, and before the order.
    let file = loopback.dir("c0-slave0").join("node.yaml");
    let original = fs::read_to_string(&file).unwrap();
    fs::write(&file, format!("{original}# edited\n")).unwrap();
    assert_eq!(shell.line("y").expect("servers continue a move").ends(), 8);
    fs::write(&file, original).unwrap();
    assert_eq!(quotas(&loopback), ["app 1", "{app} 1"]);

    loopback.dkc("modify namespace app --abort --yes").ok().says("{app} stays in one slot");
    assert_eq!(quotas(&loopback), ["{app} 1"]);
    loopback.dkc("resume --yes").exits(3).says("no unfinished operation");
    let text = shell.text();
    let advice = &text[text.find("resume op-").expect(&text)..][.."resume op-7f3a01bc".len()];
    assert!(loopback.exits(&format!("{advice} --yes"), 4).contains("{app} is not moving to app"));

    loopback.dkc("modify namespace app --spread --yes").ok().says("app is spread");
    loopback.ok(&format!("grow -n c0 127.0.0.1:{} --yes", loopback.port(1)));
    wait_for("a share of the keys on the new server", LIMIT, || {
        let share: u64 = status(&loopback, 1).tablets.iter().map(|tablet| tablet.records).sum();
        (3..28).contains(&share).then_some(())
    });
}

#[test]
fn a_switch_waits_for_a_larger_quota_and_resume_keeps_that_quota() {
    let (loopback, mut client) = cluster(2, 200);
    // The key fits the quota, but not a tablet's half of it.
    client.ok(vec!["SET".into(), "large".into(), vec![b'x'; 600_000]]);
    loopback.dkc("modify namespace app --spread --dry-run").ok().says("up to 5.0 seconds");
    let mut shell = loopback.stage.program();
    shell.args(["modify", "namespace", "app", "--spread", "--yes"]).stdout(Stdio::null());
    let mut shell = shell.spawn().expect("the shell starts");
    wait_for_slowly("the obstacle", LIMIT, || {
        loopback.dkc("status").stderr.contains("raise the quota of app").then_some(())
    });
    // The waiting shell has no claim on the cluster.
    loopback.ok("modify config -c c0 quotas={app}:1MiB:refuse,app:4MiB:refuse");
    shell.kill().and_then(|()| shell.wait()).expect("the shell ends");

    loopback.dkc("resume --dry-run").ok().says("{app} is already moving to app");
    loopback.ok("apply config -c c0 --yes");
    loopback.dkc("resume --yes").ok().says("app is spread");
    assert_eq!(quotas(&loopback), ["app 4"]);
    assert_eq!(client.ok(vec!["APPEND".into(), "large".into(), "x".into()]).text(), b"600001");
    loopback.dkc("resume --yes").exits(3).says("no unfinished operation");
}

#[test]
fn a_move_after_a_promotion_counts_the_former_primarys_slave_and_keeps_its_quota() {
    let (loopback, mut client) = cluster(2, 100);
    loopback.ok(&format!("standby create -n c0 --as c1 127.0.0.1:{} --yes", loopback.port(1)));
    wait_until_slave_reaches_standby(|line| loopback.ok(line));
    loopback.ok("modify config -c c0 log_level=warn");
    loopback.dkc("apply config -c c0 --dry-run").ok().never_says("the standby c1");
    loopback.ok("undo --yes");
    loopback.ok("modify config -c c0 quotas={app}:2MiB:refuse");
    loopback.dkc("apply config -c c0 --dry-run").ok().says("modify config -c c1 quotas='{app}:2MiB:refuse'");
    loopback.ok("undo --yes");
    for cluster in ["c0", "c1"] {
        let rotate = format!("tls rotate -n {cluster} --ca --dry-run");
        loopback
            .dkc(&rotate)
            .ok()
            .says("renew the link: standby create -n c0 --as c1")
            .never_says("issue another");
    }
    loopback.ok("standby promote -n c1 --yes");
    let script =
        ["EVAL", "return redis.call('incr', 'undeclared')", "1", "k"].map(|word| word.into()).to_vec();
    wait_for("a write in c1", LIMIT, || {
        matches!(client.run_all(std::slice::from_ref(&script))[..], [Answer::Text(_)]).then_some(())
    });
    let spread = "modify namespace app -n c1 --spread --yes";
    loopback.dkc(spread).exits(4).says("a script would fail");
    loopback.dkc(&format!("{spread} --allow-failing-commands")).ok().says("c0 keeps the name {app}");

    loopback.ok("standby create -n c1 --as c0 --yes");
    wait_for("the quota of the new name", LIMIT, || {
        (quotas(&loopback) == ["app 1", "{app} 1"]).then_some(())
    });
}

#[test]
fn the_plan_refuses_calls_that_only_their_size_would_break() {
    let loopback = Loopback::bare(2);
    loopback.ok(&format!("register cluster -n c0 --replicas 1 --tablets 1 127.0.0.1:{}", loopback.port(0)));
    loopback.ok("modify config -c c0 request_deadline_ms=50000 script_timeout_ms=20000");
    let [port] = slaves(&loopback, [("c0", "{app}")]);
    let mut client = Client::to(&port);
    let mut run = |words: &[&str]| {
        let reply = client.run_all(&[words.iter().map(|word| word.as_bytes().to_vec()).collect()]);
        assert!(!matches!(reply[..], [Answer::Error(_)]), "{}: {reply:?}", words[0]);
    };
    let (spread, script) =
        ("modify namespace app --spread --dry-run", "for _ = 1, ARGV[1] do redis.call('get', KEYS[1]) end");
    for number in 0..34 {
        run(&["SADD", "{a}large", &format!("{number}{}", "x".repeat(1 << 20))]);
    }
    run(&["SADD", "small", "x"]);
    run(&["SINTER", "{a}large", "small"]);
    run(&["SUNIONSTORE", "{a}copy", "{a}large"]);
    run(&["EVAL", script, "2", "a", "b", "1000"]);
    run(&["EVAL", script, "1", "a", "1001"]);
    loopback.dkc(spread).ok().says("SINTER would become slower").says("key events");

    run(&["SUNIONSTORE", "{a}large", "{a}large", "{a}copy", "small"]);
    run(&["SADD", "{a}large", &"y".repeat(32 << 20)]);
    run(&["RENAME", "{a}large", "moved"]);
    run(&["EVAL", script, "2", "a", "b", "1001"]);
    let refused = loopback.dkc(spread).exits(4);
    refused.says("RENAME or COPY would fail").says("several sets would fail").says("1001 calls");
    loopback.ok(&format!("{spread} --allow-failing-commands"));
}
