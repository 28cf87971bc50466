//! Plans that change the number of replicas, and their refusals.

use dkc_cluster::meta::{MemberChange, OperationId};
use dkc_inventory::planning::{
    self, ApplyRequest, ClusterAction, Danger, Lock, Plan, PlanRefusals, RingSubcommand, Step,
};

use crate::change_members::Stage;
use crate::lab::{self, operation, refused};

/// Plans `apply config` for servers that run this program.
fn planned(mut stage: Stage, replicas: u32) -> Result<Plan, PlanRefusals> {
    stage.inventory.clusters.values_mut().for_each(|cluster| cluster.replicas = replicas);
    let request = ApplyRequest {
        operation: operation("apply config -c c0"),
        clusters: vec!["c0".parse().unwrap()],
        authorities: lab::authorities(),
        allow_silent: false,
        allow_no_quorum: true,
    };
    let lock = Lock { id: OperationId(uuid::Uuid::from_u128(42)), holder: "ann@admin1".into() };
    planning::apply(&stage.inventory, &stage.observed, &request, &lock)
}

#[test]
fn only_a_plan_that_removes_replicas_needs_the_confirmation_word() {
    let fewer = planned(Stage::three(), 1).unwrap();
    assert!(fewer.danger == Danger::LosesData && fewer.confirm.is_some_and(|word| word.starts_with("c0@g")));
    let more = planned(Stage::three(), 5).unwrap();
    assert_eq!((more.danger, &more.confirm), (Danger::Disruptive, &None));
    let want = "then has 3 replicas; 5 replicas need more servers";
    assert!(
        more.text().contains("set replicas to 5") && more.impact.concat().contains(want),
        "{}",
        more.text()
    );
    assert!(!planned(Stage::three(), 3).unwrap().text().contains("replicas"));
}

#[test]
fn a_server_that_is_down_or_another_operation_prevents_the_change() {
    assert!(refused(planned(Stage::three().with_server_down(2), 1)).contains("while No.2 accepts no writes"));
    let mut stage = Stage::three();
    stage.begin("bob@admin2", "grow c0 by 10.77.0.14:8020");
    assert!(refused(planned(stage, 1)).contains("bob@admin2 is running"));
}

#[test]
fn an_interrupted_change_can_be_continued_or_aborted() {
    let interrupted = || {
        let mut stage = Stage::three();
        stage.begin("ann@admin1", "set the replicas of c0 to 1");
        stage.change(MemberChange::SetReplicas { replicas: 1 });
        stage
    };
    let continued = planned(interrupted(), 1).unwrap();
    assert!(continued.text().contains("merge: add or remove replicas") && continued.confirm.is_some());
    let locks = |step: &Step| matches!(step.action.on_cluster(), Some(ClusterAction::BeginOperation { .. }));
    assert!(continued.steps.iter().any(locks), "without this step, the shell sends no heartbeats");
    assert!(refused(planned(interrupted().with_server_down(2), 1)).contains("while No.2 accepts no writes"));
    let abort = interrupted().ring_command(RingSubcommand::AbortMerge, &[], true).unwrap();
    assert!(abort.text().contains("ABORTMERGE") && abort.undo == "apply config -c c0", "{}", abort.text());
}
