//! Redirects standard output for one command, to implement `> FILE` and `| PROGRAM` at the prompt.

use std::fs::{File, OpenOptions};
use std::io::{self, Seek};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;

use super::Ui;

/// Permissions of a new file. It is private, because the output may contain tokens or stored values.
const MODE: u32 = 0o600;

/// An active redirection. Dropping it restores standard output.
pub struct Redirection {
    ui: Ui,
    before: OwnedFd,
    /// The regular file that is being overwritten. `end` truncates it to the new output.
    replaced: Option<File>,
    was_terminal: bool,
}

impl Ui {
    pub fn redirect(&self, path: &Path, appends: bool) -> io::Result<Redirection> {
        let mut options = OpenOptions::new();
        let file = options.create(true).write(true).append(appends).truncate(false).mode(MODE).open(path)?;
        let is_replaced = !appends && file.metadata()?.is_file();
        let mut redirection = self.redirect_to(file.try_clone()?.into())?;
        redirection.replaced = is_replaced.then_some(file);
        Ok(redirection)
    }

    /// The descriptor is closed when the redirection ends.
    pub(crate) fn redirect_to(&self, to: OwnedFd) -> io::Result<Redirection> {
        let before = io::stdout().as_fd().try_clone_to_owned()?;
        nix::unistd::dup2_stdout(to)?;
        let was_terminal = self.inner.is_stdout_terminal.swap(false, Relaxed);
        Ok(Redirection { ui: self.clone(), before, was_terminal, replaced: None })
    }
}

impl Redirection {
    /// Ends the redirection, and fails if some output could not be written. If the command failed without
    /// output, the file keeps its old content.
    pub fn end(mut self, has_succeeded: bool) -> io::Result<()> {
        let failure = self.ui.inner.stdout_failure.lock().take();
        if let Some(mut file) = self.replaced.take() {
            let written = file.stream_position()?;
            if has_succeeded || written > 0 {
                file.set_len(written)?;
            }
        }
        failure.map_or(Ok(()), Err)
    }
}

impl Drop for Redirection {
    fn drop(&mut self) {
        // Both descriptors are open, so this cannot fail.
        let _ = nix::unistd::dup2_stdout(&self.before);
        self.ui.inner.is_stdout_terminal.store(self.was_terminal, Relaxed);
    }
}
