//! Tests that a deploy starts the nodes that it repairs, but not the nodes that an operator has stopped.

use dkc_base::ids::{MemberNo, SlaveId};
use dkc_cluster::config::paths;
use dkc_inventory::model::{Inventory, NodeName};
use dkc_inventory::observed::{NodeView, ObservedState, RunState};
use dkc_inventory::planning::{DeployRequest, Plan, deploy, still_stopped};

use crate::lab::{deploy_request, facts_mut};
use crate::plans::running;

fn request() -> DeployRequest {
    changed!(deploy_request(), config_only: true)
}

fn slave() -> NodeName {
    NodeName::Slave("c0".parse().unwrap(), SlaveId(0))
}

fn server() -> NodeName {
    NodeName::Server("c0".parse().unwrap(), MemberNo(1))
}

fn view<'a>(inventory: &Inventory, observed: &'a mut ObservedState, node: &NodeName) -> &'a mut NodeView {
    let host = inventory.host_of(node).unwrap();
    facts_mut(observed, host.as_str()).nodes.get_mut(node).unwrap()
}

/// Checks the steps that follow the writing of files, and the nodes that the operator is advised to start.
#[track_caller]
fn check(node: &NodeName, hurt: impl Fn(&mut NodeView), starts: &[&str], left: &[&str]) -> Plan {
    let (inventory, mut observed) = running();
    hurt(view(&inventory, &mut observed, node));
    let plan = deploy(&inventory, &observed, &request()).unwrap();
    let steps: Vec<String> = plan.steps.iter().map(|step| step.action.words()).collect();
    let writes = ["write", "replace", "issue", "check"];
    let after: Vec<&str> = steps
        .iter()
        .map(String::as_str)
        .filter(|step| !writes.iter().any(|word| step.starts_with(word)))
        .collect();
    assert_eq!(after, starts, "{steps:?}");
    assert_eq!(still_stopped(&inventory, &observed, &request(), &plan), left);
    plan
}

fn breaks(view: &mut NodeView) {
    view.config_text = Some(": [".into());
    view.files.insert(paths::CONFIG.into(), "another".into());
}

fn fails(view: &mut NodeView, has_given_up: bool) {
    (view.run, view.status, view.meta) = (RunState::failed("why"), None, None);
    view.has_given_up = has_given_up;
}

const SLAVE: [&str; 2] = ["start c0-slave0 (dkcd's own supervisor)", "wait until c0-slave0 is ready"];

#[test]
fn a_failed_node_is_started_when_the_plan_fixes_the_cause() {
    for given_up in [false, true] {
        let plan = check(
            &slave(),
            |view| {
                breaks(view);
                fails(view, given_up)
            },
            &SLAVE,
            &[],
        );
        let message = "started, because this fixes the cause of the failure: c0-slave0";
        assert!(plan.impact.contains(&message.to_owned()), "{:?}", plan.impact);
    }
    let expired = |view: &mut NodeView| {
        view.certificate_days = Some(-1);
        fails(view, true)
    };
    check(&slave(), expired, &SLAVE, &[]);
    check(
        &server(),
        |view| {
            breaks(view);
            fails(view, true)
        },
        &["start c0-1 (dkcd's own supervisor)"],
        &[],
    );
    // An earlier deploy was killed before it started the node.
    check(&slave(), |view| fails(view, true), &SLAVE, &[]);
    // The node fails for another reason.
    check(&slave(), |view| fails(view, false), &[], &[]);
    let damaged = |view: &mut NodeView| {
        breaks(view);
        fails(view, true);
        view.damaged = Some("torn".into())
    };
    check(&server(), damaged, &[], &[]);
}

#[test]
fn a_deliberately_stopped_node_is_reported_and_not_started() {
    let stops = |view: &mut NodeView| (view.run, view.status, view.meta) = (RunState::Stopped, None, None);
    let stopped = |view: &mut NodeView| {
        breaks(view);
        stops(view)
    };
    check(&slave(), stopped, &[], &["c0-slave0 is repaired, but stopped → start slave --id 0"]);
    check(&server(), stopped, &[], &["c0-1 is repaired, but stopped → start cluster -n c0 --no 1"]);
    check(&slave(), stops, &[], &[]);
}

#[test]
fn the_replacement_of_an_expired_certificate_is_loaded_at_once() {
    let steps = "use the certificates of c0-slave0 for new connections";
    check(&slave(), |view| view.certificate_days = Some(-1), &[steps], &[]);
}

#[test]
fn a_server_that_listens_on_the_wrong_port_is_restarted() {
    let (inventory, _) = running();
    let config = dkc_inventory::render::node_config(&inventory, &server()).unwrap();
    let text = dkc_inventory::render::config_text(&config).replace("10.77.0.12:8020", "10.77.0.12:8021");
    let wrong_port = |view: &mut NodeView| {
        view.files.insert(paths::CONFIG.into(), "another".into());
        view.config_text = Some(text.clone());
        view.status.as_mut().unwrap().config_in_use = Some(text.clone());
    };
    let restart = [
        "transfer leaderships away from c0-1",
        "stop c0-1 (dkcd's own supervisor)",
        "start c0-1 (dkcd's own supervisor)",
        "wait until c0-1 is ready",
    ];
    let plan = check(&server(), wrong_port, &restart, &[]);
    assert!(!plan.impact.iter().any(|line| line.contains("restart needed")), "{:?}", plan.impact);
}
