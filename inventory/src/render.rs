//! Renders what a deploy writes on hosts: each node's complete configuration and its systemd unit.
//! Deterministic: the digest of the text decides what a deploy does.
//!
//! Parameters that only systemd can carry out stand in the unit itself, so that drop-ins are the operator's
//! alone. Words of operators never become lines of a unit, except for names of units, which are checked.

use std::collections::BTreeSet;

use dkc_core::config::{
    NODE_CONFIG_VERSION, NodeConfig, Pair, Role, ServerRole, SlaveRole, Vocabulary, layout,
};
use dkc_core::ids::NodeUuid;
use sha2::{Digest, Sha256};

use crate::document::Document;
use crate::model::{CONTACTS_MAX, Cluster, Inventory, NodeName, Server};
use crate::observed::{NodeView, ServiceManager};

/// Longest path of a Unix socket (`sun_path` without its terminator).
pub const SOCKET_PATH_MAX_BYTES: usize = 107;
/// Watchdog timeout after which systemd restarts a hung daemon: ten times the longest pause seen on a loaded
/// two-core host.
const WATCHDOG_S: u32 = 30;
/// Start timeout: the first start after a power cut replays the log of every tablet. A node that waits before
/// its start extends it.
const START_MAX_S: u32 = 300;

/// A node's configuration; `None` if the node is unknown or its parameters are invalid.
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
        NodeName::Slave(_, id) => {
            Role::Slave(SlaveRole { id: *id, pairs: inventory.slaves.get(id)?.pairs.clone() })
        }
    };
    let listed: Vec<&Server> = match node {
        NodeName::Server(name, number) => first_contacts(cluster, inventory.server(name, *number)?),
        NodeName::Slave(..) => contacts_of_slave(cluster, inventory.uuid_of(node)?),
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
            .collect(),
        parameters: inventory.parameters_of(cluster).ok()?,
    })
}

/// A server only needs to know whom it founded the ring with, or whom it joined: a list that changed with
/// every member that comes or leaves would make the configuration of all others differ for nothing.
fn first_contacts<'a>(cluster: &'a Cluster, server: &Server) -> Vec<&'a Server> {
    let ever = cluster.servers.iter().chain(&cluster.removed);
    let is_listed = |other: &&Server| {
        if server.is_founder { other.is_founder } else { server.joins.contains(&other.node_id) }
    };
    let mut listed: Vec<&Server> = ever.filter(is_listed).collect();
    listed.sort_by_key(|server| server.number);
    listed
}

/// Of a large ring those whose identities are nearest to the slave's. So slaves begin at different servers,
/// and a member that comes or leaves changes the files of few.
fn contacts_of_slave(cluster: &Cluster, slave: NodeUuid) -> Vec<&Server> {
    let mut listed: Vec<&Server> = cluster.servers.iter().collect();
    if listed.len() > CONTACTS_MAX {
        let distance = |server: &&Server| server.node_uuid.0.as_u128() ^ slave.0.as_u128();
        listed.select_nth_unstable_by_key(CONTACTS_MAX, distance);
        listed.truncate(CONTACTS_MAX);
        listed.sort_by_key(|server| server.number);
    }
    listed
}

/// `node.yaml` as it is written.
pub fn config_text(config: &NodeConfig) -> String {
    file_text(serde_yaml::to_value(config).expect("a configuration is plain data"))
}

fn file_text(content: serde_yaml::Value) -> String {
    let head = "# Written by dkc deploy, which overwrites manual changes. Use dkc to change it.";
    format!("{head}\n{}", Document::from(content).file_text())
}

/// The same for a program that knows these words only, in place of what is there. `Err`: what it cannot be
/// told.
pub fn config_text_for(
    config: &NodeConfig,
    vocabulary: Vocabulary,
    present: Option<&str>,
) -> Result<String, String> {
    if vocabulary == Vocabulary::NEWEST {
        return Ok(config_text(config));
    }
    let present = present.and_then(|text| Some((text, NodeConfig::parse(text, layout::CONFIG).ok()?)));
    let mut config = config.clone();
    config.parameters.retired_cache_bytes =
        present.as_ref().and_then(|(_, present)| present.parameters.retired_cache_bytes);
    let text = file_text(config.in_words_of(vocabulary)?);
    // The comment of another release is no reason to write the file again.
    let is_same = |present: &NodeConfig| NodeConfig::parse(&text, layout::CONFIG).as_ref() == Ok(present);
    Ok(match present {
        Some((kept, present)) if vocabulary.reads(kept) && is_same(&present) => kept.to_owned(),
        _ => text,
    })
}

/// What the program that is there makes of a configuration.
pub fn as_read(config: &NodeConfig, view: &NodeView) -> NodeConfig {
    let text = config_text_for(config, view.vocabulary(), view.config_text.as_deref());
    text.ok().and_then(|text| NodeConfig::parse(&text, layout::CONFIG).ok()).unwrap_or_else(|| config.clone())
}

/// Whether a node's file is what a deploy would write for the program that is there.
pub fn is_written(config: &NodeConfig, view: &NodeView) -> bool {
    let wanted = config_text_for(config, view.vocabulary(), view.config_text.as_deref());
    view.files
        .get(layout::CONFIG)
        .is_some_and(|present| wanted.is_ok_and(|wanted| *present == digest(&wanted)))
}

/// SHA-256 of `node.yaml`, in hex.
pub fn config_digest(config: &NodeConfig) -> String {
    digest(&config_text(config))
}

/// SHA-256 of a text, in hex.
pub fn digest(text: &str) -> String {
    hex::encode(Sha256::digest(text))
}

/// `dkcd@c0-0.service`.
pub fn unit_name(node: &NodeName) -> String {
    format!("dkcd@{node}.service")
}

/// What a unit depends on of its host.
#[derive(Debug, Clone, Copy)]
pub struct UnitHost {
    /// Who reads it.
    pub manager: ServiceManager,
    /// The manager can put the node into one.
    pub is_in_sandbox: bool,
    /// As `HostFacts::has_selinux`.
    pub has_selinux: bool,
}

/// The targeted policy of Fedora and RHEL lets systemd start programs of type `bin_t`, which those below
/// `/var/lib` are not, as `unconfined_service_t` (selinux-policy, `system/unconfined.te`). `env` is one.
/// Labels of our own would lead to the same domain, and be lost when the file system is relabelled.
const START_WITH_SELINUX: &str = "SyslogIdentifier=dkcd\nExecStart=/usr/bin/env ";

/// The unit of one node. `dir` is the node's directory, `user` who runs it (the system's manager only). Unix
/// sockets of a slave lie outside of its directory, so the sandbox grants write access to each.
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
    let hardening = if is_in_sandbox {
        format!("{SANDBOX}{own}{}{PROCESS}", writable_paths(dir, pairs, parameters.awaited_pid_file()))
    } else {
        PROCESS.to_owned()
    };
    let start = if has_selinux && manager == ServiceManager::SystemdSystem {
        START_WITH_SELINUX
    } else {
        "ExecStart="
    };
    let body = format!(
        "[Unit]\n\
         Description=dkc {}\n\
         After=network-online.target{units}\n\
         Wants=network-online.target{units}\n\
         # Never given up: a full disk or a taken port may clear hours later.\n\
         StartLimitIntervalSec=0\n\
         \n\
         [Service]\n\
         Type=notify\n\
         NotifyAccess=main\n\
         {run_as}\
         {start}{dir}/{link} run --dir {dir}\n\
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
        link = layout::PROGRAM_LINK,
        restart_pause_s = parameters.restart_pause_s,
        stop_max_s = parameters.stop_max_s,
    );
    Some(format!("{UNIT_HEAD}{}\n{body}", short_digest(&body)))
}

/// How the first line of a unit begins; the digest of the lines below it follows, so that the file itself
/// says whether somebody changed it.
const UNIT_HEAD: &str =
    "# Written by dkc deploy, which overwrites manual changes. Digest of the lines below: ";
const UNIT_DIGEST_DIGITS: usize = 16;

fn short_digest(body: &str) -> String {
    let mut digest = digest(body);
    digest.truncate(UNIT_DIGEST_DIGITS);
    digest
}

/// Whether a unit is as a deploy wrote it; `None` where it does not say, as units of earlier releases.
pub fn is_unit_as_written(text: &str) -> Option<bool> {
    let (head, body) = text.split_once('\n')?;
    Some(head.strip_prefix(UNIT_HEAD)? == short_digest(body))
}

/// The directories that the process writes to.
fn writable_paths(dir: &str, pairs: &[Pair], awaited: Option<&str>) -> String {
    let sockets = pairs.iter().filter(|pair| pair.listen.starts_with('/'));
    let parents: BTreeSet<&str> = sockets.filter_map(|pair| Some(pair.listen.rsplit_once('/')?.0)).collect();
    // A /tmp of its own would hide a socket there from the applications, and their file from the node.
    let needs_tmp = parents
        .iter()
        .chain(&awaited)
        .any(|parent| parent.starts_with("/tmp") || parent.starts_with("/var/tmp"));
    let private_tmp = if needs_tmp { "no" } else { "yes" };
    // With `-` a directory may be missing.
    let paths: Vec<&str> = [dir].into_iter().chain(parents).collect();
    format!("PrivateTmp={private_tmp}\nReadWritePaths={}\n", paths.join(" -"))
}

/// Whether a unit asks the manager of a user for a sandbox.
pub fn is_in_sandbox(unit: &str) -> bool {
    unit.contains(USER_ONLY)
}

/// Only root may make a process less likely to be ended for its memory.
const SYSTEM_ONLY: &str = "OOMScoreAdjust=-100\n";

/// The manager of a user has neither mount namespaces nor capabilities to set up a sandbox with, except in a
/// user namespace. Where the system keeps these from users, systemd refuses to start a unit that asks for
/// one.
const USER_ONLY: &str = "PrivateUsers=yes\n";

/// Not `RemoveIPC`, which removes the semaphores of the user's other programs, too.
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
ProcSubset=pid
CapabilityBoundingSet=
AmbientCapabilities=
";

/// Options that need no privileges, so every manager can apply them: seccomp filters need `NoNewPrivileges`
/// only. The filter of an old systemd lacks `clone3`, and glibc falls back to `clone` only after `ENOSYS`.
const PROCESS: &str = "\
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
