//! Defines the faults of a run: what each does to the lab's hosts, and how it ends. A fault ends by undoing
//! its changes. The nodes of a host that died are restarted as they would be at boot.

use crate::cluster::{Cluster, SLAVES};
use crate::random::Chance;

/// The write rate of a slow disk, at which an fsync takes seconds instead of milliseconds.
const SLOW_DISK_BYTES_PER_S: &str = "60000";
const SLOW_LINK_RATE: &str = "2mbit";
const LOSS_PERCENT_MAX: u64 = 30;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Class {
    KillDaemon,
    KillNode,
    PowerCut,
    PowerCutAll,
    Pause,
    Isolate,
    OneWayPartition,
    Bridge,
    Split,
    Loss,
    SlowLink,
    SlowDisk,
    FullDisk,
    PowerCutOnFullDisk,
    KillSlave,
    PartitionFromSlave,
}

pub const CLASSES: [Class; 16] = [
    Class::KillDaemon,
    Class::KillNode,
    Class::PowerCut,
    Class::PowerCutAll,
    Class::Pause,
    Class::Isolate,
    Class::OneWayPartition,
    Class::Bridge,
    Class::Split,
    Class::Loss,
    Class::SlowLink,
    Class::SlowDisk,
    Class::FullDisk,
    Class::PowerCutOnFullDisk,
    Class::KillSlave,
    Class::PartitionFromSlave,
];

impl Class {
    pub fn name(self) -> &'static str {
        match self {
            Class::KillDaemon => "kill -9 daemon",
            Class::KillNode => "kill -9 daemon and supervisor",
            Class::PowerCut => "power cut",
            Class::PowerCutAll => "power cut of all servers",
            Class::Pause => "pause",
            Class::Isolate => "isolate",
            Class::OneWayPartition => "one-way cut",
            Class::Bridge => "bridge",
            Class::Split => "split",
            Class::Loss => "loss",
            Class::SlowLink => "slow link",
            Class::SlowDisk => "slow disk",
            Class::FullDisk => "full disk",
            Class::PowerCutOnFullDisk => "power cut on a full disk",
            Class::KillSlave => "kill -9 slave",
            Class::PartitionFromSlave => "cut from a slave",
        }
    }
}

/// A randomly chosen fault, with the hosts that it affects and its changes to the network.
#[derive(Debug, Clone)]
pub struct Fault {
    pub class: Class,
    pub hosts: Vec<&'static str>,
    /// The lab commands that change the network. The network is rebuilt from the commands of all active
    /// faults.
    network: Vec<Vec<String>>,
}

impl Fault {
    /// Chooses a fault that affects members of the ring, except those in `spared`.
    pub fn draw(class: Class, cluster: &Cluster, spared: &[&'static str], chance: &mut Chance) -> Fault {
        let mut members = cluster.members();
        chance.shuffle(&mut members);
        let (victims, others): (Vec<_>, Vec<_>) =
            members.into_iter().partition(|host| !spared.contains(host));
        let victim = victims[0];
        let rest: Vec<&'static str> = victims[1..].iter().chain(&others).copied().collect();
        let hosts = match class {
            Class::PowerCutAll => victims,
            Class::KillSlave => vec![*chance.pick(&SLAVES)],
            _ => vec![victim],
        };
        let network = match class {
            Class::Isolate => partition_all(&[victim], &rest),
            Class::OneWayPartition if chance.one_in(2) => partition("oneway", &[victim], &rest[..1]),
            Class::OneWayPartition if chance.one_in(2) => partition("oneway", &[victim], &rest),
            Class::OneWayPartition => partition("oneway", &rest, &[victim]),
            // Split the other servers into two halves that are connected only through the victim.
            Class::Bridge => partition_all(&rest[..rest.len() / 2], &rest[rest.len() / 2..]),
            Class::Split => partition_all(&[victim, rest[0]], &rest[1..]),
            Class::Loss => {
                vec![owned_args(&["lossy", victim, &(5 + chance.below(LOSS_PERCENT_MAX)).to_string()])]
            }
            Class::SlowLink => vec![owned_args(&["slowlink", victim, SLOW_LINK_RATE])],
            Class::PartitionFromSlave => partition_all(&[victim], &[*chance.pick(&SLAVES)]),
            _ => Vec::new(),
        };
        Fault { class, hosts, network }
    }

    /// Returns the duration of the fault.
    pub fn lasts_ms(&self, chance: &mut Chance) -> u64 {
        match self.class {
            Class::KillDaemon | Class::KillSlave => 200 + chance.below(1_500),
            Class::PowerCut | Class::PowerCutAll => chance.below(2_000),
            Class::Pause => 300 + chance.below(6_000),
            _ => 1_000 + chance.below(5_000),
        }
    }

    pub fn begin(&self, cluster: &Cluster) -> Result<(), String> {
        match self.class {
            Class::KillDaemon | Class::KillSlave => self.on_each(cluster, &["pkill", "-9", "-f", "dkcd run"]),
            Class::KillNode => self.on_each(cluster, &["pkill", "-9", "-f", "dkcd"]),
            Class::PowerCut | Class::PowerCutAll => lab(cluster, &[&["powercut"], &self.hosts[..]].concat()),
            Class::Pause => lab(cluster, &["freeze", self.hosts[0]]),
            Class::SlowDisk => lab(cluster, &["slowdisk", self.hosts[0], SLOW_DISK_BYTES_PER_S]),
            Class::FullDisk => lab(cluster, &["filldisk", self.hosts[0]]),
            // The server must start while its disk is still full, and later serve without another start.
            Class::PowerCutOnFullDisk => {
                ["filldisk", "powercut", "boot"]
                    .iter()
                    .try_for_each(|it| lab(cluster, &[it, self.hosts[0]]))?;
                revive(cluster, self.hosts[0])
            }
            _ => Ok(()),
        }
    }

    pub fn end(&self, cluster: &Cluster) -> Result<(), String> {
        match self.class {
            Class::KillNode => revive(cluster, self.hosts[0]),
            Class::PowerCut | Class::PowerCutAll => {
                self.hosts.iter().try_for_each(|host| lab(cluster, &["boot", host]))?;
                self.hosts.iter().try_for_each(|host| revive(cluster, host))
            }
            Class::Pause => lab(cluster, &["thaw", self.hosts[0]]),
            Class::SlowDisk => lab(cluster, &["slowdisk", self.hosts[0], "0"]),
            Class::FullDisk | Class::PowerCutOnFullDisk => lab(cluster, &["cleardisk", self.hosts[0]]),
            _ => Ok(()),
        }
    }

    fn on_each(&self, cluster: &Cluster, command: &[&str]) -> Result<(), String> {
        self.hosts.iter().try_for_each(|host| lab(cluster, &[&["exec", *host], command].concat()))
    }
}

/// Configures the network for these faults.
pub fn shape_network(cluster: &Cluster, faults: &[Fault]) -> Result<(), String> {
    lab(cluster, &["heal"])?;
    for command in faults.iter().flat_map(|fault| &fault.network) {
        let command: Vec<&str> = command.iter().map(String::as_str).collect();
        lab(cluster, &command)?;
    }
    Ok(())
}

fn lab(cluster: &Cluster, command: &[&str]) -> Result<(), String> {
    let ran = cluster.lab.run(command);
    if ran.status == 0 {
        Ok(())
    } else {
        Err(format!("{}: status {}: {}", ran.command, ran.status, ran.stderr))
    }
}

/// Starts every node that was ever installed on a host, including those that were removed from the ring, as
/// the boot of a host without systemd does. It does not use the shell, because the operator may be running an
/// operation there.
fn revive(cluster: &Cluster, host: &str) -> Result<(), String> {
    let line = "for d in /var/lib/dkc/c0-*; do [ -x $d/dkcd ] && $d/dkcd supervise --dir $d; done; true";
    lab(cluster, &["service", "dkc", host, "sh", "-c", line])
}

fn owned_args(args: &[&str]) -> Vec<String> {
    args.iter().map(|word| word.to_string()).collect()
}

fn partition(command: &str, from: &[&str], to: &[&str]) -> Vec<Vec<String>> {
    from.iter().flat_map(|from| to.iter().map(|to| owned_args(&[command, from, to]))).collect()
}

fn partition_all(from: &[&str], to: &[&str]) -> Vec<Vec<String>> {
    partition("cut", from, to)
}
