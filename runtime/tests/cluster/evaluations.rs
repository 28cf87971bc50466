//! Tests commands and scripts across tablets under contention.

use std::collections::BTreeSet;

use dkc_base::ids::Namespace;
use dkc_cluster::config::Protocol;
use dkc_cluster::ring::{SLOTS, slot_of};

use crate::lab::Lab;
use crate::slave::Application;

const CLIENTS: usize = 50;
/// Moves a job, stores its stream id in an undeclared key, and returns it.
const TAKE_JOB: &str = "local job = redis.call('LPOP', KEYS[ARGV[1] + 0]) local done = KEYS[3 - ARGV[1]] \
    redis.call('RPUSH', done, job) \
    redis.call('SET', done .. job, redis.call('XADD', done .. 's', '*', 'job', job), 'EX', 999) return job + 0";

#[test]
fn commands_span_tablets_and_fifty_clients_share_a_queue() {
    let lab = Lab::bootstrapped(2, 2, |_| {});
    lab.wait_for_leaders();
    let (_slave, listen) = lab.slave_of(Protocol::Redis, |all| all.request_deadline_ms = 60_000, None);
    let [queue, done] = [false, true].map(|is_upper| {
        let is_there = |key: &String| {
            (u32::from(slot_of(&Namespace::default(), key.as_bytes()).0) >= SLOTS / 2) == is_upper
        };
        (0..).map(|number| format!("{{{number}}}")).find(is_there).expect("a key")
    });
    let mut client = Application::connect(&listen);
    let jobs: String = (100..100 + 2 * CLIENTS).map(|job| format!(" {job}")).collect();
    client.check(&format!("RPUSH {queue}{jobs}\r\n"), ":100\r\n");
    let lmove = format!("LMOVE {queue} {done} LEFT RIGHT\r\n");

    // The two orders of the keys have different coordinators, so their attempts conflict.
    let work = |number: usize| {
        let mut client = Application::connect(&listen);
        let keys =
            if number < CLIENTS / 2 { format!("{queue} {done} 1") } else { format!("{done} {queue} 2") };
        let first = client.line(&format!("EVAL \"{TAKE_JOB}\" 2 {keys}\r\n"));
        client.check(&lmove, "$3\r\n");
        [first, client.line("")].map(|job| job.trim_start_matches(':').trim().parse::<usize>().expect(&job))
    };
    let taken: BTreeSet<usize> = std::thread::scope(|scope| {
        let workers: Vec<_> = (0..CLIENTS).map(|number| scope.spawn(move || work(number))).collect();
        workers.into_iter().flat_map(|worker| worker.join().expect("no errors")).collect()
    });
    assert_eq!(taken, (100..100 + 2 * CLIENTS).collect());

    let aborted = "redis.call('DEL', KEYS[2]) redis.call('GET', 'undeclared')";
    assert!(client.line(&format!("EVAL \"{aborted}\" 2 {queue} {done}\r\n")).starts_with("-CROSSSLOT"));
    client.check(&format!("WATCH {queue}w\r\nSET {queue}w 1\r\nMULTI\r\n"), "+OK\r\n+OK\r\n+OK\r\n");
    client.check(&format!("RENAME {done} {queue}\r\nEXEC\r\n"), "+QUEUED\r\n*-1\r\n");
    let in_order: String = (100..100 + 2 * CLIENTS).map(|job| format!("$3\r\n{job}\r\n")).collect();
    client.check(&format!("LRANGE {done} 0 -1\r\nXLEN {done}s\r\n"), &format!("*100\r\n{in_order}:50\r\n"));
    client.check(&lmove, "$-1\r\n");
}
