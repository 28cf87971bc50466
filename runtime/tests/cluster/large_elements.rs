//! Tests the wire version and the state format of long members, and of large replies that sessions keep.
//!
//! `KEEP=large-elements-12 cargo test -p dkcd --test cluster -- --ignored keeps_long_members` created
//! `tests/formats/large-elements-12`. It has a sorted set whose members differ only after 70,000 bytes, and
//! the reply to a pop that its sender has not received.

use bytes::BytesMut;
use dkc_base::ids::{ClusterId, Namespace, NodeUuid};
use dkc_cluster::config::{Parameters, Protocol};
use dkc_cluster::control::{ControlReply, DataRequest};
use dkc_cluster::wire::{Answer, FRAME_MAX_BYTES, Request};
use dkc_kv::operation::{Act, End, ListAct, Script};
use dkc_kv::{Command, Operation, Operations, Reply, VALUE_MAX_BYTES_LIMIT, Value};
use uuid::Uuid;

use crate::formats::{ADDRESS, keep, kept, reserve_address, server_of, split};
use crate::lab::{Lab, Server, wait_for};
use crate::misbehaving_slaves::{ask, request, try_connect};
use crate::scripts::redis;
use crate::service::purged_index;
use crate::slave::Application;

fn job(end: &str) -> String {
    "j".repeat(70_000) + end
}

fn run(server: &Server, words: &[&str]) -> ControlReply {
    let commands = vec![words.iter().map(|word| (*word).to_owned().into()).collect()];
    server.data(DataRequest::Run { namespace: Namespace::default(), commands, watched: None })
}

fn answer(value: Value) -> ControlReply {
    ControlReply::Data(Reply::Value(value))
}

fn pop(lab: &Lab, is_retry: bool) -> (usize, Reply) {
    let pop = Operation { key: "queue".into(), act: Act::List(ListAct::Pop { end: End::Left, count: None }) };
    write_in_session(lab, Operations::one(Namespace::default(), pop).into_command(), 1, is_retry)
}

/// Sends a write of one session to tablet 0. Returns the server that has answered, and its reply.
pub fn write_in_session(lab: &Lab, command: Command, sequence: u64, is_retry: bool) -> (usize, Reply) {
    let (runtime, tls) = (tokio::runtime::Runtime::new().expect("a runtime"), lab.foreign_slave_tls());
    let mut answered = None;
    wait_for("a leader answers the write", || {
        for (place, server) in lab.servers.iter().enumerate().filter(|(_, server)| server.is_running()) {
            let (group, first) = request(server, command.clone());
            let mut body = BytesMut::new();
            Request { sequence, is_retry, ..Request::decode(first).expect("a request") }.encode(&mut body);
            if let Ok(client) = runtime.block_on(try_connect(server, &tls))
                && let Answer::Reply(reply) = runtime.block_on(ask(&client, (group, body.freeze())))
            {
                answered = Some((place, reply));
            }
        }
        answered.is_some()
    });
    answered.expect("a reply")
}

fn is_job(reply: &Reply, end: &str) -> bool {
    *reply == Reply::Value(Value::Text(job(end).into()))
}

#[test]
#[ignore = "writes into the project; see the head of the file"]
fn keeps_long_members_and_a_large_reply_as_a_fixture() {
    let to = kept(&std::env::var("KEEP").expect("KEEP=NAME names it"));
    assert!(!to.exists(), "{} exists, and a kept directory never changes", to.display());
    let ids = (ClusterId(Uuid::new_v4()), NodeUuid(Uuid::new_v4()));
    let mut lab = Lab::of_one(ids, ADDRESS, |_| {});
    lab.start_all();
    lab.found();
    lab.wait_for_leaders();
    for end in ["d", "a", "c"] {
        assert_eq!(run(&lab.servers[0], &["zadd", "jobs", "1", &job(end)]), answer(Value::Integer(1)));
    }
    assert_eq!(run(&lab.servers[0], &["rpush", "queue", &job("1"), "next"]), answer(Value::Integer(2)));
    assert!(is_job(&pop(&lab, false).1, "1"));
    // A clean stop writes the rows into tables.
    assert_eq!(lab.servers[0].stop(), 0);
    keep(&lab.servers[0], &ids.0.to_string(), &to);
}

#[test]
fn the_fixture_has_its_long_members_and_its_large_reply() {
    let _address = reserve_address();
    let mut lab = server_of(&kept("large-elements-12"));
    let (status, output) = lab.servers[0].dkcd(&["check-directory"]);
    assert_eq!((status, output.trim()), (0, "ok"));
    lab.start_all();
    lab.wait_for_leaders();
    let server = &lab.servers[0];
    assert!(is_job(&pop(&lab, true).1, "1"));
    split(server);
    assert_eq!(run(server, &["llen", "queue"]), answer(Value::Integer(1)));
    assert_eq!(run(server, &["zadd", "jobs", "1", &job("b"), "1", &job("c")]), answer(Value::Integer(1)));
    let all = ["a", "b", "c", "d"].map(|end| Value::Text(job(end).into()));
    assert!(run(server, &["zrange", "jobs", "0", "-1"]) == answer(Value::Array(all.into())));
}

#[test]
fn a_retried_pop_gets_its_large_job_from_the_next_leader_and_after_a_power_cut() {
    let mut lab = Lab::bootstrapped(3, 1, |_| {});
    lab.wait_for_leaders();
    assert_eq!(run(&lab.servers[0], &["rpush", "queue", &job("1"), &job("2")]), answer(Value::Integer(2)));
    let (leader, reply) = pop(&lab, false);
    assert!(is_job(&reply, "1"));
    lab.servers[leader].kill();
    assert!(is_job(&pop(&lab, true).1, "1"));
    lab.kill_all();
    lab.start_all();
    lab.wait_for_leaders();
    assert!(is_job(&pop(&lab, true).1, "1"));
    wait_for("one job is left", || run(&lab.servers[0], &["llen", "queue"]) == answer(Value::Integer(1)));
}

#[test]
fn a_script_whose_writes_and_reply_exceed_an_ordinary_frame_is_replicated() {
    // With two servers, no entry commits without the follower.
    let lab = Lab::bootstrapped(2, 1, with_largest_values);
    lab.wait_for_leaders();
    let (_slave, listen) = lab.slave_of(Protocol::Redis, with_largest_values, None);
    let (mut application, bytes) = (Application::connect(&listen), FRAME_MAX_BYTES / 3 + 1);
    let bulk = format!("${bytes}\r\n{}\r\n", "j".repeat(bytes));
    application.check(&format!("*3\r\n$5\r\nRPUSH\r\n$1\r\nq\r\n{bulk}"), ":1\r\n");
    // Like Laravel's pop, this stores the job and returns it twice.
    let script =
        "local job = redis.call('lpop', 'q') redis.call('set', '{q}reserved', job) return {job, job}";
    application.check(&format!("EVAL \"{script}\" 1 q\r\n"), &format!("*2\r\n{bulk}{bulk}"));
    application.check("LLEN q\r\nSTRLEN {q}reserved\r\n", &format!(":0\r\n:{bytes}\r\n"));
}

/// Reserves a job as Laravel does, and returns both the job and its reserved copy.
const RESERVE: &str = "local job = redis.call('lpop', KEYS[1]) local reserved = cjson.decode(job) \
    reserved[1] = reserved[1] + 1 reserved = cjson.encode(reserved) \
    redis.call('zadd', '{q}reserved', 1, reserved) return {job, reserved}";

/// Returns a job of this size in JSON, with its number of attempts.
fn json_job(attempts: u8, bytes: usize) -> String {
    format!("[{attempts},\"{}\"]", "j".repeat(bytes - 6))
}

fn push_json_job(application: &mut Application, bytes: usize) {
    let job = json_job(0, bytes);
    application.check(&format!("*3\r\n$5\r\nRPUSH\r\n$1\r\nq\r\n${bytes}\r\n{job}\r\n"), ":1\r\n");
}

fn with_largest_values(all: &mut Parameters) {
    (all.value_max_bytes, all.script_timeout_ms) = (VALUE_MAX_BYTES_LIMIT as u64, 20_000);
    (all.log_segment_bytes, all.persist_interval_ms) = (all.value_max_bytes + (1 << 20), 100);
}

#[test]
fn a_script_reserves_the_largest_job_and_returns_it_twice() {
    // With two servers, no entry commits without the follower.
    let lab = Lab::bootstrapped(2, 1, with_largest_values);
    lab.wait_for_leaders();
    let (_slave, listen) = lab.slave_of(Protocol::Redis, with_largest_values, None);
    let (mut application, bytes) = (Application::connect(&listen), VALUE_MAX_BYTES_LIMIT);
    push_json_job(&mut application, bytes);
    let [job, reserved] = [0, 1].map(|attempts| format!("${bytes}\r\n{}\r\n", json_job(attempts, bytes)));
    application.check(&format!("EVAL \"{RESERVE}\" 1 q\r\n"), &format!("*2\r\n{job}{reserved}"));
    application.check("LLEN q\r\nZCARD {q}reserved\r\n", ":0\r\n:1\r\n");
}

#[test]
fn a_double_answer_survives_a_snapshot() {
    let mut lab = Lab::bootstrapped(3, 1, with_largest_values);
    lab.wait_for_leaders();
    lab.servers[2].kill();
    let (_slave, listen) = lab.slave_of(Protocol::Redis, with_largest_values, None);
    let (mut application, bytes) = (Application::connect(&listen), FRAME_MAX_BYTES / 2 + 1);
    push_json_job(&mut application, bytes);

    let (digest, source) = (dkc_script::digest(RESERVE.as_bytes()), RESERVE.into());
    let script = Script { digest, source, keys: vec!["q".into()], ..Script::default() };
    let reserve = Operation { key: "q".into(), act: Act::Script(Box::new(script)) };
    let reserve = Operations::one(Namespace::default(), reserve).into_command();
    let jobs = [0, 1].map(|attempts| Value::Text(json_job(attempts, bytes).into()));
    let wanted = Reply::Value(Script::answer(Value::Array(jobs.into()), Vec::new()));
    assert!(write_in_session(&lab, reserve.clone(), 1, false).1 == wanted);

    // The server that was away gets the session's reply in a snapshot.
    let reserved_at = lab.servers[0].status().tablets[0].last_index;
    let filler = "f".repeat(8 << 20);
    wait_for("both purge their logs", || {
        lab.servers[0].set("filler", &filler);
        lab.servers[..2].iter().all(|server| purged_index(server) >= reserved_at)
    });
    lab.servers[2].start();
    lab.servers[2].wait_until_responsive();
    wait_for("the snapshot", || lab.servers[2].status().tablets[0].applied_index > reserved_at);
    lab.servers[0].kill();
    assert!(write_in_session(&lab, reserve, 1, true).1 == wanted);
}

#[test]
fn a_script_reserves_a_job_as_a_long_member() {
    let lab = Lab::bootstrapped(2, 1, |_| {});
    lab.wait_for_leaders();
    let (_slave, mut application) = redis(&lab);
    let (job, key) = (job(""), "{a}queue");
    let bulk = format!("${}\r\n{job}\r\n", job.len());
    application.check(&format!("*3\r\n$5\r\nRPUSH\r\n$8\r\n{key}\r\n{bulk}"), ":1\r\n");
    let script = "return redis.call('zadd', '{a}reserved', 1, redis.call('lpop', KEYS[1]))";
    let reserve = format!("EVAL \"{script}\" 1 {key}\r\n");
    application.check(&reserve, ":1\r\n");
    application.check(&format!("LLEN {key}\r\nZCARD {{a}}reserved\r\n"), ":0\r\n:1\r\n");
}
