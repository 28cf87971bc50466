//! Changes of zones: their plans and refusals, what `status` says, and what `fetch` adopts.

use dkc_base::ids::{ClusterName, NodeId};
use dkc_cluster::control::RunningProgram;
use dkc_cluster::meta::{MemberChange, OperationId};
use dkc_cluster::versions::ProgramVersions;
use dkc_inventory::edit::{self, Fetch};
use dkc_inventory::model::Inventory;
use dkc_inventory::observed::{Author, HostView};
use dkc_inventory::planning::{self, ApplyRequest, ClusterAction, Lock, Plan, PlanRefusals, RingSubcommand};
use dkc_inventory::render;

use crate::change_members::Stage;
use crate::lab::{self, operation, refused};

/// The host of No.2, whose node id is 3.
const HOST: &str = "10.77.0.13";

fn c0() -> ClusterName {
    "c0".parse().unwrap()
}

fn set_zone(inventory: &mut Inventory, zone: Option<&str>) {
    inventory.hosts.get_mut(&lab::host(HOST)).unwrap().zone = zone.map(str::to_owned);
}

fn zone_command(zone: &str) -> MemberChange {
    MemberChange::SetZones { zones: vec![(NodeId(3), Some(zone.into()))] }
}

/// Returns a running cluster without zones, whose inventory puts No.2 in zone b.
fn edited() -> Stage {
    let mut stage = Stage::three();
    set_zone(&mut stage.inventory, Some("b"));
    stage
}

/// Returns that cluster after a shell has started the merge and exited.
fn interrupted() -> Stage {
    let mut stage = edited();
    stage.begin("ann@admin1", "set the zones of c0");
    stage.change(zone_command("b"));
    stage
}

fn planned(stage: Stage) -> Result<Plan, PlanRefusals> {
    planned_for(stage, &ProgramVersions::own("0.3.0"))
}

/// Plans `apply config` for servers that run a program with these versions.
fn planned_for(mut stage: Stage, versions: &ProgramVersions) -> Result<Plan, PlanRefusals> {
    for host in stage.observed.hosts.values_mut() {
        let HostView::Facts(facts) = host else { continue };
        for status in facts.nodes.values_mut().filter_map(|view| view.status.as_mut()) {
            status.program = Some(RunningProgram { digest: None, versions: versions.clone(), disk: None });
        }
    }
    let request = ApplyRequest {
        operation: operation("apply config -c c0"),
        clusters: vec![c0()],
        authorities: lab::authorities(),
        allow_silent: false,
        allow_no_quorum: true,
    };
    let lock = Lock { id: OperationId(uuid::Uuid::from_u128(42)), holder: "ann@admin1".into() };
    planning::apply(&stage.inventory, &stage.observed, &request, &lock)
}

/// Returns the steps that lock or change the ring.
fn ring_steps(plan: &Plan) -> Vec<&str> {
    let actions = plan.steps.iter().filter_map(|step| step.action.on_cluster());
    let names = actions.filter_map(|action| match action {
        ClusterAction::BeginOperation { what, .. } => Some(what.as_str()),
        ClusterAction::ChangeMembers { about, .. } => Some(about.as_str()),
        ClusterAction::MergeZones { .. } | ClusterAction::MergeReplicas { .. } => Some("merge"),
        ClusterAction::EndOperation { .. } => Some("end"),
        _ => None,
    });
    names.collect()
}

fn problems(stage: &Stage) -> String {
    let all = lab::problems_of(&stage.inventory, &stage.observed, &c0()).into_iter();
    all.map(|it| format!("{} → {}\n", it.what, it.advice.unwrap_or_default())).collect()
}

fn fetched_zone(stage: &Stage, into: &Inventory) -> Option<String> {
    let mut hosts = stage.inventory.hosts.clone();
    hosts.values_mut().for_each(|host| host.zone = None);
    let fetched = edit::fetch(into, &Fetch { hosts, observed: stage.observed.clone() }).unwrap().inventory;
    fetched.hosts[&lab::host(HOST)].zone.clone()
}

/// Writes the files of all servers with this zone for No.2. `author` is another operator, if one wrote them.
fn write_files(stage: &mut Stage, zone: Option<&str>, author: Option<&str>) {
    let mut source = stage.inventory.clone();
    set_zone(&mut source, zone);
    for node in source.servers_of(&c0()) {
        let text = render::config_text(&render::node_config(&source, &node).unwrap());
        let facts = lab::facts_mut(&mut stage.observed, source.host_of(&node).unwrap().as_str());
        let (digest, view) = (render::digest(&text), facts.nodes.get_mut(&node).unwrap());
        view.files.insert("node.yaml".into(), digest.clone());
        view.config_text = Some(text);
        let (inventory, time) = ("theirs".into(), "2026-01-01T00:00:00Z".into());
        view.other_author = author.map(|user| Author { digest, inventory, who: user.into(), time });
    }
}

#[test]
fn a_leader_zone_that_matches_no_server_is_reported() {
    let mut stage = edited();
    let cluster = stage.inventory.clusters.get_mut(&c0()).unwrap();
    cluster.parameters.insert("leader_zone".into(), serde_yaml::from_str("a").unwrap());
    let line = "leader_zone a matches no server (their zones: b) → modify config -c c0 leader_zone=b,";
    assert!(problems(&stage).contains(line), "{}", problems(&stage));
    set_zone(&mut stage.inventory, Some("a"));
    assert!(!problems(&stage).contains("matches no server"));
}

#[test]
fn an_edited_zone_is_reported_until_a_plan_sets_it_in_the_ring() {
    let want = "has not yet moved No.2 from no zone to zone b → apply config -c c0";
    assert!(problems(&edited()).contains(want), "{}", problems(&edited()));
    let plan = planned(edited()).unwrap();
    assert_eq!(
        ring_steps(&plan),
        ["set the zones of c0", "move No.2 from no zone to zone b", "merge", "end"]
    );

    let mut applied = edited();
    [zone_command("b"), MemberChange::CompleteMerge].into_iter().for_each(|change| applied.change(change));
    assert!(!problems(&applied).contains("has not yet moved"), "{}", problems(&applied));
    set_zone(&mut applied.inventory, None);
    assert_eq!(ring_steps(&planned(applied).unwrap())[1], "move No.2 from zone b to no zone");
    assert!(ring_steps(&planned(Stage::three()).unwrap()).is_empty());
}

#[test]
fn a_server_that_is_down_or_another_change_prevents_a_change_of_zones() {
    let down = refused(planned(edited().with_server_down(1)));
    assert!(down.contains("the zones of c0 cannot change while No.1 accepts no writes"), "{down}");
    let mut stage = edited();
    stage.begin("bob@admin2", "grow c0 by 10.77.0.14:8020");
    assert!(refused(planned(stage)).contains("bob@admin2 is running"));
    let mut stage = edited();
    stage.change(MemberChange::ServiceOut { node: NodeId(1) });
    assert!(refused(planned(stage)).contains("while No.0 is [Pending]"));
}

#[test]
fn an_interrupted_change_of_zones_can_be_continued_corrected_or_aborted() {
    let (lock, keep) = ("set the zones of c0", "keep the zones of the running change");
    for stage in [interrupted(), interrupted().with_server_down(1)] {
        assert_eq!(ring_steps(&planned(stage).unwrap()), [lock, keep, "merge", "end"]);
    }
    let mut corrected = interrupted();
    set_zone(&mut corrected.inventory, Some("c"));
    let want = [lock, keep, "merge", "move No.2 from zone b to zone c", "merge", "end"];
    assert_eq!(ring_steps(&planned(corrected).unwrap()), want);
    let abort = interrupted().ring_command(RingSubcommand::AbortMerge, &[], true).unwrap();
    assert!(abort.text().contains("ABORTMERGE") && abort.undo == "apply config -c c0", "{}", abort.text());
}

#[test]
fn zones_and_replicas_change_in_one_plan_and_an_interrupted_stage_comes_first() {
    let locks = |mut stage: Stage| {
        stage.inventory.clusters.values_mut().for_each(|cluster| cluster.replicas = 1);
        let plan = planned(stage).unwrap();
        assert!(plan.confirm.is_some(), "the plan removes replicas");
        Vec::from_iter(
            ring_steps(&plan).into_iter().filter(|it| it.starts_with("set the")).map(str::to_owned),
        )
    };
    let (zones, replicas) = ("set the zones of c0", "set the replicas of c0 to 1");
    assert_eq!(locks(edited()), [zones, replicas]);
    assert_eq!(locks(interrupted()), [zones, replicas]);
    let mut stage = edited();
    stage.begin("ann@admin1", replicas);
    stage.change(MemberChange::SetReplicas { replicas: 1 });
    assert_eq!(locks(stage), [replicas, zones]);
}

#[test]
fn a_colleagues_zone_is_reported_not_overwritten_and_adopted_by_fetch() {
    for (ours, theirs) in [(None, Some("b")), (Some("a"), Some("b")), (Some("a"), None)] {
        let mut stage = Stage::three();
        set_zone(&mut stage.inventory, ours);
        stage.inventory = edit::record_deployed(&stage.inventory, &stage.inventory.node_names()).inventory;
        write_files(&mut stage, theirs, Some("bob@admin2"));
        let problem_text = problems(&stage);
        assert!(
            problem_text.contains("bob@admin2 moved No.2 to ") && !problem_text.contains("apply config"),
            "{problem_text}"
        );
        assert_eq!(fetched_zone(&stage, &stage.inventory).as_deref(), theirs);
        assert!(refused(planned(stage)).contains("bob@admin2 moved No.2"));
    }
}

#[test]
fn fetch_takes_no_zone_from_an_old_file() {
    let mut stage = edited();
    write_files(&mut stage, Some("a"), None);
    assert_eq!(fetched_zone(&stage, &stage.inventory).as_deref(), Some("b"), "the edit is not applied yet");
    [zone_command("b"), MemberChange::CompleteMerge].into_iter().for_each(|change| stage.change(change));
    assert_eq!(fetched_zone(&stage, &Inventory::empty()).as_deref(), Some("b"), "the ring has the zone");
}

#[test]
fn a_zone_that_a_colleague_only_rewrote_does_not_count_as_their_change() {
    let mut stage = edited();
    write_files(&mut stage, None, Some("bob@admin2"));
    for host in stage.observed.hosts.values_mut() {
        let HostView::Facts(facts) = host else { continue };
        for view in facts.nodes.values_mut() {
            view.base_config_text.clone_from(&view.config_text);
            view.other_author.iter_mut().for_each(|author| author.digest = "another file".into());
        }
    }
    assert!(!problems(&stage).contains("bob@admin2"), "{}", problems(&stage));
}
