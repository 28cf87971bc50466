//! Creates a cluster `c0` with three servers on h1–h3 and a slave on h4, using the commands that an operator
//! would type.

use super::Ran;
use super::lab::{DISK, Lab};
use super::program::preinstall;

/// Slower heartbeats and elections for debug builds. A dozen servers share a few processors, and with the
/// default intervals they would spend half their time on heartbeats. The chaos run and every test that
/// registers its own cluster keep the defaults.
pub const PACE: &str =
    "--config heartbeat_ms=250 --config election_timeout_min_ms=900 --config election_timeout_max_ms=1500";

const HOSTS: [&str; 4] = ["h1", "h2", "h3", "h4"];

/// Registers, deploys and starts the cluster in a lab of four hosts.
#[track_caller]
pub fn bootstrapped(hosts: usize, systemd: &[usize]) -> Lab {
    let lab = Lab::up(hosts, systemd);
    registered(&lab);
    start(&lab);
    lab
}

/// Starts the cluster on four hosts whose disks are not in memory, for tests that write as fast as they can.
#[track_caller]
pub fn bootstrapped_on_disks() -> Lab {
    let lab = Lab::up_with_disk(4, DISK);
    registered(&lab);
    start(&lab);
    lab
}

/// Starts the cluster with a slave that also serves the Redis protocol.
#[track_caller]
pub fn bootstrapped_for_both_protocols(hosts: usize, systemd: &[usize]) -> Lab {
    let lab = Lab::up(hosts, systemd);
    registered(&lab);
    lab.dkc("register pair --id 0 --protocol redis --spread --listen 127.0.0.1:6379").ok();
    start(&lab);
    lab
}

/// Like [`start`], but does not check the status. Use it if the test has already changed the hosts or the
/// network.
#[track_caller]
pub fn start_unchecked(lab: &Lab) {
    preinstall_on(lab, &HOSTS);
    lab.dkc("--yes -c 'deploy; start cluster -n c0; start slave --id 0'").ok();
}

/// Puts the program on these hosts, so that the next command has nothing to upload.
pub fn preinstall_on(lab: &Lab, hosts: &[&str]) {
    hosts.iter().for_each(|host| preinstall(&lab.path_on(host, "/var/lib/dkc")));
}

/// Deploys and starts the cluster and its slave. One shell runs all commands, so that it logs in to each host
/// only once.
#[track_caller]
pub fn start(lab: &Lab) {
    preinstall_on(lab, &HOSTS);
    lab.dkc("--yes -c 'deploy; start cluster -n c0; status cluster --short; start slave --id 0'")
        .ok()
        .prints("c0: running");
}

#[track_caller]
pub fn registered(lab: &Lab) {
    let commands = [
        "register host --accept-new 10.77.0.11 10.77.0.12 10.77.0.13 10.77.0.14",
        &format!("register cluster -n c0 {PACE} 10.77.0.11:8020 10.77.0.12:8020 10.77.0.13:8020"),
        "register slave --cluster c0 --host 10.77.0.14",
        "register pair --id 0 --listen 127.0.0.1:11211",
    ];
    lab.dkc(&format!("-c '{}'", commands.join("; "))).ok();
}

/// Sends bytes to a loopback port on a host, and returns everything that arrives until the peer closes the
/// connection.
#[track_caller]
pub fn exchange(lab: &Lab, host: &str, port: u16, bytes: &str) -> String {
    let escaped = bytes.replace('\r', "\\r").replace('\n', "\\n");
    let line = format!("exec 3<>/dev/tcp/127.0.0.1/{port}; printf '{escaped}' >&3; timeout 20 cat <&3");
    let ran: Ran = lab.on(host, &["bash", "-c", &line]);
    ran.stdout
}

/// Kills the daemon of a node, as a crash does. Its supervisor keeps running.
pub fn crash(lab: &Lab, host: &str, node: &str) {
    lab.sh(host, &format!("kill -9 $(head -n 1 /var/lib/dkc/{node}/run/daemon.lock)")).ok();
}
