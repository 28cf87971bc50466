//! Tests the safety check of plans in states that the operator simulation does not model.

use std::collections::BTreeSet;

use dkc_base::ids::{MemberNo, NodeId, TabletId};
use dkc_cluster::config::Setting;
use dkc_cluster::control::{RoleStatus, RunningProgram, Transfer};
use dkc_cluster::meta::{HOLDER_SILENT_MS, MembershipOperation};
use dkc_cluster::versions::ProgramVersions;
use dkc_inventory::model::NodeName;
use dkc_inventory::observed::{NodeView, RunState};
use dkc_inventory::planning::forecast::{Leave, Recheck};
use dkc_inventory::planning::{
    self, ClusterAction, Danger, MaintenanceAction, MaintenanceRequest, RestartRequest, StartRequest,
    StopRequest,
};
use dkc_inventory::replicas::TabletReplicas;
use dkc_inventory::ring_facts::RingFacts;
use dkc_inventory::status::ClusterReport;

use crate::change_members::Stage;
use crate::lab::{self, operation, refused, servers};
use crate::plans::stop_request;

fn view(stage: &mut Stage, number: u32) -> &mut NodeView {
    let node = NodeName::Server("c0".parse().unwrap(), MemberNo(number));
    lab::facts_mut(&mut stage.observed, &format!("10.77.0.1{}", number + 1)).nodes.get_mut(&node).unwrap()
}

fn restart(numbers: &[u32], rolling: bool) -> RestartRequest {
    let (operation, target) = (operation("restart"), servers(numbers));
    RestartRequest { operation, target, rolling, at_once: 1, allow_no_quorum: false }
}

#[test]
fn a_restart_is_refused_while_another_server_is_down() {
    let stage = Stage::three().with_server_down(2);
    let message = refused(planning::restart(&stage.inventory, &stage.observed, &restart(&[1], false)));
    assert_eq!(message, "Refused: c0 would lose its quorum: 2 of 3 servers down, it tolerates 1");
}

/// Lets No.0 send tablet 0 to No.2.
fn with_a_copy(mut stage: Stage) -> Stage {
    let RoleStatus::Server(leader) = &mut view(&mut stage, 0).status.as_mut().unwrap().role else {
        panic!("a server")
    };
    leader.transfers =
        vec![Transfer { tablet: TabletId(0), to: NodeId(3), bytes_sent: 1, bytes_total: 9, bytes_per_s: 1 }];
    stage
}

fn rescue(stage: &Stage, number: u32) -> Result<planning::Rescue, planning::PlanRefusals> {
    let request = planning::RescueRequest {
        cluster: "c0".parse().unwrap(),
        number: MemberNo(number),
        port: None,
        allow_undamaged: true,
        holder: "ann@admin1".into(),
    };
    planning::rescue(&stage.inventory, &stage.observed, &request)
}

#[test]
fn a_rescue_needs_a_majority_of_complete_replicas() {
    let stage = with_a_copy(Stage::three());
    let message = refused(rescue(&stage, 1));
    assert!(message.contains("from the other servers: No.2 is catching up on 1 tablet"), "{message}");
    assert!(rescue(&stage, 2).is_ok());
}

#[test]
fn a_rescue_says_that_a_mount_may_hide_the_data() {
    let mut stage = Stage::three().with_server_down(1);
    view(&mut stage, 1).identity = None;
    assert_eq!(rescue(&stage, 1).unwrap().why, "its data is gone, or a mount hides it");
}

#[test]
fn a_recovery_is_refused_while_a_copy_restores_the_majority() {
    let (stage, name) = (with_a_copy(Stage::three().with_server_down(1)), "c0".parse().unwrap());
    let message =
        refused(planning::survivors(&stage.inventory, &stage.observed, &name, &BTreeSet::new(), true));
    assert!(message.contains("can serve all data after a copy ends (No.2 is catching up"), "{message}");
}

#[test]
fn a_replica_is_rebuilt_from_a_complete_one() {
    for (stage, source) in [(Stage::three(), 2), (with_a_copy(Stage::three()), 0)] {
        let ring = RingFacts::of(&stage.inventory, &stage.observed, &"c0".parse().unwrap()).unwrap();
        let replicas =
            TabletReplicas { leader: Some(MemberNo(0)), ..TabletReplicas::of(&ring, TabletId(0)).unwrap() };
        assert_eq!(replicas.complete_source_for(&ring, MemberNo(1)), Some(MemberNo(source)));
    }
}

#[test]
fn only_the_server_that_catches_up_may_stop() {
    let stage = with_a_copy(Stage::three());
    let stop =
        |number| planning::stop(&stage.inventory, &stage.observed, &stop_request(servers(&[number]), "stop"));
    let want =
        "Refused: c0 would lose its quorum: 1 of 3 servers down and No.2 still catching up, it tolerates 1";
    assert_eq!(refused(stop(1)), want);
    assert_eq!(refused(planning::restart(&stage.inventory, &stage.observed, &restart(&[1], false))), want);
    assert!(stop(2).is_ok());
}

#[test]
fn a_rolling_restart_requires_that_the_server_it_has_started_stays_up() {
    let stage = Stage::three().with_server_down(0);
    let plan = planning::restart(&stage.inventory, &stage.observed, &restart(&[], true)).unwrap();
    let required = plan.steps.iter().filter_map(|step| match step.action.on_cluster() {
        Some(ClusterAction::WaitHealthy { failures }) => Some(*failures),
        _ => None,
    });
    assert_eq!(Vec::from_iter(required), [1, 1, 1]);
}

#[test]
fn a_cluster_stop_skips_a_running_server_on_an_unreachable_host() {
    let mut stage = Stage::three();
    lab::silence(&mut stage.observed, "10.77.0.13");
    lab::silence(&mut stage.observed, "10.77.0.21");
    let request = StopRequest { allow_silent: true, ..stop_request(servers(&[]), "stop") };
    let plan = planning::stop(&stage.inventory, &stage.observed, &request).unwrap();
    assert_eq!(
        (plan.danger, &plan.impact[..]),
        (Danger::Disruptive, &["c0 becomes unavailable; its data stays on disk".to_owned()][..])
    );
}

#[test]
fn a_server_without_a_supervisor_restarts_after_the_stopped_ones_have_started() {
    let mut stage = Stage::three().with_server_down(1);
    view(&mut stage, 0).run = RunState::Orphaned { pid: 100 };
    let request = StartRequest { operation: operation("start"), target: servers(&[]) };
    let plan = planning::start(&stage.inventory, &stage.observed, &request, &Default::default()).unwrap();
    assert_eq!(plan.impact, ["c0 keeps serving; it tolerates 0 failures while a server restarts"]);
}

#[test]
fn a_new_server_needs_room_for_three_large_log_segments() {
    let mut inventory = lab::three_servers();
    let cluster = inventory.clusters.values_mut().next().unwrap();
    cluster.parameters.insert("log_segment_bytes".into(), Setting::Number(1 << 30));
    let mut observed = lab::bare_hosts(&inventory);
    lab::facts_mut(&mut observed, "10.77.0.11").disk_free_bytes = 3 << 30;
    let message = refused(planning::deploy(&inventory, &observed, &lab::deploy_request()));
    assert!(message.ends_with("has 3072 MiB free, but needs 3164 MiB"), "{message}");
}

#[test]
fn a_server_that_has_lost_its_directory_is_down_although_its_peers_reach_it() {
    let mut stage = Stage::three();
    *view(&mut stage, 2) = NodeView::default();
    let message =
        refused(planning::stop(&stage.inventory, &stage.observed, &stop_request(servers(&[0]), "stop")));
    assert_eq!(message, "Refused: c0 would lose its quorum: 2 of 3 servers down, it tolerates 1");
    let report = ClusterReport::of(&stage.inventory, &stage.observed, &"c0".parse().unwrap()).unwrap();
    assert_eq!(report.verdict(), "c0 is serving, and tolerates 0 more failures");
}

#[test]
fn the_rest_of_a_plan_is_checked_against_the_servers_that_run_now() {
    let stage = Stage::three();
    let plan = planning::restart(&stage.inventory, &stage.observed, &restart(&[], true)).unwrap();
    let first_turn = plan.steps.iter().filter(|step| step.phase == 1).map(|step| step.number).collect();
    assert_eq!(plan.check_remaining_steps(&stage.inventory, &stage.observed, &first_turn).unwrap(), plan);
    let later = stage.with_server_down(1);
    let message = refused(plan.check_remaining_steps(&later.inventory, &later.observed, &first_turn));
    assert_eq!(message, "Refused: c0 would lose its quorum: 2 of 3 servers down, it tolerates 1");
}

#[test]
fn a_refused_resume_of_maintenance_does_not_advise_stopping_the_cluster() {
    let mut stage = Stage::three();
    let program = RunningProgram { digest: None, versions: ProgramVersions::own("0.3.0"), disk: None };
    view(&mut stage, 0).status.as_mut().unwrap().program = Some(program);
    let request = MaintenanceRequest {
        operation: operation("maintenance"),
        hosts: ["10.77.0.12".parse().unwrap()].into(),
        action: MaintenanceAction::Enter { allow_silent: false },
    };
    let plan = planning::maintenance(&stage.inventory, &stage.observed, &request).unwrap();
    // With two replicas the cluster tolerates no failure, although all its servers run.
    let later = Stage::three_with_replicas(2);
    let refused =
        plan.check_remaining_steps(&later.inventory, &later.observed, &Default::default()).unwrap_err();
    assert_eq!(refused.reasons[0].advice(), ["status cluster -n c0"]);
}

#[test]
fn a_refused_maintenance_of_two_hosts_advises_one_host_at_a_time() {
    for mut stage in [Stage::three(), Stage::three().with_server_down(1)] {
        let program = RunningProgram { digest: None, versions: ProgramVersions::own("0.3.0"), disk: None };
        view(&mut stage, 0).status.as_mut().unwrap().program = Some(program);
        let request = MaintenanceRequest {
            operation: operation("maintenance"),
            hosts: ["10.77.0.12".parse().unwrap(), "10.77.0.13".parse().unwrap()].into(),
            action: MaintenanceAction::Enter { allow_silent: false },
        };
        let refused = planning::maintenance(&stage.inventory, &stage.observed, &request).unwrap_err();
        let advice = ["maintenance enter 10.77.0.12     (one host at a time)", "status cluster -n c0"];
        assert_eq!(refused.reasons[0].advice(), advice);
    }
}

/// Checks the plan's first turn against this stage.
fn check_first_turn(plan: &planning::Plan, stage: &Stage) -> Result<Vec<Leave>, planning::PlanRefusals> {
    let recheck = Recheck::new(plan, &BTreeSet::new());
    let turn = plan.steps.iter().find_map(|step| recheck.turn_of(step)).unwrap();
    recheck.check_turn(turn, &stage.inventory, &stage.observed, &BTreeSet::new())
}

#[test]
fn an_accepted_loss_of_the_quorum_stays_accepted_and_needs_no_leave() {
    let (stage, later) = (Stage::three(), Stage::three().with_server_down(2));
    let mut plan = planning::restart(&stage.inventory, &stage.observed, &restart(&[1], false)).unwrap();
    assert_eq!(check_first_turn(&plan, &stage).unwrap().len(), 1);
    assert!(check_first_turn(&plan, &later).is_err());
    assert_eq!(
        check_first_turn(&plan, &Stage::three().with_server_down(2).with_server_down(0)),
        Ok(Vec::new())
    );
    plan.command += " --allow-no-quorum";
    assert!(check_first_turn(&plan, &later).is_err(), "the command line is only text");

    let mut stored = serde_json::to_value(&plan).unwrap();
    stored.as_object_mut().unwrap().remove("allows_no_quorum").unwrap();
    let of_0_4_0 = serde_json::from_value(stored).unwrap();
    assert_eq!(check_first_turn(&of_0_4_0, &later), Ok(Vec::new()));

    let request = RestartRequest { allow_no_quorum: true, ..restart(&[1], false) };
    let accepted = planning::restart(&stage.inventory, &stage.observed, &request).unwrap();
    let resumed = serde_json::from_value(serde_json::to_value(accepted).unwrap()).unwrap();
    assert_eq!(check_first_turn(&resumed, &later), Ok(Vec::new()));
}

#[test]
fn the_stop_of_a_whole_cluster_is_recognised_without_its_impact_lines() {
    let (mut stage, later) = (Stage::three().with_server_down(2), Stage::three());
    stage.inventory.slaves.clear();
    let mut plan =
        planning::stop(&stage.inventory, &stage.observed, &stop_request(servers(&[]), "stop")).unwrap();
    plan.impact.clear();
    plan.check_remaining_steps(&later.inventory, &later.observed, &BTreeSet::new()).unwrap();
}

#[test]
fn a_server_that_was_started_after_the_plan_is_not_deleted() {
    let (stage, later) = (Stage::three().with_server_down(2), Stage::three());
    let target = planning::DestroyTarget::Cluster { name: "c0".parse().unwrap(), with_slaves: true };
    let request = planning::DestroyRequest { operation: operation("destroy"), target, with_roots: false };
    let (plan, done) =
        (planning::destroy(&stage.inventory, &stage.observed, &request, false).unwrap(), BTreeSet::new());
    let check =
        |stage: &Stage| Recheck::new(&plan, &done).check_start(&stage.inventory, &stage.observed, &done);
    assert_eq!(check(&stage), Ok(()));
    assert_eq!(
        check(&later).unwrap_err().to_string(),
        "c0-2 has been started since the plan to delete it was made"
    );
}

#[test]
fn status_reports_an_abandoned_leave_and_its_advice_ends_it() {
    let mut stage = Stage::three();
    let plan = planning::restart(&stage.inventory, &stage.observed, &restart(&[1], false)).unwrap();
    let Leave { id, what, cluster, .. } = check_first_turn(&plan, &stage).unwrap().remove(0);
    for (silent_ms, is_reported) in [(HOLDER_SILENT_MS - 1, false), (HOLDER_SILENT_MS, true)] {
        for number in 0..3 {
            let RoleStatus::Server(server) = &mut view(&mut stage, number).status.as_mut().unwrap().role
            else {
                panic!("not a server")
            };
            server.operation = Some(MembershipOperation { id, holder: "bob".into(), what: what.clone() });
            server.holder_silent_ms = Some(silent_ms);
        }
        let problems = ClusterReport::of(&stage.inventory, &stage.observed, &cluster).unwrap().troubles;
        assert_eq!(
            problems.iter().any(|it| it.advice.as_deref() == Some("ring abortmerge -n c0")),
            is_reported
        );
    }
    let request = planning::RingRequest {
        operation: operation("ring"),
        cluster,
        base: stage.inventory.generation,
        word: planning::RingSubcommand::AbortMerge,
        numbers: Vec::new(),
        lock: planning::Lock { id, holder: "ann".into() },
        take_over: false,
    };
    let steps = planning::ring(&stage.inventory, &stage.observed, &request).unwrap().steps;
    assert_eq!(
        Vec::from_iter(steps.iter().map(|step| step.action.on_cluster())),
        [Some(&ClusterAction::EndOperation { id })]
    );
}
