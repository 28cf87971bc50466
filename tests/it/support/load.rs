//! Runs applications with the usual clients of both protocols beside a slave for the duration of a test. They
//! must not see any disruption.

use std::process::{Child, Command, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tempfile::NamedTempFile;

use super::lab::Lab;
use super::wait_for;

const PROGRAM: &str = include_str!("../../clients/load.py");
const LEDGER: &str = include_str!("../../clients/ledger.py");
/// Debian's Python, which has the client packages.
const PYTHON: &str = "/usr/bin/python3";

/// The running applications. They are killed when the handle is dropped.
pub struct Load {
    python: Child,
    log: NamedTempFile,
}

impl Load {
    /// Starts the applications beside a slave on loopback.
    pub fn start(memcached_port: u16, redis_port: u16) -> Load {
        Load::spawn(Command::new(PYTHON), PROGRAM, &[memcached_port, redis_port])
    }

    /// Starts the applications beside the slave on h4, which must speak both protocols.
    pub fn start_in(lab: &Lab) -> Load {
        Load::spawn(lab.in_network_of("h4", PYTHON), PROGRAM, &[11211, 6379])
    }

    /// Starts `ledger.py` beside the slave on h4, with this Redis port.
    pub fn start_ledger_in(lab: &Lab, port: u16) -> Load {
        Load::spawn(lab.in_network_of("h4", PYTHON), LEDGER, &[port])
    }

    fn spawn(mut python: Command, program: &str, ports: &[u16]) -> Load {
        let log = NamedTempFile::new().expect("a file for the output");
        let output = || Stdio::from(log.as_file().try_clone().expect("a handle"));
        python.args(["-c", program]).args(ports.iter().map(u16::to_string));
        let python = python.stdin(Stdio::null()).stdout(output()).stderr(output()).spawn().expect("it runs");
        Load { python, log }
    }

    /// Ends the applications, and asserts that they saw neither an error nor a wrong answer. Returns their
    /// output.
    #[track_caller]
    pub fn end_and_verify(mut self) -> String {
        kill(Pid::from_raw(self.python.id().cast_signed()), Signal::SIGTERM).expect("a child");
        let status = wait_for("the applications to end", Duration::from_secs(60), || {
            self.python.try_wait().expect("a child")
        });
        let output = std::fs::read_to_string(self.log.path()).unwrap_or_default();
        assert!(status.success(), "{output}");
        output
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        let _ = self.python.kill();
        let _ = self.python.wait();
    }
}
