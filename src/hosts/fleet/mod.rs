//! Provides all access to hosts. A [`Fleet`] opens hosts and keeps them open for the session. A [`Host`] has
//! the same interface for an SSH connection and for this machine. This module only executes steps, and its
//! callers decide which.
//!
//! *Invariant:* a host runs only fixed scripts, which receive their values as arguments. Values are never
//! interpolated into a script.

pub(crate) mod alias_case;
pub mod askpass;
pub mod builds;
mod command_line;
pub(crate) mod connection_test;
pub mod control;
mod control_line;
pub mod copy;
pub mod digest;
pub mod files;
mod first_contact;
pub mod follow;
mod jump;
pub mod local;
pub mod login;
pub mod master;
mod mux;
pub(crate) mod names;
mod node_ports;
mod owner;
pub mod program;
mod root_access;
pub mod salvage;
pub mod ssh;
mod ssh_options;
pub(crate) mod ssh_word;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

pub use control::ControlClient;
pub(crate) use control_line::no_daemon;
use dkc_base::ids::HostAddress;
use dkc_cluster::control::{ControlReply, ControlRequest};
use dkc_inventory::model;
use dkc_inventory::observed::Silence;
use dkc_platform::ssh_masters::Masters;
#[cfg(test)]
pub use login::NoAsker;
pub use login::{Asker, Secret};
pub(crate) use node_ports::NodePorts;
use parking_lot::Mutex;
pub use root_access::RootAccess;
pub(crate) use ssh_options::options_of_every_connection;
use tokio::io::AsyncReadExt;

/// Timeout of a short remote step. It is long enough for a loaded host and short enough for a waiting
/// operator.
pub(crate) const STEP_LIMIT: Duration = Duration::from_secs(30);
/// Maximum output to keep from one remote step. Our scripts print far less.
pub const OUTPUT_MAX_BYTES: u64 = 16 * 1024 * 1024;
/// Prefixes a script with the shell function `as_root`, which runs its arguments as root, using `sudo -n` if
/// necessary.
///
/// The text is not in a file, because `include_str!` would look for that file beside the caller.
#[macro_export]
macro_rules! with_root {
    ($script:expr) => {
        concat!("as_root() { if [ \"$(id -u)\" = 0 ]; then \"$@\"; else sudo -n \"$@\"; fi; }\n", $script)
    };
}

#[derive(Debug, thiserror::Error)]
pub enum HostError {
    #[error("{message}")]
    Silent { host: HostAddress, kind: Silence, message: String },
    #[error("{what} on {host} did not finish within {limit_s} s")]
    TooSlow { host: HostAddress, what: &'static str, limit_s: u64 },
    #[error("{what} on {host} failed (status {status}){}", output_tail(stderr))]
    Failed { host: HostAddress, what: &'static str, status: i32, stderr: String },
    /// A file changed since the plan was made.
    #[error("{path} on {host} has changed since the plan was made")]
    Changed { host: HostAddress, path: String },
    #[error("{what} on {host}: {source}")]
    Broken { host: HostAddress, what: &'static str, source: std::io::Error },
    #[error("the daemon in {dir} on {host} does not answer: {reason}")]
    NoDaemon { host: HostAddress, dir: String, reason: String },
    #[error("{what}: {source}")]
    Here { what: String, source: std::io::Error },
}

/// Returns a colon and the last three lines of a failed step's output, or an empty string if it printed
/// nothing.
fn output_tail(stderr: &str) -> String {
    let lines: Vec<&str> = stderr.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    match lines.len() {
        0 => String::new(),
        count => format!(": {}", lines[count.saturating_sub(3)..].join("; ")),
    }
}

/// A step's output and exit status.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Output {
    pub status: i32,
    pub stdout: Vec<u8>,
    pub stderr: Vec<u8>,
}

impl Output {
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.stdout).into_owned()
    }
}

/// Called with the bytes sent so far and the total.
pub type OnBytes<'a> = &'a (dyn Fn(usize, usize) + Send + Sync);

/// A step's standard input.
pub enum Input<'a> {
    Nothing,
    Bytes(&'a [u8]),
    /// Many bytes, with progress reports.
    Pieces {
        bytes: &'a [u8],
        on_bytes: OnBytes<'a>,
    },
    /// A file on this machine, of any size.
    File {
        path: &'a Path,
        /// Number of bytes to read from the file.
        bytes: u64,
        on_bytes: OnBytes<'a>,
    },
}

/// A fixed script, its arguments and its limits.
pub struct Script<'a> {
    /// The step's name in messages, such as "write file" or "start".
    pub what: &'static str,
    pub text: &'a str,
    pub arguments: &'a [&'a str],
    pub input: Input<'a>,
    pub limit: Duration,
}

impl<'a> Script<'a> {
    /// Returns a script that reads no input.
    pub(crate) fn new(what: &'static str, text: &'a str, arguments: &'a [&'a str], limit: Duration) -> Self {
        Script { what, text, arguments, input: Input::Nothing, limit }
    }
}

/// An open connection to one machine. It is cheap to clone.
#[derive(Clone)]
pub enum Host {
    Ssh(Arc<ssh::SshHost>),
    Local(Arc<local::LocalHost>),
}

impl Host {
    pub fn address(&self) -> &HostAddress {
        match self {
            Host::Ssh(host) => &host.address,
            Host::Local(host) => &host.address,
        }
    }

    pub(crate) fn root_access(&self) -> &RootAccess {
        match self {
            Host::Ssh(host) => &host.root_access,
            Host::Local(host) => &host.root_access,
        }
    }

    async fn is_alive(&self) -> bool {
        match self {
            Host::Ssh(host) => host.is_alive().await,
            Host::Local(_) => true,
        }
    }

    pub fn is_local(&self) -> bool {
        matches!(self, Host::Local(_))
    }

    /// Runs the script and returns its output, whatever its status.
    pub async fn run(&self, script: Script<'_>) -> Result<Output, HostError> {
        let (what, limit_s) = (script.what, script.limit.as_secs());
        let output = match self {
            Host::Ssh(host) => host.run(script).await?,
            Host::Local(host) => host.run(script).await?,
        };
        // timeout(1) exits with 124 when the time limit on the host expires.
        match output.status {
            124 => Err(HostError::TooSlow { host: self.address().clone(), what, limit_s }),
            _ => Ok(output),
        }
    }

    /// Runs the script. A non-zero exit status becomes an error that includes the script's standard error.
    pub async fn must(&self, script: Script<'_>) -> Result<Output, HostError> {
        let action = script.what;
        let output = self.run(script).await?;
        match output.status {
            0 => Ok(output),
            status => Err(self.script_error(action, status, &output.stderr)),
        }
    }

    /// Opens the control socket of the daemon in `dir`.
    pub async fn control(&self, dir: &str) -> Result<ControlClient, HostError> {
        match self {
            Host::Ssh(host) => ControlClient::over_ssh(host, dir).await,
            Host::Local(host) => ControlClient::local(host, dir).await,
        }
    }

    /// Sends one request to the daemon in `dir`, on a new connection.
    pub(crate) async fn ask(
        &self,
        dir: &str,
        request: &ControlRequest,
        limit: Duration,
    ) -> Result<ControlReply, HostError> {
        self.control(dir).await?.ask(request, limit).await
    }
}

/// The result of probing a host's SSH port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SshPortState {
    /// The port accepts no connection. A host behind a jump host always appears this way.
    Shut,
    /// The port accepts the connection, but sshd sends nothing.
    Silent,
    /// sshd sends its banner or closes the connection.
    Speaks,
}

/// Returns whether ssh connects to this address itself, and not through a jump host or to another name.
pub(crate) async fn connects_directly(address: &HostAddress, host: &model::Host) -> bool {
    let name = host.ssh_alias.as_ref().unwrap_or(address).as_str();
    let own = jump::SshConfig::of(name, Some(&host.user), Some(host.port)).await;
    !own.has_jump_host() && !own.has_proxy_command && own.hostname.eq_ignore_ascii_case(address.as_str())
}

/// Probes a host's SSH port. Connecting and waiting for the banner may each take `limit`. The result `Shut`
/// is always returned only after the full `limit`.
pub(crate) async fn knock(address: &HostAddress, port: u16, limit: Duration) -> SshPortState {
    let until = tokio::time::Instant::now() + limit;
    let connecting = dkc_platform::names::connect(address.as_str(), port);
    let Ok(Ok(mut taken)) = tokio::time::timeout_at(until, connecting).await else {
        tokio::time::sleep_until(until).await;
        return SshPortState::Shut;
    };
    let mut greeting = [0; 1];
    match tokio::time::timeout(limit, taken.read(&mut greeting)).await {
        Err(_) => SshPortState::Silent,
        // A host that closes the connection is also responsive.
        Ok(_) => SshPortState::Speaks,
    }
}

/// The settings with which a connection was opened.
#[derive(Clone, PartialEq)]
struct Way {
    user: String,
    port: u16,
    is_local: bool,
    ssh_address: Option<HostAddress>,
    ssh_key: Option<String>,
}

type Slot = tokio::sync::Mutex<Option<(Host, Way)>>;

/// Opens and caches the connections to hosts. Each session has one, and calls [`Fleet::close`] at its end.
pub struct Fleet {
    prompts: Arc<login::LoginPrompts>,
    hosts: Mutex<BTreeMap<HostAddress, Arc<Slot>>>,
    /// It is created for the first login.
    masters: Mutex<Option<Masters>>,
    inventory_id: Mutex<String>,
    node_ports: Mutex<Option<Arc<NodePorts>>>,
}

impl Fleet {
    pub fn new(asker: Arc<dyn Asker>) -> Self {
        Fleet {
            prompts: Arc::new(login::LoginPrompts::new(asker)),
            hosts: Mutex::default(),
            masters: Mutex::default(),
            inventory_id: Mutex::default(),
            node_ports: Mutex::default(),
        }
    }

    /// Makes this the fleet of a backup node. It then logs in nowhere and runs no script.
    pub(crate) fn use_node_ports(&self, ports: Arc<NodePorts>) {
        *self.node_ports.lock() = Some(ports);
    }

    pub(crate) fn node_ports(&self) -> Option<Arc<NodePorts>> {
        self.node_ports.lock().clone()
    }

    /// Announces the hosts that a command needs, so a password can be offered to all of them.
    pub fn expect<'a>(&self, hosts: impl Iterator<Item = (&'a HostAddress, &'a model::Host)>) {
        let open = self.hosts.lock();
        let is_closed = |slot: &Arc<Slot>| slot.try_lock().is_ok_and(|slot| slot.is_none());
        let waiting = hosts.filter(|(address, host)| !host.local && open.get(*address).is_none_or(is_closed));
        self.prompts.expect(waiting.map(|(address, host)| (address.clone(), host.user.clone())));
    }

    /// Returns the connection to a host. Opens it on first use, and again if it has died or the host's login
    /// has changed.
    pub async fn host(&self, address: &HostAddress, host: &model::Host) -> Result<Host, HostError> {
        self.connect(address, host, true).await
    }

    pub(crate) async fn connect(
        &self,
        address: &HostAddress,
        host: &model::Host,
        may_ask_password: bool,
    ) -> Result<Host, HostError> {
        let slot = self.hosts.lock().entry(address.clone()).or_default().clone();
        let mut slot = slot.lock().await;
        let model::Host { user, port, local: is_local, ssh_address, ssh_key, .. } = host.clone();
        let way = Way { user, port, is_local, ssh_address, ssh_key };
        // The command that accepted the key may have been a dry run, which pins nothing.
        let has_key = is_local || !host.host_key.is_empty() || self.prompts.learn_accepted_key(address);
        let open = match slot.as_ref() {
            Some((open, used)) if *used == way && has_key && open.is_alive().await => open.clone(),
            _ => {
                let open = Box::pin(self.open(address, host, may_ask_password)).await?;
                if let Some((Host::Ssh(earlier), used)) = slot.replace((open.clone(), way.clone()))
                    && (used != way || !has_key)
                {
                    earlier.close().await;
                }
                open
            }
        };
        open.root_access().takes_password.store(host.sudo_password, Ordering::Relaxed);
        Ok(open)
    }

    async fn open(
        &self,
        address: &HostAddress,
        host: &model::Host,
        may_ask_password: bool,
    ) -> Result<Host, HostError> {
        if host.local || self.node_ports().is_some() {
            let local =
                local::LocalHost { node_ports: self.node_ports(), ..local::LocalHost::new(address.clone()) };
            return Ok(Host::Local(Arc::new(local)));
        }
        let place = self.new_connection_files()?;
        let login =
            login::Login::with_password_choice(address.clone(), host, self.prompts.clone(), may_ask_password);
        Ok(Host::Ssh(Arc::new(ssh::connect(place, login, host.port).await?)))
    }

    /// Fetches a host's key without logging in, and compares it with the pinned keys.
    pub(crate) async fn shown_key(
        &self,
        address: &HostAddress,
        host: &model::Host,
    ) -> Result<login::KeyVerdict, HostError> {
        let place = self.new_connection_files()?;
        let login = login::Login::host_key_only(address.clone(), host, self.prompts.clone());
        master::look_at_key(place, login, host.port).await
    }

    /// Returns whether a login is waiting for the operator's answer. No host may be given up as slow during
    /// that time.
    pub(crate) fn is_somebody_asked(&self) -> bool {
        self.prompts.is_somebody_asked()
    }

    /// Registers the pinned keys of all hosts that may serve as jump hosts.
    pub(crate) fn know_jump_hosts(&self, pins: BTreeMap<String, Vec<String>>) {
        self.prompts.know_jump_hosts(pins);
    }

    /// Sets the id under which hosts record the files that this session writes.
    pub(crate) fn set_inventory_id(&self, id: String) {
        *self.inventory_id.lock() = id;
    }

    pub(crate) fn inventory_id(&self) -> String {
        self.inventory_id.lock().clone()
    }

    /// Takes the keys of jump hosts that were newly accepted. The caller pins them in the inventory.
    pub(crate) fn take_learned_jump_keys(&self) -> BTreeMap<String, String> {
        self.prompts.take_learned_jump_keys()
    }

    /// Takes the host keys that were newly accepted. The caller pins them in the inventory.
    pub(crate) fn take_learned_keys(&self) -> BTreeMap<HostAddress, String> {
        self.prompts.take_learned_keys()
    }

    /// Ends the connection to a host, so that the next use opens a new one.
    pub(crate) async fn disconnect(&self, address: &HostAddress) {
        let Some(slot) = self.hosts.lock().get(address).cloned() else { return };
        if let Some((Host::Ssh(host), _)) = slot.lock().await.take() {
            host.close().await;
        }
    }

    /// Ends every connection and removes the private directory.
    pub async fn close(&self) {
        let hosts = std::mem::take(&mut *self.hosts.lock());
        for slot in hosts.into_values() {
            if let Some((Host::Ssh(host), _)) = slot.lock().await.take() {
                host.close().await;
            }
        }
        self.masters.lock().take();
    }

    fn new_connection_files(&self) -> Result<master::ConnectionFiles, HostError> {
        let mut masters = self.masters.lock();
        let failed = |source| HostError::Here { what: "make a directory for ssh".into(), source };
        let present = masters.take().map_or_else(Masters::new, Ok).map_err(failed)?;
        Ok(master::ConnectionFiles(masters.insert(present).new_socket()))
    }
}
