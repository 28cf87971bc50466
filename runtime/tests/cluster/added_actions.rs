//! Tests conditional deletes, and their form in a stored log.
//!
//! `KEEP=conditional-deletes-13 cargo test -p dkcd --test cluster -- --ignored keeps_a_log_with` created
//! `tests/formats/conditional-deletes-13`. Its server was killed, so the actions are still in its log.

use dkc_base::ids::{ClusterId, NodeUuid};
use dkc_kv::Capability;
use uuid::Uuid;

use crate::formats::{ADDRESS, formats_of, keep, kept, reserve_address, server_of, split};
use crate::lab::Lab;
use crate::scripts::redis;
use crate::slave::Application;

const CAPABILITY: Capability = Capability::ConditionalDeletes;

/// Adds the entries 1-1 to 4-1 to the stream `s`. All are pending in the group `g`.
fn fill(application: &mut Application) {
    application.check("XGROUP CREATE s g 0 MKSTREAM\r\n", "+OK\r\n");
    for id in 1..=4 {
        let read = "redis.call('xreadgroup', 'group', 'g', 'c', 'streams', 's', '>') return 1";
        application.check(&format!("XADD s {id}-1 f v\r\n"), &format!("$3\r\n{id}-1\r\n"));
        application.check(&format!("EVAL \"{read}\" 1 s\r\n"), ":1\r\n");
    }
}

const PLAIN: &str = "XACKDEL s g IDS 1 1-1\r\n";
const SCRIPT: &str = "EVAL \"return redis.call('xackdel', 's', 'g', 'acked', 'ids', 1, '2-1')\" 1 s\r\n";
const DELETED: &str = "*1\r\n:1\r\n";

/// Deletes the entry 3-1 in a transaction across slots, and returns the first line of the reply.
fn delete_across_slots(application: &mut Application) -> String {
    application.check("MULTI\r\nINCR n\r\nXACKDEL s g IDS 1 3-1\r\n", "+OK\r\n+QUEUED\r\n+QUEUED\r\n");
    application.line("EXEC\r\n")
}

fn delete_three_entries(application: &mut Application) {
    application.check(SCRIPT, DELETED);
    application.check(PLAIN, DELETED);
    assert_eq!(delete_across_slots(application).trim_end(), "*2");
    application.check("XLEN s\r\n", &format!(":1\r\n{DELETED}:1\r\n"));
}

#[test]
#[ignore = "writes into the project; see the head of the file"]
fn keeps_a_log_with_added_actions_as_a_fixture() {
    let to = kept(&std::env::var("KEEP").expect("KEEP=NAME names it"));
    assert!(!to.exists(), "{} exists, and a kept directory never changes", to.display());
    let ids = (ClusterId(Uuid::new_v4()), NodeUuid(Uuid::new_v4()));
    let mut lab = Lab::of_one(ids, ADDRESS, |_| {});
    lab.start_all();
    lab.found();
    lab.wait_for_leaders();
    let (_slave, mut application) = redis(&lab);
    fill(&mut application);
    delete_three_entries(&mut application);
    lab.kill_all();
    keep(&lab.servers[0], &ids.0.to_string(), &to);
}

#[test]
fn the_fixture_has_the_results_of_its_added_actions() {
    let _address = reserve_address();
    let mut lab = server_of(&kept("conditional-deletes-13"));
    lab.start_all();
    lab.wait_for_leaders();
    assert_eq!(formats_of(&lab.servers[0]).state, CAPABILITY.state_format());
    split(&lab.servers[0]);
    let (_slave, mut application) = redis(&lab);
    application.check("XLEN s\r\nXACKDEL s g IDS 2 3-1 4-1\r\nXLEN s\r\n", ":1\r\n*2\r\n:-1\r\n:1\r\n:0\r\n");
}

#[test]
fn stream_entries_are_acknowledged_and_deleted_in_a_script_and_across_slots() {
    let lab = Lab::bootstrapped(2, 4, |_| {});
    lab.wait_for_leaders();
    let (_slave, mut application) = redis(&lab);
    fill(&mut application);
    delete_three_entries(&mut application);
}

#[test]
fn delex_works_alone_in_a_script_and_across_slots() {
    let lab = Lab::bootstrapped(1, 4, |_| {});
    lab.wait_for_leaders();
    let (_slave, mut application) = redis(&lab);
    let script = "EVAL \"return redis.call('delex', 's', 'ifne', 'w')\" 1 s\r\n";
    application.check("SET s v\r\nDELEX s IFEQ w\r\nDELEX s IFEQ v\r\n", "+OK\r\n:0\r\n:1\r\n");
    application.check(&format!("SET s v\r\n{script}SET s v\r\n"), "+OK\r\n:1\r\n+OK\r\n");
    application.check("MULTI\r\nINCR n\r\nDELEX s IFEQ v\r\n", "+OK\r\n+QUEUED\r\n+QUEUED\r\n");
    application.check("EXEC\r\nEXISTS s\r\n", "*2\r\n:1\r\n:1\r\n:0\r\n");
    assert_eq!(formats_of(&lab.servers[0]).state, CAPABILITY.state_format());
}

/// The entries 1-1 and 3-1 stay pending, so `ACKED` must leave holes.
#[test]
fn the_options_of_redis_8_work_alone_in_a_script_and_across_slots() {
    let lab = Lab::bootstrapped(2, 4, |_| {});
    lab.wait_for_leaders();
    let (_slave, mut application) = redis(&lab);
    fill(&mut application);
    application.check("XACK s g 2-1 4-1\r\nXTRIM s MAXLEN 3 ACKED\r\nXLEN s\r\n", ":2\r\n:1\r\n:3\r\n");
    let script =
        "redis.call('incr', KEYS[2]) return redis.call('xadd', 's', 'acked', 'maxlen', 0, '5-1', 'f', 'v')";
    application.check(&format!("EVAL \"{script}\" 2 s n\r\nXLEN s\r\n"), "$3\r\n5-1\r\n:3\r\n");
    application.check(
        "MULTI\r\nSET a 7 IFNE 1\r\nXTRIM s MINID 4 DELREF\r\nBITOP DIFF b a n\r\nEXEC\r\n",
        "+OK\r\n+QUEUED\r\n+QUEUED\r\n+QUEUED\r\n*3\r\n+OK\r\n:2\r\n:1\r\n",
    );
    application.check("GET b\r\nXLEN s\r\nXPENDING s g - + 9\r\n", "$1\r\n\x06\r\n:1\r\n*0\r\n");
    assert_eq!(formats_of(&lab.servers[0]).state, CAPABILITY.state_format());
}
