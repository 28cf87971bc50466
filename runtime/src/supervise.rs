//! Implements the built-in supervisor for hosts without systemd. It runs in its own session, restarts the
//! daemon, and writes and rotates the daemon's log.
//!
//! If a supervisor dies, its daemon's log output has no reader. The next supervisor therefore stops that
//! daemon and starts a new one.
//!
//! *Invariant:* the supervisor exits on request, after a clean exit of the daemon, or when the daemon's exit
//! status reports an invalid configuration or its removal from the cluster. After any other exit it restarts
//! the daemon, as systemd does.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;
use std::time::{Duration, Instant};

use dkc_cluster::config::{Role, paths};
use dkc_node::config;
use dkc_node::directory_lock::{DirectoryLock, LockError};
use dkc_platform::background::{BackgroundError, DetachHandle, own_program};
use dkc_platform::durable_file::if_exists;
use dkc_platform::retry::{Retry, backoff};
use dkc_platform::{background, durable_file, fatal};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// The size at which the log file is rotated. `LOG_FILES_MAX` old files are kept.
const LOG_BYTES_MAX: u64 = 16 * 1024 * 1024;
const LOG_FILES_MAX: u32 = 4;
/// The first pause before a restart, which doubles up to `PAUSE_MAX`. It is short, because a cluster whose
/// servers were all killed should serve again within three seconds.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// A daemon that ran for this long has started successfully, which resets the pause to `PAUSE_MIN`.
const HEALTHY_UPTIME: Duration = Duration::from_secs(3);
/// The timeout for a clean stop. The daemon is then killed, which loses no acknowledged write.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout of `stop`, which waits for the supervisor, which waits for the daemon.
const STOP_WAIT_MAX: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// The poll interval for the daemon's exit while nothing wakes the supervisor. Polling is needed because
/// another process may have inherited the daemon's output and keep it open.
const IDLE_POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
pub enum SuperviseError {
    #[error(transparent)]
    Lock(#[from] LockError),
    #[error("{step}: {source}")]
    Step { step: &'static str, source: io::Error },
    #[error(transparent)]
    Background(#[from] BackgroundError),
    #[error("the supervisor did not start: {0}")]
    NotBegun(String),
    #[error("not restarting the daemon: {why}")]
    GaveUp { why: String },
    #[error("process {pid} did not end within {} s; end it with kill -9 {pid}", STOP_WAIT_MAX.as_secs())]
    DidNotEnd { pid: u32 },
}

fn step_error(step: &'static str) -> impl FnOnce(io::Error) -> SuperviseError {
    move |source| SuperviseError::Step { step, source }
}

/// Starts the supervisor in the background and returns once it holds its lock.
pub fn start(directory: &Path) -> Result<(), SuperviseError> {
    background::start("supervise", directory).map_err(|error| match error {
        BackgroundError::NotBegun(reason) => SuperviseError::NotBegun(reason),
        error => error.into(),
    })
}

/// Keeps the daemon running until a stop is requested. If [`start`] launched this process, it first moves to
/// its own session.
pub fn run(directory: &Path) -> Result<(), SuperviseError> {
    let detached = DetachHandle::begin()?;
    let _lock = DirectoryLock::take(&directory.join(paths::PID_FILE))?;
    stop_orphaned_daemon(directory)?;
    let gave_up = directory.join(paths::GAVE_UP);
    if_exists(fs::remove_file(&gave_up)).map_err(step_error("cannot remove the old reason for giving up"))?;
    if_exists(fs::remove_file(directory.join(paths::RESTARTS)))
        .map_err(step_error("cannot remove the old count of restarts"))?;
    let log = Log::open(&directory.join(paths::LOG_FILE)).map_err(step_error("cannot open the log file"))?;
    let stop_requested = Arc::new(AtomicBool::new(false));
    let (wake, woken) = channel();
    watch_signals(stop_requested.clone(), wake.clone()).map_err(step_error("cannot watch for signals"))?;
    detached.has_begun()?;
    let mut supervisor = Supervisor { directory, stop_requested: &stop_requested, wake, woken, restarts: 0 };
    let result = supervisor.keep_running(log);
    if let Err(error) = &result {
        fs::write(&gave_up, format!("{error}\n")).map_err(step_error("cannot write why it gave up"))?;
    }
    result
}

/// Starts a thread that waits for SIGTERM or SIGINT.
fn watch_signals(stop_requested: Arc<AtomicBool>, wake: Sender<()>) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    thread::Builder::new().name("signals".into()).spawn(move || {
        runtime.block_on(async {
            use tokio::signal::unix::{SignalKind, signal};
            let terminate = signal(SignalKind::terminate());
            let interrupt = signal(SignalKind::interrupt());
            if let (Ok(mut terminate), Ok(mut interrupt)) = (terminate, interrupt) {
                tokio::select! {
                    _ = terminate.recv() => {}
                    _ = interrupt.recv() => {}
                }
            }
            stop_requested.store(true, Ordering::Relaxed);
            // There is no receiver if the supervisor exits at this moment.
            let _ = wake.send(());
        });
    })?;
    Ok(())
}

/// Stops a daemon that an earlier supervisor left behind. That daemon would not be restarted after a failure,
/// and its log has no reader.
fn stop_orphaned_daemon(directory: &Path) -> Result<(), SuperviseError> {
    stop_lock_holder(&directory.join(paths::DAEMON_LOCK), Instant::now() + STOP_WAIT_MAX)
}

struct Supervisor<'a> {
    directory: &'a Path,
    stop_requested: &'a AtomicBool,
    /// Wakes the supervisor when the daemon has closed its output or a signal has arrived.
    wake: Sender<()>,
    woken: Receiver<()>,
    restarts: u64,
}

impl Supervisor<'_> {
    fn keep_running(&mut self, mut log: Log) -> Result<(), SuperviseError> {
        let mut pauses = RestartBackoff(PAUSE_MIN);
        let is_slave = config::read(self.directory).is_ok_and(|config| matches!(config.role, Role::Slave(_)));
        loop {
            let started = Instant::now();
            let mut child = start_daemon(self.directory, is_slave)?;
            let (output, wake) = (child.stderr.take(), self.wake.clone());
            let writer = thread::spawn(move || {
                let last_line = output.map(|output| log.take_all(output)).unwrap_or_default();
                let _ = wake.send(());
                (log, last_line)
            });
            let status = self.wait_for(&mut child).map_err(step_error("cannot wait for the daemon"))?;
            let (returned, last_line) = writer.join().unwrap_or_else(|_| std::process::abort());
            log = returned;
            if self.is_stop_requested() || status.success() {
                return Ok(());
            }
            let why = format!("{status}: {last_line}");
            log.line(&format!("supervisor: the daemon ended with {why}"));
            if is_restart_useless(status) {
                return Err(SuperviseError::GaveUp { why });
            }
            self.note_restart(&why);
            self.pause(pauses.after(started.elapsed()));
            if self.is_stop_requested() {
                return Ok(());
            }
        }
    }

    fn is_stop_requested(&self) -> bool {
        self.stop_requested.load(Ordering::Relaxed)
    }

    /// Records the restart count and reason in a file for `status`. Errors are ignored, because a full disk
    /// must not end the supervisor.
    fn note_restart(&mut self, reason: &str) {
        self.restarts += 1;
        let path = self.directory.join(paths::RESTARTS);
        let text = format!("{} {reason}\n", self.restarts);
        let _ = durable_file::replace_public(&path, text.as_bytes());
    }

    /// Waits for the daemon to exit. Forwards a stop request, and kills a daemon that ignores it.
    fn wait_for(&self, child: &mut Child) -> io::Result<ExitStatus> {
        let mut signalled_at: Option<Instant> = None;
        let mut poll_interval = IDLE_POLL_INTERVAL;
        loop {
            if let Some(status) = child.try_wait()? {
                return Ok(status);
            }
            if self.is_stop_requested() {
                match signalled_at {
                    None => {
                        // The process may have ended by itself at this moment.
                        let _ = kill(Pid::from_raw(child.id() as i32), Signal::SIGTERM);
                        signalled_at = Some(Instant::now());
                    }
                    Some(since) if since.elapsed() >= STOP_TIMEOUT => child.kill()?,
                    Some(_) => {}
                }
            }
            // A process closes its output shortly before it exits, so poll quickly after a wake-up.
            if self.woken.recv_timeout(poll_interval).is_ok() {
                poll_interval = POLL_INTERVAL;
            }
        }
    }

    fn pause(&self, pause: Duration) {
        let until = Instant::now() + pause;
        while !self.is_stop_requested() && Instant::now() < until {
            let _ = self.woken.recv_timeout(until - Instant::now());
        }
    }
}

/// Returns whether a restart is useless, because the configuration is invalid or the node was removed.
fn is_restart_useless(status: ExitStatus) -> bool {
    status.code() == Some(fatal::EXIT_CONFIG)
}

/// The exponential backoff between restarts. It holds the next pause.
struct RestartBackoff(Duration);
impl RestartBackoff {
    fn after(&mut self, ran: Duration) -> Duration {
        let pause = if ran >= HEALTHY_UPTIME { PAUSE_MIN } else { self.0 };
        self.0 = backoff(pause, 1, PAUSE_MAX);
        pause
    }
}

/// A slave is upgraded in place, while its supervisor keeps the old program. So a slave is started from the
/// node's link, as under systemd.
fn start_daemon(directory: &Path, is_slave: bool) -> Result<Child, SuperviseError> {
    let link = directory.join(paths::PROGRAM_LINK);
    let mut command = if is_slave && link.exists() { Command::new(link) } else { own_program()? };
    command.args(["run", "--dir"]).arg(directory).env_remove("DKC_DETACH");
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
    command.spawn().map_err(step_error("cannot start the daemon"))
}

/// Stops the supervisor, or a daemon without one, and waits until no process holds the directory.
pub fn stop(directory: &Path) -> Result<(), SuperviseError> {
    let until = Instant::now() + STOP_WAIT_MAX;
    let locks = [paths::PID_FILE, paths::DAEMON_LOCK].map(|name| directory.join(name));
    // A process that was stopped with SIGSTOP would never act on SIGTERM.
    for pid in locks.iter().filter_map(|lock| DirectoryLock::holder(lock).ok().flatten()) {
        let _ = kill(Pid::from_raw(pid as i32), Signal::SIGCONT);
    }
    locks.iter().try_for_each(|lock| stop_lock_holder(lock, until))
}

/// Sends SIGTERM to the holder of this lock and waits until the lock is free. Checking the lock is more
/// reliable than the process table, which also lists zombies.
fn stop_lock_holder(lock: &Path, until: Instant) -> Result<(), SuperviseError> {
    let holder =
        || DirectoryLock::holder(lock).map_err(step_error("cannot check which process holds the directory"));
    let Some(pid) = holder()? else { return Ok(()) };
    // The process may have ended by itself at this moment.
    if let Err(error @ nix::errno::Errno::EPERM) = kill(Pid::from_raw(pid as i32), Signal::SIGTERM) {
        return Err(step_error("the node runs as another user")(error.into()));
    }
    let mut retry = Retry::within(until.saturating_duration_since(Instant::now()), POLL_INTERVAL);
    while holder()?.is_some() {
        if !retry.pause_blocking() {
            return Err(SuperviseError::DidNotEnd { pid });
        }
    }
    Ok(())
}

/// The rotating log file `dkcd.log`. Older files are named `dkcd.log.1` and so on.
struct Log {
    path: PathBuf,
    file: File,
    bytes: u64,
}

impl Log {
    fn open(path: &Path) -> io::Result<Log> {
        if let Some(folder) = path.parent() {
            durable_file::create_private_directory(folder)?;
        }
        let file = OpenOptions::new().append(true).create(true).mode(0o600).open(path)?;
        let bytes = file.metadata()?.len();
        Ok(Log { path: path.to_owned(), file, bytes })
    }

    /// Copies `output` to the log until it ends, and returns the last non-empty line. Write errors are
    /// ignored, because the daemon must not stop when the log's disk is full.
    fn take_all(&mut self, output: impl Read) -> String {
        let mut last = String::new();
        let mut reader = BufReader::new(output);
        let mut line = Vec::new();
        while reader.read_until(b'\n', &mut line).is_ok_and(|count| count > 0) {
            let text = String::from_utf8_lossy(&line);
            self.line(text.trim_end());
            if !text.trim().is_empty() {
                last = text.trim().chars().take(1000).collect();
            }
            line.clear();
        }
        last
    }

    fn line(&mut self, line: &str) {
        if self.bytes >= LOG_BYTES_MAX {
            // If the rotation fails, the current file keeps growing.
            let _ = self.rotate();
        }
        if writeln!(self.file, "{line}").is_ok() {
            self.bytes += line.len() as u64 + 1;
        }
    }

    fn rotate(&mut self) -> io::Result<()> {
        let numbered = |number: u32| PathBuf::from(format!("{}.{number}", self.path.display()));
        for number in (1..LOG_FILES_MAX).rev() {
            if numbered(number).exists() {
                fs::rename(numbered(number), numbered(number + 1))?;
            }
        }
        fs::rename(&self.path, numbered(1))?;
        *self = Log::open(&self.path)?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;

    use super::*;

    #[test]
    fn the_daemon_is_restarted_after_any_failure_except_the_configuration_exit_code() {
        let check = |status: i32, want: bool| {
            assert_eq!(is_restart_useless(ExitStatus::from_raw(status)), want, "{status}")
        };
        check(fatal::EXIT_CONFIG << 8, true);
        for code in [1, 101, fatal::EXIT_BUG, fatal::EXIT_DISK] {
            check(code << 8, false);
        }
        check(Signal::SIGKILL as i32, false);
        check(Signal::SIGABRT as i32, false);
    }

    #[test]
    fn restart_backoff_grows_to_half_a_minute_and_resets_after_a_successful_start() {
        let mut pauses = RestartBackoff(PAUSE_MIN);
        let failed: Vec<u128> = (0..11).map(|_| pauses.after(Duration::ZERO).as_millis()).collect();
        assert_eq!(failed, [100, 200, 400, 800, 1600, 3200, 6400, 12_800, 25_600, 30_000, 30_000]);
        assert_eq!(pauses.after(HEALTHY_UPTIME), PAUSE_MIN);
        assert_eq!(pauses.after(Duration::ZERO), PAUSE_MIN * 2);
    }

    #[test]
    fn the_log_is_rotated_at_its_size_limit_and_only_the_last_files_are_kept() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("log/dkcd.log");
        let mut log = Log::open(&path).expect("opens");
        for number in 0..LOG_FILES_MAX + 3 {
            log.bytes = LOG_BYTES_MAX;
            assert_eq!(log.take_all(format!("line {number}\n\n").as_bytes()), format!("line {number}"));
        }
        let mut names: Vec<String> = fs::read_dir(folder.path().join("log"))
            .expect("a folder")
            .map(|item| item.expect("an item").file_name().to_string_lossy().into_owned())
            .collect();
        names.sort();
        assert_eq!(names, ["dkcd.log", "dkcd.log.1", "dkcd.log.2", "dkcd.log.3", "dkcd.log.4"]);
        assert_eq!(fs::read_to_string(&path).expect("readable"), "line 6\n\n");
    }
}
