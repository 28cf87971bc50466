//! Tests `recover`. After the loss of a majority of servers, the surviving data becomes a new cluster with
//! every acknowledged record. If the cluster could still serve or the data is unreadable, the command is
//! refused before anything changes.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use dkc_base::ids::TabletId;
use dkc_cluster::control::{ControlRequest, DataRequest};
use dkc_cluster::layout::LayoutRecord;
use dkc_cluster::ring::{founding_slots, slot_of};
use dkc_kv::Key;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::applications::slaves;
use crate::backup::client::Client;
use crate::export::{content, records};
use crate::kill_and_resume::kill_after_each_step_with;
use crate::loopback::Loopback;
use crate::spread_transactions::key_of_each_tablet;
use crate::support::cluster::bootstrapped;
use crate::support::lab::Lab;
use crate::support::shared::free_port;
use crate::support::wait_for;
use crate::support::writer::{
    assert_acknowledged_writes_present, end_writer, start_fast_writer, wait_until_acknowledged,
};

const LIMIT: Duration = Duration::from_secs(60);

/// Servers on this machine, each with a replica of every tablet.
pub struct Ring {
    pub loopback: Loopback,
    servers: usize,
}

impl Ring {
    pub fn started(servers: usize) -> Ring {
        let loopback = Loopback::bare(servers);
        let members: Vec<String> = (0..servers).map(|n| format!("127.0.0.1:{}", loopback.port(n))).collect();
        let members = members.join(" ");
        loopback.ok(&format!("register cluster -n c0 --replicas {servers} --tablets 2 {members}"));
        loopback.deploy();
        loopback.ok("start cluster -n c0 --yes");
        Ring { loopback, servers }
    }

    pub fn dir(&self, number: usize) -> PathBuf {
        PathBuf::from(format!("{}/c0-{number}", self.loopback.data()))
    }

    pub fn import(&self, text: &str) {
        let from = self.loopback.stage.state().join("from.jsonl");
        fs::write(&from, text).unwrap();
        self.loopback.ok(&format!("data import -n c0 {} --confirm c0", from.display()));
    }

    pub fn exported(&self) -> String {
        let output = self.loopback.run("data export -n c0");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }

    /// Waits until each of these servers has applied every entry that any of them has.
    pub fn wait_until_caught_up(&self, numbers: &[usize]) {
        let applied = |number: usize| -> Vec<(u64, u64)> {
            let status = self.loopback.ask(number, r#"{"do":"status"}"#);
            let tablets =
                status["status"]["role"]["server"]["tablets"].as_array().cloned().unwrap_or_default();
            let number = |tablet: &serde_json::Value, field: &str| tablet[field].as_u64().unwrap();
            let mut all: Vec<_> =
                tablets.iter().map(|t| (number(t, "tablet"), number(t, "applied_index"))).collect();
            all.sort_unstable();
            all
        };
        wait_for("replicas that are alike", LIMIT, || {
            let each: BTreeSet<_> = numbers.iter().map(|number| applied(*number)).collect();
            (each.len() == 1 && !each.first().unwrap().is_empty()).then_some(())
        });
    }

    /// Kills these servers, as a power cut would.
    pub fn kill(&self, numbers: &[usize]) {
        for number in numbers {
            let daemon = self.loopback.pid(*number);
            let file = self.dir(*number).join("run/dkcd.pid");
            let supervisor = fs::read_to_string(file).unwrap().trim().parse().unwrap();
            for pid in [supervisor, daemon as i32] {
                kill(Pid::from_raw(pid), Signal::SIGKILL).unwrap();
            }
        }
    }

    fn wipe(&self, number: usize) {
        fs::remove_dir_all(self.dir(number)).unwrap();
    }

    /// Starts a daemon in an old directory, and returns its exit status and output.
    pub fn started_again(&self, number: usize) -> (Option<i32>, String) {
        let dir = self.dir(number);
        let output = Command::new(dir.join("dkcd")).arg("run").arg("--dir").arg(&dir).output().unwrap();
        (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
    }
}

impl Drop for Ring {
    fn drop(&mut self) {
        // This covers the old servers and those of the recovered cluster.
        for number in 0..2 * self.servers {
            let dir = self.dir(number);
            let _ = Command::new(dir.join("dkcd")).arg("stop").arg("--dir").arg(&dir).output();
        }
    }
}

#[test]
fn a_declined_recovery_exits_with_5_only_if_it_has_stopped_no_server() {
    let ring = Ring::started(2);
    ring.wait_until_caught_up(&[0, 1]);
    ring.kill(&[1]);
    ring.wipe(1);
    let line = "recover -n c0 --allow-serving";
    wait_for("the loss of the quorum", LIMIT, || {
        ring.loopback.run(&format!("{line} --dry-run")).status.success().then_some(())
    });
    let asked = || crate::rechecks::asked(&ring.loopback, line, "Apply?");
    assert_eq!(asked().line("n").ends(), 5);
    let mut recover = asked();
    recover.line("y").expect("to continue");
    assert_eq!(recover.line("no").expect("start cluster -n c0 --no 0").ends(), 1);
}

#[test]
fn one_of_three_servers_is_recovered_with_a_shell_that_is_killed_after_each_step() {
    let ring = Ring::started(3);
    let loopback = &ring.loopback;
    ring.import(&records());
    let before = content(&ring.exported());
    ring.wait_until_caught_up(&[0, 1, 2]);

    let runs = loopback.exits("recover -n c0", 4);
    assert!(runs.contains("DKC-E0471") && runs.contains("No.0, No.1, No.2 still run"), "{runs}");
    assert!(runs.contains("can serve all data"), "{runs}");
    ring.kill(&[0, 1, 2]);
    let majority = loopback.exits("recover -n c0", 4);
    assert!(majority.contains("are a majority") && majority.contains("start cluster -n c0"), "{majority}");
    ring.wipe(1);
    loopback.exits("recover -n c0", 4);
    ring.wipe(2);
    assert!(loopback.exits("recover -n c9", 3).contains("c9 is not registered"));
    assert!(loopback.exits("recover -n c0 --lost 0", 4).contains("answers"));
    // A server with unreadable data does not count as a survivor.
    let state = ring.dir(0).join("data/state");
    fs::rename(&state, state.with_extension("away")).unwrap();
    let nothing = loopback.exits("recover -n c0", 4);
    assert!(
        nothing.contains("no server has data that can be read") && nothing.contains("state"),
        "{nothing}"
    );
    fs::rename(state.with_extension("away"), &state).unwrap();

    let plan = loopback.exits("recover -n c0 --dry-run --exit-code", 10);
    assert!(plan.contains("MAY BE LOST: writes to tablets 0 (term ") && plan.contains("c0-0"), "{plan}");
    assert!(!plan.contains("LOST: all records"), "{plan}");
    let word = word(&plan);
    assert!(loopback.exits("recover -n c0 --yes", 5).contains(&word));
    loopback.exits("recover -n c0 --confirm c1@g1", 5);
    assert!(plan.contains("the backup is not encrypted"), "{plan}");
    let (key, recipient) = crate::authority::key(loopback, "key");
    fs::write(loopback.stage.inventory().join("backup-recipients.txt"), &recipient).unwrap();
    let only = loopback.ok("recover -n c0 --only-backup --backup left --unencrypted --yes");
    assert!(only.contains("back it up"), "{only}");
    assert!(loopback.ok("backup verify left").contains("of a recovery"));
    assert!(loopback.exits("recover -n c0 --backup left", 4).contains("DKC-E0733"));

    let confirm = format!("--confirm {word}");
    let steps =
        kill_after_each_step_with(loopback, &format!("recover -n c0 --backup all {confirm}"), &confirm);
    assert!(steps > 10, "only {steps} steps");
    assert_eq!(content(&ring.exported()), before);
    assert!(loopback.ok("backup show all -o json").contains("MAY BE LOST"));
    assert!(!loopback.ok("backup show left -o json").contains(&recipient));
    assert!(loopback.ok("backup show all -o json").contains(&recipient));
    loopback.ok(&format!("backup verify all --identity {key}"));
    let (status, output) = ring.started_again(0);
    assert_eq!(status, Some(78), "{output}");
    assert!(ring.dir(0).join("data/state").exists(), "the old directory stays");
    loopback.ok("deploy --dry-run --exit-code");
    loopback.exits("recover -n c0", 4);
}

#[test]
fn the_more_advanced_of_two_survivors_is_read_and_no_acknowledged_write_is_lost() {
    let ring = Ring::started(4);
    let loopback = &ring.loopback;
    let record = |n: u32| {
        format!("{{\"key\":{{\"text\":\"k{n}\"}},\"type\":\"string\",\"value\":{{\"text\":\"v{n}\"}}}}\n")
    };
    ring.import(&(0..50).map(record).collect::<String>());
    ring.kill(&[3]);
    ring.import(&(25..100).map(record).collect::<String>());
    let before = content(&ring.exported());
    ring.wait_until_caught_up(&[0, 1, 2]);
    ring.kill(&[0, 1, 2]);
    ring.wipe(0);
    ring.wipe(1);
    let plan = loopback.exits("recover -n c0 --dry-run --exit-code", 10);
    assert!(plan.contains("no acknowledged write is lost") && !plan.contains("in part"), "{plan}");
    assert!(plan.contains("from No.2: tablet") && !plan.contains("from No.3: tablet"), "{plan}");
    let (key, recipient) = crate::authority::key(loopback, "key");
    let output = loopback
        .ok(&format!("recover -n c0 --backup all --encrypt-to {recipient} --confirm {}", word(&plan)));
    assert!(output.contains("readable only with") && !output.contains("not encrypted"), "{output}");
    assert!(loopback.ok(&format!("backup verify all --identity {key}")).contains("encrypted"));
    for entry in fs::read_dir(loopback.stage.inventory().join("authority")).unwrap() {
        let path = entry.unwrap().path();
        assert!(path.extension().is_none_or(|extension| extension != "key"), "{path:?} is left");
    }
    assert_eq!(before.len(), 100);
    assert_eq!(content(&ring.exported()), before);
    assert!(loopback.ok("status cluster --short").contains("c0: running"));
}

#[test]
fn recover_applies_the_prepared_parts_of_a_commit_and_warns_of_one_that_fails() {
    let ring = Ring { loopback: Loopback::bare(4), servers: 4 };
    let (loopback, all) = (&ring.loopback, [0, 1, 2, 3]);
    let members = all.map(|number| format!("127.0.0.1:{}", loopback.port(number))).join(" ");
    loopback.ok(&format!("register cluster -n c0 --replicas 1 --tablets 4 {members}"));
    loopback.deploy();
    // The decision reaches the log, but its replica stops there. The other parts therefore stay prepared.
    let faults = all.map(|number| ring.dir(number).join("injected-faults"));
    faults.iter().for_each(|file| fs::write(file, "panic-apply Decide").unwrap());
    loopback.ok("start cluster -n c0 --yes");
    let status = |number| loopback.ask(number, r#"{"do":"status"}"#)["status"]["role"]["server"].take();
    let keys = key_of_each_tablet::<4>();
    let tablet_of = |number| status(number)["tablets"][0]["tablet"].as_u64().unwrap() as usize;
    let warning = format!("may lack their writes to tablet {},", tablet_of(3));
    // No.1 decides, so the recovery copies a part before it copies the deciding tablet.
    let keys = [1, 0, 3].map(|number| &keys[tablet_of(number)]);
    let commands = keys.map(|key| vec!["append".into(), key.clone().into(), "whole".into()]).to_vec();
    let run = DataRequest::Run { namespace: Default::default(), commands, watched: Some(Vec::new()) };
    let request = serde_json::to_string(&ControlRequest::Data(run)).unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| loopback.ask(1, &request));
        wait_for("the decision", LIMIT, || status(1)["replica_problems"]["stopped"].get(0).map(|_| ()));
        ring.kill(&all);
    });
    faults.iter().for_each(|file| fs::remove_file(file).unwrap());
    // Make No.3 panic on the log entry that commits its part. If a slow first attempt was aborted, the entry
    // for that abort must still be applied, because it unlocks the key.
    fs::write(&faults[3], "panic-apply is_committed: true").unwrap();
    ring.wipe(2);
    let plan = loopback.ok("recover -n c0 --dry-run");
    let output = loopback.ok(&format!("recover -n c0 --confirm {}", word(&plan)));
    assert!(output.contains(&warning) && output.matches("could not apply them").count() == 1, "{output}");
    assert_eq!(ring.exported().matches("whole").count(), 2);
    for key in &keys[..2] {
        assert!(loopback.ok(&format!("data print -n c0 {key}")).contains("=> \"whole\""), "{key}");
    }
}

#[test]
fn recover_keeps_the_twin_that_served_last_although_the_record_and_the_inventory_are_older() {
    let ring = Ring { loopback: Loopback::bare(4), servers: 4 };
    let (loopback, all) = (&ring.loopback, [0, 1, 2, 3]);
    let members = all.map(|number| format!("127.0.0.1:{}", loopback.port(number))).join(" ");
    loopback.ok(&format!("register cluster -n c0 --replicas 1 --tablets 4 {members}"));
    let [port] = slaves(loopback, [("c0", "{app}")]);
    let set_all = |value: &str| {
        let mut client = Client::to(&port);
        (0..100).for_each(|key| drop(client.ok(vec!["SET".into(), format!("k{key}").into(), value.into()])));
    };
    set_all("old");
    let server_of = |key: &Key| {
        let has_key = |number: &usize| {
            let status = loopback.ask(*number, r#"{"do":"status"}"#)["status"]["role"]["server"].take();
            let tablet = TabletId(status["tablets"][0]["tablet"].as_u64().unwrap() as _);
            founding_slots(tablet, 4).contains(&slot_of(&key.namespace, &key.bytes))
        };
        all.into_iter().find(has_key).unwrap()
    };
    let old_key = Key { namespace: "{app}".parse().unwrap(), bytes: "k0".into() };
    let outdated = BTreeSet::from([server_of(&old_key), server_of(&LayoutRecord::key())]);
    let mut saved = Vec::from_iter(outdated.iter().map(|number| ring.dir(*number).join("data")));
    saved.push(loopback.stage.inventory().to_owned());
    loopback.ok("stop slave --id 0 --yes");
    loopback.ok("stop cluster -n c0 --yes");
    for path in &saved {
        assert!(
            Command::new("cp")
                .arg("-a")
                .arg(path)
                .arg(path.with_extension("old"))
                .status()
                .unwrap()
                .success()
        );
    }
    loopback.ok("start cluster -n c0 --yes");
    loopback.ok("start slave --id 0 --yes");
    loopback.ok("modify namespace app --spread --yes");
    set_all("new");
    ring.kill(&all);
    for path in &saved {
        fs::remove_dir_all(path).unwrap();
        fs::rename(path.with_extension("old"), path).unwrap();
    }
    ring.wipe(all.into_iter().find(|number| !outdated.contains(number)).unwrap());

    let plan = loopback.ok("recover -n c0 --dry-run");
    let output = loopback.run(&format!("recover -n c0 --backup all --confirm {}", word(&plan)));
    let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    let advice = "--into-live --namespace '{app}' --as-namespace NEW";
    assert!(output.status.success() && said.contains(advice), "{said}");
    let count =
        |name, value| loopback.ok(&format!("data export -n c0 --namespace {name}")).matches(value).count();
    assert!(count("app", "\"new\"") > 0 && count("app", "\"old\"") == 0);
    loopback.ok("backup verify all");
    loopback.ok("restore -n c0 --backup all --into-live --namespace {app} --as-namespace older --yes");
    assert_eq!(count("older", "\"old\""), 100);
}

/// Damages a record in the middle of the log, so that other records follow it.
pub fn damage_the_log(ring: &Ring, number: usize) {
    let segment = ring.dir(number).join("data/log/0000000000000001.seg");
    let mut bytes = fs::read(&segment).unwrap();
    let written: Vec<usize> = (4096..bytes.len()).filter(|at| bytes[*at] != 0).collect();
    bytes[written[written.len() / 2]] ^= 0xff;
    fs::write(&segment, bytes).unwrap();
}

#[test]
fn a_server_with_a_damaged_log_is_replaced_on_its_own_host_and_not_recovered() {
    let ring = Ring::started(3);
    let loopback = &ring.loopback;
    ring.import(&records());
    let before = content(&ring.exported());
    loopback.ok("stop cluster -n c0 --no 2 --yes");
    damage_the_log(&ring, 2);
    let output = loopback.exits("start cluster -n c0 --no 2 --yes", 8);
    assert!(
        output.contains("the Raft log is damaged") && output.contains("`dkc rescue` replaces it"),
        "{output}"
    );
    assert!(loopback.exits("recover -n c0", 4).contains("No.0, No.1, No.2 still run"));
    let port = free_port();
    loopback.ok(&format!("replace -n c0 --no 2 --address 127.0.0.1:{port} --yes"));
    assert!(loopback.ok("status cluster -n c0 --short").contains("c0: running"));
    assert_eq!(content(&ring.exported()), before);
    assert_eq!(ring.started_again(2).0, Some(78));
    assert!(ring.dir(2).join("data/log").exists(), "its directory stays");
}

/// Returns the applied index of each tablet, as the server on this host reports it.
fn applied(lab: &Lab, host: &str, number: usize) -> Vec<u64> {
    let dir = format!("/var/lib/dkc/c0-{number}");
    let output = lab.sh(host, &format!("{dir}/dkcd ctl --dir {dir} '{{\"do\":\"status\"}}'")).stdout;
    let status: serde_json::Value = serde_json::from_str(&output).unwrap_or_default();
    let tablets = status["status"]["role"]["server"]["tablets"].as_array().cloned().unwrap_or_default();
    tablets.iter().filter_map(|tablet| tablet["applied_index"].as_u64()).collect()
}

/// Waits until each of the three servers of `founded` has applied every entry that any of them has.
pub fn wait_until_caught_up(lab: &Lab) {
    wait_for("replicas that are alike", LIMIT, || {
        let all = [applied(lab, "h1", 0), applied(lab, "h2", 1), applied(lab, "h3", 2)];
        (!all[0].is_empty() && all[0] == all[1] && all[1] == all[2]).then_some(())
    });
}

pub fn word(plan: &str) -> String {
    let digits = plan.split("c0@g").nth(1).expect("a word to confirm");
    format!("c0@g{}", digits.split(|c: char| !c.is_ascii_digit()).next().unwrap())
}

#[test]
#[ignore = "needs root for a lab"]
fn on_real_hosts_every_acknowledged_write_comes_back_through_the_slave_and_old_servers_stay_out() {
    let lab = bootstrapped(4, &[]);
    start_fast_writer(&lab);
    wait_until_acknowledged(&lab, 200);
    end_writer(&lab);
    wait_until_caught_up(&lab);
    lab.run(&["kill", "h3"]).ok();
    for host in ["h1", "h2"] {
        lab.sh(host, "pkill -9 -f '[d]kcd'").ok();
    }
    lab.sh("h2", "rm -rf /var/lib/dkc/c0-1").ok();
    lab.dkc("recover -n c0 --timeout 1s").exits(4).says("No.2 does not answer").says("--lost 2");
    let plan = lab.dkc("recover -n c0 --lost 2 --timeout 1s --dry-run").ok();
    let plan = plan.says("do not restart the unreachable servers (No.2 on 10.77.0.13)").stdout.clone();
    lab.dkc(&format!("recover -n c0 --lost 2 --timeout 1s --confirm {}", word(&plan)))
        .ok()
        .says("c0: running");
    assert_acknowledged_writes_present(&lab);

    // One old server is marked and refuses to start. The other returns with its host, but no server accepts
    // it.
    lab.sh("h1", "/var/lib/dkc/c0-0/dkcd run --dir /var/lib/dkc/c0-0").exits(78);
    lab.run(&["boot", "h3"]).ok();
    lab.sh("h3", "cd /var/lib/dkc/c0-2 && (runuser -u dkc -- ./dkcd supervise --dir $PWD || true)").ok();
    wait_for("the old server to be turned away", LIMIT, || {
        let log = lab.sh("h3", "cat /var/lib/dkc/c0-2/log/dkcd.log").stdout;
        log.contains("not signed by a CA that this node trusts").then_some(())
    });
    lab.dkc("status").says("c0 is split: c0-2 of the old cluster").says("check host 10.77.0.13 --fix");
    lab.dkc("check host 10.77.0.13 --fix --yes").says("c0-2 was removed, and never starts again");
    lab.dkc("status").never_says("old cluster");
    lab.dkc("grow -n c0 10.77.0.12:8020 --yes").ok();
    lab.wait_until_running();
    assert_acknowledged_writes_present(&lab);
}
