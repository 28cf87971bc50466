//! Keeps the SSH control masters of a process. Through a master, all commands for a host share one login.
//!
//! *Invariant:* the masters and their directory end with their owner, even if its process is killed.

use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{ChildStdin, Command, Stdio};

/// The path of a Unix socket has at most 108 bytes. ssh appends 17, and a file's name needs up to 8.
const DIRECTORY_MAX_BYTES: usize = 72;

/// Waits for the end of its input. Then it ends each master in directory `$1`, and removes that directory.
/// It outlasts the signal with which systemd stops all processes of a unit.
const CLEANER: &str = r#"trap '' HUP INT TERM
cat
for socket in "$1"/*; do
    case ${socket##*/} in *[!0-9]*) ;; *) ssh -F /dev/null -S "$socket" -O exit master ;; esac
done
rm -rf "$1""#;

/// A directory for the sockets of masters. Only this user can enter it, because access to a socket gives
/// access to its host.
pub struct Masters {
    dir: PathBuf,
    count: u64,
    /// Only this process holds the pipe, so the kernel closes it at the latest when the process ends.
    _cleaner: Option<ChildStdin>,
}

impl Masters {
    /// Creates the directory, and starts the process that cleans it up.
    pub fn new() -> io::Result<Masters> {
        let name = format!("dkc-ssh-{:012x}", crate::random::unique_u64() >> 16);
        let fits =
            |dir: &PathBuf| is_private(dir) && dir.as_os_str().len() + name.len() <= DIRECTORY_MAX_BYTES;
        let runtime = std::env::var_os("XDG_RUNTIME_DIR").map(PathBuf::from);
        let create = |parent: &Path| {
            let dir = parent.join(&name);
            let named =
                |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", dir.display()));
            DirBuilder::new().mode(0o700).create(&dir).map_err(named).map(|()| dir.clone())
        };
        // A unit's sandbox can make the session's directory read-only.
        let of_session = runtime.filter(fits).and_then(|parent| create(&parent).ok());
        let dir = of_session.map_or_else(|| create(Path::new("/tmp")), Ok)?;
        let mut command = Command::new("/bin/sh");
        command.args(["-c", CLEANER, "dkc"]).arg(&dir).current_dir("/");
        // Its own process group keeps Ctrl-C away from it.
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).process_group(0);
        let mut cleaner = command.spawn().inspect_err(|_| drop(std::fs::remove_dir(&dir)))?;
        let pipe = cleaner.stdin.take();
        std::thread::spawn(move || cleaner.wait());
        Ok(Masters { dir, count: 0, _cleaner: pipe })
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns the path for the socket of a new master. Its other files add an extension to that path.
    pub fn new_socket(&mut self) -> PathBuf {
        self.count += 1;
        self.dir.join(self.count.to_string())
    }
}

/// Returns an ssh that logs in, leaves a master at `socket` and exits. The caller adds the login. The master
/// ends after ten idle minutes.
pub fn master_command(socket: &Path) -> Command {
    let mut command = Command::new("ssh");
    command.args(["-M", "-N", "-f", "-T", "-S"]).arg(socket).stdin(Stdio::null()).stdout(Stdio::null());
    for option in
        ["ControlPersist=600", "ControlMaster=yes", "ClearAllForwardings=yes", "StreamLocalBindUnlink=yes"]
    {
        command.args(["-o", option]);
    }
    command
}

fn is_private(dir: &Path) -> bool {
    std::fs::metadata(dir).is_ok_and(|found| {
        found.is_dir() && found.uid() == nix::unistd::geteuid().as_raw() && found.mode() & 0o022 == 0
    })
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;
    use std::time::Duration;

    use super::*;

    #[test]
    fn ssh_control_sockets_need_a_directory_that_others_cannot_write_to() {
        let masters = Masters::new().unwrap();
        let dir = masters.dir();
        assert_eq!(std::fs::metadata(dir).unwrap().mode() & 0o777, 0o700);
        for (mode, want) in [(0o755, true), (0o770, false), (0o707, false), (0o700, true)] {
            std::fs::set_permissions(dir, std::fs::Permissions::from_mode(mode)).unwrap();
            assert_eq!(is_private(dir), want, "{mode:o}");
        }
        assert!(!is_private(&dir.join("missing")));
    }

    #[test]
    fn the_directory_ends_with_its_owner() {
        let mut masters = Masters::new().unwrap();
        let (dir, log) = (masters.dir().to_owned(), masters.new_socket().with_extension("log"));
        std::fs::write(log, "").unwrap();
        drop(masters);
        let mut pauses = std::iter::repeat_n(Duration::from_millis(10), 6000);
        while dir.exists() {
            std::thread::sleep(pauses.next().expect("the directory is removed"));
        }
    }
}
