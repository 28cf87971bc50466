//! The cluster under test, created with the commands that an operator would type. It has five servers on
//! h1–h5, and a slave on each of h6 and h7. The hosts h8 and h9 are spares that can join it.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::support::lab::{self, Lab};

pub const SERVERS: [&str; 5] = ["h1", "h2", "h3", "h4", "h5"];
pub const SLAVES: [&str; 2] = ["h6", "h7"];
pub const SPARES: [&str; 2] = ["h8", "h9"];
/// The path of a slave's socket on its own host.
const SOCKET: &str = "/tmp/c0.sock";
const REDIS_SOCKET: &str = "/tmp/c0-redis.sock";
const MOVING_SOCKET: &str = "/tmp/c0-moving.sock";
/// The namespace whose layout the operator changes. It starts spread.
pub const MOVING_NAMESPACE: &str = "moving";
/// The disk has room for the program and one or two log segments, so filling the rest is quick.
const DISK: &str = "1G";
/// The time that the cluster gets to become healthy after the last fault. Most of it goes into restarting
/// five servers of a debug build on two busy cores.
const HEALTH_MAX: Duration = Duration::from_secs(90);
/// The pause between two queries of the shell.
const ASK_PAUSE: Duration = Duration::from_millis(300);

pub struct Cluster {
    pub lab: Lab,
    /// Whether the operator is waiting for a change of layout.
    pub is_changing_layout: Arc<AtomicBool>,
    /// The hosts whose servers should be in the ring.
    members: Mutex<Vec<&'static str>>,
}

pub fn address(host: &str) -> String {
    let number: u32 = host[1..].parse().expect("hosts are named h and a number");
    format!("10.77.0.{}", 10 + number)
}

fn addresses(hosts: &[&str], suffix: &str) -> String {
    hosts.iter().map(|host| address(host) + suffix).collect::<Vec<_>>().join(" ")
}

impl Cluster {
    pub fn deploy() -> Cluster {
        let hosts = SERVERS.len() + SLAVES.len() + SPARES.len();
        if let Some(file) = std::env::var_os("CHAOS_LAB_FILE") {
            fs::write(file, lab::name_of(0)).expect("the file for the lab's name can be written");
        }
        let lab = Lab::up_with_disk(hosts, DISK);
        let all = [&SERVERS[..], &SLAVES, &SPARES].concat();
        lab.dkc(&format!("register host --timeout 30s --accept-new {}", addresses(&all, ""))).ok();
        lab.dkc(&format!("register cluster -n c0 {}", addresses(&SERVERS, ":8020"))).ok();
        // Hosts that share two cores answer as slowly as distant ones, so a layout switch needs a longer
        // pause.
        lab.dkc("modify config -c c0 worker_threads=4 slave_worker_threads=3 round_trip_ms=100").ok();
        for (id, host) in SLAVES.iter().enumerate() {
            lab.dkc(&format!("register slave --cluster c0 --host {}", address(host))).ok();
            lab.dkc(&format!("register pair --id {id} --listen {SOCKET}")).ok();
            lab.dkc(&format!("register pair --id {id} --protocol redis --spread --listen {REDIS_SOCKET}"))
                .ok();
            let moving = format!("--namespace {MOVING_NAMESPACE} --listen {MOVING_SOCKET}");
            lab.dkc(&format!("register pair --id {id} --protocol redis --spread {moving}")).ok();
        }
        // Use a long timeout, because nine hosts start at once on one machine, which may be busy.
        lab.dkc("deploy --yes --timeout 30s").ok();
        lab.dkc("start cluster -n c0 --yes --timeout 30s").ok();
        lab.dkc("status cluster --short --timeout 30s").ok().prints("c0: running");
        lab.dkc("start slave --yes --timeout 30s").ok();
        Cluster { lab, is_changing_layout: Arc::default(), members: Mutex::new(SERVERS.to_vec()) }
    }

    pub fn members(&self) -> Vec<&'static str> {
        self.members.lock().clone()
    }

    pub fn set_members(&self, members: Vec<&'static str>) {
        *self.members.lock() = members;
    }

    /// Returns the path of a slave's socket as this machine sees it. A client that uses it acts like an
    /// application on the slave's host, and bypasses the network.
    pub fn socket(&self, slave: &str) -> PathBuf {
        self.lab.path_on(slave, SOCKET)
    }

    /// Like `socket`, but for the slave's Redis pair.
    pub fn redis_socket(&self, slave: &str) -> PathBuf {
        self.lab.path_on(slave, REDIS_SOCKET)
    }

    /// Like `socket`, but for the Redis pair of [`MOVING_NAMESPACE`].
    pub fn moving_socket(&self, slave: &str) -> PathBuf {
        self.lab.path_on(slave, MOVING_SOCKET)
    }

    /// Starts the nodes that are down, until the shell reports that the whole cluster is running.
    pub fn wait_for_health(&self) -> Result<(), String> {
        let until = Instant::now() + HEALTH_MAX;
        loop {
            let started = self.lab.dkc("start cluster -n c0 --yes");
            let status = self.lab.dkc("status cluster --short");
            if status.stdout.trim() == "c0: running" {
                return Ok(());
            }
            if Instant::now() > until {
                let shown = self.lab.dkc("status cluster").stdout;
                return Err(format!(
                    "not whole {} s after the last fault: {}\n{shown}\n{}",
                    HEALTH_MAX.as_secs(),
                    status.stdout.trim(),
                    started.stderr
                ));
            }
            std::thread::sleep(ASK_PAUSE);
        }
    }

    /// Returns the log of every node.
    pub fn logs(&self) -> Vec<(String, String)> {
        let hosts = SERVERS.iter().chain(&SLAVES).chain(&SPARES);
        let log = |host: &&str| {
            let lines = self.lab.sh(host, "tail -n 200000 /var/lib/dkc/*/log/dkcd.log* 2>/dev/null");
            (host.to_string(), lines.stdout)
        };
        hosts.map(log).filter(|(_, text)| !text.is_empty()).collect()
    }

    /// Describes the files on every host's disk, and whether the host's program runs.
    pub fn disks(&self) -> String {
        let script = "cd /var/lib/dkc && df -k . && ls -lR . | head -150; openssl sha256 bin/*/dkc; \
                    for d in c0-*; do echo $d; ./$d/dkcd version; echo status $?; done";
        let collect = |host: &&str| {
            format!("--- {host}\n{}\n", self.lab.sh(host, &format!("{{ {script}; }} 2>&1")).stdout)
        };
        SERVERS.iter().chain(&SLAVES).chain(&SPARES).map(collect).collect()
    }
}
