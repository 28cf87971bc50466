//! What precedes the start of a node, by its parameters: a pause, another service's process, a pause after
//! it, a command. It is the daemon itself that waits, so that it is the same under systemd, under own
//! supervision and in the foreground.
//!
//! *Invariant:* every wait has an end, and whoever stops the node meanwhile ends it at once, with the
//! command.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;
use std::{fs, io};

use dkc_cluster::config::{Parameters, layout};
use dkc_platform::durable_file;
use dkc_platform::notify::notify;
use nix::errno::Errno;
use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::Pid;
use sd_notify::NotifyState;
use tokio::process::Command;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{interval, sleep, timeout};

/// How long another service's process is waited for; then the node ends, and is started again.
const PROCESS_MAX: Duration = Duration::from_secs(300);
/// How long the command may run.
const COMMAND_MAX: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// systemd is told this often that the start goes on, and to wait for three times as long.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// Why a node does not start.
#[derive(Debug, thiserror::Error)]
pub enum BeforeStartError {
    /// The other service did not come.
    #[error("no process of {path} after {limit} s", limit = PROCESS_MAX.as_secs())]
    NoProcess {
        /// `before_start_pid_file`.
        path: PathBuf,
    },
    /// The command refused.
    #[error("before_start_command ended with {0}")]
    CommandFailed(ExitStatus),
    /// The command did not end.
    #[error("before_start_command did not end within {} s and was killed", COMMAND_MAX.as_secs())]
    CommandTooLong,
    /// The system refused.
    #[error("{step}: {source}")]
    Step {
        /// What was tried.
        step: &'static str,
        /// Why not.
        source: io::Error,
    },
}

/// Whether the node starts.
#[derive(Debug, PartialEq, Eq)]
pub enum Verdict {
    /// All that precedes it is done.
    Start,
    /// It was stopped meanwhile.
    Stopped,
}

fn step(step: &'static str) -> impl FnOnce(io::Error) -> BeforeStartError {
    move |source| BeforeStartError::Step { step, source }
}

/// Waits and runs as the parameters say. With the defaults it does nothing.
pub fn carry_out(directory: &Path, parameters: &Parameters) -> Result<Verdict, BeforeStartError> {
    if is_nothing(parameters) {
        clear(directory);
        return Ok(Verdict::Start);
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(step("cannot wait before the start"))?;
    let ended = runtime.block_on(until_stopped(directory, parameters));
    clear(directory);
    ended
}

fn clear(directory: &Path) {
    // It is not there in most cases; one that stays is only words for people.
    let _ = fs::remove_file(directory.join(layout::WAITING));
}

fn is_nothing(parameters: &Parameters) -> bool {
    parameters.before_start_pause_s == 0
        && parameters.awaited_pid_file().is_none()
        && parameters.command_before_start().is_none()
}

async fn until_stopped(directory: &Path, parameters: &Parameters) -> Result<Verdict, BeforeStartError> {
    let cannot_watch = || step("cannot watch for signals");
    let mut terminate = signal(SignalKind::terminate()).map_err(cannot_watch())?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(cannot_watch())?;
    tokio::select! {
        biased;
        _ = terminate.recv() => Ok(Verdict::Stopped),
        _ = interrupt.recv() => Ok(Verdict::Stopped),
        () = keep_telling() => Ok(Verdict::Stopped),
        ended = all(directory, parameters) => ended.map(|()| Verdict::Start),
    }
}

/// Never ends.
async fn keep_telling() {
    let mut turns = interval(REPORT_INTERVAL);
    loop {
        turns.tick().await;
        notify(NotifyState::ExtendTimeoutUsec(3 * REPORT_INTERVAL.as_micros() as u32));
    }
}

async fn all(directory: &Path, parameters: &Parameters) -> Result<(), BeforeStartError> {
    pause(directory, "the pause before its start", parameters.before_start_pause_s).await;
    if let Some(path) = parameters.awaited_pid_file() {
        say(directory, &format!("a process of {path}"));
        let path = Path::new(path);
        let coming = timeout(PROCESS_MAX, process_of(path));
        coming.await.map_err(|_| BeforeStartError::NoProcess { path: path.to_owned() })?;
        let words = format!("the pause after the process of {}", path.display());
        pause(directory, &words, parameters.before_start_pid_file_pause_s).await;
    }
    match parameters.command_before_start() {
        Some(command) => run(directory, command).await,
        None => Ok(()),
    }
}

async fn pause(directory: &Path, words: &str, pause_s: u64) {
    if pause_s > 0 {
        say(directory, &format!("{words} ({pause_s} s)"));
        sleep(Duration::from_secs(pause_s)).await;
    }
}

/// For the log, for systemd, and for whoever waits in the shell.
fn say(directory: &Path, words: &str) {
    tracing::info!("waiting for {words}");
    notify(NotifyState::Status(&format!("waiting for {words}")));
    let path = directory.join(layout::WAITING);
    // Only words for people: a full disk must not keep the node from starting. The unit's umask would hide
    // them from the operator.
    let written = durable_file::replace(&path, format!("{words}\n").as_bytes(), 0o644);
    let _ = written.and_then(|()| fs::set_permissions(&path, fs::Permissions::from_mode(0o644)));
}

/// Until the process of a PID file runs.
async fn process_of(path: &Path) {
    while !fs::read_to_string(path).is_ok_and(|text| is_running(&text)) {
        sleep(POLL_INTERVAL).await;
    }
}

/// Another user's process says that it may not be signalled.
fn is_running(pid: &str) -> bool {
    let pid = pid.trim().parse().ok().filter(|pid| *pid > 0).map(Pid::from_raw);
    pid.is_some_and(|pid| matches!(kill(pid, None), Ok(()) | Err(Errno::EPERM)))
}

/// Ends the command and what it has started, however it is left.
struct Group(Pid);
impl Drop for Group {
    fn drop(&mut self) {
        // No process is left in it in most cases.
        let _ = killpg(self.0, Signal::SIGKILL);
    }
}

async fn run(directory: &Path, command: &str) -> Result<(), BeforeStartError> {
    say(directory, "before_start_command");
    let mut child = Command::new("/bin/sh")
        .args(["-c", command])
        .env("DKC_DIR", directory)
        // It is no part of what systemd is told.
        .env_remove("NOTIFY_SOCKET")
        .stdin(Stdio::null())
        .process_group(0)
        .spawn()
        .map_err(step("cannot run before_start_command"))?;
    let _group = child.id().map(|pid| Group(Pid::from_raw(pid as i32)));
    let ended = timeout(COMMAND_MAX, child.wait()).await.map_err(|_| BeforeStartError::CommandTooLong)?;
    let status = ended.map_err(step("cannot wait for before_start_command"))?;
    if status.success() { Ok(()) } else { Err(BeforeStartError::CommandFailed(status)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn directory() -> tempfile::TempDir {
        let directory = tempfile::tempdir().expect("a directory");
        fs::create_dir(directory.path().join(layout::RUN_DIR)).expect("run/");
        directory
    }

    #[test]
    fn by_default_nothing_precedes_a_start() {
        assert_eq!(carry_out(Path::new("/nowhere"), &Parameters::default()).expect("starts"), Verdict::Start);
    }

    #[test]
    fn a_node_starts_after_the_process_and_the_command_and_not_where_the_command_fails() {
        let directory = directory();
        let at = |name: &str| directory.path().join(name);
        fs::write(at("pid"), format!("{}\n", std::process::id())).expect("written");
        let with = |command: &str| Parameters {
            before_start_pid_file: at("pid").display().to_string(),
            before_start_command: command.into(),
            ..Parameters::default()
        };
        let said = with("cat \"$DKC_DIR/run/waiting\" > \"$DKC_DIR/said\"");
        assert_eq!(carry_out(directory.path(), &said).expect("starts"), Verdict::Start);
        assert_eq!(fs::read_to_string(at("said")).expect("it ran"), "before_start_command\n");
        assert!(!at(layout::WAITING).exists());
        let error = carry_out(directory.path(), &with("exit 3")).expect_err("it refused");
        assert_eq!(error.to_string(), "before_start_command ended with exit status: 3");
    }

    #[test]
    fn only_a_number_of_a_process_that_runs_counts() {
        let check = |text: &str, want: bool| assert_eq!(is_running(text), want, "{text:?}");
        check(&format!(" {}\n", std::process::id()), true);
        check("1\n", true);
        for none in ["", "0", "-1", "x", "99999999999", "4194304"] {
            check(none, false);
        }
    }
}
