//! Scripts, messages and streams on servers that are of two releases, or are given a script that does not
//! end.

use dkc_core::config::Protocol;
use dkc_core::control::ControlRequest;
use dkc_core::wire::{WIRE_VERSION_SCRIPTS, WIRE_VERSION_SETTINGS};
use dkcd::net::tls::TEST_WIRE_NEWEST;

use crate::lab::{Lab, Server};
use crate::slave::Application;

/// A slave that speaks RESP, and a connection to it.
pub fn redis(lab: &Lab) -> (Server, Application) {
    let (slave, listen) =
        lab.slave_of(Protocol::Redis, |parameters| parameters.request_deadline_ms = 30_000, None);
    (slave, Application::connect(&listen))
}

#[test]
fn they_are_refused_while_a_server_does_not_know_them() {
    are_refused_before(WIRE_VERSION_SCRIPTS, &["EVAL return 0", "PUBLISH c m", "XADD s * f v"]);
    let commands = [
        "PFADD p a",
        "SORT a STORE a",
        "HEXPIRE h 9 FIELDS 1 f",
        "ACL SETUSER u",
        "CONFIG SET notify-keyspace-events KA",
    ];
    are_refused_before(WIRE_VERSION_SETTINGS, &commands);
}

fn are_refused_before(version: u8, commands: &[&str]) {
    let mut lab = Lab::new(3, 1, |_| {});
    lab.servers[0].start_under(&["env", &format!("{TEST_WIRE_NEWEST}={}", version - 1)]);
    lab.servers[1..].iter_mut().for_each(Server::start);
    lab.servers.iter().for_each(Server::wait_until_it_answers);
    lab.found();
    lab.wait_for_leaders();
    let (_slave, mut application) = redis(&lab);
    application.check("SET k v\r\n", "+OK\r\n");
    application.check("BLPOP l 0.05\r\n", "*-1\r\n");
    for command in commands {
        application.check(
            &format!("{command}\r\n"),
            "-ERR a server of the cluster runs a release that does not know this command; upgrade it\r\n",
        );
    }
}

#[test]
fn a_script_that_does_not_end_changes_nothing_and_its_tablet_goes_on() {
    let lab = Lab::founded(1, 1, |parameters| parameters.script_timeout_ms = 500);
    let (_slave, mut application) = redis(&lab);
    let ended = "-ERR the script ran for more than 500 ms (script_timeout_ms); it was ended and has changed nothing\r\n";
    // No hook interrupts the second one.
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
