//! Tests that a deploy of only the configuration applies a reloadable parameter to a running node.

use std::time::Duration;

use crate::loopback::Loopback;
use crate::support::wait_for;

fn is_automerge(loopback: &Loopback) -> bool {
    loopback.ask(0, r#"{"do":"meta"}"#)["meta"]["is_automerge"].as_bool().expect("it is founded")
}

#[test]
fn a_reloadable_parameter_takes_effect_without_a_restart_and_others_do_not() {
    let loopback = Loopback::running(1);
    let before = loopback.pid(0);
    assert!(is_automerge(&loopback));
    loopback.ok("modify cluster -n c0 --config automerge=off");
    let output = loopback.ok("deploy --config-only --yes");
    assert!(output.contains("reload, no restart: automerge on c0-0"), "{output}");
    wait_for("automerge is off", Duration::from_secs(30), || (!is_automerge(&loopback)).then_some(()));
    assert_eq!(loopback.pid(0), before, "the same process");
    assert!(loopback.ok("deploy --config-only --yes").contains("nothing to do"));

    loopback.ok("modify cluster -n c0 --config automerge=on --config heartbeat_ms=70");
    let output = loopback.ok("deploy --config-only --yes");
    assert!(output.contains("restart needed") && !output.contains("reload"), "{output}");
    let answer = loopback.ask(0, r#"{"do":"reload"}"#);
    let refusal = answer["error"]["message"].as_str().unwrap_or_default();
    assert!(refusal.contains("heartbeat_ms differ from what is in use and need a restart"), "{answer}");
    assert!(!is_automerge(&loopback), "nothing of it is in use before the restart");
    loopback.ok("restart cluster -n c0 --yes");
    assert_ne!(loopback.pid(0), before);
    wait_for("automerge is on", Duration::from_secs(30), || is_automerge(&loopback).then_some(()));
}
