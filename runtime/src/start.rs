//! Starts a node of either role. It locks the directory, checks that the data belongs to this node, installs
//! the signal handlers, and runs the server or the slave until a stop is requested.

use std::io;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dkc_base::ids::NodeUuid;
use dkc_cluster::config::{NodeConfig, Role, paths};
use dkc_node::directory_lock::DirectoryLock;
use dkc_platform::{durable_file, fatal, notify, worker};
use dkc_server::{ServerProcess, StartError};
use dkc_slave::Inheritance;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;

use crate::before_start::loading::StartReporter;

/// The identity file is not secret. The parent directories control access to it.
const UUID_FILE_MODE: u32 = 0o644;

/// Creates the data directory of a new node. Returns false if it already exists with this UUID, and fails if
/// it has another UUID.
pub(crate) fn initialise(directory: &Path, uuid: NodeUuid) -> Result<bool, StartError> {
    match check_identity(directory, uuid) {
        Ok(()) => return Ok(false),
        Err(StartError::NoIdentity { .. }) => {}
        Err(error) => return Err(error),
    }
    let path = directory.join(paths::IDENTITY);
    let fail = |source| StartError::File { path: path.clone(), source };
    let folder = directory.join(paths::DATA_DIR);
    durable_file::create_private_directory(&folder).map_err(fail)?;
    let write = || {
        durable_file::replace(&path, format!("{uuid}\n").as_bytes(), UUID_FILE_MODE)?;
        durable_file::sync_directory_of(&folder)
    };
    write().map_err(fail)?;
    Ok(true)
}

/// Returns whether a power cut left the identity file empty before any data was written. Such a file counts
/// as missing, so [`initialise`] can replace it.
fn is_identity_torn(directory: &Path, identity: &str) -> bool {
    let may_exist = |name: &str| directory.join(name).try_exists().unwrap_or(true);
    let has_data = may_exist(paths::RAFT_LOG_DIR) || may_exist(paths::STATE_DIR);
    identity.trim_matches(['\0', '\n', ' ']).is_empty() && !has_data
}

fn check_identity(directory: &Path, wanted: NodeUuid) -> Result<(), StartError> {
    let path = directory.join(paths::IDENTITY);
    match std::fs::read_to_string(&path) {
        Ok(text) if text.trim() == wanted.to_string() => Ok(()),
        Ok(text) if is_identity_torn(directory, &text) => Err(StartError::NoIdentity { path }),
        Ok(text) => {
            let found = text.trim().chars().take(80).collect();
            Err(StartError::OtherIdentity { path, found, wanted })
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Err(StartError::NoIdentity { path }),
        Err(source) => Err(StartError::File { path, source }),
    }
}

/// Fails if the node is marked as removed or rolled back. This runs before the port is bound, because the
/// node's replacement may need that port.
fn check_not_removed(directory: &Path) -> Result<(), StartError> {
    let removed = |path, words| StartError::Removed { path, words };
    let put_back = |path, words| StartError::PutBack { path, words };
    check_no_mark(directory.join(paths::REMOVED), removed)?;
    check_no_mark(directory.join(paths::PUT_BACK), put_back)
}

fn check_no_mark(path: PathBuf, refused: impl Fn(PathBuf, String) -> StartError) -> Result<(), StartError> {
    match std::fs::read_to_string(&path) {
        Ok(text) => Err(refused(path, text.trim().into())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(source) => Err(StartError::File { path, source }),
    }
}

/// Runs the node until a signal stops it. Returns after a clean shutdown.
pub(crate) async fn run(directory: PathBuf, config: NodeConfig) -> Result<(), StartError> {
    run_until(directory, config, stop_at_signal()).await
}

/// Like [`run_until`], for a slave that is alone in its process and so can restart in place.
pub(crate) async fn run_restartable(
    directory: PathBuf,
    config: NodeConfig,
    inheritance: &mut Inheritance,
    stopped: watch::Receiver<bool>,
) -> Result<(), StartError> {
    lock_and_run(directory, config, Some(inheritance), stopped).await
}

/// Checks that this program could take over from the slave that runs in the directory.
pub(crate) fn check_slave(directory: &Path, config: &NodeConfig) -> Result<(), StartError> {
    check_identity(directory, config.node_uuid)?;
    check_not_removed(directory)?;
    Ok(dkc_slave::check_start(directory, config)?)
}

fn stop_at_signal() -> watch::Receiver<bool> {
    let ((stop, stopped), signal) = (watch::channel(false), next_signal());
    dkc_platform::task::spawn(async move {
        signal.await;
        stop.send_replace(true);
    });
    stopped
}

/// Blocks SIGTERM and SIGINT, and returns a flag that becomes true when one of them is pending. The signal is
/// never consumed, so the next program also sees it, at whatever moment of a restart in place it arrives.
/// Call this while the process has only one thread, from which the others inherit the signal mask.
pub(crate) fn stop_at_pending_signal() -> io::Result<watch::Receiver<bool>> {
    let signals = SigSet::from_iter([Signal::SIGTERM, Signal::SIGINT]);
    signals.thread_block()?;
    let pending = SignalFd::with_flags(&signals, SfdFlags::SFD_CLOEXEC)?;
    let (stop, stopped) = watch::channel(false);
    std::thread::Builder::new().name("signals".into()).spawn(move || {
        // Another signal, such as SIGCHLD, can interrupt the wait.
        while poll(&mut [PollFd::new(pending.as_fd(), PollFlags::POLLIN)], PollTimeout::NONE).is_err() {}
        stop.send_replace(true);
    })?;
    Ok(stopped)
}

/// Runs the node until `stopped` is true.
pub(crate) async fn run_until(
    directory: PathBuf,
    config: NodeConfig,
    stopped: watch::Receiver<bool>,
) -> Result<(), StartError> {
    lock_and_run(directory, config, None, stopped).await
}

async fn lock_and_run(
    directory: PathBuf,
    config: NodeConfig,
    inheritance: Option<&mut Inheritance>,
    stopped: watch::Receiver<bool>,
) -> Result<(), StartError> {
    // A restart in place closes the file, so the next program can take the lock.
    let mut lock = DirectoryLock::take(&directory.join(paths::DAEMON_LOCK))?;
    let ended = run_locked(directory, config, lock.follows_failure(), inheritance, stopped).await;
    if ended.is_err() {
        lock.note_failure();
    }
    ended
}

async fn run_locked(
    directory: PathBuf,
    config: NodeConfig,
    has_failed_before: bool,
    inheritance: Option<&mut Inheritance>,
    mut stopped: watch::Receiver<bool>,
) -> Result<(), StartError> {
    check_identity(&directory, config.node_uuid)?;
    check_not_removed(&directory)?;
    let data = directory.join(paths::DATA_DIR);
    durable_file::sync_directories_in(&data).map_err(|source| StartError::File { path: data, source })?;
    dkc_platform::watchdog::start();
    let warnings = config.warnings();
    // Log the warnings only after a successful start, so that a failed start prints one clear line.
    let ready = move || {
        warnings.iter().for_each(|warning| tracing::warn!("{}: {warning}", paths::CONFIG));
        notify::notify(notify::READY);
    };
    if let Some(interval) = notify::watchdog_interval() {
        worker::spawn_for_process("watchdog", keep_notifying_watchdog(interval));
    }
    match config.role.clone() {
        Role::Server(role) => {
            fatal::set_node(format!("{}-{}", config.cluster, role.number), directory.clone());
            let ended = async {
                let reporter = StartReporter::begin(&directory);
                let process =
                    ServerProcess::start(directory.clone(), config, role, has_failed_before, stopped.clone())
                        .await?;
                drop(reporter);
                ready();
                // An error only means that a stop can no longer be requested.
                let _ = stopped.wait_for(|stop| *stop).await;
                notify::notify(notify::STOPPING);
                process.stop().await
            }
            .await;
            if let Err(error) = &ended
                && error.is_damage()
            {
                fatal::mark_damaged(&directory, error);
            }
            ended
        }
        Role::Slave(_) => {
            fatal::set_node(format!("{}-slave", config.cluster), directory.clone());
            Ok(match inheritance {
                Some(inheritance) => {
                    dkc_slave::run_restartable(&directory, config, inheritance, ready, stopped).await
                }
                None => dkc_slave::run(&directory, config, ready, stopped).await,
            }?)
        }
    }
}

/// Installs the handlers for SIGTERM and SIGINT, and returns a future that completes at the next such signal.
pub(crate) fn next_signal() -> impl Future<Output = ()> {
    let handlers = (signal(SignalKind::terminate()), signal(SignalKind::interrupt()));
    async {
        let (Ok(mut terminate), Ok(mut interrupt)) = handlers else {
            tracing::error!("signal handlers not installed; stop this node through its control socket");
            return std::future::pending().await;
        };
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    }
}

async fn keep_notifying_watchdog(interval: Duration) {
    loop {
        notify::notify(notify::WATCHDOG);
        worker::sleep(interval).await;
    }
}
