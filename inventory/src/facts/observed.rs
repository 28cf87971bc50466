//! Defines the observed state of hosts and daemons. The shell collects it and passes it, together with the
//! inventory, to the functions that make plans and reports.

use std::collections::{BTreeMap, BTreeSet};

use dkc_base::ids::{HostAddress, Namespace, NodeUuid};
use dkc_cluster::config::{NodeConfig, Vocabulary, paths};
use dkc_cluster::control::{MetaView, NodeStatus, RunningProgram, ServerStatus, TokensView};
use dkc_cluster::versions::ProgramVersions;
use serde::{Deserialize, Serialize};

use crate::wanted::model::NodeName;

/// The answers of all queried hosts. Any fact may be out of date when it is used, so plan steps check again.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct ObservedState {
    /// The answer of each queried host. Hosts that were not queried have no entry.
    pub hosts: BTreeMap<HostAddress, HostView>,
}

/// One host's answer.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum HostView {
    /// The host gave no facts, for example because it is unreachable or refused the login.
    Silent {
        /// The kind of failure, which determines the error code and the advice.
        kind: Silence,
        /// The error message from ssh or from the host.
        message: String,
    },
    /// The host answered with these facts.
    Facts(Box<HostFacts>),
}

/// Why a host did not answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Silence {
    /// No connection could be established.
    Unreachable,
    /// No answer arrived before the timeout.
    Timeout,
    /// The host accepts TCP connections, but its sshd sends nothing. Its processes are not being run.
    Hangs,
    /// The host rejected the SSH key or the user.
    Login,
    /// No host key is pinned, and accepting a new key was not allowed.
    HostKeyUnknown,
    /// The host key differs from the pinned key. This indicates an attack or a reinstalled host.
    HostKeyChanged,
    /// Any other error that ssh reports.
    Other,
}

/// The facts that a host reports about itself and the nodes on it.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct HostFacts {
    /// The output of `uname -m`.
    pub architecture: String,
    /// The output of `uname -sr`.
    pub kernel: String,
    /// The first line of `ldd --version`, or "unknown".
    pub libc: String,
    /// The host's `machine-id`, used to detect two addresses of one machine.
    pub machine_id: Option<String>,
    /// The name of the login user on the host.
    pub user: String,
    /// The nodes' root directory: `--data-dir`, else `/var/lib/dkc` if writable, else `~/.local/share/dkc`.
    pub root: String,
    /// Whether the root contains the marker file `.dkc-root`.
    pub root_has_marker: bool,
    /// Whether the root contains files that are not dkc's: it is not empty and has no marker.
    pub root_is_foreign: bool,
    /// Whether the login user can write to the root.
    pub root_is_writable: bool,
    /// The reason, if any, why another user could replace dkc's files: the root's owner or mode.
    #[serde(default)]
    pub root_exposure: Option<String>,
    /// Whether the mode is that reason.
    #[serde(default)]
    pub is_root_exposed_by_mode: bool,
    /// Set if another user can write to the runtime directory of the login user's systemd. It is checked only
    /// if that systemd manages the nodes.
    #[serde(default)]
    pub runtime_exposure: Option<Exposure>,
    /// The bytes available to the login user on the root's file system.
    pub disk_free_bytes: u64,
    /// The free inodes on the root's file system. It is `None` if the file system does not count them, or if
    /// they were not queried.
    #[serde(default)]
    pub inodes_free: Option<u64>,
    /// The lowest port on which a process can listen without a capability.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_unprivileged_port: Option<u16>,
    /// Whether the login user's systemd runs without linger, so that it may stop when the user logs out.
    #[serde(default)]
    pub lacks_linger: bool,
    /// Whether SELinux is enabled, in either enforcing or permissive mode.
    #[serde(default)]
    pub has_selinux: bool,
    /// Whether the root's file system is mounted `noexec`.
    #[serde(default)]
    pub root_is_noexec: bool,
    /// Settings of the host that may prevent nodes from working.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub obstacles: BTreeSet<Obstacle>,
    /// The paths of files left by interrupted steps. They are too old to belong to a step that is still
    /// running.
    #[serde(default)]
    pub leftovers: Vec<String>,
    /// The host's clock minus the shell's clock, in milliseconds, corrected by half the round trip.
    pub clock_offset_ms: i64,
    /// The uncertainty of `clock_offset_ms`: half the round trip plus half the resolution of the host's
    /// `date`.
    #[serde(default)]
    pub clock_doubt_ms: i64,
    /// The service manager that starts and restarts nodes on this host.
    pub service: ServiceManager,
    /// The reason why nodes cannot have their own system user, although systemd manages them. It is `None` if
    /// they can, or if this was not queried.
    #[serde(default)]
    pub login_user_only: Option<String>,
    /// Whether the login user's systemd can sandbox a service. It is `None` if this was not queried.
    #[serde(default)]
    pub user_sandbox: Option<bool>,
    /// The size in bytes of each program under `bin/`, keyed by the first 16 hex digits of its SHA-256.
    pub programs: BTreeMap<String, u64>,
    /// The versions that the programs report, keyed like `programs`. The map is filled on request, and
    /// if a node is stopped or linked to another program than it runs.
    #[serde(default)]
    pub program_versions: BTreeMap<String, ProgramVersions>,
    /// Listening TCP ports, as `ADDRESS:PORT`.
    pub listening: BTreeSet<String>,
    /// The node directories below the root that the query did not ask about.
    #[serde(default)]
    pub other_nodes: BTreeSet<String>,
    /// The state of each node that the query asked about.
    pub nodes: BTreeMap<NodeName, NodeView>,
    /// For each tested `HOST:PORT`, whether this host could connect.
    #[serde(default)]
    pub reaches: BTreeMap<String, bool>,
}

/// A host setting that `check` reports. Most are only looked for on hosts where a node may be installed.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Obstacle {
    /// The named program, which the deploy scripts need, is missing.
    NoTool(String),
    /// The root is on an in-memory file system, as on a diskless Alpine installation.
    RootInMemory,
    /// fapolicyd is running, so only programs that it trusts may start.
    Fapolicyd,
    /// A firewall is enabled. Its rules are not examined.
    Firewall(Firewall),
    /// The login user cannot read the journal entries of its own services.
    JournalClosed,
    /// cron would not start the nodes after a reboot, for the given reason.
    Cron(CronProblem),
    /// The node is running but has no crontab entry, because cron was unavailable when it was started.
    NotInCrontab(NodeName),
}

/// The firewalls that Linux distributions commonly enable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Firewall {
    /// firewalld, used by RHEL, Fedora and SUSE.
    Firewalld,
    /// ufw, used by Ubuntu.
    Ufw,
}

/// The reason why cron cannot start nodes after a reboot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum CronProblem {
    /// The `crontab` program is not installed.
    Missing,
    /// The login user may not have a crontab.
    Refused,
    /// The cron daemon is not running.
    Stopped,
    /// The cron daemon is not running, and the host uses OpenRC.
    StoppedUnderOpenrc,
    /// The cron daemon is running, but OpenRC does not start it at boot.
    InNoRunlevel,
}

/// A directory that another user can write to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exposure {
    /// The directory's path.
    pub dir: String,
    /// The reason: the directory's owner or its mode.
    pub why: String,
}

/// The service manager of a host's nodes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ServiceManager {
    /// The system's systemd. Units are installed in `/etc/systemd/system`, through `sudo -n` or as root.
    SystemdSystem,
    /// The login user's systemd, with linger.
    SystemdUser,
    /// No usable systemd: `dkcd supervise`, which the user's crontab restarts after a reboot.
    Cron,
    /// Neither systemd nor cron is usable. `dkcd supervise` runs the node until the next reboot.
    #[default]
    Supervise,
}

/// The facts about a node that fails. `Failure::of` reads them from [`RunState::Failing`].
pub(crate) struct Failure {
    /// The daemon's own error, or else the supervisor's text.
    pub cause: String,
    /// Whether the node's disk format is too new for its program.
    pub needs_newer_program: bool,
}

/// A daemon in a crash loop exits at least once in this many seconds.
const CRASH_LOOP_S: u64 = 60;
/// The name prefix that identifies the system users created for clusters.
pub(crate) const SYSTEM_USER_PREFIX: &str = "dkc-";
/// The key of the systemd unit's digest in [`NodeView::files`]. The unit has no relative path, because it is
/// outside the node's directory.
pub const UNIT_FILE: &str = "unit";

/// The content of the certificate file on a node's host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateView {
    /// The serial number, in hex.
    pub serial: String,
    /// SHA-256 of the certificate.
    pub fingerprint: String,
    /// The server whose issuer signed the certificate. It is `None` if the authority signed it directly.
    pub issuer: Option<NodeUuid>,
    /// The id of the authority key that signed the certificate, directly or through an issuer. It is empty if
    /// the certificate does not name that key.
    pub authority: String,
    /// The start of the validity period, in seconds since the Unix epoch.
    pub from_s: i64,
    /// The expiry time, in seconds since the Unix epoch.
    pub until_s: i64,
    /// The namespaces that a slave may access. It is `None` for servers and for certificates from an earlier
    /// release.
    pub namespaces: Option<BTreeSet<Namespace>>,
    /// The id of the slave's namespace grant. It allows revoking the grant without revoking the slave's
    /// identity.
    #[serde(default)]
    pub access: Option<NodeUuid>,
    /// The addresses at which applications may reach a slave over TLS.
    #[serde(default)]
    pub addresses: BTreeSet<HostAddress>,
}

/// The record of who wrote a node's configuration file. The shell leaves it on the node's host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Author {
    /// The SHA-256 of the file. The record is void once the file has another digest.
    pub digest: String,
    /// An opaque id of the inventory from which the file was written.
    pub inventory: String,
    /// The operator, such as `ann@admin1`.
    pub who: String,
    /// The time of the write, in RFC 3339 format and in UTC.
    pub time: String,
}

/// The observed state of a node's directory.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct NodeView {
    /// Whether the directory exists, regardless of its content.
    pub exists: bool,
    /// The user that owns the directory.
    #[serde(default)]
    pub owner: Option<String>,
    /// Whether the login user lacks permission to read the directory.
    #[serde(default)]
    pub is_closed: bool,
    /// The UUID in the marker file.
    pub marker: Option<NodeUuid>,
    /// The files that a power cut has left empty. Only the marker and the key file are checked.
    #[serde(default)]
    pub torn: BTreeSet<String>,
    /// The UUID in `data/identity`.
    pub identity: Option<NodeUuid>,
    /// The daemon's message if the node's data was restored from an old disk image. Such a node may no longer
    /// serve.
    #[serde(default)]
    pub put_back: Option<String>,
    /// The daemon's message if the node's data is unreadable, which prevents it from starting.
    #[serde(default)]
    pub damaged: Option<String>,
    /// Whether this is a server that has been started at least once.
    #[serde(default)]
    pub has_run: bool,
    /// Whether the cluster has removed this server. A removed server never starts again.
    #[serde(default)]
    pub is_removed: bool,
    /// The program to which the node's `dkcd` link points.
    pub program: Option<String>,
    /// The configuration vocabulary that the program understands. It is `None` if the program was not
    /// queried.
    #[serde(default)]
    pub reads: Option<Vocabulary>,
    /// The program to which the link pointed previously.
    #[serde(default)]
    pub program_before: Option<String>,
    /// The SHA-256 of each deployed file (`node.yaml`, `tls/ca.pem`, `tls/node.pem`), by relative path. The
    /// systemd unit is listed under [`UNIT_FILE`].
    pub files: BTreeMap<String, String>,
    /// The current text of `node.yaml`, used for diffs.
    pub config_text: Option<String>,
    /// The author of `node.yaml`, if dkc wrote the present file from another inventory than the observer's.
    #[serde(default)]
    pub other_author: Option<Author>,
    /// The time at which dkc wrote the present `node.yaml`, from any inventory, as in [`Author::time`].
    #[serde(default)]
    pub config_written_at: Option<String>,
    /// The text of the `node.yaml` that the observer's inventory records as deployed. It is known only if
    /// another inventory has replaced that file, and the host has kept a copy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub base_config_text: Option<String>,
    /// The current text of the systemd unit, used for diffs.
    #[serde(default)]
    pub unit_text: Option<String>,
    /// Days until the certificate expires.
    pub certificate_days: Option<i64>,
    /// The content of the node's certificate.
    #[serde(default)]
    pub certificate: Option<CertificateView>,
    /// Days until a server's issuer (its intermediate signing certificate) expires. It is `None` if the node
    /// has no issuer.
    #[serde(default)]
    pub issuer_days: Option<i64>,
    /// Whether the node's daemon is running.
    pub run: RunState,
    /// Whether the supervisor or systemd has stopped restarting the daemon, because it exited with an error
    /// that a restart cannot fix.
    #[serde(default)]
    pub has_given_up: bool,
    /// The daemon's description of the `before_start_*` condition for which it is waiting.
    #[serde(default)]
    pub waits_for: Option<String>,
    /// How often the supervisor or systemd has restarted the daemon since the node was started.
    #[serde(default)]
    pub restarts: u64,
    /// Whether the node should be running: it was started and has not been stopped since.
    #[serde(default)]
    pub is_wanted: bool,
    /// Seconds since the daemon last exited unexpectedly.
    #[serde(default)]
    pub ended_s: Option<u64>,
    /// The supervisor's description of the last unexpected exit. It is `None` if systemd restarted the
    /// daemon.
    #[serde(default)]
    pub last_end: Option<String>,
    /// Whether the configuration or the certificate was written after the last unexpected exit.
    #[serde(default)]
    pub is_changed_since: bool,
    /// The status that the daemon reported, if it answered.
    pub status: Option<Box<NodeStatus>>,
    /// A running server's view of members and merges. Of the servers that send a brief status, only a few are
    /// asked for it.
    #[serde(default)]
    pub meta: Option<Box<MetaView>>,
    /// A running server's view of tokens and slaves.
    #[serde(default)]
    pub tokens: Option<Box<TokensView>>,
    /// The last lines of the node's log. They are fetched only when they help to explain a failure.
    pub log_tail: Vec<String>,
}

/// The state of a node's daemon, from locks and processes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum RunState {
    /// No daemon is running. This is not necessarily an error.
    #[default]
    Stopped,
    /// The daemon is running and will be restarted if it exits.
    Running {
        /// The daemon's process id.
        pid: u32,
    },
    /// The daemon is running, but its supervisor has exited. It would not be restarted after a crash.
    Orphaned {
        /// The daemon's process id.
        pid: u32,
    },
    /// The supervisor has given up on the daemon, or keeps restarting it.
    Failing {
        /// The reason, as reported by the supervisor.
        message: String,
        /// Whether the supervisor still restarts the daemon.
        #[serde(default)]
        keeps_crashing: bool,
    },
}

impl RunState {
    /// Returns the state of a daemon that is no longer restarted.
    pub fn failed(message: impl Into<String>) -> RunState {
        RunState::Failing { message: message.into(), keeps_crashing: false }
    }

    /// Returns the state of a daemon that is restarted repeatedly. `details` continues the message.
    pub fn crash_loop(details: impl std::fmt::Display) -> RunState {
        RunState::Failing { message: format!("it keeps crashing{details}"), keeps_crashing: true }
    }
}

impl HostView {
    /// Returns the host's facts, or `None` if the host did not answer.
    pub fn facts(&self) -> Option<&HostFacts> {
        match self {
            HostView::Facts(facts) => Some(facts),
            HostView::Silent { .. } => None,
        }
    }
}

impl ObservedState {
    /// Returns a running slave's report on the partner of its cluster.
    pub(crate) fn partner_link(&self, slave: &NodeName) -> Option<dkc_cluster::feed::PartnerLink> {
        self.node(slave)?.status.as_ref()?.slave()?.partner
    }

    /// Returns whether a running slave sends its commands to another cluster than its own.
    pub(crate) fn uses_partner(&self, slave: &NodeName) -> bool {
        self.partner_link(slave).is_some_and(|link| link.is_used)
    }

    /// Returns a host's facts, or `None` if the host did not answer or was not queried.
    pub fn facts(&self, host: &HostAddress) -> Option<&HostFacts> {
        self.hosts.get(host)?.facts()
    }

    /// Returns the state of a node whose directory exists. It searches all hosts that answered, which is safe
    /// because each host is queried only about its own nodes.
    pub fn node(&self, node: &NodeName) -> Option<&NodeView> {
        let facts = self.hosts.values().filter_map(HostView::facts);
        facts.filter_map(|facts| facts.nodes.get(node)).find(|view| view.exists)
    }
}

impl HostFacts {
    /// Returns a lower bound on the absolute clock offset: the measured offset minus its uncertainty.
    pub(crate) fn clock_is_off_by_ms(&self) -> i64 {
        (self.clock_offset_ms.saturating_abs() - self.clock_doubt_ms).max(0)
    }

    /// Returns a copy of the node's observed state. A node that was not observed is returned as not
    /// installed.
    pub fn node(&self, node: &NodeName) -> NodeView {
        self.nodes.get(node).cloned().unwrap_or_default()
    }

    /// Returns an existing listener that would prevent a node from binding to `address` and `port`.
    pub fn listener_on(&self, address: &str, port: u16) -> Option<&str> {
        let conflicts = |listener: &&String| {
            let Some((place, listener_port)) = listener.rsplit_once(':') else { return false };
            let place = place.trim_start_matches('[').trim_end_matches(']');
            let place = place.split('%').next().unwrap_or(place);
            // Names resolve on the host, so only two different literal addresses are sure not to conflict.
            let is_wild =
                |word: &str| word.parse::<std::net::IpAddr>().map_or(true, |ip| ip.is_unspecified());
            listener_port == port.to_string() && (is_wild(place) || is_wild(address) || place == address)
        };
        self.listening.iter().find(conflicts).map(String::as_str)
    }
}

impl NodeView {
    pub(crate) fn has_ended_recently(&self) -> bool {
        self.ended_s.is_some_and(|ago_s| ago_s < CRASH_LOOP_S)
    }

    /// Returns the state to report. A daemon that fails at every start has a process for a moment after each
    /// restart, so its last error counts until it answers or reports progress.
    pub(crate) fn reported_run(&self) -> RunState {
        let is_starting = self.status.is_none() && self.waits_for.is_none() && self.has_ended_recently();
        match (&self.run, &self.last_end) {
            (RunState::Running { .. }, Some(reason)) if is_starting && self.has_exited_with_error() => {
                RunState::crash_loop(format_args!(": {reason}"))
            }
            (run, _) => run.clone(),
        }
    }

    /// Returns whether this is a running server that has neither created nor joined a ring.
    pub(crate) fn awaits_ring(&self) -> bool {
        self.server_status().is_some_and(|server| !server.is_founded)
    }

    /// Returns the configuration in the node's directory, unless it is missing or invalid.
    pub(crate) fn written_config(&self) -> Option<NodeConfig> {
        NodeConfig::parse(self.config_text.as_deref()?, paths::CONFIG).ok()
    }

    /// Returns the status that the node reported, if it is a server and answered.
    pub(crate) fn server_status(&self) -> Option<&ServerStatus> {
        self.status.as_ref()?.server()
    }

    /// Returns the program that the node reported, if it answered.
    pub(crate) fn running_program(&self) -> Option<&RunningProgram> {
        self.status.as_ref()?.program.as_ref()
    }

    /// Returns whether this is a server of a large ring that sent a brief status. A brief status omits the
    /// data that the voters of the meta group report.
    pub fn is_brief(&self) -> bool {
        self.status.as_ref().is_some_and(|status| status.is_brief())
    }

    /// Returns whether the directory contains no identity, deployed file or program link.
    pub(crate) fn looks_empty(&self) -> bool {
        self.identity.is_none() && self.files.is_empty() && self.program.is_none()
    }

    /// Returns whether this may be the directory of node `uuid` with a marker file that a power cut left
    /// empty. The identity file and the configuration must not name another node.
    pub fn is_torn_directory_of(&self, uuid: NodeUuid) -> bool {
        let names_other_uuid =
            |text: &String| !text.trim_matches(['\0', '\n']).is_empty() && !text.contains(&uuid.to_string());
        self.torn.contains(paths::NODE_MARKER)
            && self.identity.is_none_or(|identity| identity == uuid)
            && !self.config_text.as_ref().is_some_and(names_other_uuid)
    }

    /// Returns the vocabulary in which the node's configuration must be written. A program that was not
    /// queried is assumed to be from this release.
    pub fn vocabulary(&self) -> Vocabulary {
        self.reads.unwrap_or(Vocabulary::NEWEST)
    }

    /// Returns whether the shell can write the node's configuration and certificates.
    pub fn is_supported(&self) -> bool {
        self.vocabulary().is_supported()
    }

    /// Returns the cluster's system user if that user owns the directory, and `None` if the login user does.
    pub(crate) fn system_owner(&self) -> Option<&str> {
        self.owner.as_deref().filter(|owner| owner.starts_with(SYSTEM_USER_PREFIX))
    }

    /// Returns whether a daemon is running, with or without a supervisor.
    pub fn is_running(&self) -> bool {
        matches!(self.run, RunState::Running { .. } | RunState::Orphaned { .. })
    }

    /// Returns whether the daemon is running and its supervisor or systemd would restart it.
    pub fn is_kept(&self) -> bool {
        matches!(self.run, RunState::Running { .. })
    }
}
