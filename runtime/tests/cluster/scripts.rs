//! Tests scripts, messages and streams on servers of two different releases, and scripts that never end.

use dkc_cluster::config::{Parameters, Protocol};
use dkc_cluster::control::ControlRequest;
use dkc_cluster::ring::{SLOTS, slot_of};

use crate::lab::{Lab, Server, wait_for};
use crate::slave::Application;

/// A slave that speaks RESP, and a connection to it.
pub fn redis(lab: &Lab) -> (Server, Application) {
    let (slave, listen) =
        lab.slave_of(Protocol::Redis, |parameters| parameters.request_deadline_ms = 30_000, None);
    (slave, Application::connect(&listen))
}

#[test]
fn a_transaction_may_be_as_large_as_a_value() {
    let larger = |parameters: &mut Parameters| parameters.value_max_bytes = 3 << 20;
    let lab = Lab::bootstrapped(1, 1, larger);
    let (_slave, listen) = lab.slave_of(Protocol::Redis, larger, None);
    let mut application = Application::connect(&listen);
    application.check("MULTI\r\n", "+OK\r\n");
    (0..60).for_each(|_| application.check(&format!("SET k {}\r\n", "x".repeat(50_000)), "+QUEUED\r\n"));
    application.check("EXEC\r\n", &format!("*60\r\n{}", "+OK\r\n".repeat(60)));
}

#[test]
fn reads_and_other_tablets_are_served_during_an_endless_script() {
    let lab = Lab::bootstrapped(1, 2, |parameters| parameters.script_timeout_ms = 20_000);
    let (_slave, listen) = lab.slave_of(Protocol::Redis, |all| all.request_deadline_ms = 60_000, None);
    let (mut spinning, mut other) = (Application::connect(&listen), Application::connect(&listen));
    let in_half = |is_upper: bool| {
        let is_there = |key: &String| {
            (u32::from(slot_of(&Default::default(), key.as_bytes()).0) >= SLOTS / 2) == is_upper
        };
        (0..).map(|number| format!("k{number}")).find(is_there).unwrap()
    };
    let (here, elsewhere) = (in_half(false), in_half(true));
    other.check(&format!("INCR {here}\r\n"), ":1\r\n");
    spinning.send(&format!("EVAL \"redis.call('incr', KEYS[1]) while true do end\" 1 {here}\r\n"));
    for count in 1..=200 {
        other.check(&format!("GET {here}\r\nINCR {elsewhere}\r\n"), &format!("$1\r\n1\r\n:{count}\r\n"));
    }
    assert!(!spinning.has_answer(), "the script still runs");
}

#[test]
fn a_script_may_run_for_longer_than_the_deadline_of_requests() {
    script_outlasts_the_deadline(3);
}

#[test]
fn a_script_may_run_for_longer_than_the_deadline_on_a_single_server() {
    script_outlasts_the_deadline(1);
}

fn script_outlasts_the_deadline(servers: usize) {
    let lab = Lab::bootstrapped(servers, 1, |parameters| parameters.script_timeout_ms = 4_000);
    let (_slave, listen) = lab.slave_of(Protocol::Redis, |all| all.request_deadline_ms = 2_000, None);
    let mut application = Application::connect(&listen);
    wait_for("a leader", || application.line("SET n 1\r\n") == "+OK\r\n");
    application.check(
        "EVAL \"redis.call('incr', 'n') while true do end\" 1 n\r\n",
        "-ERR the script ran for more than 4000 ms (script_timeout_ms); it was ended and has changed nothing\r\n",
    );
    application.check("GET n\r\n", "$1\r\n1\r\n");
}

#[test]
fn a_write_behind_a_slow_script_gets_its_large_answer() {
    let lab = Lab::bootstrapped(1, 1, |parameters| parameters.script_timeout_ms = 1_800);
    let (_slave, listen) = lab.slave_of(Protocol::Redis, |all| all.request_deadline_ms = 30_000, None);
    let mut application = Application::connect(&listen);
    let job = "j".repeat(2_000);
    application.check(&format!("RPUSH jobs {job}\r\n"), ":1\r\n");
    // Both commands usually share one log entry, so the pop is carried out and answered after 1.8 s.
    application.check(
        "LPOP jobs\r\nEVAL \"while true do end\" 1 other\r\n",
        &format!("$2000\r\n{job}\r\n-ERR the script ran for more than 1800 ms"),
    );
}

#[test]
fn a_hash_can_be_read_while_its_fields_keep_expiring() {
    const FIELDS: u64 = 3_000;
    /// A read that waits for the last field causes a log entry on each of its retries, about a thousand in
    /// all. Without such a read, the leader removes the fields with about a dozen entries.
    const ENTRIES_MAX: u64 = 100;
    let lab = Lab::bootstrapped(1, 1, |_| {});
    let (_slave, mut application) = redis(&lab);
    application.check("HSET h stays v\r\n", ":1\r\n");
    // One field expires every two milliseconds, for six seconds.
    let fill = format!(
        "for n = 1, {FIELDS} do redis.call('hset', 'h', n, 1) redis.call('hpexpire', 'h', 2 * n, 'FIELDS', 1, n) end"
    );
    lab.servers[0].reconfigure(|parameters| parameters.script_timeout_ms = 20_000);
    lab.servers[0].ask(&ControlRequest::Reload);
    let entries = || lab.servers[0].status().tablets.iter().map(|tablet| tablet.last_index).sum::<u64>();
    // On a slow machine, all fields may expire before the read begins. That proves nothing, so try again.
    wait_for("a read that ends before the last field expires", || {
        let before = entries();
        application.check(&format!("EVAL \"{fill} return 1\" 1 h\r\n"), ":1\r\n");
        let left = application.line("HLEN h\r\n");
        assert!(left.starts_with(':'), "{left}");
        if left != ":1\r\n" {
            return true;
        }
        let appended = entries() - before;
        assert!(appended <= ENTRIES_MAX, "the read has waited for the last field, with {appended} entries");
        false
    });
}

/// The error of the stuck script is logged before the earlier writes of its batch.
#[test]
fn the_batch_after_a_stuck_script_does_not_overtake_the_writes_before_that_script() {
    const BATCH: usize = 128;
    let lab = Lab::bootstrapped(1, 1, |parameters| parameters.script_timeout_ms = 500);
    let (_slave, mut application) = redis(&lab);
    application.check("SET k 0\r\n", "+OK\r\n");
    let stuck = "EVAL \"string.find(('a'):rep(99), ('a*'):rep(99) .. 'b')\" 1 k\r\n";
    application.send(&("SET k 1\r\n".repeat(BATCH - 1) + stuck));
    // Send the second batch late. If it waited at the leader for a second, the slave would repeat it, and the
    // test would pass even if the leader let batches overtake.
    std::thread::sleep(std::time::Duration::from_millis(1_000));
    application.send(&"SET k 2\r\n".repeat(BATCH));
    assert_eq!((0..2 * BATCH).filter(|_| application.line("") == "+OK\r\n").count(), 2 * BATCH - 1);
    application.check("GET k\r\n", "$1\r\n2\r\n");
}

#[test]
fn an_endless_script_changes_nothing_and_its_tablet_recovers() {
    let lab = Lab::bootstrapped(1, 1, |parameters| parameters.script_timeout_ms = 500);
    let (_slave, mut application) = redis(&lab);
    let ended = "-ERR the script ran for more than 500 ms (script_timeout_ms); it was ended and has changed nothing\r\n";
    // No Lua hook can interrupt the second script.
    for (count, endless) in
        [(1, "while true do end"), (2, "string.find(('a'):rep(99), ('a*'):rep(99) .. 'b')")]
    {
        application.check(&format!("EVAL \"redis.call('incr', 'n') {endless}\" 1 n\r\n"), ended);
        application.check("INCR n\r\n", &format!(":{count}\r\n"));
    }
    for (timeout_ms, want) in
        [(0, "-ERR scripts are switched off: script_timeout_ms is 0\r\n"), (20_000, ":3\r\n")]
    {
        lab.servers[0].reconfigure(|parameters| parameters.script_timeout_ms = timeout_ms);
        lab.servers[0].ask(&ControlRequest::Reload);
        application.check("EVAL \"return redis.call('incr', 'n')\" 1 n\r\n", want);
    }
}
