//! Tests the module `plan` as a program that was written for 0.4.0 uses it.

use std::collections::BTreeSet;

use dkc_cluster::control::crossings::CrossingEffect;
use dkc_inventory::plan::forecast::Recheck;
use dkc_inventory::plan::{self, Action, AddedAction, ClusterAction, HostAction, Plan, RestartRequest};
use dkc_inventory::planning;
use serde_json::json;

use crate::change_members::Stage;
use crate::{lab, layout};

/// Checks that the released plan says and stores what the live one does, and converts back.
#[track_caller]
fn assert_same(released: &Plan, live: &planning::Plan) {
    assert!(!released.is_empty());
    assert_eq!(released.text(), live.text());
    assert_eq!(planning::Plan::from(released).steps, live.steps);
    let mut stored = serde_json::to_value(live).unwrap();
    stored.as_object_mut().unwrap().remove("allows_no_quorum");
    assert_eq!(serde_json::to_value(released).unwrap(), stored);
    assert_eq!(&serde_json::from_value::<Plan>(stored).unwrap(), released);
    for (step, live) in released.steps.iter().zip(&live.steps) {
        assert_eq!((step.records(), step.action.words()), (live.records(), live.action.words()));
        assert_eq!(
            step.action.on_host().map(|action| (action.root(), action.node_dir())),
            live.action.on_host().map(|action| (action.root(), action.node_dir()))
        );
    }
}

#[test]
fn a_released_planner_takes_its_released_request() {
    let (inventory, mut live) = (lab::three_servers(), lab::deploy_request());
    let observed = lab::bare_hosts(&inventory);
    live.selection.hosts = lab::hosts("10.77.0.12");
    let planning::DeployRequest { operation, selection, program, authorities, .. } = live.clone();
    let request = plan::DeployRequest {
        operation,
        selection,
        program,
        authorities,
        config_only: false,
        past: Vec::new(),
    };
    let released = plan::deploy(&inventory, &observed, &request).unwrap();
    assert_same(&released, &planning::deploy(&inventory, &observed, &live).unwrap());
    assert!(matches!(released.steps[0].action, Action::Host(HostAction::MakeRoot { .. })));

    let grown = Stage::three().plan("10.77.0.14:8020", &[]).unwrap();
    assert_same(&grown.clone().into(), &grown);
}

#[test]
fn a_move_is_stored_and_offered_as_in_0_4_0() {
    let live = layout::start(CrossingEffect::Slower, |_, _| {}).unwrap();
    let wait = planning::ClusterAction::WaitMove(layout::spreading());
    assert_eq!(live.steps.last().unwrap().action.on_cluster(), Some(&wait));

    let stored = serde_json::to_value(live.steps.last()).unwrap();
    let carrier = json!({ "TakeOver": {
        "id": "00000000-0000-0000-0000-000000000000",
        "holder": r#"{"WaitMove":{"from":"{app}","to":"app"}}"#,
    }});
    assert_eq!(stored["action"]["Ring"]["action"], carrier);
    assert_eq!(serde_json::from_value::<planning::Step>(stored).unwrap().action.on_cluster(), Some(&wait));

    let released = Plan::from(live.clone());
    assert_same(&released, &live);
    let action = released.steps.last().unwrap().action.on_cluster().unwrap();
    assert_eq!(action.added(), Some(AddedAction::WaitMove(layout::spreading())));
    assert_eq!(action, &ClusterAction::from(AddedAction::WaitMove(layout::spreading())));
    assert_eq!(serde_json::to_value(action).unwrap(), carrier);
    assert_eq!(plan::layout::move_of(&released).unwrap().1, layout::spreading());
}

#[test]
fn a_released_plan_accepts_a_lost_quorum_by_its_command_line() {
    let (stage, later, done) = (Stage::three(), Stage::three().with_server_down(2), BTreeSet::new());
    let (operation, target) = (lab::operation("restart"), lab::servers(&[1]));
    let request = RestartRequest { operation, target, rolling: false, at_once: 1, allow_no_quorum: false };
    let mut plan = plan::restart(&stage.inventory, &stage.observed, &request).unwrap();
    assert_eq!(plan.interrupted_clusters(&done).len(), 1);
    let check = |plan: &Plan| {
        let recheck = Recheck::new(plan, &done);
        let turn = plan.steps.iter().find_map(|step| recheck.turn_of(step)).unwrap();
        recheck.check_turn(turn, &later.inventory, &later.observed, &done)
    };
    assert!(check(&plan).is_err());
    plan.command += " --allow-no-quorum";
    assert_eq!(check(&plan), Ok(Vec::new()));
}
