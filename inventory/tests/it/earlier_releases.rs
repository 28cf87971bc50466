//! Tests this release's shell on a cluster that runs the first release. It writes no file that
//! the nodes cannot read, and warns before an irreversible change.

use dkc_cluster::config::{Vocabulary, paths};
use dkc_inventory::model::{Inventory, NodeName};
use dkc_inventory::observed::{NodeView, ObservedState};
use dkc_inventory::planning::{HostAction, UpgradeRequest, UpgradeTarget, deploy};
use dkc_inventory::render;

use crate::lab::{deploy_request, facts_mut, operation, upgrade, with_parameters};
use crate::plans::deployed;

/// The configuration that the first release wrote for slave 0 of these three servers. It includes a parameter
/// that an operator had set.
const SLAVE: &str = "\
# Written by dkc deploy. Change it with dkc: what is written here is replaced.
version: 1
cluster: c0
cluster_id: 10000000-0000-4000-8000-000000000001
node_uuid: 10000000-0000-4000-8000-000000000005
role:
  slave:
    id: 0
    pairs:
      - listen: 127.0.0.1:11211
        protocol: memcache
        namespace: default
servers:
  - number: 0
    node_id: 1
    node_uuid: 10000000-0000-4000-8000-000000000002
    address: 10.77.0.11:8020
  - number: 1
    node_id: 2
    node_uuid: 10000000-0000-4000-8000-000000000003
    address: 10.77.0.12:8020
  - number: 2
    node_id: 3
    node_uuid: 10000000-0000-4000-8000-000000000004
    address: 10.77.0.13:8020
parameters:
  heartbeat_ms: 75
  election_timeout_min_ms: 250
  election_timeout_max_ms: 450
  read: lease
  request_deadline_ms: 10000
  value_max_bytes: 1048576
  connections_max: 4096
  tablet_queue_max: 16384
  log_segment_bytes: 67108864
  cache_bytes: 33554432
  persist_interval_ms: 5000
  automerge: \"on\"
  merge_bytes_per_s: 33554432
  merge_incoming_max: 2
  log_level: info
  log_format: text
";
const OLD: &str = "00000000000000aa";

fn view<'a>(inventory: &Inventory, observed: &'a mut ObservedState, node: &NodeName) -> &'a mut NodeView {
    let host = inventory.host_of(node).unwrap();
    facts_mut(observed, host.as_str()).nodes.get_mut(node).unwrap()
}

/// Returns a cluster that the first release installed, with that release's program and file format.
fn of_the_first_release() -> (Inventory, ObservedState) {
    let (inventory, mut observed) = deployed();
    for node in inventory.node_names() {
        let config = render::node_config(&inventory, &node).unwrap();
        let text = if node.is_server() { render::config_text(&config) } else { SLAVE.to_owned() };
        let view = view(&inventory, &mut observed, &node);
        view.files.insert(paths::CONFIG.into(), render::digest(&text));
        view.config_text = Some(text);
        view.program = Some(OLD.into());
        view.reads = Some(Vocabulary::UNREPORTED);
    }
    (inventory, observed)
}

#[test]
fn older_programs_get_no_configuration_until_they_are_upgraded() {
    let (inventory, observed) = of_the_first_release();
    let inventory = with_parameters(&inventory, &[("heartbeat_ms", 60)]);
    let refusal = deploy(&inventory, &observed, &changed!(deploy_request(), config_only: true)).unwrap_err();
    assert!(refusal.to_string().contains("does not support a configuration from this release"), "{refusal}");
    assert!(refusal.problem("deploy").advice.contains(&"upgrade -n c0".to_owned()));
}

#[test]
fn node_files_are_readable_by_the_previous_release_and_omit_optional_defaults() {
    let (inventory, _) = deployed();
    let text =
        |inventory: &Inventory, node| render::config_text(&render::node_config(inventory, node).unwrap());
    let raised = with_parameters(&inventory, &[("feed_buffer_bytes", 1 << 30)]);
    let nodes = inventory.node_names();
    for node in &nodes {
        assert!(Vocabulary::PREVIOUS.reads(&text(&inventory, node)));
        assert!(!text(&inventory, node).contains("feed_buffer_bytes"));
        assert!(text(&raised, node).contains("feed_buffer_bytes: 1073741824"));
    }
}

#[test]
fn a_deploy_replaces_the_program_before_it_writes_newer_configuration() {
    let (inventory, observed) = of_the_first_release();
    let inventory = with_parameters(&inventory, &[("heartbeat_ms", 60)]);
    let plan = deploy(&inventory, &observed, &deploy_request()).unwrap();
    for node in inventory.node_names() {
        let steps = plan.steps.iter().filter(|step| step.node.as_ref() == Some(&node));
        let actions: Vec<_> = steps.filter_map(|step| step.action.on_host()).collect();
        assert!(matches!(actions[0], HostAction::LinkProgram { .. }), "{actions:?}");
        assert!(actions.iter().any(|action| matches!(action, HostAction::WriteFile { .. })));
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

fn to_this_release() -> UpgradeTarget {
    let versions = dkc_cluster::versions::ProgramVersions::own("0.2.0");
    UpgradeTarget::Program { program: deploy_request().program, versions }
}

#[test]
fn an_upgrade_warns_of_irreversible_changes() {
    let (inventory, mut observed) = of_the_first_release();
    let undo =
        |observed: &ObservedState| upgrade(&inventory, observed, &request(to_this_release())).unwrap().undo;
    let undo_text = undo(&observed);
    assert!(
        undo_text.starts_with("none: when c0-0 has started, the state on disk has format"),
        "{undo_text}"
    );
    assert!(undo_text.ends_with("first stop c0 and copy the directory of each server"), "{undo_text}");
    // This program supports the same formats.
    let same = dkc_cluster::versions::ProgramVersions::own("0.1.9");
    for host in ["10.77.0.11", "10.77.0.12", "10.77.0.13", "10.77.0.21"] {
        let facts = facts_mut(&mut observed, host);
        facts.program_versions.insert(OLD.into(), same.clone());
        facts.nodes.values_mut().for_each(|view| view.reads = Some(same.vocabulary));
    }
    assert_eq!(undo(&observed), "upgrade -n c0 --rollback");
}

#[test]
fn a_rollback_to_the_first_release_is_refused_without_advice_that_stops_a_server() {
    let (inventory, mut observed) = deployed();
    for node in inventory.node_names() {
        let view = view(&inventory, &mut observed, &node);
        view.program_before = Some(OLD.into());
    }
    for host in ["10.77.0.11", "10.77.0.12", "10.77.0.13", "10.77.0.21"] {
        facts_mut(&mut observed, host).programs.insert(OLD.into(), 1);
    }
    let refused =
        upgrade(&inventory, &observed, &request(UpgradeTarget::Before)).unwrap_err().problem("upgrade");
    assert_eq!(refused.code, "DKC-E0491");
    assert!(!refused.advice.join("\n").contains("restart"), "{refused:?}");
}
