//! Scripts that change nothing write no log entry, and a connection carries each source once.

use dkc_cluster::config::Protocol;
use dkc_cluster::wire::sources::DICTIONARY_MAX_BYTES;

use crate::lab::{Lab, wait_for};
use crate::scripts::redis;
use crate::slave::Application;

fn command(args: &[&str]) -> String {
    let each: String = args.iter().map(|word| format!("${}\r\n{word}\r\n", word.len())).collect();
    format!("*{}\r\n{each}", args.len())
}

#[test]
fn scripts_that_change_nothing_write_no_log_entry() {
    let lab = Lab::bootstrapped(1, 1, |parameters| parameters.script_timeout_ms = 20_000);
    let (_slave, mut application) = redis(&lab);
    let read = "return redis.call('strlen', 'n')";
    let library = format!(
        "#!lua name=l\nredis.register_function{{function_name='f', flags={{'no-writes'}}, callback=function() {read} end}}"
    );
    application.check(&command(&["FUNCTION", "LOAD", &library]), "$1\r\nl\r\n");
    let value = "v".repeat(5000);
    application.check(&command(&["SET", "n", &value]), "+OK\r\n");

    let entries = || lab.servers[0].status().tablets[0].applied_index;
    let before = entries();
    for _ in 0..20 {
        application.check(&command(&["EVAL_RO", read, "1", "n"]), ":5000\r\n");
        application.check(&command(&["FCALL_RO", "f", "1", "n"]), ":5000\r\n");
        let get = "#!lua flags=no-writes\nreturn redis.call('get', 'n')";
        application.check(&command(&["EVAL", get, "1", "n"]), &format!("$5000\r\n{value}\r\n"));
        application.check(&command(&["EVAL", "return redis.call('lpop', 'jobs')", "1", "jobs"]), "$-1\r\n");
    }
    // A script gets an entry if the leader has no lease at that moment, which happens on a busy machine.
    let written = entries() - before;
    assert!(written <= 4, "80 calls wrote {written} entries");

    let before = entries();
    application.check(&command(&["EVAL", "return redis.call('append', 'n', 'v')", "1", "n"]), ":5001\r\n");
    wait_for("an entry for the write", || entries() > before);
    application.check(&command(&["EVAL_RO", read, "1", "n"]), ":5001\r\n");
}

#[test]
fn a_leader_without_a_majority_answers_no_read_only_script() {
    let lab = Lab::bootstrapped(3, 1, |_| {});
    let (_slave, listen) = lab.slave_of(Protocol::Redis, |all| all.request_deadline_ms = 1_500, None);
    let mut application = Application::connect(&listen);
    let read = command(&["EVAL_RO", "return redis.call('exists', 'n')", "1", "n"]);
    wait_for("a leader", || application.line("SET n 1\r\n") == "+OK\r\n");
    wait_for("an answer", || application.line(&read) == ":1\r\n");
    let is_follower = |server: &&crate::lab::Server| {
        let status = server.status();
        status.tablets[0].leader != Some(status.node_id)
    };
    let followers: Vec<_> = lab.servers.iter().filter(is_follower).collect();
    followers.iter().for_each(|server| server.pause());
    wait_for("the end of the lease", || application.line("EXISTS n\r\n").starts_with('-'));
    let answer = application.line(&read);
    assert!(answer.starts_with('-'), "{answer}");
}

#[test]
fn scripts_run_after_the_source_cache_overflows_and_after_a_server_restart() {
    const SCRIPTS: usize = 6;
    let mut lab = Lab::bootstrapped(1, 1, |parameters| parameters.script_timeout_ms = 20_000);
    let (_slave, mut application) = redis(&lab);
    let comment = "x".repeat(DICTIONARY_MAX_BYTES / (SCRIPTS - 1));
    let mut run_all = || {
        for number in (0..SCRIPTS).chain([0]) {
            let call = command(&["EVAL", &format!("return {number} --{comment}"), "0"]);
            (0..2).for_each(|_| application.check(&call, &format!(":{number}\r\n")));
        }
        application.check(&command(&["EVAL", "", "0"]), "$-1\r\n");
    };
    run_all();
    lab.servers[0].stop();
    lab.servers[0].start();
    lab.servers[0].wait_until_responsive();
    run_all();
    assert!(!lab.servers[0].log().contains("whose source was not sent"));
}
