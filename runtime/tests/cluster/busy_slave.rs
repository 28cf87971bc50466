//! Tests a slave with many clients or many requests against a real server.

use dkc_cluster::config::Protocol;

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
