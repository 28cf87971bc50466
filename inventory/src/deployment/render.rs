//! Renders the files that a deploy writes to hosts: each node's complete configuration and its systemd unit.
//! The output is deterministic, because a deploy compares digests to decide which files to write.
//!
//! Parameters that only systemd can enforce go into the unit itself, so drop-in files are left entirely to
//! the operator. Operator-supplied text never becomes a line of a unit, except for unit names, which are
//! validated.

use std::collections::BTreeSet;

use dkc_base::ids::NodeUuid;
use dkc_base::ordering::{Gather, Order};
use dkc_cluster::config::{
    NODE_CONFIG_VERSION, NodeConfig, Pair, ReadPolicy, Role, ServerRole, SlaveRole, Vocabulary, paths,
};
use sha2::{Digest, Sha256};

use crate::facts::observed::{NodeView, ServiceManager};
use crate::wanted::model::{CONTACTS_MAX, Cluster, Inventory, NodeName, Server};
use crate::wording::document::Document;

/// Longest path of a Unix socket (`sun_path` without its terminator).
pub const SOCKET_PATH_MAX_BYTES: usize = 107;
/// Watchdog timeout after which systemd restarts a hung daemon: ten times the longest pause seen on a loaded
/// two-core host.
const WATCHDOG_S: u32 = 30;
/// The start timeout in seconds. It is long because the first start after a power cut replays every tablet's
/// log. A node that waits for a `before_start_*` condition extends the timeout.
const START_MAX_S: u32 = 300;

/// Returns a node's configuration, or `None` if the node is unknown or its parameters are invalid.
pub fn node_config(inventory: &Inventory, node: &NodeName) -> Option<NodeConfig> {
    let cluster = inventory.clusters.get(node.cluster())?;
    let role = match node {
        NodeName::Server(name, number) => {
            let server = inventory.server(name, *number)?;
            Role::Server(ServerRole {
                number: *number,
                node_id: server.node_id,
                listen: server.address.clone(),
                zone: inventory.server_entry(server).zone,
                tablets: cluster.tablets,
                replicas: cluster.replicas,
                is_founder: server.is_founder,
            })
        }
        NodeName::Slave(_, id) => Role::Slave(SlaveRole {
            id: *id,
            pairs: crate::wanted::siblings::announcing_pairs(inventory, *id)?,
        }),
    };
    let listed: Vec<&Server> = match node {
        NodeName::Server(name, number) => server_seed_list(cluster, inventory.server(name, *number)?),
        NodeName::Slave(..) => slave_seed_list(cluster, inventory.uuid_of(node)?),
    };
    Some(NodeConfig {
        version: NODE_CONFIG_VERSION,
        cluster: node.cluster().clone(),
        cluster_id: cluster.id,
        node_uuid: inventory.uuid_of(node)?,
        role,
        servers: listed.into_iter().map(|s| inventory.server_entry(s)).collect(),
        moved: cluster
            .servers
            .iter()
            .chain(&cluster.removed)
            .filter(|s| s.has_moved)
            .map(|s| (s.node_uuid, s.address.clone()))
            .gather(),
        parameters: inventory.parameters_of_node(node)?,
    })
}

/// Like [`node_config`], for a node that keeps its installed program. A parameter that the inventory does not
/// set keeps the default of that program, so a changed default is no difference until the node is upgraded.
pub(crate) fn installed_config(
    inventory: &Inventory,
    node: &NodeName,
    view: &NodeView,
) -> Option<NodeConfig> {
    let mut file = node_config(inventory, node)?;
    let present = view.config_text.as_deref().filter(|_| view.vocabulary() < Vocabulary::NEWEST);
    if let Some(present) = present.and_then(|text| NodeConfig::parse(text, paths::CONFIG).ok()) {
        // The default of 0.5.0 is a lease.
        let chosen = inventory.overrides_of(inventory.clusters.get(node.cluster())?);
        if present.parameters.read == ReadPolicy::Lease && !chosen.contains_key("read") {
            file.parameters.read = ReadPolicy::Lease;
        }
    }
    Some(file)
}

/// Returns a server's seed list: all initial members for an initial member, and otherwise the members that it
/// joined. The list ignores later membership changes, which would needlessly change every server's
/// configuration.
fn server_seed_list<'a>(cluster: &'a Cluster, server: &Server) -> Vec<&'a Server> {
    let ever = cluster.servers.iter().chain(&cluster.removed);
    let is_listed = |other: &&Server| {
        if server.is_founder { other.is_founder } else { server.joins.contains(&other.node_id) }
    };
    let mut listed: Vec<&Server> = ever.filter(is_listed).collect();
    listed.order_by_key(|server| server.number);
    listed
}

/// Returns a slave's seed list. In a large ring, these are the [`CONTACTS_MAX`] servers whose UUIDs are
/// closest to the slave's by XOR distance. Slaves therefore start at different servers, and a membership
/// change affects the files of only a few slaves.
fn slave_seed_list(cluster: &Cluster, slave: NodeUuid) -> Vec<&Server> {
    let mut listed: Vec<&Server> = cluster.servers.iter().collect();
    if listed.len() > CONTACTS_MAX {
        let distance = |server: &&Server| server.node_uuid.0.as_u128() ^ slave.0.as_u128();
        listed.select_nth_unstable_by_key(CONTACTS_MAX, distance);
        listed.truncate(CONTACTS_MAX);
        listed.order_by_key(|server| server.number);
    }
    listed
}

/// Returns the text of `node.yaml` for a program of this release.
pub fn config_text(file: &NodeConfig) -> String {
    with_head(file.to_value())
}

fn with_head(content: serde_yaml::Value) -> String {
    let head = "# Written by dkc deploy, which overwrites manual changes. Use dkc to change it.";
    format!("{head}\n{}", Document::from(content).file_text())
}

/// Returns the text of `node.yaml` for a program that understands only `vocabulary`. `present` is the text of
/// the file that is to be replaced. The error names a setting that the vocabulary cannot express.
pub fn config_text_for(
    file: &NodeConfig,
    vocabulary: Vocabulary,
    present: Option<&str>,
) -> Result<String, String> {
    if vocabulary == Vocabulary::NEWEST {
        return Ok(config_text(file));
    }
    let present = present.and_then(|text| Some((text, NodeConfig::parse(text, paths::CONFIG).ok()?)));
    let text = with_head(file.in_words_of(vocabulary)?);
    // Keep the existing file if it differs only in form, such as another release's header comment.
    let is_same = |present: &NodeConfig| NodeConfig::parse(&text, paths::CONFIG).as_ref() == Ok(present);
    Ok(match present {
        Some((kept, present)) if vocabulary.reads(kept) && is_same(&present) => kept.to_owned(),
        _ => text,
    })
}

/// Returns `file` as the node's installed program would read it from the deployed file.
pub(crate) fn as_read(file: &NodeConfig, view: &NodeView) -> NodeConfig {
    let text = config_text_for(file, view.vocabulary(), view.config_text.as_deref());
    text.ok().and_then(|text| NodeConfig::parse(&text, paths::CONFIG).ok()).unwrap_or_else(|| file.clone())
}

/// Returns whether the node's `node.yaml` equals the file that a deploy would write for its installed
/// program.
pub(crate) fn is_written(file: &NodeConfig, view: &NodeView) -> bool {
    // A roll call reports no files. Rendering the file of each of a thousand servers would take seconds.
    let Some(present) = view.files.get(paths::CONFIG) else { return false };
    let wanted = config_text_for(file, view.vocabulary(), view.config_text.as_deref());
    wanted.is_ok_and(|wanted| *present == digest(&wanted))
}

/// Returns the SHA-256 of `text`, in hex.
pub fn digest(text: &str) -> String {
    hex::encode(Sha256::digest(text))
}

/// Returns the name of a node's systemd unit, such as `dkcd@c0-0.service`.
pub fn unit_name(node: &NodeName) -> String {
    format!("dkcd@{node}.service")
}

/// The properties of a host that affect the text of a systemd unit.
#[derive(Debug, Clone, Copy)]
pub struct UnitHost {
    /// The service manager that will load the unit.
    pub manager: ServiceManager,
    /// Whether the service manager can sandbox the node.
    pub is_in_sandbox: bool,
    /// Whether SELinux is enabled on the host.
    pub has_selinux: bool,
}

/// Starts the daemon through `env` on hosts with SELinux.
///
/// The targeted policy of Fedora and RHEL lets systemd start programs of type `bin_t` as
/// `unconfined_service_t` (see `system/unconfined.te` in selinux-policy). `env` has that type, but programs
/// below `/var/lib` do not. Labelling dkc's files would lead to the same domain, and the labels would be lost
/// when the file system is relabelled.
const START_WITH_SELINUX: &str = "SyslogIdentifier=dkcd\nExecStart=/usr/bin/env ";

/// Returns the text of a node's systemd unit, or `None` if the host does not use systemd.
///
/// `dir` is the node's directory. `user` is the user to run as, which applies only to the system's systemd. A
/// slave's Unix sockets are outside `dir`, so the sandbox also grants write access to their directories.
pub fn unit_text(
    node: &NodeName,
    dir: &str,
    user: &str,
    UnitHost { manager, is_in_sandbox, has_selinux }: UnitHost,
    config: &NodeConfig,
) -> Option<String> {
    let pairs = match &config.role {
        Role::Slave(slave) => slave.pairs.as_slice(),
        Role::Server(_) => &[],
    };
    let parameters = &config.parameters;
    let units = parameters.units_before_start().map(|units| format!(" {units}")).unwrap_or_default();
    let install = match manager {
        ServiceManager::Cron | ServiceManager::Supervise => return None,
        ServiceManager::SystemdSystem => "multi-user.target",
        ServiceManager::SystemdUser => "default.target",
    };
    let run_as = match manager {
        ServiceManager::SystemdSystem => format!("User={user}\n"),
        _ => String::new(),
    };
    let own = if manager == ServiceManager::SystemdSystem { SYSTEM_ONLY } else { USER_ONLY };
    // A server reads the boot id from `/proc/sys`, and its clock decides when keys expire.
    let (proc_subset, clock) = match (&config.role, manager) {
        (Role::Slave(_), _) => ("ProcSubset=pid\n", ""),
        (Role::Server(_), ServiceManager::SystemdSystem) => ("", " time-sync.target"),
        (Role::Server(_), _) => ("", ""),
    };
    let hardening = if is_in_sandbox {
        format!(
            "{SANDBOX}{proc_subset}{NO_CAPABILITIES}{own}{}{UNPRIVILEGED_OPTIONS}",
            writable_paths(dir, pairs, parameters.awaited_pid_file())
        )
    } else {
        UNPRIVILEGED_OPTIONS.to_owned()
    };
    let (program, dir) = (unit_word(&format!("{dir}/{}", paths::PROGRAM_LINK)), unit_word(dir));
    // systemd refuses a program whose path has a quote or a backslash, but accepts it as an argument.
    let start = if (has_selinux && manager == ServiceManager::SystemdSystem) || program.starts_with('"') {
        START_WITH_SELINUX
    } else {
        "ExecStart="
    };
    let body = format!(
        "[Unit]\n\
         Description=dkc {}\n\
         After=network-online.target{clock}{units}\n\
         Wants=network-online.target{units}\n\
         # Never given up: a full disk or a taken port may clear hours later.\n\
         StartLimitIntervalSec=0\n\
         \n\
         [Service]\n\
         Type=notify\n\
         NotifyAccess=main\n\
         {run_as}\
         {start}{program} run --dir {dir}\n\
         Restart=on-failure\n\
         RestartSec={restart_pause_s}\n\
         # A refused configuration does not get better by trying again, nor does a node that was removed.\n\
         RestartPreventExitStatus=78\n\
         WatchdogSec={WATCHDOG_S}\n\
         TimeoutStartSec={START_MAX_S}\n\
         TimeoutStopSec={stop_max_s}\n\
         {hardening}\
         \n\
         [Install]\n\
         WantedBy={install}\n",
        node.spoken(),
        restart_pause_s = parameters.restart_pause_s,
        stop_max_s = parameters.stop_max_s,
    );
    Some(format!("{UNIT_HEAD}{}\n{body}", short_digest(&body)))
}

/// Extends the unit of a backup node whose place is `to`.
///
/// The node starts after the disks of a directory, but does not require them, because it must report a
/// missing disk. A job that the kernel kills for its memory does not stop the node.
pub fn unit_with_backups(text: &str, to: &str) -> String {
    let mut body = text.split_once('\n').map_or(text, |(_, body)| body).to_owned();
    let mut add_after = |start: &str, more: &str| body = body.replacen(start, &format!("{start}{more}"), 1);
    add_after("\nRestart=on-failure\n", "OOMPolicy=continue\n");
    let path = to.strip_prefix("file://").unwrap_or(to);
    if path.starts_with('/') && !path.contains(char::is_control) {
        add_after("\nAfter=network-online.target", &format!(" remote-fs.target{}", mount_units(path)));
        add_after("\nReadWritePaths=", &format!("{} ", unit_word(&format!("-{path}"))));
        if path.starts_with("/tmp/") || path.starts_with("/var/tmp/") {
            body = body.replacen("\nPrivateTmp=yes\n", "\nPrivateTmp=no\n", 1);
        }
    }
    // ssh and the scratch store of a backup test need temporary files.
    let body = body.replacen("\nPrivateTmp=no\n", "\nPrivateTmp=no\nReadWritePaths=-/tmp -/var/tmp\n", 1);
    format!("{UNIT_HEAD}{}\n{body}", short_digest(&body))
}

/// Names the mount units that a path and its parents would have, each after a space.
fn mount_units(path: &str) -> String {
    let (mut units, mut name) = (String::new(), String::new());
    for part in path.split('/').filter(|part| !part.is_empty()) {
        for byte in part.bytes() {
            if byte.is_ascii_alphanumeric() || b":_".contains(&byte) || (byte == b'.' && !name.is_empty()) {
                name.push(char::from(byte));
            } else {
                name += &format!("\\x{byte:02x}");
            }
        }
        units += &format!(" {name}.mount");
        name.push('-');
    }
    units
}

/// Quotes a path for a unit if necessary. A home directory may be named after a user such as `CORP\rita`.
fn unit_word(path: &str) -> String {
    if !path.contains([' ', '\\', '\'', '"', '%']) {
        return path.to_owned();
    }
    format!("\"{}\"", path.replace('\\', r"\\").replace('"', "\\\"").replace('%', "%%"))
}

/// The start of a unit's first line. A digest of the remaining lines follows, so manual changes can be
/// detected from the file alone.
const UNIT_HEAD: &str =
    "# Written by dkc deploy, which overwrites manual changes. Digest of the lines below: ";
const UNIT_DIGEST_DIGITS: usize = 16;

fn short_digest(body: &str) -> String {
    let mut digest = digest(body);
    digest.truncate(UNIT_DIGEST_DIGITS);
    digest
}

/// Returns whether a unit is unchanged since a deploy wrote it. Returns `None` if the unit has no digest,
/// like the units of earlier releases.
pub fn is_unit_as_written(text: &str) -> Option<bool> {
    let (head, body) = text.split_once('\n')?;
    Some(head.strip_prefix(UNIT_HEAD)? == short_digest(body))
}

/// Returns the `PrivateTmp` and `ReadWritePaths` lines of a sandboxed unit.
fn writable_paths(dir: &str, pairs: &[Pair], awaited: Option<&str>) -> String {
    let sockets = pairs.iter().filter(|pair| pair.listen.starts_with('/'));
    let parents: BTreeSet<&str> = sockets.filter_map(|pair| Some(pair.listen.rsplit_once('/')?.0)).gather();
    // A private /tmp would hide the node's sockets there from applications, and the awaited pid file from the
    // node.
    let needs_tmp = parents
        .iter()
        .chain(&awaited)
        .any(|parent| parent.starts_with("/tmp") || parent.starts_with("/var/tmp"));
    let private_tmp = if needs_tmp { "no" } else { "yes" };
    // The `-` prefix tells systemd that the directory may be missing.
    let dir = unit_word(dir);
    let paths: Vec<&str> = [dir.as_str()].into_iter().chain(parents).collect();
    format!("PrivateTmp={private_tmp}\nReadWritePaths={}\n", paths.join(" -"))
}

/// Returns whether a unit requests a sandbox from a user's systemd.
pub fn is_in_sandbox(unit: &str) -> bool {
    unit.contains(USER_ONLY)
}

/// The option for system units only. Lowering a process's OOM score requires root.
const SYSTEM_ONLY: &str = "OOMScoreAdjust=-100\n";

/// The option for user units only. A user's systemd gets the mount namespaces and capabilities for a sandbox
/// only inside a user namespace. On hosts that forbid user namespaces, a unit with this option fails to
/// start.
const USER_ONLY: &str = "PrivateUsers=yes\n";

/// The sandbox options. `RemoveIPC` is left out, because it would also remove the semaphores of the user's
/// other programs.
const SANDBOX: &str = "\
ProtectSystem=strict
ProtectHome=read-only
PrivateDevices=yes
ProtectKernelTunables=yes
ProtectKernelModules=yes
ProtectKernelLogs=yes
ProtectControlGroups=yes
ProtectClock=yes
ProtectHostname=yes
ProtectProc=invisible
";

const NO_CAPABILITIES: &str = "CapabilityBoundingSet=\nAmbientCapabilities=\n";

/// The options that need no privileges, so every systemd instance can apply them. Seccomp filters need only
/// `NoNewPrivileges`.
///
/// Filtered system calls fail with `ENOSYS`, because an old systemd's filter blocks `clone3`, and glibc falls
/// back to `clone` only after that error.
const UNPRIVILEGED_OPTIONS: &str = "\
NoNewPrivileges=yes
RestrictAddressFamilies=AF_UNIX AF_INET AF_INET6
RestrictNamespaces=yes
RestrictRealtime=yes
RestrictSUIDSGID=yes
LockPersonality=yes
MemoryDenyWriteExecute=yes
SystemCallArchitectures=native
SystemCallFilter=@system-service
SystemCallErrorNumber=ENOSYS
UMask=0077
LimitCORE=0
LimitNOFILE=65536
";
