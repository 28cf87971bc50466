//! Workers of Sidekiq, Celery, BullMQ, Laravel and arq run jobs of 100 bytes to 5 MB on a cluster with
//! default settings. Meanwhile leaders are killed, the slave restarts, and the cluster is upgraded and rolled
//! back. `tests/clients/jobs/run.py` checks that every job runs once and that no client sees an error.
//!
//! The faults repeat until `JOBS` jobs have run. With `RELEASED_DKC`, that program creates the cluster, and
//! the run begins with its upgrade.
//!
//! A second test runs Sidekiq, RQ, Celery and Laravel on a spread namespace during a `grow`. A third runs
//! arq, which relies on `WATCH`, through a rolling restart and a change of the layout.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdout, Command, Stdio};

use dkc_cluster::control::{NodeStatus, RoleStatus};

use crate::applications::{LIMIT, slaves};
use crate::clients::{LIBRARIES, PYTHON};
use crate::loopback::Loopback;
use crate::support::shared::free_port;
use crate::support::wait_for;
use crate::upgrade::{newer, variant};

/// The first round of faults always runs more jobs than this.
const JOBS_DEFAULT: u64 = 100;
/// RQ is left out, because its worker subscribes to a channel, and a restart disconnects subscribers.
const ONE_SLOT_DRIVERS: [&str; 5] =
    ["sidekiq.rb", "celery_jobs.py", "bullmq.js", "laravel.php", "arq_jobs.py"];
/// BullMQ is left out, because its scripts use keys that they do not declare.
const SPREAD_DRIVERS: [&str; 4] = ["sidekiq.rb", "celery_jobs.py", "rq_jobs.py", "laravel.php"];

/// The producers and workers of all frameworks. They keep running jobs between calls.
struct Applications {
    process: Child,
    answers: BufReader<ChildStdout>,
}

impl Applications {
    /// Returns when every framework has run its first jobs.
    #[track_caller]
    fn start(port: u16, sizes: &str, drivers: &[&str]) -> Applications {
        let mut command = Command::new(PYTHON);
        command.args(["tests/clients/jobs/run.py", &port.to_string(), sizes]).args(drivers).envs(LIBRARIES);
        let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect(PYTHON);
        let answers = BufReader::new(process.stdout.take().expect("a pipe"));
        let mut applications = Applications { process, answers };
        applications.ask("step");
        applications
    }

    /// Sends a command of `run.py`, and returns the number of jobs that have run.
    #[track_caller]
    fn ask(&mut self, command: &str) -> u64 {
        writeln!(self.process.stdin.as_mut().expect("a pipe"), "{command}").expect("run.py is running");
        let mut answer = String::new();
        self.answers.read_line(&mut answer).expect("an answer");
        answer.trim().parse().expect("run.py has failed, and its standard error says why")
    }
}

impl Drop for Applications {
    /// `wait` closes the standard input of `run.py`, which then ends its producers and workers.
    fn drop(&mut self) {
        let _ = self.process.wait();
    }
}

/// Starts three servers and a slave, and returns the port of a one-slot pair.
fn create(loopback: &Loopback, released: Option<&str>) -> u16 {
    let ok = |line: &str| loopback.ok_with(released, line);
    let members = [0, 1, 2].map(|number| format!("127.0.0.1:{}", loopback.port(number))).join(" ");
    let port = free_port();
    ok(&format!("register cluster -n c0 {members}"));
    ok("register slave -n c0 --host 127.0.0.1 --id 0");
    ok(&format!(
        "register pair --id 0 --protocol redis --namespace jobs --one-slot --listen 127.0.0.1:{port}"
    ));
    loopback.deploy_with(released);
    ok("start cluster -n c0 --yes");
    ok("start slave --id 0 --yes");
    port
}

/// Upgrades the servers and the slave of a release under load, rolls them back and upgrades them again.
fn upgrade_from_release(loopback: &Loopback, port: u16) {
    let mut applications = Applications::start(port, "small", &ONE_SLOT_DRIVERS);
    for options in ["", "--rollback", "", "--finish"] {
        loopback.ok(&format!("upgrade -n c0 {options} --yes"));
        applications.ask("step");
    }
    applications.ask("end");
}

/// Returns the server that leads the tablet with the longest log, which is the tablet of the jobs.
fn leader_of_jobs(loopback: &Loopback) -> Option<usize> {
    let mut replicas = Vec::new();
    for number in 0..3 {
        let status = loopback.ask(number, r#"{"do":"status"}"#)["status"].take();
        let Ok(NodeStatus { role: RoleStatus::Server(server), .. }) = serde_json::from_value(status) else {
            return None;
        };
        let busiest = server.tablets.iter().max_by_key(|tablet| tablet.applied_index)?;
        replicas.push(busiest.leader == Some(server.node_id));
    }
    replicas.iter().position(|leads| *leads)
}

#[test]
#[ignore = "needs Python"]
fn every_job_runs_once_while_leaders_die_the_slave_restarts_and_the_cluster_is_upgraded() {
    let jobs = std::env::var("JOBS").map_or(JOBS_DEFAULT, |text| text.parse().expect("JOBS is a number"));
    let released = std::env::var("RELEASED_DKC").ok();
    let loopback = Loopback::bare_of(released.as_deref(), 3);
    let port = create(&loopback, released.as_deref());
    if released.is_some() {
        upgrade_from_release(&loopback, port);
    }
    let (from, to) = newer();
    let upgrade = format!("--to {}", variant(&loopback, "newer", (from, &to)).display());

    let mut applications = Applications::start(port, "all", &ONE_SLOT_DRIVERS);
    for target in [upgrade.as_str(), "--rollback"].into_iter().cycle() {
        let leader = wait_for("a leader", LIMIT, || leader_of_jobs(&loopback));
        loopback.crash(&format!("c0-{leader}"));
        applications.ask("step");
        loopback.ok("restart slave --id 0 --yes");
        applications.ask("step");
        wait_for("a healthy cluster", LIMIT, || {
            loopback.run("status cluster -n c0 -q").status.success().then_some(())
        });
        let output = loopback.ok(&format!("upgrade -n c0 {target} --yes"));
        assert!(!output.contains("nothing to do"), "{output}");
        if applications.ask("step") >= jobs {
            break;
        }
    }
    println!("{} jobs have run", applications.ask("end"));
}

#[test]
#[ignore = "needs Python"]
fn jobs_in_a_spread_namespace_run_once_while_the_cluster_grows() {
    let loopback = Loopback::bare(2);
    loopback.ok(&format!("register cluster -n c0 --replicas 1 --tablets 8 127.0.0.1:{}", loopback.port(0)));
    let [port] = slaves(&loopback, [("c0", "jobs")]);
    let mut applications = Applications::start(port.parse().expect("a port"), "all", &SPREAD_DRIVERS);

    loopback.ok(&format!("grow -n c0 127.0.0.1:{} --yes", loopback.port(1)));
    let status = loopback.ask(1, r#"{"do":"status"}"#)["status"].take();
    let NodeStatus { role, .. } = serde_json::from_value(status).expect("a status");
    assert!(matches!(role, RoleStatus::Server(server) if !server.tablets.is_empty()), "no tablet has moved");
    applications.ask("step");
    println!("{} jobs have run", applications.ask("end"));
}

#[test]
#[ignore = "needs Python"]
fn arq_loses_no_job_in_a_rolling_restart_or_while_its_namespace_is_spread() {
    let loopback = Loopback::bare(3);
    let mut applications = Applications::start(create(&loopback, None), "small", &["arq_jobs.py"]);
    for line in ["restart cluster -n c0 --rolling --yes", "modify namespace jobs --spread --yes"] {
        loopback.ok(line);
        applications.ask("step");
    }
    println!("{} jobs have run", applications.ask("end"));
}
