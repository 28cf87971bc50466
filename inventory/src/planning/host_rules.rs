//! Defines the refusals about hosts that `check` and several planners share.

use dkc_base::ids::HostAddress;
use dkc_cluster::config::paths::CONTROL_SOCKET;

use super::Refusal;
use crate::deployment::render::SOCKET_PATH_MAX_BYTES;
use crate::facts::observed::HostFacts;
use crate::wanted::model::{Inventory, NodeName};
use crate::wording::error_ids;
use crate::wording::remedy::Remedy;

impl Refusal {
    pub(crate) fn clock(host: &HostAddress, offset_ms: i64) -> Refusal {
        let offset_s = offset_ms.unsigned_abs().div_ceil(1000);
        let way = if offset_ms > 0 { "ahead" } else { "behind" };
        let advice = format!(
            "synchronise the clock of {host} (chrony or systemd-timesyncd), then run the command again"
        );
        Refusal::new(error_ids::CLOCK, format!("{host}: clock is {offset_s} s {way}"))
            .because("certificates and expiry times would be wrong")
            .offer([Remedy::Repeat.described(advice)])
    }

    pub(crate) fn foreign_root(host: &HostAddress, root: &str) -> Refusal {
        Refusal::new(error_ids::FOREIGN_ROOT, format!("{host}: {root} contains files that are not dkc's"))
            .because("dkc writes and removes files only in directories that carry its marker")
            .advise([format!("modify host --data-dir /another/directory {host}")])
    }

    pub(crate) fn root_not_writable(host: &HostAddress, root: &str, user: &str) -> Refusal {
        Refusal::new(error_ids::ROOT_NOT_WRITABLE, format!("{host}: {user} cannot write to {root}")).advise([
            format!("on {host}: mkdir -p {root} && chown {user} {root}"),
            format!("or: modify host --data-dir DIR {host}"),
        ])
    }

    pub(super) fn root_in_memory(host: &HostAddress, root: &str) -> Refusal {
        Refusal::new(error_ids::ROOT_IN_MEMORY, format!("{host}: {root} is in memory"))
            .because("a reboot would delete the server's data")
            .advise([format!("on {host}, mount a disk there, or choose another directory with --data-dir")])
    }

    /// Refuses the root of a host that is not registered yet, for which `modify host` would not work.
    pub fn root_of_new_host(host: &HostAddress, facts: &HostFacts) -> Option<Refusal> {
        let (refusal, repair) = if facts.root_is_foreign {
            (Refusal::foreign_root(host, &facts.root), None)
        } else if !facts.root_is_writable {
            let refusal = Refusal::root_not_writable(host, &facts.root, &facts.user);
            let repair = refusal.advice.first().cloned();
            (refusal, repair)
        } else {
            (Refusal::noexec_root(host, facts)?, None)
        };
        let other_directory = Remedy::Set("--data-dir", "/another/directory".into())
            .described(format!("choose another directory for {host}, with --data-dir"));
        Some(refusal.offer(repair.into_iter().chain([other_directory])))
    }

    pub(super) fn noexec_root(host: &HostAddress, facts: &HostFacts) -> Option<Refusal> {
        let message = format!("{host} cannot run the program: {} is mounted with noexec", facts.root);
        let advice = format!("modify host --data-dir /another/directory {host}");
        facts.root_is_noexec.then(|| Refusal::new(error_ids::ARCHITECTURE, message).advise([advice]))
    }

    /// Refuses a node's directory whose control socket SSH could not forward. A local host has no such limit.
    pub(crate) fn socket_path(inventory: &Inventory, host: &HostAddress, dir: &str) -> Option<Refusal> {
        let path = format!("{dir}/{CONTROL_SOCKET}");
        if path.len() <= SOCKET_PATH_MAX_BYTES || inventory.host(host).is_some_and(|host| host.local) {
            return None;
        }
        let message = format!("{host}: control socket path {path} exceeds {SOCKET_PATH_MAX_BYTES} bytes");
        Some(
            Refusal::new(error_ids::SOCKET_PATH, message)
                .advise([format!("modify host --data-dir /a/shorter/path {host}")]),
        )
    }

    pub(crate) fn port_taken(host: &HostAddress, port: u16, listener: &str) -> Refusal {
        let message = format!("{host}: port {port} is in use by another program (listening on {listener})");
        Refusal::new(error_ids::PORT_TAKEN, message).advise([
            format!("on {host}: ss -ltnp 'sport = :{port}' shows the program"),
            "stop it, or register another port".into(),
        ])
    }

    pub(crate) fn not_installed(host: &HostAddress, node: &NodeName) -> Refusal {
        Refusal::new(error_ids::NOT_INSTALLED, format!("{host}: {} is not installed", node.spoken()))
            .advise(["deploy".into()])
    }

    /// Refuses a host with too little free space. `needed_bytes` is the total for all nodes to be installed.
    pub fn disk_space(host: &HostAddress, root: &str, free_bytes: u64, needed_bytes: u64) -> Refusal {
        Refusal::new(
            error_ids::DISK_SPACE,
            format!("{host}: {root} has {} MiB free, but needs {} MiB", free_bytes >> 20, needed_bytes >> 20),
        )
        .offer([Remedy::Repeat
            .described(format!("free space below {root} on {host}, then run the command again"))])
    }

    /// Refuses to switch a server to a program that cannot read its disk.
    pub(super) fn switch_of_program(host: &HostAddress, node: &NodeName, reason: &str) -> Refusal {
        Refusal::disk_format(host, node, reason).advise([
            "keep the current program, or use a newer one".into(),
            "backup list   (an earlier release needs a new cluster, and a backup from before the upgrade)"
                .into(),
        ])
    }

    pub(crate) fn disk_format(host: &HostAddress, node: &NodeName, reason: &str) -> Refusal {
        let message = format!("{host}: the program cannot open {}: {reason}", node.spoken());
        Refusal::new(error_ids::DISK_FORMAT, message).advise([
            "use a program that can read it: the current one or a newer one".into(),
            format!(
                "status cluster -n {}   (names a server that is linked to a wrong program)",
                node.cluster()
            ),
        ])
    }

    pub(crate) fn program_too_old(host: &HostAddress, node: &NodeName, message: &str) -> Refusal {
        let message = format!("{host}: the program of {} does not support {message}", node.spoken());
        Refusal::new(error_ids::PROGRAM_TOO_OLD, message).advise([format!("upgrade -n {}", node.cluster())])
    }
}
