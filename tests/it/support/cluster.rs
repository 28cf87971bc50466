//! A cluster `c0` of three servers on h1–h3 and a slave on h4, made with the same commands that a person
//! types.

use super::Ran;
use super::lab::{DISK, Lab};
use super::program::preinstall;

/// Heartbeats and elections for servers of a debug build, a dozen of which share a few processors: at the
/// default pace half of their time goes into heartbeats. The chaos run and every test that registers its own
/// cluster keep the defaults.
pub const PACE: &str =
    "--config heartbeat_ms=250 --config election_timeout_min_ms=900 --config election_timeout_max_ms=1500";

const HOSTS: [&str; 4] = ["h1", "h2", "h3", "h4"];

/// Registers, deploys and starts everything; the lab has four hosts.
#[track_caller]
pub fn founded(hosts: usize, systemd: &[usize]) -> Lab {
    let lab = Lab::up(hosts, systemd);
    registered(&lab);
    start(&lab);
    lab
}

/// The same on four hosts whose disks are not in memory, for tests that write as fast as they can.
#[track_caller]
pub fn founded_on_disks() -> Lab {
    let lab = Lab::up_with_disk(4, DISK);
    registered(&lab);
    start(&lab);
    lab
}

/// The same, and the slave speaks Redis as well.
#[track_caller]
pub fn founded_for_both_protocols(hosts: usize, systemd: &[usize]) -> Lab {
    let lab = Lab::up(hosts, systemd);
    registered(&lab);
    lab.dkc("register pair --id 0 --protocol redis --listen 127.0.0.1:6379").ok();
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

/// Sends bytes to a port on a host's loopback and answers all that comes back until the other side closes.
#[track_caller]
pub fn talk(lab: &Lab, host: &str, port: u16, bytes: &str) -> String {
    let escaped = bytes.replace('\r', "\\r").replace('\n', "\\n");
    let line = format!("exec 3<>/dev/tcp/127.0.0.1/{port}; printf '{escaped}' >&3; timeout 20 cat <&3");
    let ran: Ran = lab.on(host, &["bash", "-c", &line]);
    ran.stdout
}

/// Ends the daemon of a node as a crash does; its supervisor stays.
pub fn crash(lab: &Lab, host: &str, node: &str) {
    lab.sh(host, &format!("kill -9 $(head -n 1 /var/lib/dkc/{node}/run/daemon.lock)")).ok();
}
