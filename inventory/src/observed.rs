//! The observed state of hosts and daemons: the other input of every plan.

use std::collections::{BTreeMap, BTreeSet};

use dkc_core::config::{Vocabulary, layout};
use dkc_core::control::{MetaView, NodeStatus, TokensView};
use dkc_core::ids::{HostAddress, Namespace, NodeUuid};
use dkc_core::versions::ProgramVersions;
use serde::{Deserialize, Serialize};

use crate::model::NodeName;

/// What the hosts answered. Every fact may be out of date by the time it is used; steps check again.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Observed {
    /// Only hosts that were asked.
    pub hosts: BTreeMap<HostAddress, HostView>,
}

/// One host's answer.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum HostView {
    /// Why there is no answer: unreachable, login refused, host key.
    Silent {
        /// Decides code and advice of the refusal.
        kind: Silence,
        /// What ssh or the host said.
        message: String,
    },
    /// It answered.
    Facts(Box<HostFacts>),
}

/// Why a host did not answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Silence {
    /// No connection.
    Unreachable,
    /// No answer within the limit.
    Timeout,
    /// It takes connections, and its sshd says nothing: its processes do not run.
    Hangs,
    /// It answered and refused the key or the user.
    Login,
    /// No pin, and accepting a new key was not allowed.
    HostKeyUnknown,
    /// The key is not the pinned one: an attack, or a reinstalled host.
    HostKeyChanged,
    /// Anything else that ssh reports.
    Other,
}

/// What a host says of itself and of the nodes registered on it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct HostFacts {
    /// `uname -m`.
    pub architecture: String,
    /// `uname -sr`.
    pub kernel: String,
    /// First line of `ldd --version` or "unknown".
    pub libc: String,
    /// `machine-id`, to detect two addresses of one machine.
    pub machine_id: Option<String>,
    /// Who the login is on the host.
    pub user: String,
    /// The nodes' root directory: `--data-dir`, else `/var/lib/dkc` if writable, else `~/.local/share/dkc`.
    pub root: String,
    /// It contains `.dkc-root`.
    pub root_has_marker: bool,
    /// The root contains foreign files (not empty, no marker).
    pub root_is_foreign: bool,
    /// By the login user.
    pub root_is_writable: bool,
    /// Why another user could replace our files: owner or mode of the root.
    /// Begins with `EXPOSED_BY_MODE` where the mode is the reason.
    #[serde(default)]
    pub root_exposure: Option<String>,
    /// The same of the directory in which the user's systemd listens, where that keeps the nodes.
    #[serde(default)]
    pub runtime_exposure: Option<Exposure>,
    /// On the root's file system, for the login user.
    pub disk_free_bytes: u64,
    /// The same of files; `None` where they are not counted, or nobody asked.
    #[serde(default)]
    pub inodes_free: Option<u64>,
    /// Lower ones need a capability.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_unprivileged_port: Option<u16>,
    /// The user's systemd runs, but may not outlive the login.
    #[serde(default)]
    pub lacks_linger: bool,
    /// SELinux is on, enforcing or not.
    #[serde(default)]
    pub has_selinux: bool,
    /// No program can be started from the root's file system.
    #[serde(default)]
    pub root_is_noexec: bool,
    /// What its distribution or its operator has put in the way.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub obstacles: BTreeSet<Obstacle>,
    /// Paths of what interrupted steps have left, too old for a step that still runs.
    #[serde(default)]
    pub leftovers: Vec<String>,
    /// The host's clock minus ours, half the round trip subtracted.
    pub clock_offset_ms: i64,
    /// How far that may be from the truth: half of the round trip and of the step of the host's `date`.
    #[serde(default)]
    pub clock_doubt_ms: i64,
    /// What starts and restarts nodes there.
    pub service: ServiceManager,
    /// Why nodes cannot have a system user of their own there although systemd keeps them. Empty where nobody
    /// asked.
    #[serde(default)]
    pub login_user_only: Option<String>,
    /// Whether the user's systemd can put a service into a sandbox; `None`: it was not asked.
    #[serde(default)]
    pub user_sandbox: Option<bool>,
    /// Programs under `bin/`: the first 16 hex digits of their SHA-256, and how many bytes are there.
    pub programs: BTreeMap<String, u64>,
    /// What these programs say of themselves, by the same digest. Only where somebody asked.
    #[serde(default)]
    pub program_versions: BTreeMap<String, ProgramVersions>,
    /// Listening TCP ports, as `ADDRESS:PORT`.
    pub listening: BTreeSet<String>,
    /// Directories of nodes below the root that nobody asked about.
    #[serde(default)]
    pub other_nodes: BTreeSet<String>,
    /// Only nodes that were asked about.
    pub nodes: BTreeMap<NodeName, NodeView>,
    /// For each tested `HOST:PORT`, whether this host could connect.
    #[serde(default)]
    pub reaches: BTreeMap<String, bool>,
}

/// Something on a host that `check` names. Most are only looked for where a node may be installed.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Obstacle {
    /// The scripts of a deploy need this program.
    NoTool(String),
    /// The root is on a file system in memory, as all of a diskless Alpine is.
    RootInMemory,
    /// Only programs that fapolicyd trusts may start.
    Fapolicyd,
    /// It is on, whatever its rules are.
    Firewall(Firewall),
    /// The login user cannot read what its own services write to the journal.
    JournalClosed,
    /// Why cron would start nothing after a reboot.
    Cron(CronLack),
    /// This node runs, and was started while there was no cron to tell.
    NotInCrontab(NodeName),
}

/// Those that distributions switch on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Firewall {
    /// RHEL, Fedora, SUSE.
    Firewalld,
    /// Ubuntu.
    Ufw,
}

/// Why cron is of no use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum CronLack {
    /// There is no `crontab`.
    Missing,
    /// The login user may not have a crontab.
    Refused,
    /// Its daemon does not run.
    Stopped,
    /// The same on a host with OpenRC.
    StoppedUnderOpenrc,
    /// It runs, but OpenRC does not start it.
    InNoRunlevel,
}

/// A directory that somebody else may write to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exposure {
    /// Its path.
    pub dir: String,
    /// Its owner or mode.
    pub why: String,
}

/// The service manager of a host's nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ServiceManager {
    /// System systemd: units in /etc/systemd/system, through `sudo -n` or as root.
    SystemdSystem,
    /// The login user's systemd, with linger.
    SystemdUser,
    /// No usable systemd: `dkcd supervise`, which the user's crontab restarts after a reboot.
    Cron,
    /// Neither systemd nor cron: `dkcd supervise`, until the next reboot.
    Supervise,
}

/// How the message of a `Failing` node begins that is started over and over.
pub const KEEPS_CRASHING: &str = "it keeps crashing";
/// How the reason begins why others could replace files, where a directory's mode allows it to them; else it
/// has another owner.
pub const EXPOSED_BY_MODE: &str = "others may write there";
/// How the names of clusters' system users begin, and of no other user.
pub const SYSTEM_USER_PREFIX: &str = "dkc-";
/// The key of the unit's digest in `NodeView::files`; the unit is outside the node's directory.
pub const UNIT_FILE: &str = "unit";

/// A node's certificate as it lies on its host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateView {
    /// In hex.
    pub serial: String,
    /// SHA-256 of the certificate.
    pub fingerprint: String,
    /// The server whose issuer signed it; `None` for the authority itself.
    pub issuer: Option<NodeUuid>,
    /// Of the authority's key that vouches for it, directly or through the issuer. Empty where it does not
    /// say.
    pub authority: String,
    /// Seconds since the Unix epoch.
    pub from_s: i64,
    /// Seconds since the Unix epoch.
    pub until_s: i64,
    /// What a slave may use; `None` for servers, and where an earlier release made it.
    pub namespaces: Option<BTreeSet<Namespace>>,
    /// By which it can be taken back from a slave without its identity.
    #[serde(default)]
    pub access: Option<NodeUuid>,
    /// Where applications reach a slave over TLS.
    #[serde(default)]
    pub addresses: BTreeSet<HostAddress>,
}

/// The observed state of a node's directory.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct NodeView {
    /// The directory is there, whatever it contains.
    pub exists: bool,
    /// The user that it belongs to.
    #[serde(default)]
    pub owner: Option<String>,
    /// The login user may not look into it.
    #[serde(default)]
    pub is_closed: bool,
    /// The UUID in the marker file.
    pub marker: Option<NodeUuid>,
    /// The marker and the key, where a power cut has left them empty.
    #[serde(default)]
    pub torn: BTreeSet<String>,
    /// The UUID in `data/identity`.
    pub identity: Option<NodeUuid>,
    /// In its daemon's words: its data was put back from an older copy, so that it may not serve any more.
    #[serde(default)]
    pub put_back: Option<String>,
    /// In its daemon's words: its data cannot be read, so that it does not start.
    #[serde(default)]
    pub damaged: Option<String>,
    /// A server that has begun to run at least once.
    #[serde(default)]
    pub has_run: bool,
    /// The cluster has removed it: it never starts again.
    #[serde(default)]
    pub is_removed: bool,
    /// The program that the link points to.
    pub program: Option<String>,
    /// What that program reads of a configuration; `None` where nobody asked it.
    #[serde(default)]
    pub reads: Option<Vocabulary>,
    /// The one that it pointed to before.
    #[serde(default)]
    pub program_before: Option<String>,
    /// SHA-256 of deployed files (`node.yaml`, `tls/ca.pem`, `tls/node.pem`, the unit under `UNIT_FILE`), by
    /// relative path.
    pub files: BTreeMap<String, String>,
    /// The current `node.yaml`, for the diff.
    pub config_text: Option<String>,
    /// The current unit, for the diff.
    #[serde(default)]
    pub unit_text: Option<String>,
    /// Days until the certificate expires.
    pub certificate_days: Option<i64>,
    /// What the certificate says.
    #[serde(default)]
    pub certificate: Option<CertificateView>,
    /// Days until a server's issuer expires; `None` where it has none.
    #[serde(default)]
    pub issuer_days: Option<i64>,
    /// Whether its daemon runs.
    pub run: RunState,
    /// Its supervisor or systemd does not start it any more: it ended with what another start does not
    /// change.
    #[serde(default)]
    pub has_given_up: bool,
    /// What its daemon waits for before it starts (`before_start_*`), in its own words.
    #[serde(default)]
    pub waits_for: Option<String>,
    /// Restarts of the daemon by its supervisor or systemd, since it was started.
    #[serde(default)]
    pub restarts: u64,
    /// It was started, and nobody has stopped it since.
    #[serde(default)]
    pub is_wanted: bool,
    /// How long ago its daemon last ended without being asked to.
    #[serde(default)]
    pub ended_s: Option<u64>,
    /// Why it did, in its supervisor's words; `None` where systemd restarted it.
    #[serde(default)]
    pub last_end: Option<String>,
    /// Its configuration or its certificate was written after that.
    #[serde(default)]
    pub is_changed_since: bool,
    /// What the daemon itself says, when it answers.
    pub status: Option<Box<NodeStatus>>,
    /// A running server's view of members and merges. Few of those that answer briefly are asked for it.
    #[serde(default)]
    pub meta: Option<Box<MetaView>>,
    /// A running server's view of tokens and slaves.
    #[serde(default)]
    pub tokens: Option<Box<TokensView>>,
    /// Last lines of its log; asked for only where it helps to explain a failure.
    pub log_tail: Vec<String>,
}

/// The state of a node's daemon, from locks and processes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum RunState {
    /// No daemon runs; not necessarily an error.
    #[default]
    Stopped,
    /// It runs, and is started again if it ends.
    Running {
        /// Process number of the daemon.
        pid: u32,
    },
    /// The daemon serves, but its supervisor has ended: it would not be restarted.
    Orphaned {
        /// Process number of the daemon.
        pid: u32,
    },
    /// The supervisor has given up or keeps restarting it.
    Failing {
        /// Why, in the supervisor's words.
        message: String,
    },
}

impl HostView {
    /// `None` for a host that is silent.
    pub fn facts(&self) -> Option<&HostFacts> {
        match self {
            HostView::Facts(facts) => Some(facts),
            HostView::Silent { .. } => None,
        }
    }
}

impl Observed {
    /// `None` for a host that is silent or was not asked.
    pub fn facts(&self, host: &HostAddress) -> Option<&HostFacts> {
        self.hosts.get(host)?.facts()
    }

    /// A node on any host. Hosts are queried only about their own nodes.
    pub fn node(&self, node: &NodeName) -> Option<&NodeView> {
        let facts = self.hosts.values().filter_map(HostView::facts);
        facts.filter_map(|facts| facts.nodes.get(node)).find(|view| view.exists)
    }
}

impl HostFacts {
    /// How far the host's clock is from ours for certain.
    pub fn clock_is_off_by_ms(&self) -> i64 {
        (self.clock_offset_ms.saturating_abs() - self.clock_doubt_ms).max(0)
    }

    /// The node's observed state; a node that was not observed counts as absent.
    pub fn node(&self, node: &NodeName) -> NodeView {
        self.nodes.get(node).cloned().unwrap_or_default()
    }

    /// The listener on this port that conflicts with `address`.
    pub fn listener_on(&self, address: &str, port: u16) -> Option<&str> {
        let hinders = |listener: &&String| {
            let Some((place, its_port)) = listener.rsplit_once(':') else { return false };
            let place = place.trim_start_matches('[').trim_end_matches(']');
            let place = place.split('%').next().unwrap_or(place);
            // Names resolve on the host, so only two different literal addresses are sure not to conflict.
            let is_wild =
                |word: &str| word.parse::<std::net::IpAddr>().map_or(true, |ip| ip.is_unspecified());
            its_port == port.to_string() && (is_wild(place) || is_wild(address) || place == address)
        };
        self.listening.iter().find(hinders).map(String::as_str)
    }
}

impl NodeView {
    /// A server of a large ring that has left out what the voters of the meta group say.
    pub fn is_brief(&self) -> bool {
        self.status.as_ref().is_some_and(|status| status.is_brief())
    }

    /// The directory contains nothing of a node.
    pub fn looks_empty(&self) -> bool {
        self.identity.is_none() && self.files.is_empty() && self.program.is_none()
    }

    /// The directory of this node, whose marker a power cut has left empty, and nothing in it contradicts
    /// that.
    pub fn is_torn_directory_of(&self, uuid: NodeUuid) -> bool {
        let says_otherwise =
            |text: &String| !text.trim_matches(['\0', '\n']).is_empty() && !text.contains(&uuid.to_string());
        self.torn.contains(layout::NODE_MARKER)
            && self.identity.is_none_or(|identity| identity == uuid)
            && !self.config_text.as_ref().is_some_and(says_otherwise)
    }

    /// The words in which its configuration has to be written. A program that nobody asked is taken for one
    /// of this release.
    pub fn vocabulary(&self) -> Vocabulary {
        self.reads.unwrap_or(Vocabulary::NEWEST)
    }

    /// Whether its program finds the key in the file of the certificate, where deploys write it. The first
    /// release has another file for it.
    pub fn takes_certificates(&self) -> bool {
        self.vocabulary() > Vocabulary::FIRST
    }

    /// The system user of its cluster, where it has one; `None` where it belongs to the login user.
    pub fn system_owner(&self) -> Option<&str> {
        self.owner.as_deref().filter(|owner| owner.starts_with(SYSTEM_USER_PREFIX))
    }

    /// A daemon runs, supervised or not.
    pub fn is_running(&self) -> bool {
        matches!(self.run, RunState::Running { .. } | RunState::Orphaned { .. })
    }

    /// Runs, and its supervisor or systemd would restart it.
    pub fn is_kept(&self) -> bool {
        matches!(self.run, RunState::Running { .. })
    }
}
