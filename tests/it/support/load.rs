//! Applications with the usual clients of both protocols, which work beside a slave for as long as a test
//! lasts and notice nothing.

use std::process::{Child, Command, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tempfile::NamedTempFile;

use super::lab::Lab;
use super::wait_for;

const PROGRAM: &str = include_str!("../../clients/load.py");
/// Its process, and then how it ended, are in files beside it. The program is Debian's, which has the
/// packages.
const RUN: &str =
    "/usr/bin/python3 /tmp/load.py 11211 6379 & echo $! >/tmp/load.pid; wait $!; echo $? >/tmp/load.status";

/// The slave on h4 speaks both protocols.
pub fn start_load(lab: &Lab) {
    let begin = format!("setsid sh -c '{RUN}' </dev/null >/tmp/load.log 2>&1 &");
    lab.sh("h4", &format!("cat >/tmp/load.py <<'PYTHON'\n{PROGRAM}PYTHON\n{begin}")).ok();
}

/// Ends them: there was neither an error nor a wrong answer.
#[track_caller]
pub fn load_noticed_nothing(lab: &Lab) {
    lab.sh("h4", "kill $(cat /tmp/load.pid); true").ok();
    wait_for("the applications to end", Duration::from_secs(60), || {
        (lab.sh("h4", "test -s /tmp/load.status").status == 0).then_some(())
    });
    lab.sh("h4", "cat /tmp/load.log; exit $(cat /tmp/load.status)").ok();
}

/// The same applications on loopback. They are killed when the handle is dropped.
pub struct Load {
    python: Child,
    log: NamedTempFile,
}

impl Load {
    pub fn start(memcached_port: u16, redis_port: u16) -> Load {
        let log = NamedTempFile::new().expect("a file for the output");
        let output = || Stdio::from(log.as_file().try_clone().expect("a handle"));
        let mut python = Command::new("/usr/bin/python3");
        python.args(["-c", PROGRAM]).arg(memcached_port.to_string()).arg(redis_port.to_string());
        let python = python.stdin(Stdio::null()).stdout(output()).stderr(output()).spawn().expect("it runs");
        Load { python, log }
    }

    /// Ends the applications, and asserts that they saw neither an error nor a wrong answer.
    #[track_caller]
    pub fn end_and_verify(mut self) {
        kill(Pid::from_raw(self.python.id().cast_signed()), Signal::SIGTERM).expect("a child");
        let status = wait_for("the applications to end", Duration::from_secs(60), || {
            self.python.try_wait().expect("a child")
        });
        assert!(status.success(), "{}", std::fs::read_to_string(self.log.path()).unwrap_or_default());
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        let _ = self.python.kill();
        let _ = self.python.wait();
    }
}
