//! Runs the steps that the `before_start_*` parameters configure. In order, these are a pause, a wait for
//! another service's process, a second pause, and a command.
//!
//! The daemon runs these steps itself, so they behave the same under systemd, under the built-in supervisor
//! and in the foreground. `loading` reports the wait that follows them, in which a server opens its data.
//!
//! *Invariant:* every wait has a time limit. Stopping the node ends the wait at once and kills the command.

pub mod loading;

use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;
use std::{fs, io};

use dkc_cluster::config::{Parameters, paths};
use dkc_platform::durable_file;
use dkc_platform::notify::notify;
use dkc_platform::retry::Retry;
use nix::errno::Errno;
use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::Pid;
use sd_notify::NotifyState;
use tokio::process::Command;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{interval, sleep, timeout};

/// The longest wait for another service's process. The node then exits and is restarted.
const PROCESS_WAIT_MAX: Duration = Duration::from_secs(300);
/// How long the command may run.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The interval at which the start timeout of systemd is extended, each time by three intervals.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// The reason why a step before the start failed.
#[derive(Debug, thiserror::Error)]
pub enum BeforeStartError {
    /// The other service's process did not appear in time.
    #[error("no process of {path} after {limit} s", limit = PROCESS_WAIT_MAX.as_secs())]
    NoProcess {
        /// The value of `before_start_pid_file`.
        path: PathBuf,
    },
    /// The command exited unsuccessfully.
    #[error("before_start_command ended with {0}")]
    CommandFailed(ExitStatus),
    /// The command ran into its timeout.
    #[error("before_start_command did not end within {} s and was killed", COMMAND_TIMEOUT.as_secs())]
    CommandTooLong,
    /// A system call failed.
    #[error("{step}: {source}")]
    Step {
        /// A description of the failed step.
        step: &'static str,
        /// The error from the operating system.
        source: io::Error,
    },
}

/// Whether the node should start after the steps.
#[derive(Debug, PartialEq, Eq)]
pub enum Verdict {
    /// All steps succeeded.
    Start,
    /// A signal stopped the node during the steps.
    Stopped,
}

fn step_error(step: &'static str) -> impl FnOnce(io::Error) -> BeforeStartError {
    move |source| BeforeStartError::Step { step, source }
}

/// Runs the configured steps and blocks until they end. With the default parameters there are no steps.
pub fn carry_out(directory: &Path, parameters: &Parameters) -> Result<Verdict, BeforeStartError> {
    if has_no_steps(parameters) {
        clear_wait_report(directory);
        return Ok(Verdict::Start);
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(step_error("cannot wait before the start"))?;
    let ended = runtime.block_on(run_until_stopped(directory, parameters));
    clear_wait_report(directory);
    ended
}

fn clear_wait_report(directory: &Path) {
    // The file usually does not exist. It is only informational, so a leftover is harmless.
    let _ = fs::remove_file(directory.join(paths::WAITING));
}

fn has_no_steps(parameters: &Parameters) -> bool {
    parameters.before_start_pause_s == 0
        && parameters.awaited_pid_file().is_none()
        && parameters.command_before_start().is_none()
}

async fn run_until_stopped(directory: &Path, parameters: &Parameters) -> Result<Verdict, BeforeStartError> {
    let cannot_watch = || step_error("cannot watch for signals");
    let mut terminate = signal(SignalKind::terminate()).map_err(cannot_watch())?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(cannot_watch())?;
    tokio::select! {
        biased;
        _ = terminate.recv() => Ok(Verdict::Stopped),
        _ = interrupt.recv() => Ok(Verdict::Stopped),
        () = keep_extending_timeout() => Ok(Verdict::Stopped),
        ended = run_steps(directory, parameters) => ended.map(|()| Verdict::Start),
    }
}

/// Keeps extending the start timeout of systemd. Never returns.
async fn keep_extending_timeout() {
    let mut ticks = interval(REPORT_INTERVAL);
    loop {
        ticks.tick().await;
        notify(NotifyState::ExtendTimeoutUsec(3 * REPORT_INTERVAL.as_micros() as u32));
    }
}

async fn run_steps(directory: &Path, parameters: &Parameters) -> Result<(), BeforeStartError> {
    pause(directory, "the pause before its start", parameters.before_start_pause_s).await;
    if let Some(path) = parameters.awaited_pid_file() {
        report_wait(directory, &format!("a process of {path}"));
        let path = Path::new(path);
        let has_process = || fs::read_to_string(path).is_ok_and(|text| is_running(&text));
        let waiting = timeout(PROCESS_WAIT_MAX, Retry::unlimited(POLL_INTERVAL).until(has_process));
        waiting.await.map_err(|_| BeforeStartError::NoProcess { path: path.to_owned() })?;
        let message = format!("the pause after the process of {}", path.display());
        pause(directory, &message, parameters.before_start_pid_file_pause_s).await;
    }
    match parameters.command_before_start() {
        Some(command) => run_command(directory, command).await,
        None => Ok(()),
    }
}

async fn pause(directory: &Path, message: &str, pause_s: u64) {
    if pause_s > 0 {
        report_wait(directory, &format!("{message} ({pause_s} s)"));
        sleep(Duration::from_secs(pause_s)).await;
    }
}

/// Reports the current wait to the log, to systemd, and in a file that the shell reads.
fn report_wait(directory: &Path, message: &str) {
    tracing::info!("waiting for {message}");
    notify(NotifyState::Status(&format!("waiting for {message}")));
    let path = directory.join(paths::WAITING);
    // Errors are ignored, because a full disk must not keep the node from starting.
    let _ = durable_file::replace_public(&path, format!("{message}\n").as_bytes());
}

/// Returns whether `pid` is a running process. `EPERM` means that it runs as another user.
fn is_running(pid: &str) -> bool {
    let pid = pid.trim().parse().ok().filter(|pid| *pid > 0).map(Pid::from_raw);
    pid.is_some_and(|pid| matches!(kill(pid, None), Ok(()) | Err(Errno::EPERM)))
}

/// A guard that kills the command's process group when it is dropped.
struct ProcessGroupGuard(Pid);
impl Drop for ProcessGroupGuard {
    fn drop(&mut self) {
        // This usually fails, because the group is already empty.
        let _ = killpg(self.0, Signal::SIGKILL);
    }
}

async fn run_command(directory: &Path, command: &str) -> Result<(), BeforeStartError> {
    report_wait(directory, "before_start_command");
    let mut child = Command::new("/bin/sh")
        .args(["-c", command])
        .env("DKC_DIR", directory)
        // The command must not send notifications to systemd in the daemon's name.
        .env_remove("NOTIFY_SOCKET")
        .stdin(Stdio::null())
        .process_group(0)
        .spawn()
        .map_err(step_error("cannot run before_start_command"))?;
    let _group = child.id().map(|pid| ProcessGroupGuard(Pid::from_raw(pid as i32)));
    let ended = timeout(COMMAND_TIMEOUT, child.wait()).await.map_err(|_| BeforeStartError::CommandTooLong)?;
    let status = ended.map_err(step_error("cannot wait for before_start_command"))?;
    if status.success() { Ok(()) } else { Err(BeforeStartError::CommandFailed(status)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn directory() -> tempfile::TempDir {
        let directory = tempfile::tempdir().expect("a directory");
        fs::create_dir(directory.path().join(paths::RUN_DIR)).expect("run/");
        directory
    }

    #[test]
    fn by_default_a_node_starts_without_a_wait_or_a_hook() {
        assert_eq!(carry_out(Path::new("/nowhere"), &Parameters::default()).expect("starts"), Verdict::Start);
    }

    #[test]
    fn a_node_starts_after_the_awaited_process_and_the_hook_unless_the_hook_fails() {
        let directory = directory();
        let at = |name: &str| directory.path().join(name);
        fs::write(at("pid"), format!("{}\n", std::process::id())).expect("written");
        let with_command = |command: &str| Parameters {
            before_start_pid_file: at("pid").display().to_string(),
            before_start_command: command.into(),
            ..Parameters::default()
        };
        let reporting = with_command("cat \"$DKC_DIR/run/waiting\" > \"$DKC_DIR/said\"");
        assert_eq!(carry_out(directory.path(), &reporting).expect("starts"), Verdict::Start);
        assert_eq!(fs::read_to_string(at("said")).expect("it ran"), "before_start_command\n");
        assert!(!at(paths::WAITING).exists());
        let error = carry_out(directory.path(), &with_command("exit 3")).expect_err("it refused");
        assert_eq!(error.to_string(), "before_start_command ended with exit status: 3");
    }

    #[test]
    fn a_pid_file_counts_only_if_its_process_is_running() {
        let check = |text: &str, want: bool| assert_eq!(is_running(text), want, "{text:?}");
        check(&format!(" {}\n", std::process::id()), true);
        check("1\n", true);
        for none in ["", "0", "-1", "x", "99999999999", "4194304"] {
            check(none, false);
        }
    }
}
