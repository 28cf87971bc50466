//! Provides real hosts for a test, through a handle to the lab that `tests/lab/lab` creates. The lab is torn
//! down when the handle is dropped, even if the test has failed.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use parking_lot::{Condvar, Mutex};

use super::terminal::{COLUMNS, Terminal};
use super::{Ran, STATE_WAIT_MAX, wait_for_state};

pub const PASSWORD: &str = "correct-horse";
/// The size of a host's disk unless a test asks for another.
pub const DISK: &str = "768M";

/// The most labs that one process runs at once. With only two, two cores are idle for a third of the time.
/// Under cargo-nextest each test is a process, and the runner's configuration sets the limit.
const LABS_MAX: usize = 3;

/// Records which lab numbers are in use.
static TAKEN: Mutex<[bool; LABS_MAX]> = Mutex::new([false; LABS_MAX]);
static FREED: Condvar = Condvar::new();

/// A number that no other lab of this process has.
struct LabSlot(usize);

impl LabSlot {
    fn wait() -> LabSlot {
        let mut taken = TAKEN.lock();
        loop {
            if let Some(free) = taken.iter().position(|is_taken| !is_taken) {
                taken[free] = true;
                return LabSlot(free);
            }
            FREED.wait(&mut taken);
        }
    }
}

impl Drop for LabSlot {
    fn drop(&mut self) {
        TAKEN.lock()[self.0] = false;
        FREED.notify_one();
    }
}

/// Returns the `LAB_NAME` of a lab of this process. The first lab that starts has number 0.
pub fn name_of(number: usize) -> String {
    format!("t{}-{number}", std::process::id())
}

pub struct Lab {
    name: String,
    home: PathBuf,
    _slot: LabSlot,
}

impl Lab {
    /// Starts `count` hosts whose disks are in memory. The hosts listed in `systemd`, counted from 1, have
    /// systemd as pid 1.
    #[track_caller]
    pub fn up(count: usize, systemd: &[usize]) -> Lab {
        let systemd: Vec<String> = systemd.iter().map(|n| n.to_string()).collect();
        Lab::up_with(count, &["--in-memory", "--systemd", &systemd.join(",")])
    }

    /// Starts `count` hosts that the admin host reaches only as `cloud-user`, with SSH to a translated
    /// address. `ssh h1` works there. The hosts reach each other only at their private addresses.
    #[track_caller]
    pub fn up_strict_cloud(count: usize) -> Lab {
        Lab::up_with(count, &["--in-memory", "--strict-cloud"])
    }

    /// Starts `count` hosts whose pid 1 never reaps a process that has exited.
    #[track_caller]
    pub fn up_careless(count: usize) -> Lab {
        let all: Vec<String> = (1..=count).map(|n| n.to_string()).collect();
        Lab::up_with(count, &["--in-memory", "--careless", &all.join(",")])
    }

    /// `count` hosts with disks of this size, whose images are ordinary files below `/run`. Tests of lost
    /// writes use these, because a faster sync would shorten the time in which a write can be lost.
    #[track_caller]
    pub fn up_with_disk(count: usize, disk: &str) -> Lab {
        Lab::up_with(count, &["--disk", disk])
    }

    /// Starts `count` hosts with these options of `lab up`.
    #[track_caller]
    pub fn up_with(count: usize, options: &[&str]) -> Lab {
        let permit = LabSlot::wait();
        let name = name_of(permit.0);
        let lab = Lab { name, home: PathBuf::from(env!("CARGO_MANIFEST_DIR")), _slot: permit };
        lab.run(&["down"]).ok();
        let count = count.to_string();
        lab.run(&[&["up", &count], options].concat()).ok();
        lab
    }

    fn command(&self, args: &[&str]) -> Command {
        let program = Path::new(env!("CARGO_BIN_EXE_dkc"));
        let mut command = Command::new(self.home.join("tests/lab/lab"));
        command
            .args(args)
            .env("LAB_NAME", &self.name)
            .env("LAB_SHARE", format!("{} {}", program.parent().unwrap().display(), self.home.display()))
            .current_dir("/")
            .stdin(Stdio::null());
        command
    }

    /// Runs a command of the lab script.
    pub fn run(&self, args: &[&str]) -> Ran {
        // Use files instead of pipes, because the processes that the lab leaves running would hold a pipe
        // open forever.
        let out = tempfile::NamedTempFile::new().unwrap();
        let err = tempfile::NamedTempFile::new().unwrap();
        let status = self
            .command(args)
            .stdout(out.reopen().unwrap())
            .stderr(err.reopen().unwrap())
            .status()
            .unwrap_or_else(|e| panic!("tests/lab/lab does not start: {e}"));
        Ran {
            command: format!("lab {}", args.join(" ")),
            status: status.code().unwrap_or(-1),
            stdout: String::from_utf8_lossy(&std::fs::read(out.path()).unwrap()).into_owned(),
            stderr: String::from_utf8_lossy(&std::fs::read(err.path()).unwrap()).into_owned(),
        }
    }

    /// Returns the path under which this machine sees a file of a running host. Using it starts no process.
    pub fn path_on(&self, host: &str, path: &str) -> PathBuf {
        PathBuf::from(format!("/proc/{}/root{path}", self.pid_of(host)))
    }

    /// Returns a command that runs a program of this machine in the network of a running host. `nsenter`
    /// replaces itself with the program, so a signal to the child reaches the program.
    pub fn in_network_of(&self, host: &str, program: &str) -> Command {
        let mut command = Command::new("nsenter");
        command.args(["-t", &self.pid_of(host), "-n", "--", program]);
        command
    }

    /// Returns the id of a host's first process, or an empty text if the host is down.
    fn pid_of(&self, host: &str) -> String {
        let pid = std::fs::read_to_string(format!("/run/dkc-lab/{}/{host}/pid", self.name));
        pid.unwrap_or_default().trim().to_owned()
    }

    /// Removes the inventory and the SSH settings of the admin host, so that the next check begins afresh.
    #[track_caller]
    pub fn reset_admin(&self) {
        self.sh("admin", "cd /root && rm -rf inventory state .ssh/config .ssh/known_hosts").ok();
    }

    /// Runs a command as root on a host.
    pub fn on(&self, host: &str, args: &[&str]) -> Ran {
        let mut all = vec!["exec", host];
        all.extend(args);
        self.run(&all)
    }

    /// Runs a shell line as root on a host.
    pub fn sh(&self, host: &str, line: &str) -> Ran {
        self.on(host, &["sh", "-c", line])
    }

    fn dkc_args<'a>(&self, args: &[&'a str]) -> Vec<&'a str> {
        let mut all = vec![
            "exec",
            "admin",
            "env",
            "HOME=/root",
            "LANG=C.UTF-8",
            "TERM=xterm",
            "DKC_PAGER=",
            "DKC_INVENTORY=/root/inventory",
            "XDG_STATE_HOME=/root/state",
            env!("CARGO_BIN_EXE_dkc"),
        ];
        all.extend(args);
        all
    }

    /// Returns the start of a shell line that runs `dkc` with its environment on the admin host.
    pub fn dkc_line(&self) -> String {
        self.dkc_args(&[])[2..].join(" ")
    }

    /// Runs `dkc` on the admin host, without a terminal.
    pub fn dkc(&self, line: &str) -> Ran {
        let args = split(line);
        let args: Vec<&str> = args.iter().map(String::as_str).collect();
        let mut ran = self.run(&self.dkc_args(&args));
        ran.command = format!("dkc {line}");
        ran
    }

    pub fn wait_until_running(&self) {
        wait_for_state("running", STATE_WAIT_MAX, |line| self.dkc(line));
    }

    /// Runs `dkc` on the admin host, on a terminal that the test types into.
    pub fn terminal(&self, args: &[&str]) -> Terminal {
        self.terminal_wide(COLUMNS, args)
    }

    pub fn terminal_wide(&self, columns: u16, args: &[&str]) -> Terminal {
        let program = self.home.join("tests/lab/lab");
        // Ctrl-C must interrupt only dkc, and not the wrapper programs that start it.
        let mut all = vec!["sh", "-c", r#"trap "" INT; exec "$0" "$@""#, program.to_str().unwrap()];
        all.extend(self.dkc_args(args));
        Terminal::start_wide(columns, &all, &[("LAB_NAME", &self.name)])
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("--- the lab at the time of the failure\n{}", self.run(&["list"]).stdout);
            for host in ["h1", "h2", "h3", "h4"] {
                let tail = self.sh(host, "tail -n 15 /var/lib/dkc/*/log/dkcd.log /home/*/.local/share/dkc/*/log/dkcd.log 2>/dev/null");
                if !tail.stdout.is_empty() {
                    eprintln!("--- {host}\n{}", tail.stdout);
                }
            }
        }
        let down = self.run(&["down"]);
        if down.status != 0 {
            eprintln!("lab down: {}{}", down.stdout, down.stderr);
        }
    }
}

/// Splits a test's command line into arguments at spaces. Single quotes group words into one argument.
fn split(line: &str) -> Vec<String> {
    let mut args = Vec::new();
    for (i, part) in line.split('\'').enumerate() {
        if i % 2 == 1 {
            args.push(part.to_owned());
        } else {
            args.extend(part.split_whitespace().map(str::to_owned));
        }
    }
    args
}
