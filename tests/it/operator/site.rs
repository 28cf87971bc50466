//! Six hosts in three zones on loopback, with a cluster `c0` on the first three, and the accidents that can
//! happen to them.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dkc::store::Store;
use dkc_base::ids::MemberNo;
use dkc_inventory::model::Inventory;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

use crate::loopback::Loopback;
use crate::support::cluster::PACE;
use crate::support::program::preinstall;
use crate::support::shared::free_port;
use crate::support::{Ran, wait_for};

/// The hosts and their zones.
pub const HOSTS: [(&str, &str); 6] = [
    ("127.0.0.11", "a"),
    ("127.0.0.12", "b"),
    ("127.0.0.13", "c"),
    ("127.0.0.14", "a"),
    ("127.0.0.15", "b"),
    ("127.0.0.16", "c"),
];
/// The size of a segment of the Raft log, which a server allocates at its first start.
pub const LOG_SEGMENT_BYTES: u64 = 4 << 20;
/// The limit of every wait.
pub const WAIT_MAX: Duration = Duration::from_secs(120);

pub struct Site {
    pub loopback: Loopback,
    /// The data directories of all registered hosts.
    roots: Vec<PathBuf>,
}

impl Site {
    /// Registers the hosts, and starts three servers in three zones.
    pub fn running() -> Site {
        let mut site = Site { loopback: Loopback::bare(0), roots: Vec::new() };
        for (host, zone) in HOSTS {
            let root = site.root(host);
            site.register(host, zone, &root);
        }
        let members: Vec<String> = HOSTS[..3].iter().map(|(host, _)| site.new_address(host)).collect();
        let config = format!("{PACE} --config log_segment_bytes={LOG_SEGMENT_BYTES}");
        site.dkc(&format!("register cluster -n c0 {config} {}", members.join(" "))).ok();
        site.dkc("deploy --yes").ok();
        site.dkc("start cluster -n c0 --yes").ok();
        site
    }

    pub fn register(&mut self, host: &str, zone: &str, root: &Path) {
        self.roots.push(root.to_owned());
        self.dkc(&format!("register host --local --zone {zone} --data-dir {} {host}", root.display())).ok();
    }

    /// Returns an unused address on one of `HOSTS`, and puts the program on that host.
    pub fn new_address(&self, host: &str) -> String {
        preinstall(&self.root(host));
        format!("{host}:{}", free_port())
    }

    /// Runs a command, and prints it for the report of a failure.
    pub fn dkc(&self, line: &str) -> Ran {
        eprintln!("  dkc {line}");
        self.loopback.dkc(line)
    }

    pub fn store(&self) -> Store {
        Store::at(self.loopback.stage.inventory().to_owned())
    }

    pub fn inventory(&self) -> Inventory {
        self.store().load().expect("an inventory")
    }

    /// Kills a running server with its supervisor, so that it stays down.
    pub fn kill_server(&self, host: &str, number: MemberNo) {
        eprintln!("  No.{number} is killed");
        assert!(kill_node(&self.root(host).join(format!("c0-{number}"))), "No.{number} did not run");
    }

    /// Kills the servers of a host and deletes its data. The host then answers as a new installation does.
    pub fn lose_host(&self, host: &str) {
        eprintln!("  {host} is lost");
        kill_nodes_below(&self.root(host));
        fs::remove_dir_all(self.root(host)).expect("the host's data is deleted");
        preinstall(&self.root(host));
    }

    /// Returns the data directory of one of `HOSTS`.
    pub fn root(&self, host: &str) -> PathBuf {
        format!("{}-{host}", self.loopback.data()).into()
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        self.roots.iter().for_each(|root| kill_nodes_below(root));
    }
}

/// Returns what `status` says about `c0`.
pub fn status(loopback: &Loopback) -> Value {
    let ran = loopback.dkc("status cluster -n c0 -o json");
    first_json(&ran)[0].take()
}

/// Returns the problems in a [`status`], worst first.
pub fn problems(status: &Value) -> &[Value] {
    status["troubles"].as_array().unwrap_or_else(|| panic!("no list of problems in {status}"))
}

/// Returns the first problem in a [`status`] whose description contains the text.
pub fn problem_with<'a>(status: &'a Value, text: &str) -> Option<&'a Value> {
    problems(status)
        .iter()
        .find(|problem| problem["what"].as_str().is_some_and(|message| message.contains(text)))
}

/// Returns the first JSON value in a command's output.
pub fn first_json(ran: &Ran) -> Value {
    let first = serde_json::Deserializer::from_str(&ran.stdout).into_iter().next();
    first.and_then(Result::ok).unwrap_or_else(|| panic!("no JSON in {ran:?}"))
}

fn kill_nodes_below(root: &Path) {
    for node in fs::read_dir(root).into_iter().flatten().flatten() {
        kill_node(&node.path());
    }
}

/// Kills the supervisor and the daemon of a node, and returns whether one of them ran.
fn kill_node(dir: &Path) -> bool {
    let mut has_run = false;
    for lock in ["run/dkcd.pid", "run/daemon.lock"] {
        let text = fs::read_to_string(dir.join(lock)).unwrap_or_default();
        let Some(pid) = text.lines().next().and_then(|line| line.trim().parse::<i32>().ok()) else {
            continue;
        };
        // The file outlives its process, and the id may belong to another process by now.
        let is_own = || {
            let arguments = fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            arguments.split('\0').any(|argument| Path::new(argument) == dir)
        };
        if is_own() && kill(Pid::from_raw(pid), Signal::SIGKILL).is_ok() {
            wait_for("the end of a killed process", WAIT_MAX, || (!is_own()).then_some(()));
            has_run = true;
        }
    }
    has_run
}
