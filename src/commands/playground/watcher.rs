//! Removes a scratch store whose shell was killed. A child process waits for the end of a pipe, which the
//! system closes however the shell ends.

use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};

/// The waiting process. Dropping this value ends it without a removal.
pub(super) struct Watcher(Child);

impl Watcher {
    pub(crate) fn start(store: &Path) -> io::Result<Watcher> {
        let mut command = Command::new("/bin/sh");
        // In its own process group, it survives the signals for the shell's job.
        command.args(["-c", include_str!("watcher.sh"), "dkc"]).arg(store).process_group(0);
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().map(Watcher)
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use dkc_cluster::config::paths;

    use super::super::directory::PlaygroundDir;
    use super::*;

    #[test]
    fn an_orphaned_store_is_removed_only_after_its_server_has_stopped() {
        for (program, is_left) in [("/bin/true", false), ("/bin/false", true)] {
            let temporary = tempfile::tempdir().unwrap();
            let parent = temporary.path().join("my stores");
            let store = PlaygroundDir::make_in(&parent).unwrap();
            let node = store.data_dir().join("c0-0");
            fs::create_dir_all(node.join("run")).unwrap();
            fs::write(node.join(paths::PID_FILE), "").unwrap();
            fs::write(node.join(paths::CONFIG), "").unwrap();
            std::os::unix::fs::symlink(program, node.join(paths::PROGRAM_LINK)).unwrap();
            drop(Watcher::start(store.dir()).unwrap());
            assert!(node.join(paths::CONFIG).exists());
            // Waiting closes the pipe.
            Watcher::start(store.dir()).unwrap().0.wait().unwrap();
            assert_eq!((parent.exists(), node.join(paths::CONFIG).exists()), (is_left, false));
        }
    }
}
