//! Tests a slave process against abusive applications. The slave stays within its memory limit and keeps
//! serving well-behaved applications.

use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::process::Command;
use std::time::Instant;

use dkc_cluster::config::Parameters;
use dkc_cluster::control::{ControlReply, ControlRequest};
use nix::sys::resource::{Resource, getrlimit, setrlimit};

use super::lab::{Lab, Server, TIMEOUT, wait_for};

const MIB: usize = 1024 * 1024;
/// The memory that the slave may use for its connections.
const MEMORY_BYTES: usize = 32 * MIB;
/// The additional memory that the process needs for code, stacks, TLS to the servers and the allocator's
/// overhead.
const OVERHEAD_BYTES: usize = 24 * MIB;

/// The number of abusive clients, and the number of rounds for which a well-behaved application is observed
/// meanwhile.
struct Abuse {
    memory_bytes: usize,
    idle: usize,
    unread: usize,
    tricklers: usize,
    rounds: usize,
    /// The abusive clients must hold at least this much memory at some point, or the test proves nothing.
    held_min_bytes: usize,
}

/// A load that is small enough for every test run.
const ABUSE: Abuse = Abuse {
    memory_bytes: MEMORY_BYTES,
    idle: 500,
    unread: 200,
    tricklers: 100,
    rounds: 300,
    held_min_bytes: 16 * MIB,
};
/// The load for occasional measurements, with the default memory of a slave.
const ABUSE_MEASURED: Abuse = Abuse {
    memory_bytes: 256 * MIB,
    idle: 5_000,
    unread: 1_000,
    tricklers: 200,
    rounds: 3_000,
    held_min_bytes: 96 * MIB,
};
const GETS_UNREAD: usize = 32;

/// A well-behaved application.
pub struct Application {
    stream: BufReader<TcpStream>,
}

impl Application {
    pub fn connect(listen: &str) -> Application {
        let stream = TcpStream::connect(listen).expect("the slave listens");
        stream.set_read_timeout(Some(TIMEOUT)).expect("a limit");
        Application { stream: BufReader::new(stream) }
    }

    pub fn send(&mut self, sent: &str) {
        self.stream.get_mut().write_all(sent.as_bytes()).expect("is taken");
    }

    /// Sends one command, and returns its one-line reply.
    pub fn line(&mut self, sent: &str) -> String {
        self.send(sent);
        let mut line = String::new();
        self.stream.read_line(&mut line).expect("an answer");
        line
    }

    /// Sends commands that end the connection, and returns all replies.
    pub fn finish(mut self, sent: &str) -> String {
        self.send(sent);
        std::io::read_to_string(self.stream).expect("the replies")
    }

    pub fn has_answer(&self) -> bool {
        let stream = self.stream.get_ref();
        stream.set_nonblocking(true).expect("a socket");
        let has_answer = stream.peek(&mut [0]).is_ok();
        stream.set_nonblocking(false).expect("a socket");
        has_answer
    }

    /// Sends one command, and checks that the reply is `want`.
    pub fn check(&mut self, sent: &str, want: &str) {
        self.send(sent);
        let mut got = vec![0; want.len()];
        let answered = self.stream.read_exact(&mut got);
        let (sent, got) = (&sent[..sent.len().min(60)], String::from_utf8_lossy(&got));
        assert!(answered.is_ok(), "{sent:?}: {answered:?} after {got:?}");
        assert!(got == want, "{sent:?}: {:?}", &got[..got.len().min(200)]);
    }

    /// Returns the value of a key. The value must be a single line.
    pub fn get(&mut self, key: &str) -> Option<String> {
        self.stream.get_mut().write_all(format!("get {key}\r\n").as_bytes()).expect("is taken");
        let mut line = || {
            let mut line = String::new();
            self.stream.read_line(&mut line).expect("an answer");
            line.trim_end().to_owned()
        };
        if line() == "END" {
            return None;
        }
        let value = line();
        assert_eq!(line(), "END");
        Some(value)
    }
}

fn resident_bytes(slave: &Server) -> usize {
    let pages = std::fs::read_to_string(format!("/proc/{}/statm", slave.pid())).expect("it runs");
    pages.split(' ').nth(1).and_then(|pages| pages.parse::<usize>().ok()).expect("a number") * 4096
}

pub fn metric(slave: &Server, name: &str) -> u64 {
    let ControlReply::Text(text) = slave.ask(&ControlRequest::Metrics) else { panic!("no metrics") };
    let line = text.lines().find(|line| line.starts_with(name) && !line.starts_with('#'));
    line.and_then(|line| line.rsplit(' ').next()?.parse().ok()).unwrap_or_else(|| panic!("{name} in {text}"))
}

/// Sends as many bytes as the socket accepts without blocking.
fn push(stream: &mut TcpStream, bytes: &[u8]) {
    match stream.write(bytes) {
        Ok(_) => {}
        Err(error) if error.kind() == ErrorKind::WouldBlock => {}
        // The slave may have closed the connection.
        Err(_) => {}
    }
}

fn connect_quietly(listen: &str) -> TcpStream {
    let stream = TcpStream::connect(listen).expect("the slave listens");
    stream.set_nonblocking(true).expect("a socket");
    stream
}

#[test]
fn abusive_clients_stay_within_the_memory_limit_and_do_not_affect_others() {
    withstands(&ABUSE);
}

/// `runtime/benches/slave_memory` runs it.
#[test]
#[ignore = "a measurement: thousands of connections"]
fn measure_the_memory_cost_of_abusive_clients() {
    withstands(&ABUSE_MEASURED);
}

fn withstands(abuse: &Abuse) {
    let lab = Lab::bootstrapped(1, 2, |_| {});
    let memory_bytes = abuse.memory_bytes;
    let (slave, listen) = lab.slave(|parameters| {
        parameters.slave_memory_bytes = memory_bytes as u64;
        parameters.connections_max = 8192;
    });
    let mut application = Application::connect(&listen);
    let large = "x".repeat(MIB);
    application.check(&format!("set large 0 0 {MIB}\r\n{large}\r\n"), "STORED\r\n");
    application.check("set small 0 0 5\r\nsmall\r\n", "STORED\r\n");
    let before = resident_bytes(&slave);

    let idle: Vec<TcpStream> = (0..abuse.idle).map(|_| connect_quietly(&listen)).collect();
    let mut unread: Vec<TcpStream> = (0..abuse.unread).map(|_| connect_quietly(&listen)).collect();
    unread.iter_mut().for_each(|stream| push(stream, "get large\r\n".repeat(GETS_UNREAD).as_bytes()));
    let mut tricklers: Vec<TcpStream> = (0..abuse.tricklers).map(|_| connect_quietly(&listen)).collect();
    tricklers.iter_mut().for_each(|stream| push(stream, format!("set trickle 0 0 {MIB}\r\n").as_bytes()));
    let mut endless = connect_quietly(&listen);
    push(&mut endless, b"get");

    let (mut largest, mut least_free, mut latencies) = (0, memory_bytes, Vec::with_capacity(abuse.rounds));
    for round in 0..abuse.rounds {
        tricklers.iter_mut().for_each(|stream| push(stream, b"x"));
        push(&mut endless, " of-many-keys".repeat(4096).as_bytes());
        let started = Instant::now();
        application.check("get small\r\n", "VALUE small 0 5\r\nsmall\r\nEND\r\n");
        latencies.push(started.elapsed());
        application.check(&format!("set own 0 0 4\r\n{round:04}\r\n"), "STORED\r\n");
        if round % 20 == 0 {
            let mut new_client = Application::connect(&listen);
            new_client.check("get own\r\n", &format!("VALUE own 0 4\r\n{round:04}\r\nEND\r\n"));
            least_free = least_free.min(metric(&slave, "dkc_slave_memory_free_bytes") as usize);
        }
        largest = largest.max(resident_bytes(&slave));
    }
    assert!(
        least_free + abuse.held_min_bytes <= memory_bytes,
        "{} MiB were free all the time",
        least_free / MIB
    );
    let bound = before + memory_bytes + OVERHEAD_BYTES;
    assert!(largest <= bound, "{} MiB, {} before, at most {}", largest / MIB, before / MIB, bound / MIB);

    drop((idle, unread, tricklers, endless));
    wait_for("all memory is given back", || {
        metric(&slave, "dkc_slave_memory_free_bytes") == memory_bytes as u64
    });
    application.check("get large\r\n", &format!("VALUE large 0 {MIB}\r\n{large}\r\nEND\r\n"));
    let after = resident_bytes(&slave);
    assert!(after <= bound, "{} MiB after everybody has gone", after / MIB);
    latencies.sort();
    let at = |share: usize| latencies[(latencies.len() * share / 1000).min(latencies.len() - 1)].as_micros();
    println!(
        "{} MiB before, {} at most, {} after; of the {} MiB for connections {} were free at least; an application that behaves: {} answers, p50 {} us, p99 {} us, at most {} us",
        before / MIB,
        largest / MIB,
        after / MIB,
        memory_bytes / MIB,
        least_free / MIB,
        latencies.len(),
        at(500),
        at(990),
        at(1000)
    );
}

#[test]
fn idle_stalled_and_non_reading_clients_are_disconnected() {
    let lab = Lab::bootstrapped(1, 1, |_| {});
    let (slave, listen) = lab.slave(|parameters| {
        parameters.client_idle_timeout_ms = 1_000;
        parameters.client_stall_timeout_ms = 1_000;
    });
    let mut application = Application::connect(&listen);
    application.check(&format!("set large 0 0 {MIB}\r\n{}\r\n", "x".repeat(MIB)), "STORED\r\n");
    let mut silent = connect_quietly(&listen);
    let mut half = connect_quietly(&listen);
    push(&mut half, b"set a 0 0 100\r\nhalf");
    let mut non_reading = connect_quietly(&listen);
    push(&mut non_reading, "get large\r\n".repeat(64).as_bytes());
    wait_for("three are closed, and the one that asks is not", || {
        application.check("mn\r\n", "MN\r\n");
        metric(&slave, "dkc_slave_timed_out_connections_total") == 3
    });
    for stream in [&mut silent, &mut half] {
        stream.set_nonblocking(false).expect("a socket");
        let mut rest = Vec::new();
        let ended = stream.read_to_end(&mut rest);
        assert!(rest.is_empty() && ended.is_ok_and(|count| count == 0), "{rest:?}");
    }
    non_reading.set_nonblocking(false).expect("a socket");
    let mut taken = Vec::new();
    // The kernel may report that the peer has reset the connection.
    let _ = non_reading.read_to_end(&mut taken);
    assert!(taken.len() < 64 * MIB, "it was answered in full");
}

/// Raises this process's limit on open files as far as the host allows, and returns the new limit.
fn raise_open_files_limit() -> u64 {
    let (_, most) = getrlimit(Resource::RLIMIT_NOFILE).expect("a limit");
    setrlimit(Resource::RLIMIT_NOFILE, most, most).expect("it is raised");
    most
}

fn idle_connections(listen: &str, count: usize) -> Vec<TcpStream> {
    /// This is less than the listener's backlog.
    const AT_ONCE: usize = 500;
    let connect = |number: usize| {
        let mut application = Application::connect(listen);
        if number.is_multiple_of(AT_ONCE) {
            application.check("mn\r\n", "MN\r\n");
        }
        application.stream.into_inner()
    };
    (0..count).map(connect).collect()
}

#[test]
#[ignore = "needs memcached"]
fn the_tools_of_libmemcached_work_beside_a_few_idle_connections() {
    raise_open_files_limit();
    libmemcached_works_beside_idle_connections(300);
}

#[test]
fn clients_beyond_the_limit_on_open_files_are_refused_and_leave_files_to_the_slave() {
    let lab = Lab::bootstrapped(1, 1, |_| {});
    let (mut slave, listen) = lab.slave(|_| {});
    slave.kill();
    slave.start_under(&["sh", "-c", "ulimit -n 200 && exec \"$@\"", "sh"]);
    wait_for("the slave answers", || slave.try_node_status().is_some());
    let mut first = Application::connect(&listen);
    first.check("mn\r\n", "MN\r\n");
    let mut others: Vec<_> = (0..300).map(|_| Application::connect(&listen)).collect();
    others[299].check("", "ERROR Too many open connections\r\n");
    wait_for("all but 75 are refused", || metric(&slave, "dkc_slave_rejected_connections_total") == 301 - 75);
    first.check("set a 0 0 1\r\n1\r\n", "STORED\r\n");
}

#[test]
#[ignore = "needs 12,000 open files"]
fn the_tools_of_libmemcached_work_beside_ten_thousand_idle_connections() {
    // The other tests of this process may have 2,000 files open meanwhile.
    let limit = raise_open_files_limit();
    assert!(limit >= 12_000, "this test needs 12,000 open files, but the hard limit is {limit}");
    libmemcached_works_beside_idle_connections(10_000);
}

/// libmemcached, and every client that is built on it, refuses a server whose version does not begin with
/// three numbers.
fn libmemcached_works_beside_idle_connections(count: usize) {
    let lab = Lab::bootstrapped(1, 1, |_| {});
    let (mut slave, listen) = lab.slave(|parameters| parameters.connections_max = 12_000);
    // The soft limit on open files is too low for the idle connections, so the slave must raise it.
    slave.kill();
    slave.start_under(&["sh", "-c", "ulimit -S -n 256 && exec \"$@\"", "sh"]);
    wait_for("the slave answers", || slave.try_node_status().is_some());
    let before = resident_bytes(&slave);
    let mut idle = idle_connections(&listen, count);
    let run = |args: &[&str]| {
        let server = format!("--servers={listen}");
        let output = Command::new(args[0]).arg(server).args(&args[1..]).output().expect("libmemcached-tools");
        let reply = [output.stdout, output.stderr].concat();
        (output.status.code(), String::from_utf8_lossy(&reply).into_owned())
    };
    assert_eq!(run(&["memcping"]).0, Some(0), "{:?}", run(&["memcping"]));
    let (status, text) = run(&["memcstat"]);
    assert!(status == Some(0) && text.contains("version: 1.6.18"), "{text}");
    let mut application = Application::connect(&listen);
    application.check("set tool 7 0 5\r\nvalue\r\n", "STORED\r\n");
    assert_eq!(run(&["memccat", "tool"]), (Some(0), "value\n".into()));
    assert_eq!(run(&["memcexist", "tool"]).0, Some(0));
    assert_eq!(run(&["memctouch", "--expire=100", "tool"]).0, Some(0));
    assert_eq!(run(&["memcrm", "tool"]).0, Some(0));
    application.check("get tool\r\n", "END\r\n");
    application.check("set tool 7 0 5\r\nvalue\r\n", "STORED\r\n");
    assert_eq!(run(&["memcflush"]).0, Some(0));
    application.check("get tool\r\n", "END\r\n");
    let mut line = String::new();
    application.stream.get_mut().write_all(b"version\r\n").expect("is taken");
    application.stream.read_line(&mut line).expect("an answer");
    assert!(line.starts_with("VERSION 1.6.18"), "{line}");

    assert!(metric(&slave, "dkc_slave_connections ") > idle.len() as u64);
    assert_eq!(metric(&slave, "dkc_slave_memory_free_bytes"), Parameters::default().slave_memory_bytes);
    let grown = resident_bytes(&slave).saturating_sub(before);
    assert!(grown as u64 <= Parameters::default().slave_memory_bytes, "{} MiB", grown / MIB);
    let stream = idle.pop().expect("an idle connection");
    Application { stream: BufReader::new(stream) }.check("mn\r\n", "MN\r\n");
}
