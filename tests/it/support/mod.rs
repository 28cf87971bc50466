//! Shared support for the whole-program tests: the lab of real hosts, and a terminal that a test can type
//! into.

pub mod advice;
pub mod browser;
pub mod cluster;
pub mod elastic;
pub mod lab;
pub mod load;
pub mod manual;
pub mod program;
pub mod s3;
pub mod shared;
pub mod terminal;
pub mod writer;

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::process::Output;
use std::time::{Duration, Instant};

pub use nix::sys::signal::Signal;

/// The longest that [`exchange`] waits for a part of the answer.
const ANSWER_MAX: Duration = Duration::from_secs(60);
/// The usual limit of [`wait_for_state`].
pub const STATE_WAIT_MAX: Duration = Duration::from_secs(60);

/// Sends text to a loopback port, and returns everything that arrives until the peer closes the connection.
#[track_caller]
pub fn exchange(port: u16, text: &str) -> String {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).expect("the pair listens");
    stream.set_read_timeout(Some(ANSWER_MAX)).expect("a limit");
    stream.write_all(text.as_bytes()).expect("the request is sent");
    let mut output = String::new();
    stream.read_to_string(&mut output).expect("an answer");
    output
}

/// Sends a signal to a process of this machine. A minimal system has no program named `kill`.
#[track_caller]
pub fn send_signal(pid: impl Into<u64>, signal: Signal) {
    let pid = nix::unistd::Pid::from_raw(pid.into().try_into().expect("a process id"));
    nix::sys::signal::kill(pid, signal).expect("the process runs");
}

/// Waits until `probe` returns a value. The limit should be generous, because several tests may share two
/// cores.
pub fn wait_for<T>(text: &str, limit: Duration, probe: impl FnMut() -> Option<T>) -> T {
    // A query such as `status` takes processor time from the work that the test is waiting for.
    poll(text, limit, |elapsed| (2 * elapsed).clamp(Duration::from_millis(50), Duration::from_secs(1)), probe)
}

/// Like [`wait_for`], but asks only every few seconds. Use it when the question logs in to hosts, and the
/// condition takes many seconds to come true and then stays true.
pub fn wait_for_slowly<T>(text: &str, limit: Duration, probe: impl FnMut() -> Option<T>) -> T {
    poll(text, limit, |_| Duration::from_secs(4), probe)
}

/// Waits until `status` reports this state of the cluster `c0`. `dkc` runs a command, in a lab or on
/// loopback.
pub fn wait_for_state(state: &str, limit: Duration, dkc: impl Fn(&str) -> Ran) {
    let wanted = format!("c0: {state}");
    wait_for(&wanted, limit, || (dkc("status cluster -n c0 --short").stdout.trim() == wanted).then_some(()));
}

/// `pause` computes the time between two questions from the time that the last question took.
fn poll<T>(
    text: &str,
    limit: Duration,
    pause: fn(Duration) -> Duration,
    mut probe: impl FnMut() -> Option<T>,
) -> T {
    let started = Instant::now();
    loop {
        let polled_at = Instant::now();
        if let Some(answer) = probe() {
            return answer;
        }
        assert!(started.elapsed() < limit, "waited {limit:?} in vain for: {text}");
        std::thread::sleep(pause(polled_at.elapsed()));
    }
}

/// A finished command, with both streams as text.
#[derive(Debug, Clone)]
pub struct Ran {
    pub command: String,
    pub status: i32,
    pub stdout: String,
    pub stderr: String,
}

impl Ran {
    pub fn of(command: String, output: &Output) -> Ran {
        Ran {
            command,
            status: output.status.code().unwrap_or(-1),
            stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        }
    }

    /// Asserts that the command ended with this exit status.
    #[track_caller]
    pub fn exits(self, status: i32) -> Ran {
        assert_eq!(
            self.status, status,
            "{}\n--- stdout\n{}\n--- stderr\n{}",
            self.command, self.stdout, self.stderr
        );
        advice::every_error_has_a_line_that_works(&self.command, &self.stderr);
        self
    }

    #[track_caller]
    pub fn ok(self) -> Ran {
        self.exits(0)
    }

    /// Asserts that standard output equals this text, ignoring surrounding white space.
    #[track_caller]
    pub fn prints(self, want: &str) -> Ran {
        assert_eq!(self.stdout.trim(), want, "{}\n--- stderr\n{}", self.command, self.stderr);
        self
    }

    /// Asserts that standard output or standard error contains this text.
    #[track_caller]
    pub fn says(self, want: &str) -> Ran {
        assert!(
            self.stdout.contains(want) || self.stderr.contains(want),
            "'{want}' is not in the output of {}\n--- stdout\n{}\n--- stderr\n{}",
            self.command,
            self.stdout,
            self.stderr
        );
        self
    }

    #[track_caller]
    pub fn never_says(self, unwanted: &str) -> Ran {
        assert!(
            !self.stdout.contains(unwanted) && !self.stderr.contains(unwanted),
            "'{unwanted}' is in the output of {}\n--- stdout\n{}\n--- stderr\n{}",
            self.command,
            self.stdout,
            self.stderr
        );
        self
    }
}
