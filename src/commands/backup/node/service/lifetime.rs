//! Ties the service to its slave, and the service's children to the service.
//!
//! *Invariant:* however the service ends, a guard kills its process group. The guard shares the service's
//! lock, so the next service begins only after that.

use std::fs::File;
use std::io;
use std::path::Path;
use std::process::{Command, Stdio};

use dkc_platform::durable_file::create_private_directory;
use nix::sys::signal::{SigSet, Signal, killpg};
use nix::unistd::{Pid, setpgid};

const LOCK_FILE: &str = "service.lock";

/// Waits until the previous service has ended, and starts the guard. Call it before any thread starts.
pub(crate) fn begin(state_dir: &Path) -> io::Result<()> {
    // The slave blocks the signals to stop, and its children inherit that.
    SigSet::all().thread_unblock()?;
    setpgid(Pid::this(), Pid::this())?;
    create_private_directory(state_dir)?;
    let lock = File::create(state_dir.join(LOCK_FILE))?;
    lock.lock()?;
    let mut guard = Command::new("/bin/sh");
    guard.args(["-c", include_str!("guard.sh"), "dkc"]);
    let guard = guard.stdin(Stdio::piped()).stdout(lock.try_clone()?).stderr(Stdio::null()).spawn()?;
    // The pipe and the lock stay open until the process exits.
    std::mem::forget((guard, lock));
    Ok(())
}

/// Waits until the slave has closed this process's standard input, or has died.
pub(crate) async fn until_dismissed() {
    let _ = tokio::io::copy(&mut tokio::io::stdin(), &mut tokio::io::sink()).await;
}

/// Sends SIGTERM to the service's process group, including the service itself.
pub(crate) fn terminate_group() {
    let _ = killpg(Pid::this(), Signal::SIGTERM);
}
