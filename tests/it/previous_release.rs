//! Upgrades a production setup of the previous release, rolls it back and upgrades it again, while
//! applications run. `--nocapture` shows the transcript.
//!
//! `RELEASED_DKC` names a real build of that release. `CANDIDATE_DKC` may name the program of a package,
//! which then replaces this build. Both must be in the test root, such as in `/usr/local/bin`.

use dkc::moment;
use dkc_archive::continuous::MARKER_REACH_MS;
use dkc_platform::clock::now_ms;
use serde_json::Value;

use crate::backup::point_in_time::{stored_moment_in, windows_in};
use crate::support::lab::Lab;
use crate::support::load::Load;
use crate::support::{Ran, STATE_WAIT_MAX, wait_for_slowly};

const PLACE: &str = "ssh://dkc@h7/home/dkc/backups";
/// The namespace and the port of each application. The second namespace is spread.
const APPLICATIONS: [(&str, u16); 2] = [("{shop}", 6380), ("pages", 6381)];

/// One release's program on the admin host.
struct Shell<'a> {
    lab: &'a Lab,
    program: String,
}

impl Shell<'_> {
    fn run_quietly(&self, line: &str) -> Ran {
        let start = self.lab.dkc_line().replace(env!("CARGO_BIN_EXE_dkc"), &self.program);
        self.lab.sh("admin", &format!("{start} {line}"))
    }

    #[track_caller]
    fn run(&self, line: &str) -> Ran {
        let ran = self.run_quietly(line);
        println!("$ {} {line}\n{}{}", self.program, ran.stdout, ran.stderr);
        ran.ok()
    }

    fn backups(&self) -> String {
        self.run_quietly(&format!("backup list --from {PLACE} -o json")).stdout
    }

    /// Asserts that every node runs this release, and waits until `status` finds no problem.
    #[track_caller]
    fn assert_runs_everywhere(&self) {
        let version = self.run("--version").stdout;
        let version = version.split_whitespace().nth(1).unwrap();
        let nodes: Vec<Value> =
            serde_json::from_str(&self.run_quietly("show instance -o json").stdout).unwrap();
        // Three servers, the standby's server, the applications' slave and the backup node.
        assert_eq!(nodes.len(), 6, "{nodes:?}");
        for node in nodes {
            assert_eq!(node["version"], version, "{node}");
        }
        stored_moment_in(|| self.backups());
        wait_for_slowly("healthy clusters", STATE_WAIT_MAX, || {
            (self.run_quietly("status --quiet").status == 0).then_some(())
        });
        self.run("status");
    }

    #[track_caller]
    fn counter_in(&self, cluster: &str, namespace: &str, key: &str) -> usize {
        let line = format!("data print -n {cluster} --namespace '{namespace}' {key} -o jsonl");
        let record: Value = serde_json::from_str(&self.run_quietly(&line).ok().stdout).unwrap();
        record["value"].as_str().unwrap().parse().unwrap()
    }

    /// Reads the two counters of `ledger.py`, which must be equal.
    #[track_caller]
    fn transactions_in(&self, cluster: &str, namespace: &str) -> usize {
        let [left, right] = ["left", "right"].map(|key| self.counter_in(cluster, namespace, key));
        assert_eq!(left, right, "a part of a transaction is missing in {namespace} of {cluster}");
        left
    }
}

/// When each transaction of `ledger.py` was sent and answered.
fn transaction_times_ms(output: &str) -> Vec<(u64, u64)> {
    let times = output.lines().map(|line| line.split_once(' ').unwrap());
    times.map(|(sent, answered)| (sent.parse().unwrap(), answered.parse().unwrap())).collect()
}

#[test]
#[ignore = "runs only with RELEASED_DKC, the absolute path of a dkc that was built from a released commit"]
fn applications_and_backups_continue_through_an_upgrade_a_rollback_and_another_upgrade() {
    let released = std::env::var("RELEASED_DKC").expect("RELEASED_DKC=PATH names the program");
    let candidate = std::env::var("CANDIDATE_DKC").unwrap_or(env!("CARGO_BIN_EXE_dkc").to_owned());
    let lab = Lab::up_with(7, &["--in-memory", "--disk", "3G", "--systemd", "1,2,3,4,5,6,7"]);
    let (old, new) = (Shell { lab: &lab, program: released }, Shell { lab: &lab, program: candidate });
    for number in 1..=6 {
        lab.sh(&format!("h{number}"), "echo 'dkc ALL=(ALL) NOPASSWD:ALL' > /etc/sudoers.d/dkc").ok();
    }
    lab.sh("admin", "ssh -o StrictHostKeyChecking=accept-new dkc@h7 true").ok();
    old.run("launch c0 h1 h2 h3 --apps h4 --accept-new --yes");
    old.run("register app shop --on h4 --listen 6380 --yes");
    old.run("register app pages --on h4 --listen 6381 --spread --yes");
    old.run("register app api --on h4 --listen 6382 --password --yes");
    old.run("register pair --id 0 --namespace local --listen /var/tmp/local.sock");
    old.run("--yes -c 'deploy; restart slave --id 0'");
    old.run(&format!("backup enable c0 --to {PLACE} --on h5 --accept-new --yes"));
    old.run("standby create c0 --as c1 h6 --accept-new --yes");

    let load = Load::start_in(&lab);
    let ledgers = APPLICATIONS.map(|(_, port)| Load::start_ledger_in(&lab, port));
    old.assert_runs_everywhere();
    new.run("modify app pages --quota 1GiB --yes");
    old.run_quietly("status -n c0").says("namespace pages: ");
    // The middle and the end of each change of the primary.
    let mut moments_ms = Vec::new();
    let mut change_primary = |line: &str| {
        let began_ms = now_ms();
        new.run(line);
        moments_ms.extend([began_ms.midpoint(now_ms()), now_ms()]);
    };
    for is_first in [true, false] {
        new.run("upgrade c1 --hold-formats --yes");
        change_primary("upgrade c0 --hold-formats --yes");
        new.run(&format!("backup enable c0 --to {PLACE} --yes"));
        new.assert_runs_everywhere();
        if is_first {
            new.run("modify app shop --quota 1GiB --yes").says("only database 0");
            old.run("show pair");
            new.run("modify app api --quota 1GiB:refuse:all --yes");
            new.run_quietly("status -n c0").says("{api} with its databases: ");
            change_primary("upgrade c0 --rollback --yes");
            new.run("upgrade c1 --rollback --yes");
            old.run(&format!("backup enable c0 --to {PLACE} --yes"));
            old.assert_runs_everywhere();
            old.run_quietly("status -n c0").says("namespace {api}: ");
        }
    }
    for cluster in ["c1", "c0"] {
        new.run(&format!("upgrade {cluster} --finish --yes"));
    }
    new.assert_runs_everywhere();
    lab.sh("admin", "cat /root/inventory/inventory.yaml").ok().says("- name: shop").says("- name: pages");
    // A rollback after the conversion gives the old shell its file back.
    new.run("upgrade c1 --rollback --yes");
    ["status -n c0", "history", "undo --dry-run", "show pair"]
        .into_iter()
        .for_each(|line| drop(old.run(line)));
    new.run("--yes -c 'upgrade c1; upgrade c1 --finish'");
    let described = new.run_quietly("show cluster c0 --spec").ok().says("DKC_APP_API_PASSWORD").stdout;
    lab.on("admin", &["sh", "-c", r#"printf %s "$0" > /root/c0.yaml"#, &described]).ok();
    new.run("apply /root/c0.yaml --dry-run --exit-code");
    lab.sh("h4", "stat -c %a /var/tmp/local.sock").ok().prints("666");
    println!("{}", load.end_and_verify().lines().last().unwrap());
    let ledgers = ledgers.map(|ledger| transaction_times_ms(&ledger.end_and_verify()));

    stored_moment_in(|| new.backups());
    let windows = windows_in(&new.backups());
    assert!(windows.len() == 1 && windows[0].0 < moment::text(ledgers[0][0].0), "{windows:?}");
    for ((namespace, port), times_ms) in APPLICATIONS.into_iter().zip(ledgers) {
        assert_eq!(new.transactions_in("c0", namespace), times_ms.len());
        wait_for_slowly("the standby to catch up", STATE_WAIT_MAX, || {
            (new.counter_in("c1", namespace, "left") == times_ms.len()).then_some(())
        });
        assert_eq!(new.transactions_in("c1", namespace), times_ms.len());
        let slowest_ms = times_ms.iter().map(|(sent, answered)| answered - sent).max().unwrap();
        println!("{namespace}: {} transactions, and the slowest took {slowest_ms} ms", times_ms.len());
        for &at_ms in &moments_ms {
            let copy = format!("copy-{port}-{at_ms}");
            new.run(&format!(
                "restore c0 --into-live --at {} --namespace '{namespace}' --as-namespace {copy} --yes",
                moment::text(at_ms)
            ));
            let least = times_ms.partition_point(|&(_, answered)| answered + MARKER_REACH_MS < at_ms);
            let most = times_ms.partition_point(|&(sent, _)| sent <= at_ms);
            let restored = new.transactions_in("c0", &copy);
            println!("{namespace}: restored {restored} of the {most} transactions that were sent by then");
            assert!((least..=most).contains(&restored), "at least {least} were expected");
        }
    }
}
