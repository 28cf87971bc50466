//! Tests a node without systemd: starting in the background, restarting, stopping and giving up.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixDatagram;

use dkc_cluster::config::paths;
use dkc_cluster::control::{ControlReply, ControlRequest};
use nix::fcntl::{Flock, FlockArg};
use nix::sys::signal::Signal;

use crate::lab::{Lab, Server, TIMEOUT, wait_for};

/// Stops the processes that `supervise` started, even if the test fails.
struct Supervised<'a>(&'a Server);
impl Drop for Supervised<'_> {
    fn drop(&mut self) {
        self.0.dkcd(&["stop"]);
    }
}

fn pid(server: &Server, name: &str) -> i32 {
    fs::read_to_string(server.directory.join(name))
        .ok()
        .and_then(|text| text.trim().parse().ok())
        .unwrap_or(0)
}

#[test]
fn a_supervised_daemon_is_restarted_and_stops_on_request() {
    let lab = Lab::new(1, 1, |_| {});
    let server = &lab.servers[0];
    let _end = Supervised(server);
    assert_eq!(server.dkcd(&["supervise"]), (0, String::new()));
    server.wait_until_responsive();
    let first = pid(server, paths::DAEMON_LOCK);
    assert_ne!(first, pid(server, paths::PID_FILE));
    let (status, text) = server.dkcd(&["supervise"]);
    assert!(status == 1 && text.contains("already running"), "{text}");

    nix::sys::signal::kill(nix::unistd::Pid::from_raw(first), nix::sys::signal::Signal::SIGKILL)
        .expect("killed");
    wait_for("another daemon runs", || {
        server.try_node_status().is_some_and(|status| status.pid as i32 != first)
    });
    for lock in [paths::PID_FILE, paths::DAEMON_LOCK] {
        nix::sys::signal::kill(nix::unistd::Pid::from_raw(pid(server, lock)), Signal::SIGSTOP)
            .expect("frozen");
    }
    assert_eq!(server.dkcd(&["stop"]), (0, String::new()), "frozen processes stop too");
    assert!(server.try_node_status().is_none(), "nothing answers any more");
    let log = fs::read_to_string(server.directory.join(paths::LOG_FILE)).expect("a log file");
    assert!(log.contains("the daemon ended with signal: 9") && log.trim_end().ends_with("stopped"), "{log}");
    assert_eq!(server.dkcd(&["stop"]), (0, String::new()), "stopping what does not run is no failure");
}

fn kill(pid: i32) {
    nix::sys::signal::kill(nix::unistd::Pid::from_raw(pid), nix::sys::signal::Signal::SIGKILL)
        .expect("killed");
}

/// A killed process holds its lock until the kernel has cleaned it up.
fn wait_until_unlocked(server: &Server, name: &str) {
    wait_for("the lock is let go of", || {
        let file = fs::File::open(server.directory.join(name)).expect("a lock file");
        Flock::lock(file, FlockArg::LockExclusiveNonblock).is_ok()
    });
}

/// Makes the daemon log lines that no process reads any longer. Each connection that does not speak TLS
/// causes one line.
fn provoke_log_line(server: &Server) {
    for _ in 0..5 {
        let mut connection = TcpStream::connect(server.entry.address.to_string()).expect("it listens");
        connection.write_all(b"this is no handshake\r\n\r\n").expect("sent");
        // The connection may end with a TLS alert or with a reset.
        let _ = connection.read_to_end(&mut Vec::new());
    }
}

/// Waits until a daemon of this node answers whose pid is not in `than`, and returns that pid.
fn wait_for_another(server: &Server, than: &[i32]) -> i32 {
    wait_for("another daemon runs", || {
        server.try_node_status().is_some_and(|status| !than.contains(&(status.pid as i32)))
    });
    pid(server, paths::DAEMON_LOCK)
}

#[test]
fn a_node_recovers_from_a_killed_daemon_or_supervisor_and_stops_on_request() {
    let lab = Lab::new(1, 1, |_| {});
    let server = &lab.servers[0];
    let _end = Supervised(server);
    assert_eq!(server.dkcd(&["supervise"]), (0, String::new()));
    let mut daemons = vec![wait_for_another(server, &[])];
    for round in 1..=2 {
        // Kill only the supervisor. Its daemon keeps serving until the next supervisor takes over.
        kill(pid(server, paths::PID_FILE));
        provoke_log_line(server);
        assert!(server.try_node_status().is_some_and(|status| daemons.contains(&(status.pid as i32))));
        wait_until_unlocked(server, paths::PID_FILE);
        assert_eq!(server.dkcd(&["supervise"]), (0, String::new()), "round {round}");
        daemons.push(wait_for_another(server, &daemons));
        // Kill only the daemon. The crash is counted for `status`.
        kill(daemons[daemons.len() - 1]);
        daemons.push(wait_for_another(server, &daemons));
        let output = fs::read_to_string(server.directory.join(paths::RESTARTS)).expect("a count");
        assert!(output.starts_with("1 signal: 9"), "{output}");
        // Kill both the supervisor and the daemon.
        kill(pid(server, paths::PID_FILE));
        wait_until_unlocked(server, paths::PID_FILE);
        kill(daemons[daemons.len() - 1]);
        assert_eq!(server.dkcd(&["supervise"]), (0, String::new()), "round {round}");
        daemons.push(wait_for_another(server, &daemons));
        assert!(!server.directory.join(paths::RESTARTS).exists(), "a new supervisor counts anew");
    }
    kill(pid(server, paths::PID_FILE));
    assert_eq!(server.dkcd(&["stop"]), (0, String::new()));
    assert!(server.try_node_status().is_none(), "an orphan is stopped as well");
}

#[test]
fn the_supervisor_gives_up_on_a_daemon_that_cannot_start_and_reports_the_reason() {
    let lab = Lab::new(1, 1, |_| {});
    let server = &lab.servers[0];
    let _end = Supervised(server);
    fs::remove_file(server.directory.join(paths::IDENTITY)).expect("removed");
    assert_eq!(server.dkcd(&["supervise"]).0, 0);
    let path = server.directory.join(paths::GAVE_UP);
    wait_for("the reason is written", || path.exists());
    let reason = fs::read_to_string(path).expect("readable");
    assert!(reason.contains("exit status: 78") && reason.contains("no data yet"), "{reason}");
}

#[test]
fn systemd_gets_ready_watchdog_and_stopping_notifications() {
    let mut lab = Lab::new(1, 1, |_| {});
    let path = lab.servers[0].directory.join("notify");
    let systemd = UnixDatagram::bind(&path).expect("a socket");
    systemd.set_read_timeout(Some(TIMEOUT)).expect("a limit");
    let socket = format!("NOTIFY_SOCKET={}", path.display());
    lab.servers[0].start_under(&["env", &socket, "WATCHDOG_USEC=200000"]);
    let mut buffer = [0; 256];
    let mut receive = || {
        let count = systemd.recv(&mut buffer).expect("a word from the daemon");
        String::from_utf8_lossy(&buffer[..count]).trim().to_owned()
    };
    while receive() != "READY=1" {}
    assert_eq!([receive(), receive()], ["WATCHDOG=1", "WATCHDOG=1"], "again and again");
    let reply = lab.servers[0].ask(&ControlRequest::Workers);
    let ControlReply::Workers(workers) = reply else { panic!("{reply:?}") };
    assert!(workers.iter().any(|worker| worker.name == "watchdog" && worker.state != "ended"), "{workers:?}");
    lab.servers[0].signal(Signal::SIGTERM);
    while receive() != "STOPPING=1" {}
    assert_eq!(lab.servers[0].stop(), 0);
}
