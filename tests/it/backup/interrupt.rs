//! Kills a shell in the middle of a backup or a restore, however fast it is. A relay on each control socket
//! withholds some replies, so that the shell cannot finish first.

use std::fs;
use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dkc_cluster::config::paths::CONTROL_SOCKET;

use crate::loopback::Loopback;
use crate::support::wait_for;

/// The beginning of the names of some control requests.
pub type Requests = &'static str;

/// A backup asks for pages only after it has saved the id of its snapshot.
pub const PAGES: Requests = "cut_page";
/// A restore imports the records of a batch that it has not loaded as tables.
pub const IMPORTS: Requests = "import";

/// Decides from a request whether its reply is withheld. It runs after the server has executed the request.
type IsDue = Arc<dyn Fn(&str) -> bool + Send + Sync>;

/// Takes the place of a server's control socket until it is dropped.
struct Relay {
    socket: PathBuf,
    moved: PathBuf,
}

impl Relay {
    fn start(socket: PathBuf, is_due: IsDue, has_withheld: Arc<AtomicBool>) -> Relay {
        let moved = socket.with_file_name("moved.sock");
        fs::rename(&socket, &moved).expect("the server has a socket");
        let (listener, server) = (UnixListener::bind(&socket).expect("the name is free"), moved.clone());
        std::thread::spawn(move || {
            for shell in listener.incoming().map_while(Result::ok) {
                let (server, is_due, has_withheld) = (server.clone(), is_due.clone(), has_withheld.clone());
                std::thread::spawn(move || forward(&shell, &server, &is_due, &has_withheld));
            }
        });
        Relay { socket, moved }
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        let _ = fs::rename(&self.moved, &self.socket);
    }
}

fn forward(
    mut shell: &UnixStream,
    server: &Path,
    is_due: &IsDue,
    has_withheld: &AtomicBool,
) -> io::Result<()> {
    let mut server = BufReader::new(UnixStream::connect(server)?);
    for request in BufReader::new(shell).lines() {
        let (request, mut reply) = (request? + "\n", String::new());
        server.get_mut().write_all(request.as_bytes())?;
        if server.read_line(&mut reply)? == 0 {
            break;
        }
        if is_due(&request) {
            has_withheld.store(true, Ordering::SeqCst);
        } else {
            shell.write_all(reply.as_bytes())?;
        }
    }
    Ok(())
}

/// Runs a command, and kills it when a server of the cluster has executed one of these requests.
pub fn kill_command_at(requests: Requests, loopback: &Loopback, cluster: &str, command: &mut Command) {
    let start = format!("{{\"do\":\"{requests}");
    kill_command_when(Arc::new(move |request| request.starts_with(&start)), loopback, cluster, command);
}

/// Runs a command, and kills it at the first request to the cluster for which `is_due` holds.
pub fn kill_command_when(is_due: IsDue, loopback: &Loopback, cluster: &str, command: &mut Command) {
    let has_withheld = Arc::new(AtomicBool::new(false));
    let _relays: Vec<Relay> = (0_u32..)
        .map(|number| loopback.dir(&format!("{cluster}-{number}")).join(CONTROL_SOCKET))
        .take_while(|socket| socket.exists())
        .map(|socket| Relay::start(socket, is_due.clone(), has_withheld.clone()))
        .collect();
    let mut shell = command.stdout(Stdio::null()).spawn().expect("it runs");
    wait_for("the moment to kill the shell", Duration::from_secs(90), || {
        assert_eq!(shell.try_wait().expect("its status"), None, "the shell has ended by itself");
        has_withheld.load(Ordering::SeqCst).then_some(())
    });
    shell.kill().expect("it runs");
    shell.wait().expect("it has ended");
}

/// Like [`kill_command_at`], for a command line.
pub fn kill_at(requests: Requests, loopback: &Loopback, cluster: &str, line: &str) {
    let words = shlex::split(line).expect("words");
    kill_command_at(requests, loopback, cluster, loopback.stage.program().args(words));
}
