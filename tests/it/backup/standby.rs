//! A standby cluster: its copy, its reads, and promotions with and without the primary.

use std::process::{Child, Stdio};
use std::time::Duration;

use dkc_cluster::feed::{FeedReply, FeedRequest, Order};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

use super::client::{Client, words};
use super::interrupt::kill_command_when;
use super::point_in_time::{rows, two_clusters};
use super::round_trip::{Seen, change_large_keys, fill};
use crate::applications::{LIMIT, ask};
use crate::clients::runs;
use crate::host_variants::word_after;
use crate::loopback::Loopback;
use crate::support::cluster::{PACE, exchange, start_unchecked};
use crate::support::lab::Lab;
use crate::support::writer::{
    acknowledged, assert_acknowledged_writes_present, end_writer, start_fast_writer, start_writer,
    wait_until_acknowledged,
};
use crate::support::{wait_for, wait_for_slowly};

fn wait_for_key(port: &str, key: &str) {
    wait_for(key, LIMIT, || (ask(port, &format!("exists {key}")) == "1").then_some(()));
}

/// Writes a key through one slave as soon as that works, and waits until the other slave reads it.
fn pass(from: &str, to: &str, key: &str) {
    wait_for("a write", LIMIT, || (ask(from, &format!("set {key} v")) == "OK").then_some(()));
    wait_for_key(to, key);
}

/// Waits until the slave of `c0` is connected to the standby `c1`. `dkc` runs a command and returns its
/// output.
pub fn wait_until_slave_reaches_standby(dkc: impl Fn(&str) -> String) {
    wait_for_slowly("the slave to reach the standby", LIMIT, || {
        (!dkc("standby promote -n c1 --dry-run").contains("has not reached")).then_some(())
    });
}

/// Sends an order to the server in the directory `node`, as a shell would.
fn order(node: &str, number: u64, order: Order) -> FeedReply {
    let request = serde_json::to_string(&FeedRequest::Order(number, order).to_control()).unwrap();
    let reply = runs(&format!("{node}/dkcd"), &["ctl", "--dir", node, &request]);
    FeedReply::of_control(serde_json::from_str(&reply).expect(&reply))
}

/// Checks that a promotion of `c1` ends when its shell is killed, and that an open one is visible and can be
/// cancelled. A shell that is killed after its first heartbeat leaves the order open for a few seconds.
fn promotions_end_with_their_command_or_a_cancellation(loopback: &Loopback) {
    let node = format!("{}/c1-0", loopback.data());
    let promote = |number| {
        assert_eq!(order(&node, number, Order::Heartbeat), FeedReply::Done);
        order(&node, number, Order::Promote).into_error()
    };
    let reason = promote(1);
    assert!(reason.contains("stopped sending heartbeats; writes were not paused"), "{reason}");

    // On a slow machine the order may end before the commands have run, so this is repeated.
    let mut number = 1;
    wait_for("a visible promotion that is cancelled", LIMIT, || {
        number += 1;
        std::thread::scope(|scope| {
            let promoting = scope.spawn(move || promote(number));
            let is_listed = wait_for("the open order", LIMIT, || {
                let is_listed = rows(loopback, "standby status")[1]["order"]["stage"] == "catching_up";
                (is_listed || promoting.is_finished()).then_some(is_listed)
            });
            let is_reported =
                loopback.dkc("status cluster -n c1").stdout.contains("catching up for a promotion");
            loopback.ok("standby promote -n c1 --cancel");
            let reason = promoting.join().unwrap();
            (is_listed && is_reported && reason.contains("was cancelled")).then_some(())
        })
    });
    assert!(promote(number).contains("was cancelled"), "a repeated request does not reopen the order");
    let roles = rows(loopback, "standby status");
    assert!(roles[0]["role"] == "primary" && roles[1]["order"].is_null(), "{roles:?}");
}

fn apply_revokes_a_removed_slave_in_the_partner(loopback: &Loopback) {
    let description = loopback.stage.state().join("c0.yaml");
    std::fs::write(&description, loopback.run("show cluster -n c0 --spec").stdout).unwrap();
    loopback.ok("register slave -n c0 --host 127.0.0.1 --id 7");
    let output = loopback.ok(&format!("apply {} --yes", description.display()));
    assert!(output.contains("the partner cluster c1 revokes slave 7 too"), "{output}");
    let node = format!("{}/c1-0", loopback.data());
    let meta = runs(&format!("{node}/dkcd"), &["ctl", "--dir", &node, r#"{"do":"meta"}"#]);
    let meta: Value = serde_json::from_str(&meta).unwrap();
    assert!(meta["meta"]["revoked"].as_object().unwrap().values().any(|slave| slave["id"] == 7), "{meta}");
}

/// Cuts the journal of a command back to its plan, as if its shell had been killed. Returns the operation.
fn leave_unfinished(loopback: &Loopback, command: &str) -> String {
    let journals = std::fs::read_dir(loopback.stage.inventory().join("journal")).unwrap();
    let mut plans = journals.map(|file| file.unwrap().path()).map(|path| {
        (std::fs::read_to_string(&path).unwrap().lines().next().unwrap_or_default().to_owned(), path)
    });
    // Search for the command as a whole JSON string, because another plan's undo line may contain it too.
    let (plan, path) = plans.find(|(plan, _)| plan.contains(&format!("{command:?}"))).expect(command);
    let file = std::fs::File::options().write(true).open(&path).unwrap();
    let written = file.metadata().unwrap().modified().unwrap();
    file.set_len(plan.len() as u64 + 1).and_then(|()| file.set_modified(written)).unwrap();
    path.file_stem().unwrap().to_str().unwrap().to_owned()
}

#[test]
#[ignore = "needs Redis"]
fn a_standby_copies_every_type_and_fails_over_and_back() {
    let loopback = Loopback::registered(2);
    let [(first, first_items), (second, second_items)] = two_clusters(&loopback);
    let (mut source, mut target) = (Client::to(&first), Client::to(&second));
    fill(&mut source, &first_items);
    ask(&first, "acl setuser shop on >word ~shop:* +@read");
    assert!(loopback.exits("standby create -n c1 --as c0 --yes", 4).contains("c0 is not empty"));
    loopback.ok("standby create -n c0 --as c1 --yes");
    change_large_keys(&mut source);
    source.ok(words!["SET", "brief", "v", "PX", "1500"]);
    wait_for("the expiry", LIMIT, || (ask(&first, "exists brief") == "0").then_some(()));
    pass(&first, &second, "followed");
    wait_for("its removal", LIMIT, || (ask(&second, "dbsize") == ask(&first, "dbsize")).then_some(()));
    Seen::through(&mut target, &second_items).assert_equals(&Seen::through(&mut source, &first_items));
    wait_for("the user", LIMIT, || ask(&second, "acl users").contains("shop").then_some(()));
    for write in ["set k v", "flushall", "mset a 1 b 2"] {
        assert!(ask(&second, write).starts_with("READONLY this cluster is a standby"), "{write}");
    }
    assert!(!loopback.ok("status").contains("with a token"), "the links are no slaves");
    let node = format!("{}/c1-0", loopback.data());
    let metrics = runs(&format!("{node}/dkcd"), &["ctl", "--dir", &node, r#"{"do":"metrics"}"#]);
    assert!(metrics.contains("dkc_standby_lag_seconds "), "{metrics}");
    assert!(loopback.ok("status cluster -n c1").contains("read-only standby of c0"));

    // Without its primary, the standby hides the keys that expire, and says that its link is down.
    let has_link =
        |state: &str| ask(&second, "info replication").contains(&format!("master_link_status:{state}"));
    wait_for("the link", LIMIT, || has_link("up").then_some(()));
    ask(&first, "set session valid ex 8");
    pass(&first, &second, "expiring");
    let primary = [loopback.pid(0), loopback.pid(1)];
    primary.iter().for_each(|pid| crate::support::send_signal(*pid, Signal::SIGSTOP));
    wait_for("the hidden key", LIMIT, || {
        (ask(&second, "get session").is_empty() && has_link("down")).then_some(())
    });
    assert_eq!(ask(&second, "exists session expiring"), "1");
    primary.iter().for_each(|pid| crate::support::send_signal(*pid, Signal::SIGCONT));
    loopback.wait_until_running();

    // A crash of the primary loses its recent changes, so the standby compares.
    loopback.ok("stop slave --id 1 --yes");
    loopback.ok("stop cluster -n c1 --yes");
    ask(&first, "del followed");
    loopback.crash("c0-0");
    loopback.crash("c0-1");
    loopback.wait_until_running();
    loopback.ok("start cluster -n c1 --yes");
    loopback.ok("start slave --id 1 --yes");
    pass(&first, &second, "compared");
    assert_eq!(ask(&second, "exists followed"), "0");
    loopback.ok("restart cluster -n c1 --yes");
    pass(&first, &second, "restarted");

    wait_until_slave_reaches_standby(|line| loopback.ok(line));
    let output = loopback.ok("status");
    assert!(!output.contains("not in this inventory"), "the partner's nodes are no strangers: {output}");
    let slave = rows(&loopback, "status slave --id 0 --long").remove(0);
    for name in ["ring-watch", "partner-ring-watch", "partner-server-links", "partner-request-retries"] {
        let is_running = |worker: &Value| worker["name"] == name && worker["state"] != "ended";
        assert!(slave["workers"].as_array().unwrap().iter().any(is_running), "{name}: {slave}");
    }
    promotions_end_with_their_command_or_a_cancellation(&loopback);
    assert!(loopback.ok("standby promote -n c1 --dry-run").contains("writes pause for at most 5 s"));
    ask(&first, "config set notify-keyspace-events Ex");
    let subscribe = || {
        let mut subscriber = Client::to(&first);
        subscriber.ok(words!["SUBSCRIBE", "__keyevent@0__:expired"]);
        subscriber
    };
    let mut subscriber = subscribe();
    loopback.ok("standby promote -n c1 --yes");
    assert!(subscriber.is_closed(), "it would miss messages");
    let mut subscriber = subscribe();
    ask(&first, "set fleeting 1 px 1");
    assert_eq!(subscriber.answer().array()[2].text(), b"fleeting");
    assert!(loopback.exits("standby promote -n c1 --cancel", 1).contains("is the primary"));
    pass(&first, &second, "promoted");
    assert!(loopback.exits("data set -n c0 k v", 1).contains("fenced"));
    assert!(loopback.exits("data watch -n c0 --once", 1).contains("fenced"));
    assert!(loopback.ok("status slave --id 0").contains("sends its commands to c1"));
    assert!(loopback.ok("stop cluster -n c0 --dry-run").contains("paired with c1"));
    let output = loopback.ok("standby create -n c1 --as c0 --yes");
    assert!(!output.contains("back up"), "a planned promotion leaves nothing to save: {output}");
    loopback.ok("standby promote -n c0 --yes");
    pass(&second, &first, "back");
    let roles: Vec<Value> = rows(&loopback, "standby status").iter().map(|row| row["role"].clone()).collect();
    assert_eq!(roles, ["primary", "fenced"]);
    let first_promotion = leave_unfinished(&loopback, "standby promote -n c1");
    assert!(loopback.exits(&format!("resume {first_promotion} --yes"), 6).contains("have followed"));
    assert!(loopback.dkc("resume --yes").stderr.contains("no unfinished operation"));
    assert!(loopback.ok("standby remove -n c1 --yes").contains("slaves of c1 may be using c0"));
    assert!(loopback.ok("token list -n c1").contains("revoked by"));
    pass(&second, &first, "separated");
    assert!(loopback.exits("data set -n c1 own v", 1).contains("fenced"));
    let refused = loopback.exits("standby remove -n c1 --yes", 5);
    assert!(refused.contains("c1 can then acknowledge writes that c0 never gets"), "{refused}");
    loopback.ok(&format!("standby remove -n c1 --confirm {}", word_after(&refused, "--confirm ")));
    loopback.ok("data set -n c1 own v");
    assert!(rows(&loopback, "standby status").is_empty());
}

/// Follows the advice in the plan that has renewed the link between c0 and c1.
fn revoke_replaced_link_tokens(loopback: &Loopback, renewal: &str) {
    for (cluster, partner) in [("c0", "c1"), ("c1", "c0")] {
        let revoke = format!("token revoke -n {cluster} ");
        let revoked = loopback.dkc(&format!("{revoke}{} --yes", word_after(renewal, &revoke)));
        revoked.ok().says(&format!("get new certificates from {partner}"));
    }
}

#[test]
#[ignore = "needs Redis"]
fn the_link_survives_the_revocation_of_its_replaced_tokens_but_not_of_its_current_one() {
    let loopback = Loopback::registered(2);
    let [(first, _), (second, _)] = two_clusters(&loopback);
    loopback.dkc("standby create -n c0 --as c1 --yes").ok().never_says("token revoke");
    wait_until_slave_reaches_standby(|line| loopback.ok(line));
    loopback.ok("standby promote -n c1 --yes");
    pass(&first, &second, "promoted");

    // The slave of c0 now sends its commands to c1, with a certificate from the replaced token.
    revoke_replaced_link_tokens(&loopback, &loopback.ok("standby create -n c1 --as c0 --yes"));
    wait_for("a new certificate", LIMIT, || (ask(&first, "set k v") == "OK").then_some(()));

    let preview = loopback.ok("standby create -n c1 --as c0 --overlap --dry-run");
    let current = word_after(&preview, "token revoke -n c1 ");
    let revoked = loopback.dkc(&format!("token revoke -n c1 {current} --yes")).ok();
    let renew = "standby create -n c1 --as c0";
    revoked.says("of c0 cannot use c1 until you renew the link").says(renew);
    wait_for("the slave to be cut off", LIMIT, || (ask(&first, "set k w") != "OK").then_some(()));
    loopback.ok(&format!("{renew} --yes"));
    wait_for("the slave to return", LIMIT, || (ask(&first, "set k x") == "OK").then_some(()));

    let replaced =
        word_after(&loopback.ok(&format!("{renew} --overlap --dry-run")), "token revoke -n c1 ").to_owned();
    loopback.dkc(&format!("{renew} --yes")).ok().says(&format!("the replaced token {replaced} is revoked"));
    wait_for("another certificate", LIMIT, || (ask(&first, "set k y") == "OK").then_some(()));
}

#[test]
#[ignore = "needs Redis"]
fn a_standby_survives_an_interrupted_setup_and_ca_rotation_and_the_only_copy_is_protected() {
    let loopback = Loopback::registered(2);
    let [(first, _), (second, _)] = two_clusters(&loopback);
    let keys = (0..5_000).map(|it| words!["SET", format!("k{it}"), "v"]);
    Client::to(&first).run_all(&keys.collect::<Vec<_>>());
    // Each revocation raises the ring's version, so the two rings have different versions below.
    for _ in 0..3 {
        loopback.ok(&format!("tls revoke -n c1 --slave {} --yes", uuid::Uuid::new_v4()));
    }
    let (standby, create) = (second.clone(), "standby create -n c0 --as c1 --yes".split(' '));
    let has_copied = std::sync::Arc::new(move |_: &str| ask(&standby, "exists k1") != "0");
    kill_command_when(has_copied, &loopback, "c1", loopback.stage.program().args(create));
    loopback.ok("resume --yes");
    pass(&first, &second, "resumed");
    assert_eq!(ask(&second, "dbsize"), "5001");

    for cluster in ["c0", "c1"] {
        loopback.ok(&format!("tls rotate -n {cluster} --ca --yes"));
    }
    let renewal = loopback.ok("standby create -n c0 --as c1 --overlap --yes");
    assert!(renewal.contains("both clusters keep their roles"), "{renewal}");
    revoke_replaced_link_tokens(&loopback, &renewal);
    loopback.ok("restart cluster -n c1 --yes");
    pass(&first, &second, "renewed");
    apply_revokes_a_removed_slave_in_the_partner(&loopback);

    // A revoked slave loses its access to the partner too, even while it is using that cluster.
    wait_until_slave_reaches_standby(|line| loopback.ok(line));
    loopback.ok("standby promote -n c1 --yes");
    pass(&first, &second, "promoted");
    assert!(
        loopback
            .ok("tls revoke -n c0 --slave 0 --yes")
            .contains("the partner cluster c1 revokes the slave too")
    );
    wait_for("the slave to be cut off", LIMIT, || (ask(&first, "set k1 w") != "OK").then_some(()));
    assert_eq!(ask(&second, "set k1 w"), "OK");

    loopback.ok("standby create -n c1 --as c0 --yes");
    loopback.ok("stop cluster -n c0 --yes");
    let (server, away) = (format!("{}/c0-1", loopback.data()), format!("{}/away", loopback.data()));
    std::fs::rename(&server, &away).unwrap();
    let output = loopback.ok("recover -n c0 --dry-run");
    std::fs::rename(&away, &server).unwrap();
    assert!(output.contains("c1 is the primary of c0, and both would accept writes"), "{output}");
    loopback.ok("start cluster -n c0 --yes");

    loopback.ok("destroy slave --id 1 --yes");
    let plan = loopback.ok("destroy cluster -n c1 --dry-run");
    loopback.ok(&format!("destroy cluster -n c1 --confirm {}", word_after(&plan, "to confirm: ")));
    loopback.deploy();
    loopback.ok("start cluster -n c1 --yes");
    assert!(loopback.exits("standby create -n c1 --as c0 --yes", 4).contains("c0 has the only copy"));
}

/// A shell that is paused in the middle of a backup. Dropping the value kills it.
struct HangingBackup(Child);

impl HangingBackup {
    /// Returns `None` if the backup ended before it could be paused.
    fn start(loopback: &Loopback, name: &str) -> Option<HangingBackup> {
        let is_open = || {
            let journals = std::fs::read_dir(loopback.stage.inventory().join("journal")).unwrap();
            let mut texts = journals.map(|file| std::fs::read_to_string(file.unwrap().path()).unwrap());
            texts.any(|text| text.contains(name) && text.lines().count() == 1)
        };
        let mut program = loopback.stage.program();
        program.args(["backup", "create", "-n", "c0", "--name", name, "--yes"]).stderr(Stdio::null());
        let mut backup = HangingBackup(program.spawn().unwrap());
        while !is_open() {
            if let Some(status) = backup.0.try_wait().unwrap() {
                assert!(status.success(), "the backup failed");
                return None;
            }
            std::thread::sleep(Duration::from_millis(1));
        }
        kill(Pid::from_raw(backup.0.id() as i32), Signal::SIGSTOP).unwrap();
        is_open().then_some(backup)
    }
}

impl Drop for HangingBackup {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

#[test]
#[ignore = "needs Redis"]
fn a_hanging_backup_blocks_no_emergency_command_and_the_advice_restores_the_pair() {
    let loopback = Loopback::registered(2);
    let [(first, _), (second, _)] = two_clusters(&loopback);
    loopback.ok("standby create -n c0 --as c1 --yes");
    pass(&first, &second, "copied");
    let mut attempts = 0;
    let _backup = wait_for("a paused backup", LIMIT, || {
        attempts += 1;
        HangingBackup::start(&loopback, &format!("hanging-{attempts}"))
    });
    assert!(loopback.ok("lock show").contains("the lock is free"));
    loopback.ok("register config -n meanwhile log_level=info");
    loopback.ok("stop slave --id 0 --yes");
    loopback.ok("stop cluster -n c0 --yes");
    let output = loopback.exits("standby status -n c0", 7);
    assert!(output.contains("if c0 is lost: standby promote -n c1 --force"), "{output}");
    let plan = loopback.ok("standby promote -n c1 --force --dry-run");
    loopback.ok(&format!("standby promote -n c1 --force --confirm {}", word_after(&plan, "to confirm: ")));
    let output = loopback.ok("status");
    assert!(output.contains("start cluster -n c0") && !output.contains("stop c0"), "{output}");
    loopback.ok("start cluster -n c0 --yes");
    wait_for_slowly("the fence", LIMIT, || {
        loopback.ok("standby status").contains("try: standby create -n c1 --as c0").then_some(())
    });
    loopback.ok("standby create -n c1 --as c0 --yes");
    wait_for("a pair that needs nothing", LIMIT, || {
        (!loopback.ok("standby status").contains("try:")).then_some(())
    });
}

/// Waits until the standby's status has this text.
fn wait_for_status(lab: &Lab, text: &str) {
    wait_for_slowly(text, Duration::from_secs(120), || {
        lab.dkc("standby status").stdout.contains(text).then_some(())
    });
}

/// Returns the numbers of the writer's keys in a cluster, sorted.
fn numbers(lab: &Lab, cluster: &str) -> Vec<u64> {
    let keys = lab.dkc(&format!("data keys -n {cluster} --prefix w: --limit 1000000")).ok().stdout;
    let mut all: Vec<u64> =
        keys.lines().filter_map(|key| key.trim_matches('"').strip_prefix("w:")?.parse().ok()).collect();
    all.sort_unstable();
    all
}

#[test]
#[ignore = "needs packet queues in the kernel: tests/lab/lab can packet-queues"]
fn a_distant_site_is_promoted_without_loss_and_loses_only_the_newest_writes_in_a_power_cut() {
    let lab = Lab::up_with_disk(4, "1200M");
    lab.dkc("register host --accept-new 10.77.0.11 10.77.0.12 10.77.0.13 10.77.0.14").ok();
    lab.dkc(&format!(
        "register cluster -n c0 {PACE} --tablets 3 10.77.0.11:8020 10.77.0.11:8021 10.77.0.11:8022"
    ))
    .ok();
    lab.dkc("register slave --cluster c0 --host 10.77.0.14").ok();
    lab.dkc("register pair --id 0 --listen 127.0.0.1:11211").ok();
    start_unchecked(&lab);
    lab.run(&["far", "100", "h1", "h2"]).ok();
    for (from, to) in [("h1", "h2"), ("h2", "h1")] {
        lab.run(&["loss", from, to, "1"]).ok();
    }
    start_writer(&lab);
    lab.dkc("standby create -n c0 --as c1 --tablets 2 10.77.0.12:8020 --yes").ok();
    wait_until_slave_reaches_standby(|line| lab.dkc(line).ok().stdout);
    let more_writes = || wait_until_acknowledged(&lab, acknowledged(&lab).len() + 100);
    lab.dkc("standby promote -n c1 --yes").ok();
    more_writes();
    assert_acknowledged_writes_present(&lab);
    assert!(!lab.path_on("h4", "/tmp/refused").exists(), "the application saw an error");

    lab.dkc("standby create -n c1 --as c0 --yes").ok();
    more_writes();
    lab.run(&["cut", "h1", "h2"]).ok();
    more_writes();
    lab.run(&["powercut", "h2"]).ok();
    let (written, prefix) = (acknowledged(&lab), numbers(&lab, "c0"));
    assert!(
        prefix.len() >= 100 && prefix.len() < written.len() && prefix[..] == written[..prefix.len()],
        "{prefix:?}"
    );
    wait_for_status(&lab, "cannot follow");
    lab.dkc("standby promote -n c0 --yes").exits(4).says("--force");
    let plan = lab.dkc("standby promote -n c0 --force --dry-run").ok().says("will be missing").stdout;
    let word = plan
        .split(|it: char| it.is_whitespace() || "\"'()".contains(it))
        .find(|word| word.starts_with("c0@g"))
        .expect(&plan);
    lab.dkc(&format!("standby promote -n c0 --force --confirm {word}")).ok();
    more_writes();
    end_writer(&lab);

    lab.run(&["heal"]).ok();
    lab.run(&["boot", "h2"]).ok();
    lab.dkc("start cluster -n c1 --yes").ok();
    wait_for_status(&lab, "refuses all requests");
    lab.dkc("standby create -n c0 --as c1 --yes").ok().says("saved in a backup first");
    assert_eq!(numbers(&lab, "c1"), numbers(&lab, "c0"));
    let list = lab.dkc("backup list").ok().stdout;
    let saved = list.split_whitespace().find(|word| word.starts_with("fenced-c1")).expect(&list);
    lab.dkc(&format!("restore -n c0 --into-live --backup {saved} --yes")).ok();
    assert_acknowledged_writes_present(&lab);

    // This time the power fails while the link is carrying changes.
    assert_eq!(exchange(&lab, "h4", 11211, "flush_all\r\nquit\r\n").trim(), "OK");
    wait_for_slowly("the flush to arrive", LIMIT, || numbers(&lab, "c1").is_empty().then_some(()));
    lab.sh("h4", "rm /tmp/enough /tmp/ended /tmp/acked").ok();
    start_fast_writer(&lab);
    wait_for_slowly("writes to arrive", LIMIT, || (numbers(&lab, "c1").len() >= 100).then_some(()));
    lab.run(&["powercut", "h1"]).ok();
    wait_for_status(&lab, "cannot follow");
    let (written, prefix) = (acknowledged(&lab), numbers(&lab, "c1"));
    // The last write may have arrived without an acknowledgement.
    let arrived = prefix.len().min(written.len());
    assert!(prefix.len() <= written.len() + 1 && prefix[..arrived] == written[..arrived], "{prefix:?}");
}

#[test]
fn a_standby_gets_a_backup_node_only_without_a_continuous_backup() {
    let loopback = Loopback::bare(2);
    loopback.ok(&format!("launch c0 127.0.0.1 --port {} --no-slaves --yes", loopback.port(0)));
    loopback.ok("data set kept yes");
    loopback.ok(&format!("standby create -n c0 --as c1 127.0.0.1:{} --yes", loopback.port(1)));
    loopback.dkc("check -n c1 --production").says("backup enable -n c1 --to PLACE --no-continuous");
    let enable = |cluster: &str| {
        let place = loopback.stage.state().join(cluster);
        format!("backup enable {cluster} --to {} --test-every off --yes", place.display())
    };
    loopback.dkc(&enable("c1")).exits(1).says("nothing changed").says("--yes --no-continuous");
    loopback.dkc(&format!("{} --continuous", enable("c1"))).exits(1).says("replace --continuous");
    loopback.dkc(&format!("{} --no-continuous", enable("c1"))).ok().says("are enabled");
    let history = loopback.ok("history -o json");
    let made = history.matches(r#""made_by": "launch"#).count();
    assert!(made > 1, "each generation of a launch names it: {history}");

    // A backup node has no applications, so it needs no certificate for the partner.
    loopback.ok(&enable("c0"));
    loopback.dkc("logs --id 1").ok().never_says("promotion").never_says("partner");
}
