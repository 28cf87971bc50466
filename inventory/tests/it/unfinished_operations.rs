//! Tests operations that other operators have left unfinished: how they are described, who may continue them,
//! and how they are undone.

use dkc_base::ids::{ClusterName, MemberNo};
use dkc_cluster::config::paths;
use dkc_cluster::meta::{HOLDER_SILENT_MS, MemberChange};
use dkc_inventory::model::{NodeName, Server};
use dkc_inventory::observed::{NodeView, RunState};
use dkc_inventory::planning::{self, RingSubcommand};
use dkc_inventory::troubles::Problem;
use dkc_inventory::{edit, render};

use crate::change_members::Stage;
use crate::lab::{self, refused};

const OPERATION: &str = "grow c0 by 10.77.0.14:8020";
const ADDRESS: &str = "10.77.0.14:8020";

fn name() -> ClusterName {
    "c0".parse().unwrap()
}

/// Returns a cluster in which a colleague has begun a `grow`. The servers have had no heartbeat from that
/// shell for `silent_ms`.
fn stage_with_unfinished_grow(silent_ms: Option<u64>) -> Stage {
    let mut stage = Stage::three();
    stage.silent_ms = silent_ms;
    stage.begin("eve@admin3", OPERATION);
    stage
}

fn descriptions(plan: &planning::Plan) -> Vec<String> {
    plan.steps.iter().map(|step| step.action.words()).collect()
}

#[test]
fn the_lock_is_taken_over_only_after_a_long_time_without_heartbeats() {
    for (silent_ms, hint) in
        [(None, "--take-over"), (Some(HOLDER_SILENT_MS - 1), "run the command again in 30 s")]
    {
        let mut stage = stage_with_unfinished_grow(silent_ms);
        let refusal = stage.plan(ADDRESS, &[]).unwrap_err();
        assert_eq!(refusal.to_string(), format!("eve@admin3 is running '{OPERATION}' on c0"));
        assert!(refusal.problem("grow").advice.iter().any(|line| line.contains(hint)), "{refusal:?}");
        assert!(
            refused(stage.ring_command(RingSubcommand::AbortMerge, &[], false))
                .starts_with("Stale: eve@admin3 is running")
        );
        assert_eq!(reported_operation(&stage), None);
    }
    let mut stage = stage_with_unfinished_grow(Some(240_000));
    let plan = stage.plan(ADDRESS, &[]).unwrap();
    let take = "take the ring's lock from eve@admin3, unless their shell is active again";
    assert_eq!(descriptions(&plan)[..2], [take, "acquire the ring's lock through c0-0"]);
    assert!(
        plan.impact.contains(&format!("continues {OPERATION}, started by eve@admin3, silent for 4 min")),
        "{:?}",
        plan.impact
    );
}

#[test]
fn another_operation_is_refused_with_advice_to_continue_or_abort_the_unfinished_one() {
    let mut stage = stage_with_unfinished_grow(Some(240_000));
    let advice = ["grow -n c0 10.77.0.14:8020 continues it", "ring abortmerge -n c0 undoes it"];
    let refusal = stage.plan("", &[2]).unwrap_err();
    assert_eq!(
        refusal.to_string(),
        format!("not finished: {OPERATION}, started by eve@admin3, silent for 4 min")
    );
    assert_eq!(refusal.problem("shrink").advice, advice);
    assert!(stage.ring_command(RingSubcommand::ServiceOut, &[2], false).is_err());
    let problem = reported_operation(&stage).unwrap();
    assert!(problem.what.ends_with(&format!("{OPERATION}, started by eve@admin3, silent for 4 min")));
    assert_eq!(problem.advice, Some(advice.join("; ")));
}

/// Returns the problem that `status` reports about the operation.
fn reported_operation(stage: &Stage) -> Option<Problem> {
    let problems = lab::problems_of(&stage.inventory, &stage.observed, &name());
    problems.into_iter().find(|problem| problem.what.contains(OPERATION))
}

#[test]
fn a_shrink_started_on_another_machine_is_continued() {
    let mut stage = Stage::three();
    stage.silent_ms = Some(3 * 3_600_000);
    stage.begin("eve@admin3", "shrink c0 by No.2");
    let plan = stage.plan("", &[2]).unwrap();
    assert!(descriptions(&plan)[0].starts_with("take the ring's lock from eve@admin3"));
    assert!(
        plan.impact
            .contains(&"continues shrink c0 by No.2, started by eve@admin3, silent for 3 h".to_owned())
    );
    assert!(stage.plan("", &[1]).is_err());
}

/// Returns the new server as the colleague's inventory records it.
fn colleagues_server(stage: &Stage) -> Server {
    let mut fresh = || uuid::Uuid::from_u128(0x5000_0000_0000_4000_8000_0000_0000_0000);
    let grown =
        edit::add_members(&stage.inventory, &name(), &[ADDRESS.parse().unwrap()], &mut fresh).unwrap();
    grown.inventory.clusters[&name()].servers.last().unwrap().clone()
}

/// Returns what a second admin machine registers for the same command.
fn register_locally(stage: &mut Stage) -> (edit::EditOutcome, Option<Server>) {
    let mut fresh = || uuid::Uuid::from_u128(0x6000_0000_0000_4000_8000_0000_0000_0000);
    let joining = [ADDRESS.parse().unwrap()];
    let edited = edit::add_members(&stage.inventory, &name(), &joining, &mut fresh).unwrap();
    let begun =
        planning::as_begun(&edited.before, &edited.inventory, &stage.observed, &name(), &joining, &mut fresh);
    let server = begun.map(|after| after.clusters[&name()].servers.last().unwrap().clone());
    (edited, server)
}

#[test]
fn a_continued_grow_reuses_the_server_that_the_first_machine_installed() {
    let mut stage = stage_with_unfinished_grow(Some(240_000));
    let server = colleagues_server(&stage);
    let host = lab::host("10.77.0.14");
    stage.observed.hosts.insert(host, dkc_inventory::observed::HostView::Facts(Box::new(lab::bare_host())));
    assert_eq!(register_locally(&mut stage).1, None, "nothing is there yet");

    // The server's identity is taken first from its directory, then from its configuration, and then from the
    // ring.
    let node = NodeName::Server(name(), MemberNo(3));
    let view = NodeView { exists: true, marker: Some(server.node_uuid), ..NodeView::default() };
    lab::facts_mut(&mut stage.observed, "10.77.0.14").nodes.insert(node.clone(), view);
    assert_eq!(register_locally(&mut stage).1.as_ref(), Some(&server));

    let mut fresh = || server.node_uuid.0;
    let grown =
        edit::add_members(&stage.inventory, &name(), &[ADDRESS.parse().unwrap()], &mut fresh).unwrap();
    let text = render::config_text(&render::node_config(&grown.inventory, &node).unwrap());
    let other = text.replace("10.77.0.14:8020", "10.77.0.14:9020");
    let view = lab::facts_mut(&mut stage.observed, "10.77.0.14").nodes.get_mut(&node).unwrap();
    view.files.insert(paths::CONFIG.into(), render::digest(&text));
    view.config_text = Some(other);
    assert_eq!(register_locally(&mut stage).1, None, "it is for another address");
    lab::facts_mut(&mut stage.observed, "10.77.0.14").nodes.get_mut(&node).unwrap().config_text = Some(text);
    assert_eq!(register_locally(&mut stage).1.as_ref(), Some(&server));

    lab::facts_mut(&mut stage.observed, "10.77.0.14").nodes.clear();
    stage.register(server.clone());
    assert_eq!(register_locally(&mut stage).1.as_ref(), Some(&server));
}

#[test]
fn a_new_server_does_not_reuse_the_number_of_one_that_a_colleague_added() {
    let mut stage = Stage::three();
    let mut other = colleagues_server(&stage);
    other.address = "10.77.0.15:8020".parse().unwrap();
    stage.register(other.clone());
    let server = register_locally(&mut stage).1.unwrap();
    assert_eq!((server.number, server.node_id.0), (MemberNo(4), other.node_id.0 + 1));
}

#[test]
fn abortmerge_reverts_ring_directory_and_inventory_and_keeps_earlier_members() {
    let mut stage = stage_with_unfinished_grow(Some(240_000));
    let server = colleagues_server(&stage);
    let joining = [ADDRESS.parse().unwrap()];
    let mut fresh = || server.node_uuid.0;
    stage.inventory = edit::add_members(&stage.inventory, &name(), &joining, &mut fresh).unwrap().inventory;
    let node = NodeName::Server(name(), MemberNo(3));
    let mut facts = lab::bare_host();
    let view = NodeView { exists: true, marker: Some(server.node_uuid), ..NodeView::default() };
    facts.nodes.insert(node.clone(), view);
    let host = lab::host("10.77.0.14");
    stage.observed.hosts.insert(host, dkc_inventory::observed::HostView::Facts(Box::new(facts)));
    stage.register(server.clone());
    stage.change(MemberChange::ServiceIn { node: server.node_id });
    let view = lab::facts_mut(&mut stage.observed, "10.77.0.14").nodes.get_mut(&node).unwrap();
    view.run = RunState::Running { pid: 7 };
    let plan = stage.ring_command(RingSubcommand::AbortMerge, &[], false).unwrap();
    let want = [
        "take the ring's lock from eve@admin3, unless their shell is active again",
        "acquire the ring's lock through c0-0",
        "SERVICEOUT No.3 (10.77.0.14:8020): it has no data yet",
        "remove No.3 from the ring permanently",
        "stop c0-3 (dkcd's own supervisor)",
        "mark /var/lib/dkc/c0-3 as removed; its data stays",
        "release the ring's lock",
    ];
    assert_eq!(descriptions(&plan), want);
    assert_eq!((plan.leaves.clone(), plan.target), (vec![node.clone()], plan.running.next()));

    // The server was already deployed before an operator tried to put it into service.
    let servers = &mut stage.inventory.clusters.get_mut(&name()).unwrap().servers;
    servers.last_mut().unwrap().deployed = Some("as it was".into());
    let plan = stage.ring_command(RingSubcommand::AbortMerge, &[], false).unwrap();
    assert_eq!(descriptions(&plan), [&want[..3], &want[6..]].concat());
    assert!(plan.leaves.is_empty());
}

#[test]
fn abortmerge_updates_the_inventory_after_an_abort_on_another_machine() {
    let mut stage = Stage::three();
    let server = colleagues_server(&stage);
    let mut fresh = || server.node_uuid.0;
    let joining = [ADDRESS.parse().unwrap()];
    stage.inventory = edit::add_members(&stage.inventory, &name(), &joining, &mut fresh).unwrap().inventory;
    assert!(
        refused(stage.ring_command(RingSubcommand::AbortMerge, &[], false)).contains("nothing is merging")
    );
    stage.register(server.clone());
    stage.change(MemberChange::RemoveNode { node: server.node_id });
    let plan = stage.ring_command(RingSubcommand::AbortMerge, &[], false).unwrap();
    assert_eq!((plan.steps.len(), plan.leaves), (0, vec![NodeName::Server(name(), MemberNo(3))]));
    // Repeating the grow creates another server, because the first server's identity is never reused.
    let again = register_locally(&mut stage).1.unwrap();
    assert_eq!((again.number, again.node_id.0), (MemberNo(4), server.node_id.0 + 1));
}
