//! Tests the plans that upgrade nodes and roll them back: the order, the health check between two nodes, and
//! the refusals.

use dkc_cluster::config::Vocabulary;
use dkc_cluster::control::RunningProgram;
use dkc_cluster::lineage::BadLineage;
use dkc_cluster::meta::BadBytes;
use dkc_cluster::versions::{DiskFormats, ProgramVersions, VersionRange};
use dkc_cluster::wire::{WIRE_VERSION, WIRE_VERSION_OLDEST};
use dkc_inventory::model::{Inventory, NodeName};
use dkc_inventory::observed::{NodeView, ObservedState, RunState};
use dkc_inventory::planning::{
    self, Action, ClusterAction, Plan, PlanRefusals, Program, UpgradeRequest, UpgradeTarget,
};

use crate::change_members::Stage;
use crate::lab::{self, PROGRAM, operation, refused};
use crate::plans::mark_configs_in_use;
use crate::symbolic_executor::apply_some;

const NEW: &str = "fedcba9876543210";
const OTHER: &str = "00000000000000aa";

fn versions(release: &str) -> ProgramVersions {
    ProgramVersions::own(release)
}

fn disk() -> DiskFormats {
    DiskFormats { state: 2, log: 1, meta: 1 }
}

/// Returns what a node reports about itself while it runs this program.
fn runs(digest: &str, release: &str, is_server: bool) -> RunningProgram {
    let disk = is_server.then(disk);
    RunningProgram { digest: Some(digest.into()), versions: versions(release), disk }
}

/// Returns a running cluster with a slave. Every node runs the program `PROGRAM`.
fn running() -> (Inventory, ObservedState) {
    let mut stage = Stage::three();
    let slave = stage.inventory.node_names().pop().unwrap();
    let status = lab::slave_status(&stage.inventory, &slave);
    view_mut(&stage.inventory, &mut stage.observed, 3).status = Some(Box::new(status));
    mark_configs_in_use(&stage.inventory, &mut stage.observed);
    for (number, node) in stage.inventory.node_names().iter().enumerate() {
        let view = view_mut(&stage.inventory, &mut stage.observed, number);
        view.status.as_mut().unwrap().program = Some(runs(PROGRAM, "0.1.0", node.is_server()));
    }
    (stage.inventory, stage.observed)
}

fn view_mut<'a>(inventory: &Inventory, observed: &'a mut ObservedState, number: usize) -> &'a mut NodeView {
    let node: NodeName = inventory.node_names()[number].clone();
    let host = inventory.host_of(&node).unwrap();
    lab::facts_mut(observed, host.as_str()).nodes.get_mut(&node).unwrap()
}

fn new_program() -> UpgradeTarget {
    UpgradeTarget::Program {
        program: Program {
            digest: NEW.into(),
            bytes: 30_000_000,
            architecture: "x86_64".into(),
            file: Some("/tmp/dkc".into()),
            ..Program::default()
        },
        versions: versions("0.2.0"),
    }
}

fn request(to: UpgradeTarget) -> UpgradeRequest {
    UpgradeRequest {
        operation: operation("upgrade -n c0"),
        cluster: "c0".parse().unwrap(),
        to,
        without_slaves: false,
        allow_silent: false,
    }
}

fn planned(inventory: &Inventory, observed: &ObservedState, to: UpgradeTarget) -> Result<Plan, PlanRefusals> {
    lab::upgrade(inventory, observed, &request(to))
}

fn descriptions(plan: &Plan) -> Vec<String> {
    plan.steps.iter().map(|step| format!("{}: {}", step.phase, step.action.words())).collect()
}

/// Returns the state of the hosts after `count` steps, including the status of the nodes. A node that was
/// started runs the program that its link names.
fn after(inventory: &Inventory, observed: &ObservedState, plan: &Plan, count: usize) -> ObservedState {
    let mut partial = apply_some(observed, plan, count);
    for (number, node) in inventory.node_names().iter().enumerate() {
        let reported = node_status(node);
        let view = view_mut(inventory, &mut partial, number);
        if view.run == (RunState::Running { pid: 1 }) {
            let mut status = reported;
            let digest = view.program.clone().unwrap();
            let release = if digest == NEW { "0.2.0" } else { "0.1.0" };
            status.program = Some(runs(&digest, release, node.is_server()));
            view.status = Some(status);
            view.run = RunState::Running { pid: 100 };
        }
    }
    for facts in partial.hosts.values_mut() {
        let dkc_inventory::observed::HostView::Facts(facts) = facts else { panic!("silent") };
        facts.program_versions = [(PROGRAM, "0.1.0"), (NEW, "0.2.0"), (OTHER, "0.0.9")]
            .map(|(digest, release)| (digest.to_owned(), versions(release)))
            .into();
    }
    partial
}

/// Returns the status of a running node.
fn node_status(node: &NodeName) -> Box<dkc_cluster::control::NodeStatus> {
    let (_, observed) = running();
    observed.node(node).unwrap().status.clone().unwrap()
}

#[test]
fn all_nodes_are_checked_first_and_a_health_check_follows_each_upgrade() {
    let (inventory, observed) = running();
    let plan = planned(&inventory, &observed, new_program()).unwrap();
    let upload = |_| format!("1: upload dkcd {NEW} to /var/lib/dkc/bin (29 MiB)");
    let check = |node: &str| format!("2: check that {NEW} can read the configuration and data of {node}");
    let node_steps = |phase: usize, node: &str| {
        [
            format!("{phase}: link /var/lib/dkc/{node}/dkcd to {NEW}"),
            format!("{phase}: transfer leaderships away from {node}"),
            format!("{phase}: stop {node} (dkcd supervise)"),
            format!("{phase}: start {node} (dkcd supervise)"),
            format!("{phase}: wait until {node} is ready"),
        ]
    };
    let gate = |phase: usize, through: &str| {
        [
            format!("{phase}: wait until every replica is complete and 1 failure is tolerated"),
            format!("{phase}: write and read back a key of every tablet through {through}"),
        ]
    };
    let prune = |_| "8: remove unused programs from /var/lib/dkc/bin (keeps the newest 2)".to_owned();
    let slave: Vec<String> =
        node_steps(6, "c0-slave0").into_iter().filter(|steps| !steps.contains("transfer")).collect();
    // The leader of the meta group, c0-0, is the last server. The slave follows the servers.
    let want: Vec<String> = [
        (0..4).map(upload).collect(),
        ["c0-0", "c0-1", "c0-2", "c0-slave0"].map(check).to_vec(),
        node_steps(3, "c0-1").to_vec(),
        gate(3, "c0-1").to_vec(),
        node_steps(4, "c0-2").to_vec(),
        gate(4, "c0-2").to_vec(),
        node_steps(5, "c0-0").to_vec(),
        gate(5, "c0-0").to_vec(),
        slave,
        gate(7, "c0-0").to_vec(),
        (0..4).map(prune).collect(),
    ]
    .concat();
    let got: Vec<String> =
        descriptions(&plan).iter().map(|steps| steps.replace(plan_manager(), "dkcd supervise")).collect();
    assert_eq!(got, want);
    assert_eq!(plan.danger, planning::Danger::Disruptive);
    assert_eq!(plan.impact[0], format!("c0-1: 0.1.0 ({PROGRAM}) -> 0.2.0 ({NEW})"));
    assert!(plan.impact.iter().any(|line| line.starts_with("c0 keeps serving")), "{:?}", plan.impact);
    assert!(plan.undo.starts_with("upgrade -n c0 --rollback"));

    let without_slaves = UpgradeRequest { without_slaves: true, ..request(new_program()) };
    let plan = lab::upgrade(&inventory, &observed, &without_slaves).unwrap();
    assert!(!plan.text().contains("slave0"), "{}", plan.text());
}

fn plan_manager() -> &'static str {
    dkc_inventory::observed::ServiceManager::Supervise.words()
}

#[test]
fn an_upgrade_interrupted_at_any_step_can_be_finished_or_rolled_back() {
    let (inventory, observed) = running();
    let plan = planned(&inventory, &observed, new_program()).unwrap();
    let programs = |observed: &ObservedState| -> Vec<(Option<String>, Option<String>)> {
        let views = inventory.node_names().into_iter().map(|node| observed.node(&node).unwrap().clone());
        let runs = |view: &NodeView| view.status.as_ref().and_then(|s| s.program.clone()?.digest);
        views.map(|view| (view.program.clone(), runs(&view))).collect()
    };
    let all = |digest: &str| vec![(Some(digest.to_owned()), Some(digest.to_owned())); 4];
    for count in 0..=plan.steps.len() {
        let partial = after(&inventory, &observed, &plan, count);
        // An interruption can leave a server stopped, and the next plan must not overlook it.
        let rest = planned(&inventory, &partial, new_program());
        let rest = rest.unwrap_or_else(|refused| panic!("after {count} steps: {refused}"));
        let mut end = after(&inventory, &partial, &rest, rest.steps.len());
        // A stopped slave that already has the right program stays stopped, because only the interrupted plan
        // knew that it had been running.
        let slave = view_mut(&inventory, &mut end, 3);
        if slave.run == RunState::Stopped {
            slave.status = Some(node_status(&inventory.node_names()[3]));
            slave.status.as_mut().unwrap().program = Some(runs(NEW, "0.2.0", false));
        }
        assert_eq!(programs(&end), all(NEW), "after {count} steps\n{}", rest.text());
        match planned(&inventory, &partial, UpgradeTarget::Before) {
            Ok(rollback) => {
                let end = after(&inventory, &partial, &rollback, rollback.steps.len());
                assert_eq!(programs(&end), all(PROGRAM), "after {count} steps\n{}", rollback.text());
                let again = refused(planned(&inventory, &end, UpgradeTarget::Before));
                assert!(again.contains("no node of c0 had another program before"), "{again}");
            }
            Err(refused) => {
                let has_changed = programs(&partial) != all(PROGRAM);
                assert!(!has_changed, "after {count} steps: {refused}");
            }
        }
    }
}

#[test]
fn a_rollback_reverts_only_the_last_change() {
    let (inventory, observed) = running();
    let mut partial = after(
        &inventory,
        &observed,
        &changed!(planned(&inventory, &observed, new_program()).unwrap(), steps: Vec::new()),
        0,
    );
    for facts in partial.hosts.values_mut() {
        let dkc_inventory::observed::HostView::Facts(facts) = facts else { panic!("silent") };
        facts.programs.extend([NEW, OTHER].map(|digest| (digest.to_owned(), 30_000_000)));
    }
    // All nodes previously ran OTHER. One node has moved on to NEW, and the upgrade has paused there.
    (0..4).for_each(|number| {
        view_mut(&inventory, &mut partial, number).program_before = Some(OTHER.into());
    });
    let first = view_mut(&inventory, &mut partial, 1);
    (first.program, first.program_before) = (Some(NEW.into()), Some(PROGRAM.into()));
    first.status.as_mut().unwrap().program = Some(runs(NEW, "0.2.0", true));
    let plan = planned(&inventory, &partial, UpgradeTarget::Before).unwrap();
    assert_eq!(plan.nodes(), [inventory.node_names()[1].clone()]);
    assert!(
        descriptions(&plan)
            .iter()
            .any(|w| w.contains(&format!("link /var/lib/dkc/c0-1/dkcd to {PROGRAM} again")))
    );
    assert_eq!(plan.undo, format!("upgrade -n c0 --to {NEW}"));
    // Another node has moved in the opposite direction, so it is unclear which program came first.
    let second = view_mut(&inventory, &mut partial, 2);
    second.program_before = Some(NEW.into());
    assert_eq!(
        refused(planned(&inventory, &partial, UpgradeTarget::Before)),
        format!("Refused: it is not clear which program c0 had before: one of {OTHER}, {PROGRAM}, {NEW}")
    );
    let plan = planned(&inventory, &partial, UpgradeTarget::Kept { digest: PROGRAM.into() }).unwrap();
    assert_eq!(plan.nodes(), [inventory.node_names()[1].clone()]);
    let unknown = refused(planned(&inventory, &partial, UpgradeTarget::Kept { digest: "feed".into() }));
    assert!(unknown.contains("10.77.0.11 does not keep the program feed"), "{unknown}");
}

#[test]
fn a_server_that_failed_with_the_new_program_is_rolled_back_first_and_started() {
    let (inventory, observed) = running();
    let plan = planned(&inventory, &observed, new_program()).unwrap();
    let is_start = |steps: &String| steps.contains("start c0-1");
    let count = descriptions(&plan).iter().position(is_start).unwrap() + 1;
    let mut partial = after(&inventory, &observed, &plan, count);
    let failing = view_mut(&inventory, &mut partial, 1);
    failing.run = RunState::crash_loop("");
    failing.status = None;
    let plan = planned(&inventory, &partial, UpgradeTarget::Before).unwrap();
    assert_eq!(plan.nodes(), [inventory.node_names()[1].clone()]);
    let text = descriptions(&plan).join("\n");
    assert!(text.contains("stop c0-1") && text.contains("start c0-1"), "{text}");
    // The operator may upgrade to a fixed program instead. The server that is down gets it first.
    let plan = planned(&inventory, &partial, new_program());
    assert!(plan.is_ok_and(|plan| descriptions(&plan).iter().any(|steps| steps.starts_with("2: stop c0-1"))));
}

#[test]
fn no_health_check_runs_between_servers_that_keep_crashing() {
    let (inventory, mut observed) = running();
    let between_crashes = view_mut(&inventory, &mut observed, 2);
    (between_crashes.restarts, between_crashes.ended_s) = (21, Some(5));
    let failing = view_mut(&inventory, &mut observed, 1);
    failing.run = RunState::crash_loop("");
    failing.status = None;
    let starts_and_checks = |observed: &ObservedState| -> Vec<String> {
        let plan = planned(&inventory, observed, new_program()).unwrap();
        let kept = plan.steps.iter().filter_map(|step| match &step.action {
            Action::Cluster { action: ClusterAction::Canary, .. } => Some("check".to_owned()),
            action => Some(action.words().replace(&format!(" ({})", plan_manager()), ""))
                .filter(|steps| steps.starts_with("start c0-")),
        });
        kept.collect()
    };
    assert_eq!(
        starts_and_checks(&observed)[..5],
        ["start c0-1", "start c0-2", "check", "start c0-0", "check"]
    );
    // A server that has run for a while since its last crash is healthy.
    view_mut(&inventory, &mut observed, 2).ended_s = Some(60);
    assert_eq!(starts_and_checks(&observed)[..2], ["start c0-1", "check"]);
}

#[test]
fn a_server_that_is_down_is_started_before_one_that_runs_between_two_crashes() {
    let (inventory, mut observed) = running();
    let between_crashes = view_mut(&inventory, &mut observed, 1);
    (between_crashes.restarts, between_crashes.ended_s) = (21, Some(5));
    let failing = view_mut(&inventory, &mut observed, 2);
    (failing.run, failing.status) = (RunState::crash_loop(""), None);
    let plan = planned(&inventory, &observed, new_program()).unwrap();
    assert!(
        plan.impact[0].starts_with("c0-2: ") && plan.impact[1].starts_with("c0-1: "),
        "{:?}",
        plan.impact
    );
}

#[test]
fn a_server_without_data_is_left_out_only_if_the_upgrade_starts_others_and_stops_none() {
    let (inventory, mut observed) = running();
    let current = || UpgradeTarget::Kept { digest: PROGRAM.into() };
    for host in inventory.hosts.keys() {
        lab::facts_mut(&mut observed, host.as_str())
            .program_versions
            .insert(PROGRAM.into(), versions("0.1.0"));
    }
    *view_mut(&inventory, &mut observed, 2) = NodeView::default();
    for to in [current(), new_program()] {
        assert!(refused(planned(&inventory, &observed, to)).contains("server 2 of c0 has lost its data"));
    }
    let stopped = view_mut(&inventory, &mut observed, 1);
    (stopped.run, stopped.status, stopped.program) = (RunState::Stopped, None, Some(OTHER.into()));
    let plan = planned(&inventory, &observed, current()).unwrap();
    assert!(plan.text().contains("left out: c0-2 has lost its data"), "{}", plan.text());
    let check = plan.steps.iter().find_map(|step| step.action.on_cluster());
    assert_eq!(check, Some(&ClusterAction::WaitHealthy { failures: 0 }));
}

fn mark_down(inventory: &Inventory, observed: &mut ObservedState, number: usize, run: RunState) {
    let view = view_mut(inventory, observed, number);
    (view.run, view.status) = (run, None);
}

#[test]
fn running_nodes_are_left_out_if_a_rescue_needs_the_upgrade_of_a_server_that_is_down() {
    let (inventory, mut observed) = running();
    *view_mut(&inventory, &mut observed, 2) = NodeView::default();
    mark_down(&inventory, &mut observed, 1, RunState::Stopped);
    let plan = planned(&inventory, &observed, new_program()).unwrap();
    assert_eq!(plan.nodes(), [inventory.node_names()[1].clone()]);
    assert!(plan.text().contains("again after the rescue: c0-0"), "{}", plan.text());
}

#[test]
fn all_failing_servers_start_before_the_first_wait_although_another_stays_stopped() {
    let (inventory, mut observed) = running();
    let failing = RunState::crash_loop("");
    for (number, run) in [(0, failing.clone()), (1, RunState::Stopped), (2, failing)] {
        mark_down(&inventory, &mut observed, number, run);
    }
    let text = descriptions(&planned(&inventory, &observed, new_program()).unwrap()).join("\n");
    let (before_wait, _) = text.split_once("wait until").unwrap();
    assert!(before_wait.contains("start c0-0") && before_wait.contains("start c0-2"), "{text}");
}

#[test]
fn status_advises_an_upgrade_for_a_later_meta_format_and_a_rescue_for_damage() {
    let (inventory, mut observed) = running();
    for (error, want) in [
        (
            BadBytes::Version { what: "meta state", found: 99 }.to_string(),
            "with the newest dkc: upgrade -n c0",
        ),
        (BadBytes::Empty { what: "meta state" }.to_string(), "rescue -n c0 --no 1"),
        (BadLineage::Version { found: "?".into() }.to_string(), "rescue -n c0 --no 1"),
    ] {
        let view = view_mut(&inventory, &mut observed, 1);
        (view.status, view.damaged) = (None, Some(error));
        let problems = lab::problems_of(&inventory, &observed, &"c0".parse().unwrap());
        assert!(problems.iter().any(|problem| problem.advice.as_deref() == Some(want)), "{problems:?}");
    }
}

#[test]
fn the_last_running_server_is_not_upgraded_while_it_serves_keys() {
    let Stage { inventory, mut observed, .. } =
        Stage::three_with_replicas(1).with_server_down(1).with_server_down(2);
    for host in ["10.77.0.12", "10.77.0.13"] {
        lab::silence(&mut observed, host);
    }
    let request = UpgradeRequest { allow_silent: true, ..request(new_program()) };
    let text = refused(lab::upgrade(&inventory, &observed, &request));
    assert!(text.contains("c0 would lose its quorum: 3 of 3 servers down"), "{text}");
}

#[test]
fn incompatible_protocol_or_format_versions_are_refused_before_any_change() {
    let (inventory, observed) = running();
    let check = |to: UpgradeTarget, observed: &ObservedState, want: &str| {
        let text = refused(planned(&inventory, observed, to));
        assert!(text.contains(want), "{text}");
    };
    let with_versions = |change: fn(&mut ProgramVersions)| {
        let UpgradeTarget::Program { program, mut versions } = new_program() else { unreachable!() };
        change(&mut versions);
        UpgradeTarget::Program { program, versions }
    };
    // No server is linked to the program yet, so `status` has nothing to add.
    let earlier = with_versions(|versions| versions.state = VersionRange::new(1, 1));
    let advice = planned(&inventory, &observed, earlier).unwrap_err().problem("upgrade").advice.join("\n");
    assert!(advice.contains("backup list") && !advice.contains("status"), "{advice}");
    check(
        with_versions(|versions| versions.state = VersionRange::new(3, 4)),
        &observed,
        "cannot open server 0 of c0: the state on disk has format 2, and 0.2.0 reads 3 to 4",
    );
    check(
        with_versions(|versions| {
            versions.wire = VersionRange::new(u32::from(WIRE_VERSION) + 1, u32::from(WIRE_VERSION) + 2)
        }),
        &observed,
        &format!(
            "would be unable to communicate: 0.2.0 speaks wire version {} to {}, and 0.1.0 speaks {WIRE_VERSION_OLDEST} to {WIRE_VERSION}",
            WIRE_VERSION + 1,
            WIRE_VERSION + 2
        ),
    );
    let UpgradeTarget::Program { program, versions, .. } = new_program() else { unreachable!() };
    let foreign = Program { architecture: "aarch64".into(), ..program };
    check(
        UpgradeTarget::Program { program: foreign, versions },
        &observed,
        "10.77.0.11 is x86_64, but this program was built for aarch64",
    );
    let mut unknown = observed.clone();
    lab::silence(&mut unknown, "10.77.0.12");
    check(new_program(), &unknown, "10.77.0.12: no reply within 5 s");
    // The operator chooses to skip the silent host, whose server the other servers can still reach. If they
    // could not, too many servers would be down.
    let left_out = UpgradeRequest { allow_silent: true, ..request(new_program()) };
    let plan = lab::upgrade(&inventory, &unknown, &left_out).unwrap();
    assert!(!plan.text().contains("stop c0-1") && plan.text().contains("stop c0-2"), "{}", plan.text());
    assert!(
        plan.impact[0].starts_with("left out; run the command again when the host answers: 10.77.0.12"),
        "{:?}",
        plan.impact
    );
    for number in [0, 2] {
        let status = lab::server_status(&inventory, &inventory.node_names()[number], &[0, 2], 1);
        let program = Some(runs(PROGRAM, "0.1.0", true));
        let status = dkc_cluster::control::NodeStatus { program, ..status };
        view_mut(&inventory, &mut unknown, number).status = Some(Box::new(status));
    }
    let text = refused(lab::upgrade(&inventory, &unknown, &left_out));
    assert!(text.contains("c0 would lose its quorum: 2 of 3 servers down, it tolerates 1"), "{text}");
    // This release does not report its versions.
    let mut silent = observed.clone();
    for facts in silent.hosts.values_mut() {
        let dkc_inventory::observed::HostView::Facts(facts) = facts else { panic!("silent") };
        facts.programs.insert(OTHER.into(), 1);
    }
    check(
        UpgradeTarget::Kept { digest: OTHER.into() },
        &silent,
        "does not report its wire and disk versions",
    );
}

#[test]
fn an_up_to_date_cluster_needs_no_upgrade_and_a_stopped_one_only_gets_links() {
    let (inventory, observed) = running();
    let plan = planned(&inventory, &observed, new_program()).unwrap();
    let partial = after(&inventory, &observed, &plan, plan.steps.len());
    assert!(planned(&inventory, &partial, new_program()).unwrap().is_empty());
    // A server that is down is started before another server is stopped, whichever program it has.
    let mut down = observed.clone();
    let view = view_mut(&inventory, &mut down, 2);
    (view.run, view.status) = (RunState::Stopped, None);
    let plan = planned(&inventory, &down, new_program()).unwrap();
    let text = descriptions(&plan).join("\n");
    assert!(text.contains("3: start c0-2") && !text.contains("stop c0-2"), "{text}");
    assert!(text.contains("3: wait until every replica is complete and 1 failure is tolerated"), "{text}");

    let mut stopped = observed;
    (0..4).for_each(|number| {
        let view = view_mut(&inventory, &mut stopped, number);
        (view.run, view.status, view.meta) = (RunState::Stopped, None, None);
    });
    let plan = planned(&inventory, &stopped, new_program()).unwrap();
    let text = descriptions(&plan).join("\n");
    assert!(text.contains("link /var/lib/dkc/c0-2/dkcd") && !text.contains("start"), "{text}");
    assert!(plan.impact.iter().all(|line| line.ends_with("at its next start")), "{:?}", plan.impact);
}

#[test]
fn a_server_that_would_restart_below_its_disk_reserve_is_refused() {
    let (inventory, mut observed) = running();
    let first = inventory.host_of(&inventory.node_names()[0]).unwrap();
    crate::lab::facts_mut(&mut observed, first.as_str()).disk_free_bytes = 250 << 20;
    let reported = crate::lab::refused(planned(&inventory, &observed, new_program()));
    assert!(reported.contains("has 250 MiB free"), "{reported}");
    crate::lab::facts_mut(&mut observed, first.as_str()).disk_free_bytes = 400 << 20;
    planned(&inventory, &observed, new_program()).unwrap();
}

/// Returns the versions of the previous release.
fn previous_versions() -> ProgramVersions {
    ProgramVersions { wire: VersionRange::new(1, 21), vocabulary: Vocabulary::PREVIOUS, ..versions("0.5.0") }
}

fn running_before_the_previous_release() -> (Inventory, ObservedState) {
    let (wire, state) = (VersionRange::new(1, 20), VersionRange::new(1, 12));
    let old = ProgramVersions { wire, state, vocabulary: Vocabulary(9), ..versions("0.4.0") };
    let (inventory, mut observed) = running();
    for number in 0..4 {
        let view = view_mut(&inventory, &mut observed, number);
        view.reads = Some(old.vocabulary);
        view.status.as_mut().unwrap().program.as_mut().unwrap().versions = old.clone();
        let host = inventory.host_of(&inventory.node_names()[number]).unwrap();
        lab::facts_mut(&mut observed, host.as_str()).program_versions.insert(PROGRAM.into(), old.clone());
    }
    (inventory, observed)
}

#[test]
fn recover_refuses_servers_whose_program_cannot_finish_transactions_for_this_shell() {
    let (inventory, mut observed) = running_before_the_previous_release();
    for number in 0..4 {
        let view = view_mut(&inventory, &mut observed, number);
        (view.run, view.status, view.meta) = (RunState::Stopped, None, None);
    }
    let name = inventory.clusters.keys().next().unwrap();
    let refusal = refused(planning::survivors(&inventory, &observed, name, &Default::default(), false));
    assert!(refusal.contains("cannot recover c0, whose servers have 0.4.0"), "{refusal}");
}

/// Returns the advice with which an upgrade is refused while the formats of `release` are held.
fn advice_during_hold((mut inventory, observed): (Inventory, ObservedState), release: &str) -> String {
    let hold = dkc_cluster::config::Setting::Text(release.to_owned());
    inventory.clusters.values_mut().next().unwrap().parameters.insert("hold_formats".to_owned(), hold);
    let (request, holding) = (request(new_program()), planning::Holding::IfNeeded);
    let refusal = planning::upgrade(&inventory, &observed, &request, holding).unwrap_err();
    refusal.problem("upgrade").advice.join("\n")
}

#[test]
fn the_hold_of_a_cluster_from_before_the_previous_release_is_ended_with_its_own_shell() {
    let advice = advice_during_hold(running_before_the_previous_release(), "0.3.0");
    assert!(
        advice.contains("with the dkc of 0.4.0, run: modify config -c c0 --reset hold_formats"),
        "{advice}"
    );
}

#[test]
fn a_cluster_from_before_the_previous_release_upgrades_only_while_stopped_and_for_good() {
    let (inventory, mut observed) = running_before_the_previous_release();
    // The slave is the last node, and it alone is a reason to refuse.
    for number in 0..4 {
        let refusal = refused(planned(&inventory, &observed, new_program()));
        assert!(refusal.contains("while it runs: 0.4.0 speaks wire version"), "{refusal}");
        let view = view_mut(&inventory, &mut observed, number);
        (view.run, view.status, view.meta) = (RunState::Stopped, None, None);
    }
    let plan = planned(&inventory, &observed, new_program()).unwrap();
    assert!(plan.undo.starts_with("none: when c0-0 has started"), "{}", plan.undo);
}

#[test]
fn an_upgrade_is_refused_during_the_hold_of_an_earlier_upgrade() {
    let advice = advice_during_hold(running(), "0.4.0");
    assert!(advice.contains("--finish"), "{advice}");
}

#[test]
fn a_hold_reaches_each_server_between_its_link_and_its_start() {
    let (inventory, mut observed) = running();
    for number in 0..4 {
        let view = view_mut(&inventory, &mut observed, number);
        view.reads = Some(previous_versions().vocabulary);
        view.status.as_mut().unwrap().program.as_mut().unwrap().versions = previous_versions();
    }
    let (plan, edited) =
        planning::upgrade(&inventory, &observed, &request(new_program()), planning::Holding::Always).unwrap();
    let node = inventory.node_names().remove(0);
    let hold = dkc_inventory::render::node_config(&edited.inventory, &node).unwrap().parameters.format_hold();
    assert_eq!(hold.map(|hold| hold.release()), Some("0.5.0"));
    assert_eq!(plan.base, inventory.generation);
    assert_eq!(plan.undo, "upgrade -n c0 --rollback, for as long as the formats are held");
    let own = plan.steps.iter().filter(|step| step.node.as_ref() == Some(&node));
    let order = own.filter_map(|step| match step.action.on_host()? {
        planning::HostAction::LinkProgram { .. } => Some("link"),
        planning::HostAction::WriteFile { text, .. } if text.contains("hold_formats") => Some("hold"),
        planning::HostAction::PrepareStop { .. } => Some("stop"),
        _ => None,
    });
    assert_eq!(order.collect::<Vec<_>>(), ["link", "hold", "stop"]);
}

#[test]
fn a_node_of_the_previous_release_gets_only_the_holds_that_it_knows() {
    use dkc_cluster::config::Setting;

    let (mut inventory, _) = running();
    for (release, is_known) in [("0.4.0", true), ("0.5.0", false)] {
        let cluster = inventory.clusters.values_mut().next().unwrap();
        cluster.parameters.insert("hold_formats".to_owned(), Setting::Text(release.to_owned()));
        let file = dkc_inventory::render::node_config(&inventory, &inventory.node_names()[0]).unwrap();
        let is_written = [Vocabulary::PREVIOUS, Vocabulary::NEWEST].map(|vocabulary| {
            dkc_inventory::render::config_text_for(&file, vocabulary, None).unwrap().contains("hold_formats")
        });
        assert_eq!(is_written, [is_known, true], "{release}");
    }
}

#[test]
fn a_hold_that_the_new_program_does_not_know_is_refused() {
    let ((inventory, observed), mut target) = (running(), new_program());
    planning::upgrade(&inventory, &observed, &request(new_program()), planning::Holding::Always).unwrap();
    let UpgradeTarget::Program { versions, .. } = &mut target else { panic!("not a program") };
    versions.vocabulary = Vocabulary::PREVIOUS;
    let refusal =
        planning::upgrade(&inventory, &observed, &request(target), planning::Holding::Always).unwrap_err();
    assert!(refusal.to_string().contains("cannot be held"), "{refusal}");
}

#[test]
fn a_hold_ends_if_the_new_program_does_not_know_it() {
    let ((mut inventory, observed), mut target) = (running(), new_program());
    let hold = dkc_cluster::config::Setting::Text("0.5.0".to_owned());
    inventory.clusters.values_mut().next().unwrap().parameters.insert("hold_formats".to_owned(), hold);
    let is_held = |target| {
        let (plan, edited) =
            planning::upgrade(&inventory, &observed, &request(target), planning::Holding::Never).unwrap();
        let is_set = edited.inventory.clusters.values().any(|it| it.parameters.contains_key("hold_formats"));
        (is_set, plan.impact.iter().any(|line| line.contains("are held")))
    };
    assert_eq!(is_held(new_program()), (true, true));
    let UpgradeTarget::Program { versions, .. } = &mut target else { panic!("not a program") };
    versions.vocabulary = Vocabulary::PREVIOUS;
    assert_eq!(is_held(target), (false, false));
}

#[test]
fn status_says_whether_the_previous_program_can_read_the_data() {
    let (inventory, mut observed) = running();
    let words = |observed: &ObservedState| {
        let report =
            dkc_inventory::rollback::RollbackReport::of(&inventory, observed, &"c0".parse().unwrap());
        report.map(|report| report.words())
    };
    assert_eq!(words(&observed), None);
    let plan = planned(&inventory, &observed, new_program()).unwrap();
    observed = after(&inventory, &observed, &plan, plan.steps.len());
    assert_eq!(
        words(&observed).as_deref(),
        Some("a rollback to 0.1.0 is possible; disk formats are not held")
    );
    let status = view_mut(&inventory, &mut observed, 1).status.as_mut().unwrap();
    status.program.as_mut().unwrap().versions.state = VersionRange::new(1, 99);
    assert!(words(&observed).unwrap().ends_with("not held, so the next write can prevent it"));
    let status = view_mut(&inventory, &mut observed, 1).status.as_mut().unwrap();
    status.program.as_mut().unwrap().disk = Some(DiskFormats { state: 99, ..disk() });
    let words = words(&observed).unwrap();
    assert!(words.contains("no longer possible (c0-1: the state on disk has format 99"), "{words}");
}

#[test]
fn a_rollback_ends_the_hold_of_a_group_only_for_its_own_cluster() {
    let (mut inventory, observed) = running();
    let plan = planned(&inventory, &observed, new_program()).unwrap();
    let observed = after(&inventory, &observed, &plan, plan.steps.len());
    let cluster = inventory.clusters.values_mut().next().unwrap();
    cluster.config = Some("trial".parse().unwrap());
    let mut other = cluster.clone();
    other.servers.clear();
    inventory.clusters.insert("c1".parse().unwrap(), other);
    // An earlier shell cannot read the value `off` either.
    for value in ["0.3.0", "off"] {
        let hold = dkc_cluster::config::Setting::Text(value.to_owned());
        inventory
            .configs
            .insert("trial".parse().unwrap(), [("hold_formats".to_owned(), hold.clone())].into());
        let rollback = request(UpgradeTarget::Before);
        let (plan, edited) =
            planning::upgrade(&inventory, &observed, &rollback, planning::Holding::Never).unwrap();
        assert!(plan.impact.iter().any(|line| line.starts_with("the group trial loses")));
        assert_eq!(plan.undo.strip_suffix(" --hold-formats").is_some(), value != "off", "{}", plan.undo);
        assert_eq!(edited.before, inventory);
        let clusters = edited.inventory.clusters.values();
        let holds = clusters.map(|it| edited.inventory.overrides_of(it).remove("hold_formats"));
        assert_eq!(holds.collect::<Vec<_>>(), [None, Some(hold)]);
    }
}
