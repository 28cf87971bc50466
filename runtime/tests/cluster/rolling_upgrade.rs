//! Servers are upgraded one by one while an application moves jobs through collections of every type. No job
//! is lost or repeated, and the replicas stay equal.
//!
//! The earlier release is this program, limited to an earlier wire version. Set `DKC_TEST_EARLIER_DAEMON` to
//! the path of a real release's `dkcd` to upgrade from that release.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc;

use dkc_cluster::control::{ControlReply, ControlRequest, ReplicaRequest};
use dkc_cluster::versions::STATE_FORMAT_NEWEST;
use dkc_cluster::wire::WIRE_VERSION_OLDEST;
use dkc_net::tls::TEST_WIRE_NEWEST;

use crate::formats::formats_of;
use crate::lab::{Lab, Server, wait_for};
use crate::redis_client::Client;

/// Jobs that wait in each collection.
const BACKLOG: usize = 500;
/// The minimum number of jobs that pass through the collections between two steps of the upgrade.
const JOBS_PER_STEP: usize = 20;

fn start_as_previous_release(server: &mut Server) {
    match std::env::var("DKC_TEST_EARLIER_DAEMON") {
        Ok(daemon) => server.start_under(&["sh", "-c", r#"shift; exec "$0" "$@""#, &daemon]),
        Err(_) => server.start_under(&["env", &format!("{TEST_WIRE_NEWEST}={WIRE_VERSION_OLDEST}")]),
    }
}

/// The strings and integers of an answer, separated by spaces.
fn ask(client: &mut Client, command: &str) -> String {
    let answer = String::from_utf8(client.run(command)).expect("text");
    let values = answer.lines().filter(|line| !line.starts_with(['*', '$']));
    Vec::from_iter(values.map(|line| line.trim_start_matches(':'))).join(" ")
}

fn additions(job: usize) -> [String; 6] {
    [
        format!("rpush {{q}}list {job:06}"),
        format!("zadd {{q}}sorted {job} {job:06}"),
        format!("sadd {{q}}set {job:06}"),
        format!("hset {{q}}hash {job:06} {job}"),
        format!("xadd {{q}}stream {job}-1 job {job}"),
        "xreadgroup group workers worker streams {q}stream >".to_owned(),
    ]
}

/// Adds a job and removes the oldest one. The answers show a lost or a repeated command.
fn pass_job(client: &mut Client, oldest: usize) {
    let job = oldest + BACKLOG;
    let (length, id) = ((BACKLOG + 1).to_string(), format!("{job}-1"));
    let delivery = format!("{{q}}stream {id} job {job}");
    for (command, expected) in additions(job).iter().zip([&length, "1", "1", "1", &id, &delivery]) {
        assert_eq!(ask(client, command), expected, "{command}");
    }
    for (command, expected) in [
        ("lpop {q}list".to_owned(), format!("{oldest:06}")),
        ("zpopmin {q}sorted".to_owned(), format!("{oldest:06} {oldest}")),
        (format!("srem {{q}}set {oldest:06}"), "1".to_owned()),
        (format!("hdel {{q}}hash {oldest:06}"), "1".to_owned()),
        (format!("xack {{q}}stream workers {oldest}-1"), "1".to_owned()),
        (format!("xdel {{q}}stream {oldest}-1"), "1".to_owned()),
    ] {
        assert_eq!(ask(client, &command), expected, "{command}");
    }
}

fn assert_backlog(client: &mut Client, oldest: usize) {
    let each = |text: fn(usize) -> String| Vec::from_iter((oldest..oldest + BACKLOG).map(text)).join(" ");
    let (names, pairs) = (each(|job| format!("{job:06}")), each(|job| format!("{job:06} {job}")));
    let entries = each(|job| format!("{job}-1 job {job}"));
    for (command, expected) in [
        ("lrange {q}list 0 -1", &names),
        ("smembers {q}set", &names),
        ("zrange {q}sorted 0 -1 withscores", &pairs),
        ("hgetall {q}hash", &pairs),
        ("xrange {q}stream - +", &entries),
        ("xreadgroup group workers worker streams {q}stream 0", &format!("{{q}}stream {entries}")),
    ] {
        assert!(ask(client, command) == *expected, "{command}");
    }
}

pub fn assert_replicas_are_equal(lab: &Lab) {
    let tablet = lab.servers[0].meta().ring.tablets[0].tablet;
    let request = ControlRequest::Replica { tablet, request: ReplicaRequest::Compare };
    wait_for("all replicas are compared", || {
        lab.servers.iter().any(|server| match server.try_ask(&request) {
            Some(ControlReply::Compared(comparison)) => {
                assert!(!comparison.differs(), "{comparison:?}");
                comparison.missing.is_empty()
            }
            _ => false,
        })
    });
}

#[test]
fn collections_under_load_lose_nothing_in_a_rolling_upgrade() {
    let mut lab = Lab::new(3, 1, |_| {});
    lab.servers.iter_mut().for_each(start_as_previous_release);
    lab.servers.iter().for_each(Server::wait_until_responsive);
    lab.found();
    lab.wait_for_leaders();
    let mut client = Client::of(&lab);
    client.run("xgroup create {q}stream workers 0 mkstream");
    for first in (0..BACKLOG).step_by(500) {
        client.run("multi");
        (first..first + 500).flat_map(additions).for_each(|command| drop(client.run(&command)));
        client.run("exec");
    }
    let passed = AtomicUsize::new(0);
    std::thread::scope(|scope| {
        // The load also ends if this thread panics, because the sender is then dropped.
        let (_running, end) = mpsc::channel::<()>();
        let (client, passed) = (&mut client, &passed);
        let load = scope.spawn(move || {
            while end.try_recv() == Err(mpsc::TryRecvError::Empty) {
                pass_job(client, passed.load(Ordering::Relaxed));
                passed.fetch_add(1, Ordering::Relaxed);
            }
        });
        let let_jobs_pass = || {
            let target = passed.load(Ordering::Relaxed) + JOBS_PER_STEP;
            wait_for("jobs pass", || load.is_finished() || passed.load(Ordering::Relaxed) >= target);
        };
        for at in 0..lab.servers.len() {
            let_jobs_pass();
            lab.servers[at].stop();
            lab.servers[at].start();
            lab.servers[at].wait_until_responsive();
        }
        wait_for("the format", || {
            lab.servers.iter().all(|server| formats_of(server).state == STATE_FORMAT_NEWEST)
        });
        let_jobs_pass();
    });
    assert_backlog(&mut client, passed.into_inner());
    assert_replicas_are_equal(&lab);
}
