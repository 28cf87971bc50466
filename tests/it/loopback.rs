//! Runs a cluster of servers on the local machine, created with the commands that an operator would type.
//! Dropping the handle removes the whole cluster.

use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use dkc_cluster::control::{ControlReply, ControlRequest};
use dkc_cluster::layout::{LayoutRecord, LayoutRequest};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::support::cluster::PACE;
pub use crate::support::exchange;
use crate::support::program::preinstall;
use crate::support::shared::free_port;
use crate::support::terminal::Terminal;
use crate::support::{Ran, STATE_WAIT_MAX, wait_for_state};
use crate::transcripts::Stage;

/// An inventory whose nodes run on this machine, below the stage's directory.
pub struct Loopback {
    pub stage: Stage,
    ports: Vec<u16>,
}

impl Loopback {
    pub fn empty() -> Loopback {
        Loopback { stage: Stage::empty(), ports: Vec::new() }
    }

    /// Registers one host, and reserves a port for each server of a cluster `c0`.
    pub fn bare(servers: usize) -> Loopback {
        Loopback::bare_of(None, servers)
    }

    /// Like `bare`. If `released` names a program, that one writes the inventory, so that it can read it.
    pub fn bare_of(released: Option<&str>, servers: usize) -> Loopback {
        let stage = Stage::empty();
        let ports = (0..servers).map(|_| free_port()).collect();
        let loopback = Loopback { stage, ports };
        loopback
            .ok_with(released, &format!("register host --local --data-dir {} 127.0.0.1", loopback.data()));
        // This keeps the test from touching this machine's systemd.
        std::fs::write(loopback.stage.inventory().join(".supervised"), "").expect("written");
        loopback
    }

    /// Registers one host and a cluster `c0` with this many servers on it, but does not deploy them.
    pub fn registered(servers: usize) -> Loopback {
        let loopback = Loopback::bare(servers);
        let members: Vec<String> = loopback.ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
        loopback.ok(&format!("register cluster -n c0 --replicas 1 --tablets 2 {}", members.join(" ")));
        loopback
    }

    /// Like `registered`, but also deploys and starts the cluster.
    #[track_caller]
    pub fn running(servers: usize) -> Loopback {
        let loopback = Loopback::registered(servers);
        loopback.deploy();
        loopback.ok("start cluster -n c0 --yes");
        loopback
    }

    /// The cluster of `support::cluster::bootstrapped` on loopback: three servers with three replicas, and
    /// a slave. Also returns the port of the slave's memcached pair.
    #[track_caller]
    pub fn bootstrapped() -> (Loopback, u16) {
        let loopback = Loopback::bare(4);
        let [members @ .., pair] = [0, 1, 2, 3].map(|number| format!("127.0.0.1:{}", loopback.port(number)));
        loopback.ok(&format!("register cluster -n c0 {PACE} {}", members.join(" ")));
        loopback.ok("register slave --cluster c0 --host 127.0.0.1");
        loopback.ok(&format!("register pair --id 0 --listen {pair}"));
        loopback.deploy();
        loopback.ok("start cluster -n c0 --yes");
        assert_eq!(loopback.ok("status cluster --short").trim(), "c0: running");
        loopback.ok("start slave --id 0 --yes");
        let port = loopback.port(3);
        (loopback, port)
    }

    /// Deploys without uploading the program. A test of `deploy` itself runs the command instead.
    #[track_caller]
    pub fn deploy(&self) {
        preinstall(Path::new(&self.data()));
        self.ok("deploy --yes");
    }

    /// Like `deploy`, with the `released` program if there is one.
    #[track_caller]
    pub fn deploy_with(&self, released: Option<&str>) {
        if released.is_some() { self.ok_with(released, "deploy --yes") } else { self.deploy() }
    }

    /// Like `ok`, with the `released` program if there is one.
    #[track_caller]
    pub fn ok_with(&self, released: Option<&str>, line: &str) {
        let Some(released) = released else { return drop(self.ok(line)) };
        let (current, mut command) = (self.stage.program(), Command::new(released));
        command.envs(current.get_envs().filter_map(|(name, value)| Some((name, value?))));
        let output = command.args(shlex::split(line).expect("a valid line")).output().expect("it runs");
        assert!(output.status.success(), "{line}: {output:?}");
    }

    pub fn port(&self, number: usize) -> u16 {
        self.ports[number]
    }

    /// Returns a daemon's reply on its control socket. The result is empty if the daemon is not running.
    pub fn ask(&self, number: usize, request: &str) -> serde_json::Value {
        let dir = format!("{}/c0-{number}", self.data());
        let answer = Command::new(format!("{dir}/dkcd")).args(["ctl", "--dir", &dir, request]).output();
        serde_json::from_slice(&answer.expect("it runs").stdout).unwrap_or_default()
    }

    /// Asks a server about layouts. Returns `None` if it is not running, or refuses.
    pub fn layout(&self, number: usize, request: LayoutRequest) -> Option<LayoutRecord> {
        ControlReply::from_json(
            &self.ask(number, &ControlRequest::Layout(request).to_json().unwrap()).to_string(),
        )
        .ok()?
        .into_layout()
        .ok()
    }

    pub fn pid(&self, number: usize) -> u64 {
        self.ask(number, r#"{"do":"status"}"#)["status"]["pid"].as_u64().expect("a process")
    }

    pub fn data(&self) -> String {
        self.stage.state().join("data").display().to_string()
    }

    /// Returns the directory of a node on the first host, such as `c0-0` or `c0-slave0`.
    pub fn dir(&self, node: &str) -> PathBuf {
        Path::new(&self.data()).join(node)
    }

    /// Registers 127.0.0.2 as another host on this machine, and returns its data directory.
    #[track_caller]
    pub fn register_second_host(&self) -> PathBuf {
        let root = format!("{}-2", self.data());
        self.ok(&format!("register host --local --data-dir {root} 127.0.0.2"));
        root.into()
    }

    /// Kills the daemon of a node as a crash does. Its supervisor keeps running.
    #[track_caller]
    pub fn crash(&self, node: &str) {
        self.kill_lock_holder(node, "run/daemon.lock");
    }

    /// Kills the supervisor and the daemon of a node, so that the node stays down.
    #[track_caller]
    pub fn kill_node(&self, node: &str) {
        self.kill_lock_holder(node, "run/dkcd.pid");
        self.crash(node);
    }

    #[track_caller]
    fn kill_lock_holder(&self, node: &str, lock_file: &str) {
        let lock = std::fs::read_to_string(self.dir(node).join(lock_file)).expect("a lock file");
        let pid = lock.lines().next().and_then(|line| line.trim().parse().ok()).expect("a process id");
        kill(Pid::from_raw(pid), Signal::SIGKILL).expect("the process runs");
    }

    pub fn wait_until_running(&self) {
        wait_for_state("running", STATE_WAIT_MAX, |line| self.dkc(line));
    }

    pub fn prompt(&self) -> Terminal {
        let mut terminal = self.terminal(&[]);
        terminal.expect("(dkc");
        terminal
    }

    /// Runs `dkc` with these arguments at a terminal.
    pub fn terminal(&self, args: &[&str]) -> Terminal {
        let inventory = self.stage.inventory().display().to_string();
        let state = self.stage.state().display().to_string();
        let environment =
            [("DKC_INVENTORY", inventory.as_str()), ("XDG_STATE_HOME", &state), ("NO_COLOR", "1")];
        Terminal::start(&[&[env!("CARGO_BIN_EXE_dkc")], args].concat(), &environment)
    }

    pub fn run(&self, line: &str) -> Output {
        let args = shlex::split(line).expect("words");
        self.stage.program().args(args).output().expect("the program runs")
    }

    /// Runs a command, and returns its result in the same form as a lab does.
    pub fn dkc(&self, line: &str) -> Ran {
        Ran::of(format!("dkc {line}"), &self.run(line))
    }

    /// Runs a command, asserts its exit status and returns its output.
    #[track_caller]
    pub fn exits(&self, line: &str, status: i32) -> String {
        let output = self.run(line);
        let text =
            format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
        assert_eq!(output.status.code(), Some(status), "{line}\n{text}");
        crate::support::advice::every_error_has_a_line_that_works(line, &text);
        text
    }

    #[track_caller]
    pub fn ok(&self, line: &str) -> String {
        self.exits(line, 0)
    }
}

impl Drop for Loopback {
    /// Stops the servers and slaves of all clusters at once. `stop cluster` would first inspect every host.
    fn drop(&mut self) {
        let entries =
            |dir: PathBuf| std::fs::read_dir(dir).into_iter().flatten().flatten().map(|it| it.path());
        let mut stops = Vec::new();
        // The data directories of the hosts are in the stage's state directory.
        for node in entries(self.stage.state()).flat_map(entries).filter(|node| node.join("run").is_dir()) {
            let mut stop = self.stage.program();
            stop.args(["daemon", "stop", "--dir"]).arg(node).stdout(Stdio::null()).stderr(Stdio::null());
            stops.push(stop.spawn());
        }
        for mut stop in stops.into_iter().flatten() {
            let _ = stop.wait();
        }
    }
}
