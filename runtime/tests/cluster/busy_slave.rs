//! Tests a slave with many clients or many requests against a real server.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use dkc_cluster::config::Protocol;
use dkc_platform::socket_table;

use crate::lab::{Lab, Server, wait_for};
use crate::slave::Application;

/// Starts a slave, and returns it with its Redis address once it can write.
fn ready_slave(lab: &Lab) -> (Server, String) {
    let (slave, listen) = lab.slave_of(Protocol::Redis, |all| all.request_deadline_ms = 30_000, None);
    wait_for("a leader", || Application::connect(&listen).line("SET ready 1\r\n") == "+OK\r\n");
    (slave, listen)
}

#[test]
fn blocked_clients_that_wait_in_the_slave_time_out_or_get_their_elements() {
    let lab = Lab::bootstrapped(1, 1, |_| {});
    let (_slave, listen) = ready_slave(&lab);
    let mut workers: Vec<Application> = (0..150).map(|_| Application::connect(&listen)).collect();
    workers.iter_mut().for_each(|worker| worker.send("BLPOP q 0\r\n"));
    // This outlasts the first poll, after which only 64 clients stay in the leader's queue.
    let mut producer = Application::connect(&listen);
    producer.check("BLPOP q 1.5\r\n", "*-1\r\n");
    drop(workers.drain(..70));
    // The closed connections may still take elements.
    producer.check(&format!("RPUSH q{}\r\n", " j".repeat(150)), ":150\r\n");
    workers.iter_mut().for_each(|worker| worker.check("", "*2\r\n$1\r\nq\r\n$1\r\nj\r\n"));
}

/// Counts the connections to a server in the kernel's table, because the server's status omits lanes.
fn connections_to(server: &Server) -> usize {
    let listen: SocketAddr = server.entry.address.to_string().parse().expect("an IP address");
    let clients = socket_table::read().into_iter().filter(|it| it.is_established && it.remote == listen);
    // The kernel may repeat a line if the table changes during the read.
    clients.map(|socket| socket.local).collect::<BTreeSet<_>>().len()
}

#[test]
fn a_busy_slave_opens_lanes_to_a_server_with_four_workers() {
    const WORKERS: usize = 4;
    const WRITES: usize = 1000;
    let mut lab = Lab::new(1, 1, |_| {});
    lab.servers[0].start_under(&["env", &format!("DKC_WORKER_THREADS={WORKERS}")]);
    lab.servers[0].wait_until_responsive();
    lab.found();
    // Each memcached command is a request of its own.
    let (_slave, listen) = lab.slave_of(Protocol::Memcache, |all| all.request_deadline_ms = 30_000, None);
    let sets = (0..WRITES).map(|key| format!("set k{key} 0 0 1\r\n0\r\n")).collect::<Vec<_>>();
    wait_for("a leader", || Application::connect(&listen).line(&sets[0]) == "STORED\r\n");
    assert!(connections_to(&lab.servers[0]) < WORKERS, "a quiet slave has no lanes");

    let pipeline = (0..WRITES).map(|key| format!("incr k{key} 1\r\n")).collect::<Vec<_>>().concat();
    let (mut application, mut round) = (Application::connect(&listen), 0);
    application.check(&sets.concat(), &"STORED\r\n".repeat(WRITES));
    let mut increment_all = || {
        round += 1;
        application.check(&pipeline, &format!("{round}\r\n").repeat(WRITES));
    };
    wait_for("a lane for each worker beside the main connection", || {
        increment_all();
        connections_to(&lab.servers[0]) > WORKERS
    });
    increment_all();
}
