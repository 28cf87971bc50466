//! Starts scripts on the host of a backup location. It runs plain `ssh`, so the operator's own configuration,
//! keys and known hosts apply, as they do for scp. If that login fails, it tries the login that
//! [`set_second_login`] provides. All scripts of this process share one connection to each host.
//!
//! *Invariant:* ssh never prompts, so scheduled backups can use it.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read as _};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};

use dkc_platform::ssh_masters::{Masters, master_command};
use parking_lot::Mutex;

use super::gate::{self, Verb};
use crate::login_shell::{OUTPUT_MARKER, encode, line_for, quote};

/// Options for ssh: no prompts, a connect timeout, and keep-alives that detect a dead connection.
const OPTIONS: [&str; 8] = [
    "-o",
    "BatchMode=yes",
    "-o",
    "ConnectTimeout=10",
    "-o",
    "ServerAliveInterval=15",
    "-o",
    "ServerAliveCountMax=4",
];
/// Maximum number of bytes to read from ssh's standard error.
const REASON_MAX_BYTES: u64 = 4096;
const GREETING_MAX_BYTES: usize = 1 << 20;

/// On a backup node, this variable names the configuration for ssh, which has the address of its only place.
pub const SSH_CONFIG_VARIABLE: &str = "DKC_BACKUP_SSH_CONFIG";
/// The variable that names a backup node's private key.
pub const SSH_KEY_VARIABLE: &str = "DKC_BACKUP_SSH_KEY";
/// The variable that names the file with the host keys that a backup node accepts.
pub const SSH_KNOWN_HOSTS_VARIABLE: &str = "DKC_BACKUP_SSH_KNOWN_HOSTS";

/// Returns ssh's options and destination for a host's name.
type SecondLogin = Box<dyn Fn(&str) -> Option<Vec<String>> + Send>;

/// A location is passed around as text, in journals too, so it cannot carry a login.
static SECOND_LOGIN: Mutex<Option<SecondLogin>> = Mutex::new(None);

/// Sets the logins for hosts that plain `ssh HOST` cannot enter.
pub fn set_second_login(login: SecondLogin) {
    *SECOND_LOGIN.lock() = Some(login);
}

/// One command opens many stores, so the connections belong to the process.
static CONNECTIONS: Mutex<Option<Connections>> = Mutex::new(None);

struct Connections {
    masters: Masters,
    open: BTreeMap<Login, Master>,
}

/// The socket of a control master, and the destination with which it has logged in.
type Master = (PathBuf, Vec<String>);

/// The two ways to log in to a host, each as ssh's arguments up to the destination.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Login {
    plain: Vec<String>,
    second: Option<Vec<String>>,
}

impl Login {
    /// `host` has the form `[USER@]HOST[:PORT]`.
    pub(super) fn of(host: &str) -> Login {
        if let Some(plain) = login_of_backup_node() {
            return Login { plain, second: None };
        }
        let second = SECOND_LOGIN.lock().as_ref().and_then(|login| login(host));
        Login { plain: vec![format!("ssh://{host}")], second }
    }

    /// Starts a script on the host, with pipes for its input and output.
    pub(super) fn start_script(&self, script: &str, arguments: &[&str]) -> io::Result<Ssh> {
        self.start(line_of_script(script, arguments))
    }

    /// Like [`Self::start_script`], for an operation of a store.
    pub(super) fn start_verb(&self, verb: Verb, path: &Path, more: &[&str]) -> io::Result<Ssh> {
        self.start(line_of_verb(verb, path, more))
    }

    fn start(&self, line: String) -> io::Result<Ssh> {
        Ssh::spawn(Command::new("ssh").args(OPTIONS).args(self.connect()?).arg(line))
    }

    /// Logs in unless a connection is open, and returns the arguments that make ssh use that connection.
    fn connect(&self) -> io::Result<Vec<String>> {
        let mut all = CONNECTIONS.lock();
        // The directory of a session is removed at the operator's logout.
        all.take_if(|all| !all.masters.dir().exists());
        let known = all.as_ref().and_then(|all| all.open.get(self));
        // A killed master leaves its socket behind.
        if let Some(master) = known.filter(|(socket, _)| UnixStream::connect(socket).is_ok()) {
            return Ok(through(master));
        }
        // The operator's own control master may be the only way into a host that asks for a password.
        let mut check = Ssh::spawn(Command::new("ssh").args(["-O", "check"]).args(&self.plain))?;
        if check.wait_for_exit().is_ok() {
            return Ok(self.plain.clone());
        }
        if all.is_none() {
            *all = Masters::new().ok().map(|masters| Connections { masters, open: BTreeMap::new() });
        }
        // Without a writable directory, each script logs in separately.
        let Some(Connections { masters, open }) = &mut *all else { return Ok(self.plain.clone()) };
        let first = log_in(masters, &self.plain);
        let master = match &self.second {
            // The root account of a cloud image accepts the key, but runs no commands.
            Some(second) if !first.as_ref().is_ok_and(runs_commands) => log_in(masters, second)?,
            _ => first?,
        };
        Ok(through(open.entry(self.clone()).insert_entry(master).get()))
    }
}

/// Returns the arguments that make ssh use a master.
fn through((socket, destination): &Master) -> Vec<String> {
    let own = ["-o", "ControlMaster=no", "-S", &socket.to_string_lossy()].map(str::to_owned);
    [&own[..], destination].concat()
}

fn runs_commands(master: &Master) -> bool {
    let started =
        Ssh::spawn(Command::new("ssh").args(OPTIONS).args(through(master)).arg(line_of_script("", &[])));
    let greet = |mut ssh: Ssh| {
        // An account that only serves SFTP would wait for its input.
        drop(ssh.0.stdin.take());
        ssh.skip_greeting().and_then(|()| ssh.wait_for_exit())
    };
    started.and_then(greet).is_ok()
}

fn log_in(masters: &mut Masters, destination: &[String]) -> io::Result<Master> {
    let socket = masters.new_socket();
    // A proxy command keeps standard error open, so a pipe would not end.
    let log = socket.with_extension("log");
    let status = master_command(&socket).args(OPTIONS).args(destination).stderr(File::create(&log)?).status();
    let messages = std::fs::read(&log)?;
    std::fs::remove_file(log)?;
    check_exit(status?, &messages).map(|()| (socket, destination.to_vec()))
}

/// On failure, the error is the last line of ssh's standard error.
fn check_exit(status: ExitStatus, stderr: &[u8]) -> io::Result<()> {
    match String::from_utf8_lossy(stderr).lines().rfind(|line| !line.trim().is_empty()) {
        _ if status.success() => Ok(()),
        Some(reason) => Err(io::Error::other(reason.trim().to_owned())),
        None => Err(io::Error::other(format!("ssh ended: {status}"))),
    }
}

fn login_of_backup_node() -> Option<Vec<String>> {
    let file = |option: &str, variable: &str| {
        Some(format!("-o{option}=\"{}\"", std::env::var(variable).ok()?.replace('%', "%%")))
    };
    Some(vec![
        format!("-F{}", std::env::var(SSH_CONFIG_VARIABLE).ok()?),
        file("IdentityFile", SSH_KEY_VARIABLE)?,
        file("UserKnownHostsFile", SSH_KNOWN_HOSTS_VARIABLE)?,
        "backups".to_owned(),
    ])
}

fn line_of_script(script: &str, arguments: &[&str]) -> String {
    let arguments = Vec::from_iter(arguments.iter().map(|word| quote(word))).join(" ");
    line_for(&encode(&format!(
        "echo {OUTPUT_MARKER}; set -- {arguments}
{script}"
    )))
}

fn line_of_verb(verb: Verb, path: &Path, more: &[&str]) -> String {
    match gate::place() {
        Some(place) => verb.request(&place, path, more),
        None => line_of_script(&verb.script(), &[&[&*path.to_string_lossy()], more].concat()),
    }
}

/// An ssh process that is killed when this value is dropped.
pub(super) struct Ssh(pub(super) Child);

impl Ssh {
    fn spawn(command: &mut Command) -> io::Result<Ssh> {
        let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
        child.map(Ssh).map_err(|error| io::Error::new(error.kind(), format!("ssh does not start: {error}")))
    }

    /// Reads the login shell's own output. It reads single bytes, so that it takes none of the script's.
    pub(super) fn skip_greeting(&mut self) -> io::Result<()> {
        let (marker, mut seen, mut byte) = (format!("{OUTPUT_MARKER}\n"), Vec::new(), [0]);
        while !seen.ends_with(marker.as_bytes()) {
            if seen.len() > GREETING_MAX_BYTES {
                return Err(io::Error::other("the login shell prints too much before it runs a command"));
            }
            if self.0.stdout.as_mut().map_or(Ok(0), |stdout| stdout.read(&mut byte))? == 0 {
                self.wait_for_exit()?;
                return Err(io::Error::other("the login cannot run commands"));
            }
            seen.push(byte[0]);
        }
        Ok(())
    }

    /// Waits for ssh to exit.
    pub(super) fn wait_for_exit(&mut self) -> io::Result<()> {
        let mut stderr_text = Vec::new();
        if let Some(stderr) = self.0.stderr.take() {
            stderr.take(REASON_MAX_BYTES).read_to_end(&mut stderr_text)?;
        }
        check_exit(self.0.wait()?, &stderr_text)
    }
}

impl Drop for Ssh {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
