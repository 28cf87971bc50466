//! Starts this program as a background process in a session of its own. The process outlives its parent, so
//! the SSH session that started it can end.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

/// The environment variable that asks the new process to detach.
const MARK_VARIABLE: &str = "DKC_DETACH";
/// The line that the new process prints when it has started successfully.
const STARTED_LINE: &str = "begun";

#[derive(Debug, thiserror::Error)]
pub enum BackgroundError {
    #[error("{step}: {source}")]
    Step { step: &'static str, source: io::Error },
    /// The new process failed to start. Holds the message that it printed on standard error.
    #[error("{0}")]
    NotBegun(String),
}

pub fn step(step: &'static str) -> impl FnOnce(io::Error) -> BackgroundError {
    move |source| BackgroundError::Step { step, source }
}

/// Returns a command that runs this executable under the name `dkcd`.
pub fn own_program() -> Result<Command, BackgroundError> {
    let mut command = Command::new(std::env::current_exe().map_err(step("cannot find its own program"))?);
    command.arg0("dkcd");
    Ok(command)
}

/// Starts `dkcd VERB --foreground --dir DIRECTORY` in the background, and waits until the process reports
/// that it has started.
pub fn start(verb: &str, directory: &Path) -> Result<(), BackgroundError> {
    let mut command = own_program()?;
    command.args([verb, "--foreground", "--dir"]).arg(directory);
    command
        .env(MARK_VARIABLE, "1")
        .current_dir("/")
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut child = command.spawn().map_err(step("cannot start a process"))?;
    let mut line = String::new();
    if let Some(out) = child.stdout.take() {
        BufReader::new(out).read_line(&mut line).map_err(step("cannot read from the new process"))?;
    }
    if line.trim() == STARTED_LINE {
        return Ok(());
    }
    let mut reason = String::new();
    if let Some(mut err) = child.stderr.take() {
        err.read_to_string(&mut reason).map_err(step("cannot read from the new process"))?;
    }
    Err(BackgroundError::NotBegun(reason.trim().trim_start_matches("dkcd: ").to_owned()))
}

/// The child's side of [`start`]. It does nothing in a process that was started in another way.
pub struct DetachHandle(bool);

impl DetachHandle {
    /// Moves this process into a new session, if [`start`] requested it.
    pub fn begin() -> Result<DetachHandle, BackgroundError> {
        let is_detached = std::env::var_os(MARK_VARIABLE).is_some();
        if is_detached {
            nix::unistd::setsid().map_err(|errno| step("cannot create a session")(errno.into()))?;
        }
        Ok(DetachHandle(is_detached))
    }

    /// Reports a successful start, so that [`start`] returns. Then redirects standard output and standard
    /// error to `/dev/null`.
    pub fn has_begun(self) -> Result<(), BackgroundError> {
        if self.0 {
            println!("{STARTED_LINE}");
            let null =
                File::options().write(true).open("/dev/null").map_err(step("cannot open /dev/null"))?;
            nix::unistd::dup2_stdout(&null).map_err(|errno| step("cannot release stdout")(errno.into()))?;
            nix::unistd::dup2_stderr(&null).map_err(|errno| step("cannot release stderr")(errno.into()))?;
        }
        Ok(())
    }
}
