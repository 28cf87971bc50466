//! Restarts a slave in place, so that its clients notice only a pause.
//!
//! 1. The slave runs the node's program as a child with `--trial`, which checks the configuration and the
//!    certificates. If that fails, nothing changes.
//! 2. It stops accepting, so new clients wait in the kernel's backlog. Each connection finishes its commands
//!    and is saved (see `handover.rs`).
//! 3. It executes the new program in the same process, which inherits the sockets and the saved state.
//! 4. If the new program cannot start, it executes the old one with the same state and the old configuration.
//!
//! From step 2 on, a signal to stop is left to the next program, which first sends the saved replies.
//!
//! *Invariant:* the new program uses no inherited socket until nothing in its start can fail any more.

use std::collections::HashMap;
use std::convert::Infallible;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::Arc;
use std::time::Duration;

use dkc_cluster::config::{Pair, paths};
use dkc_cluster::control::RestartProgress;
use dkc_platform::{exec, notify};
use serde::{Deserialize, Serialize};

use crate::Slave;
use crate::handover::{Handover, SavedPair};
use crate::listener::Socket;

/// The version of the saved state. A program refuses a trial for any other version as invalid usage, and the
/// shell then stops and starts the slave.
pub const HANDOVER_FORMAT: u32 = 2;
/// The exit status of `dkcd` for invalid usage.
const EXIT_USAGE: i32 = 2;
/// How long a trial of the new program may take.
const TRIAL_TIMEOUT: Duration = Duration::from_secs(20);

/// Everything that one program passes to the next.
#[derive(Serialize, Deserialize)]
pub(super) struct SavedSlave {
    /// The program that has served until now.
    program: PathBuf,
    /// The configuration that it has used, as YAML.
    config: String,
    /// Why the new program did not start. It is set when the state returns to the old program.
    failure: Option<String>,
    listeners: Vec<SavedListener>,
    pairs: Vec<SavedPair>,
}

#[derive(Serialize, Deserialize)]
struct SavedListener {
    listen: String,
    #[serde(skip)]
    socket: Option<OwnedFd>,
}

impl SavedSlave {
    /// Returns the places of all sockets, in the order in which they are passed.
    fn sockets(&mut self) -> impl Iterator<Item = &mut Option<OwnedFd>> {
        let connections = self.pairs.iter_mut().flat_map(|pair| &mut pair.connections);
        let listeners = self.listeners.iter_mut().map(|listener| &mut listener.socket);
        listeners.chain(connections.map(|connection| &mut connection.socket))
    }

    fn pass_to(&mut self, program: &Path, directory: &Path) -> io::Result<Infallible> {
        let state = serde_json::to_vec(&*self)?;
        let sockets: Vec<BorrowedFd<'_>> =
            self.sockets().filter_map(|socket| Option::as_ref(socket).map(OwnedFd::as_fd)).collect();
        let mut command = Command::new(program);
        // The name of the link selects the daemon in an executable that is also the shell.
        command.arg0(directory.join(paths::PROGRAM_LINK)).args(["run", "--dir"]).arg(directory);
        exec::replace_program(command, &state, &sockets)
    }

    /// Executes the old program again. Returns only if that fails.
    fn give_back(&mut self, directory: &Path, reason: String) {
        tracing::error!(reason, "the new program did not start; returning to the old one");
        self.failure = Some(reason);
        let program = self.program.clone();
        let Err(error) = self.pass_to(&program, directory);
        tracing::error!(%error, program = %program.display(), "the old program did not start");
    }

    /// Executes the new program, with the pairs that have closed. If neither it nor the old program can be
    /// executed, the process exits, and its service manager starts it again.
    pub(crate) fn hand_over(mut self, slave: &Slave) -> ! {
        self.pairs = std::mem::take(&mut *slave.shared.handover.pairs.lock());
        let connections: usize = self.pairs.iter().map(|pair| pair.connections.len()).sum();
        tracing::info!(connections, "handing over to the new program");
        let program = slave.directory.join(paths::PROGRAM_LINK);
        let Err(error) = self.pass_to(&program, &slave.directory);
        self.give_back(&slave.directory, format!("{}: {error}", program.display()));
        std::process::exit(1)
    }
}

/// Tests the new program while the slave keeps serving. Returns the state without the pairs, or the reason
/// why there is no restart.
pub(super) async fn prepare(slave: &Slave) -> Result<SavedSlave, RestartProgress> {
    let declined = |reason: &str| RestartProgress::Declined(reason.to_owned());
    let program = slave.directory.join(paths::PROGRAM_LINK);
    if !program.is_symlink() && !program.exists() {
        return Err(declined("the node's directory has no program"));
    }
    let needs_no_bind = |pair: &Pair| slave.pairs.is_open(pair) && is_reachable(&pair.listen);
    if notify::is_under_systemd() && !slave.in_use.config().pairs().iter().all(needs_no_bind) {
        return Err(declined("systemd grants access to the directory of a socket only when the unit starts"));
    }
    let failed = |error: io::Error| RestartProgress::Failed(format!("{}: {error}", program.display()));
    let mut trial = Command::new(&program);
    trial.args(["run", "--dir"]).arg(&slave.directory).arg("--trial").arg(HANDOVER_FORMAT.to_string());
    let tried = output_of(trial).await.map_err(failed)?;
    if tried.status.code() == Some(EXIT_USAGE) {
        // A broken program may exit with any status.
        let mut version = Command::new(&program);
        version.arg("version");
        if output_of(version).await.map_err(failed)?.status.success() {
            return Err(declined("the new program cannot take over from this one"));
        }
    }
    if !tried.status.success() {
        let errors = String::from_utf8_lossy(&tried.stderr);
        let last_line = errors.trim().lines().next_back().unwrap_or_default().trim_start_matches("dkcd: ");
        return Err(RestartProgress::Failed(format!("its trial ended with {}: {last_line}", tried.status)));
    }
    let mut listeners = Vec::new();
    for (listen, socket) in slave.pairs.sockets() {
        listeners.push(SavedListener { listen, socket: Some(socket.duplicate().map_err(failed)?) });
    }
    Ok(SavedSlave {
        program: std::env::current_exe().map_err(failed)?,
        config: slave.in_use.config().to_yaml(),
        failure: None,
        listeners,
        pairs: Vec::new(),
    })
}

async fn output_of(mut command: Command) -> io::Result<Output> {
    // The child must not send notifications to systemd in the daemon's name.
    command.env_remove("NOTIFY_SOCKET").stdin(Stdio::null());
    let mut command = tokio::process::Command::from(command);
    command.kill_on_drop(true);
    tokio::time::timeout(TRIAL_TIMEOUT, command.output()).await?
}

/// The sockets and the saved state that the old program passes to the new one in a restart in place. An
/// ordinary start has none. The slave takes them out of this value when it starts.
#[derive(Default)]
pub struct Inheritance(Option<SavedSlave>);

impl Inheritance {
    /// Takes the state and the sockets that the previous program has left, if any.
    pub fn receive() -> io::Result<Inheritance> {
        let Some((state, sockets)) = exec::inherited()? else { return Ok(Inheritance(None)) };
        let mut saved: SavedSlave = serde_json::from_slice(&state)?;
        if saved.sockets().count() != sockets.len() {
            return Err(io::Error::other("the sockets do not match the saved state"));
        }
        saved.sockets().zip(sockets).for_each(|(place, socket)| *place = Some(socket));
        Ok(Inheritance(Some(saved)))
    }

    /// Returns whether there is nothing to take over.
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Returns the configuration to use instead of the file, if this is the old program after a failed
    /// restart.
    pub fn returned_config(&self) -> Option<&str> {
        self.0.as_ref().filter(|saved| saved.failure.is_some()).map(|saved| saved.config.as_str())
    }

    /// Executes the old program after a failed start. Returns if there is none to return to.
    pub fn give_back(self, directory: &Path, reason: &str) {
        if let Some(mut saved) = self.0.filter(|saved| saved.failure.is_none()) {
            saved.give_back(directory, reason.to_owned());
        }
    }

    /// Returns the pairs whose addresses must be bound. It closes the unwanted listeners that may be in their
    /// way, as when a port moves from one address to all.
    pub(super) fn unbound_pairs(&mut self, wanted: &[Pair]) -> Vec<Pair> {
        let Some(SavedSlave { listeners, .. }) = &mut self.0 else { return wanted.to_vec() };
        listeners.retain(|saved| is_reachable(&saved.listen));
        let is_unbound = |pair: &&Pair| listeners.iter().all(|saved| saved.listen != pair.listen);
        let unbound: Vec<Pair> = wanted.iter().filter(is_unbound).cloned().collect();
        listeners.retain(|saved| {
            wanted.iter().any(|pair| pair.listen == saved.listen)
                || unbound.iter().all(|pair| port_of(&pair.listen) != port_of(&saved.listen))
        });
        unbound
    }

    /// Passes the connections that may continue to `handover`, and returns the listeners by address.
    pub(super) fn take(&mut self, wanted: &[Pair], handover: &Handover) -> HashMap<String, Arc<Socket>> {
        let Some(SavedSlave { failure, listeners, mut pairs, .. }) = self.0.take() else {
            return HashMap::new();
        };
        handover.set_progress(failure.map_or(RestartProgress::Serving, RestartProgress::Failed));
        pairs.retain(|saved| wanted.iter().any(|pair| saved.continues_as(pair)));
        *handover.pairs.lock() = pairs;
        let adopt = |SavedListener { listen, socket }| {
            let socket = Socket::adopt(&listen, socket?).ok()?;
            Some((listen, Arc::new(socket)))
        };
        listeners.into_iter().filter_map(adopt).collect()
    }
}

/// Returns false for a Unix socket whose file is gone. No client can reach it, so it must be bound again.
fn is_reachable(listen: &str) -> bool {
    !listen.starts_with('/') || Path::new(listen).exists()
}

/// Returns the port of a TCP address, or the whole path of a Unix socket.
fn port_of(listen: &str) -> &str {
    listen.rsplit_once(':').filter(|_| !listen.starts_with('/')).map_or(listen, |(_, port)| port)
}
