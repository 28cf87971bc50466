//! Checks the host itself: its login, processor architecture, clock, directories, disk and service manager.

use std::collections::BTreeSet;

use dkc_base::ids::HostAddress;
use dkc_base::ordering::Gather;

use super::{Finding, Grade, finding};
use crate::facts::observed::{CronProblem, HostFacts, ObservedState, Obstacle, ServiceManager};
use crate::facts::system_user::runs_as;
use crate::planning::{
    CLOCK_OFFSET_MAX_MS, Program, Refusal, exposure_refusals, missing_tools, restart_command,
};
use crate::wanted::model::{Host, Inventory, NodeName, node_dir};

/// A larger clock offset gets a warning, although everything works.
const CLOCK_OFFSET_WARN_MS: i64 = 500;
/// The uncertainty of the clock offset is shown only if it is at least this many milliseconds.
const CLOCK_UNCERTAINTY_SHOWN_MS: i64 = 100;
/// Below this a busy cluster may fill the disk before an operator notices.
const DISK_FREE_WARN_BYTES: u64 = 2 * 1024 * 1024 * 1024;
/// Below this a server cannot create its log.
const DISK_FREE_FAIL_BYTES: u64 = 300 * 1024 * 1024;

/// Fewer free inodes than this fail the check, because a server's state consists of hundreds of files.
const INODES_FREE_FAIL: u64 = 1000;

pub(super) fn login(address: &HostAddress, facts: &HostFacts, host: Option<&Host>) -> Vec<Finding> {
    let is_local = host.is_some_and(|host| host.local);
    let method = if is_local { "this machine" } else { "over SSH" };
    let mut findings = vec![finding(address, Grade::Ok, "login", format!("as {}, {method}", facts.user))];
    if let Some(host) = host.filter(|_| !is_local) {
        findings.push(if !host.host_key.is_empty() {
            finding(address, Grade::Ok, "host key", "pinned")
        } else {
            finding(address, Grade::Warn, "host key", "not pinned").advise(format!("trust update {address}"))
        });
    }
    findings
}

pub(super) fn architecture_of(address: &HostAddress, facts: &HostFacts, program: &Program) -> Finding {
    match program.refusal(address, facts) {
        Some(refusal) => Finding::from_refusal(address, "architecture", &refusal),
        None => {
            finding(address, Grade::Ok, "architecture", format!("{}, {}", facts.architecture, facts.kernel))
        }
    }
}

pub(super) fn clock(address: &HostAddress, facts: &HostFacts) -> Finding {
    let offset_ms = facts.clock_offset_ms;
    let detail = match facts.clock_doubt_ms {
        ..CLOCK_UNCERTAINTY_SHOWN_MS => format!("{offset_ms:+} ms from ours"),
        uncertainty_ms => format!("{offset_ms:+} ms from ours, give or take {uncertainty_ms} ms"),
    };
    match facts.clock_is_off_by_ms() {
        n if n > CLOCK_OFFSET_MAX_MS => {
            Finding::from_refusal(address, "clock", &Refusal::clock(address, offset_ms))
        }
        n if n > CLOCK_OFFSET_WARN_MS => finding(address, Grade::Warn, "clock", detail)
            .advise(format!("synchronise the clock of {address} (chrony or systemd-timesyncd)")),
        _ => finding(address, Grade::Ok, "clock", detail),
    }
}

pub(super) fn directory(inventory: &Inventory, address: &HostAddress, facts: &HostFacts) -> Vec<Finding> {
    let (root, failure) =
        (&facts.root, |refusal: Refusal| Finding::from_refusal(address, "directory", &refusal));
    if facts.root_is_foreign {
        return vec![failure(Refusal::foreign_root(address, root))];
    }
    if !facts.root_is_writable {
        return vec![failure(Refusal::root_not_writable(address, root, &facts.user))];
    }
    let mut findings: Vec<Finding> = exposure_refusals(address, facts).into_iter().map(failure).collect();
    if findings.is_empty() {
        findings.push(finding(address, Grade::Ok, "directory", root));
    }
    for node in inventory.nodes_on(address) {
        let (dir, view) = (node_dir(root, &node), facts.node(&node));
        findings.extend(Refusal::socket_path(inventory, address, &dir).map(failure));
        let uuid = inventory.uuid_of(&node).expect("a node of this inventory");
        findings.extend(crate::planning::ownership_refusal(address, &dir, &view, uuid).map(failure));
        let damaged = Refusal::refuse_damaged(address, &node, &view);
        findings.extend(Refusal::rolled_back(address, &node, &view).or(damaged).map(failure));
    }
    findings
}

/// Reports leftovers of interrupted steps and the directories of removed servers, which remain until the
/// operator deletes them. A server whose host was down during `recover` does not know that it was removed,
/// and may still serve the old cluster.
pub(super) fn leftover_findings(
    inventory: &Inventory,
    address: &HostAddress,
    facts: &HostFacts,
) -> Vec<Finding> {
    let removed = inventory.clusters.keys().flat_map(|name| inventory.removed_of(name));
    let on_host = removed.filter(|node| inventory.host_of(node).as_ref() == Some(address));
    let fix = format!("check host {address} --fix");
    let findings = on_host.filter(|node| facts.node(node).exists).map(|node| {
        let (name, dir) = (node.cluster(), node_dir(&facts.root, &node));
        if facts.node(&node).is_running() {
            let message = format!("{node} runs, but was removed from {name}");
            return finding(address, Grade::Fail, "directory", message).advise(&fix);
        }
        let message = format!("{node} was removed from {name}, but its data is still readable in {dir}");
        finding(address, Grade::Warn, "directory", message).advise(&fix)
    });
    let parts = facts.leftovers.iter().map(|path| {
        finding(address, Grade::Ok, "directory", format!("{path} is left over from an interrupted step"))
            .advise(&fix)
    });
    findings.chain(parts).collect()
}

/// Warns if different clusters on one host are not isolated from each other. Nodes that run as the login user
/// can read each other's keys. They can also use the control sockets of nodes that have their own system
/// user, because those nodes' directories belong to the login user's group.
pub(super) fn isolation(inventory: &Inventory, address: &HostAddress, facts: &HostFacts) -> Option<Finding> {
    let nodes = inventory.nodes_on(address);
    let (own, shared): (Vec<&NodeName>, Vec<&NodeName>) =
        nodes.iter().partition(|node| runs_as(inventory, facts, node).is_some());
    let names = |nodes: &[&NodeName]| -> Vec<String> {
        let names: BTreeSet<&str> = nodes.iter().map(|node| node.cluster().as_str()).gather();
        names.into_iter().map(str::to_owned).collect()
    };
    let (own, shared, user) = (names(&own), names(&shared), &facts.user);
    let others: Vec<&str> = own.iter().filter(|name| !shared.contains(name)).map(String::as_str).collect();
    let message = match (shared.len(), others.is_empty()) {
        (0, _) | (1, true) => return None,
        (1, false) => format!(
            "nodes of {} run as the login user {user}: an attacker who controls one can control the \
             nodes of {}",
            shared[0],
            others.join(" and ")
        ),
        _ => format!(
            "nodes of {} all run as {user}: an attacker who controls one can read the keys of the others",
            shared.join(" and ")
        ),
    };
    let advice = match &facts.login_user_only {
        Some(reason) => {
            format!("put clusters that must not trust each other on different hosts; here {reason}")
        }
        None if facts.service == ServiceManager::SystemdSystem => {
            "replace these servers one by one: a newly installed node gets a user of its own".into()
        }
        None => "put clusters that must not trust each other on different hosts".into(),
    };
    Some(finding(address, Grade::Warn, "isolation", message).advise(advice))
}

/// Warns of a backup node that can read the keys of a node that may write to its cluster.
pub(super) fn backup_node_isolation(
    inventory: &Inventory,
    address: &HostAddress,
    facts: &HostFacts,
) -> Option<Finding> {
    let nodes = inventory.nodes_on(address);
    nodes.iter().filter(|node| inventory.as_backup_node(node).is_some()).find_map(|node| {
        let (cluster, user) = (node.cluster(), runs_as(inventory, facts, node));
        let mut others = nodes.iter().filter(|other| *other != node && other.cluster() == cluster);
        let other = others.find(|other| user.is_none() || runs_as(inventory, facts, other) == user)?;
        let message =
            format!("the backup node can read the keys of {other}, and could thus write to {cluster}");
        let advice = format!("move it to a host of its own: backup enable -n {cluster} --on HOST");
        Some(finding(address, Grade::Warn, "isolation", message).advise(advice))
    })
}

pub(super) fn disk(address: &HostAddress, facts: &HostFacts) -> Finding {
    if let Some(inodes) = facts.inodes_free.filter(|inodes| *inodes < INODES_FREE_FAIL) {
        return finding(address, Grade::Fail, "disk", format!("{inodes} inodes free below {}", facts.root))
            .advise("delete small files on that file system");
    }
    let free = facts.disk_free_bytes;
    let message = format!("{} free below {}", dkc_base::units::format_size(free), facts.root);
    let grade = match free {
        n if n < DISK_FREE_FAIL_BYTES => Grade::Fail,
        n if n < DISK_FREE_WARN_BYTES => Grade::Warn,
        _ => Grade::Ok,
    };
    let found = finding(address, grade, "disk", message);
    match grade {
        Grade::Ok => found,
        _ => found.advise(format!("free space below {} on {address}", facts.root)),
    }
}

pub(super) fn service(address: &HostAddress, facts: &HostFacts) -> Finding {
    let ok = |message: &str| finding(address, Grade::Ok, "service", message);
    let warn =
        |reason: &str| finding(address, Grade::Warn, "service", format!("no usable systemd: {reason}"));
    let cron = cron_repair(facts);
    match facts.service {
        ServiceManager::SystemdSystem if facts.has_selinux => {
            ok("systemd, with SELinux: nodes run as unconfined services")
        }
        ServiceManager::SystemdSystem => ok("systemd"),
        ServiceManager::SystemdUser if facts.user_sandbox == Some(false) => {
            ok("user systemd, with linger; this host cannot sandbox user services")
        }
        ServiceManager::SystemdUser => ok("user systemd, with linger"),
        ServiceManager::Cron if cron.is_none() => {
            ok("no usable systemd: dkcd runs its own supervisor, which cron starts after a reboot")
        }
        ServiceManager::Supervise if facts.lacks_linger => {
            warn("linger is off for this user, so nodes stay down after a reboot")
                .advise(format!("once, before the deploy: sudo loginctl enable-linger {}", facts.user))
        }
        ServiceManager::Cron | ServiceManager::Supervise => {
            let cron = cron.map(|method| format!(", or {method}")).unwrap_or_default();
            warn("dkcd runs its own supervisor")
                .advise(format!("nodes do not restart after a reboot; run start cluster{cron}"))
        }
    }
}

/// Returns why a running node on a host without systemd would stay down after a reboot, and the advice.
pub fn reboot_problem(facts: &HostFacts, node: &NodeName) -> Option<(&'static str, String)> {
    let (restart, no_manager) =
        (restart_command(node), "neither systemd nor cron would start it after a reboot");
    match (facts.service, cron_repair(facts)) {
        (ServiceManager::SystemdSystem | ServiceManager::SystemdUser, _) => None,
        (_, Some(repair)) => Some((no_manager, format!("{repair}; afterwards: {restart}"))),
        (ServiceManager::Supervise, None) => {
            Some((no_manager, "use other hosts than a playground's: help launch".into()))
        }
        (ServiceManager::Cron, None) => facts
            .obstacles
            .contains(&Obstacle::NotInCrontab(node.clone()))
            .then_some(("not in the crontab", restart)),
    }
}

fn cron_repair(facts: &HostFacts) -> Option<String> {
    facts.obstacles.iter().find_map(|obstacle| match obstacle {
        Obstacle::Cron(problem) => Some(cron_advice(*problem, &facts.user)),
        _ => None,
    })
}

fn cron_advice(problem: CronProblem, user: &str) -> String {
    match problem {
        CronProblem::Missing => "install cron".into(),
        CronProblem::Refused => {
            format!("allow {user} a crontab (cron.allow; on Alpine: apk add busybox-suid)")
        }
        CronProblem::Stopped => "start cron and enable it at boot".into(),
        CronProblem::StoppedUnderOpenrc => "as root: rc-update add crond && rc-service crond start".into(),
        CronProblem::InNoRunlevel => "enable cron at boot, as root: rc-update add crond".into(),
    }
}

pub(super) fn tools(address: &HostAddress, facts: &HostFacts) -> Option<Finding> {
    missing_tools(address, facts).map(|refusal| Finding::from_refusal(address, "tools", &refusal))
}

/// Reports the obstacles that no other finding covers.
pub(super) fn obstacles(address: &HostAddress, facts: &HostFacts) -> Vec<Finding> {
    let HostFacts { root, user, .. } = facts;
    let findings = facts.obstacles.iter().filter_map(|obstacle| {
        let (topic, message, advice) = match obstacle {
            Obstacle::RootInMemory => (
                "disk",
                format!("{root} is in memory: a reboot deletes the nodes and their data"),
                format!("mount a disk there, or: modify host --data-dir /on/a/disk {address}"),
            ),
            // Only root can read fapolicyd's rules. If a program is installed, it has already run, so they
            // allow it.
            Obstacle::Fapolicyd if facts.programs.is_empty() => (
                "tools",
                "fapolicyd runs, and by default blocks programs that were not installed from a package"
                    .into(),
                format!(
                    "write 'allow perm=any all : dir={root}/bin/' to /etc/fapolicyd/rules.d/80-dkc.rules, \
                     and restart fapolicyd"
                ),
            ),
            Obstacle::JournalClosed => (
                "service",
                format!("{user} cannot read the journal of its own services: logs will show nothing"),
                format!(
                    "keep it on disk (mkdir /var/log/journal; journalctl --flush), \
                     or add {user} to the group systemd-journal"
                ),
            ),
            Obstacle::NotInCrontab(node) => (
                "service",
                format!("{node} is not in the crontab, and stays down after a reboot"),
                restart_command(node),
            ),
            Obstacle::Fapolicyd | Obstacle::NoTool(_) | Obstacle::Firewall(_) | Obstacle::Cron(_) => {
                return None;
            }
        };
        Some(finding(address, Grade::Warn, topic, message).advise(advice))
    });
    findings.collect()
}

/// Warns if two host addresses belong to one machine. They look like independent hosts but fail together.
pub(super) fn same_machine(
    observed: &ObservedState,
    address: &HostAddress,
    facts: &HostFacts,
) -> Option<Finding> {
    let id = facts.machine_id.as_ref().filter(|id| !id.is_empty())?;
    let is_same = |other: &&HostAddress| {
        *other != address && observed.facts(other).is_some_and(|facts| facts.machine_id.as_ref() == Some(id))
    };
    let others: Vec<String> = observed.hosts.keys().filter(is_same).map(|other| other.to_string()).collect();
    (!others.is_empty()).then(|| {
        finding(address, Grade::Warn, "machine", format!("same machine as {}", others.join(", "))).advise(
            "servers on one machine fail together (or the hosts were cloned with the same machine-id)",
        )
    })
}
