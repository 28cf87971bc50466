//! Tests that `status --drift` finds exactly what a deploy would change.

use dkc_cluster::config::paths;
use dkc_inventory::model::Inventory;
use dkc_inventory::observed::{NodeView, ObservedState, ServiceManager};
use dkc_inventory::planning::{DriftCause, DriftRequest, FileDrift, deploy, drift, drift_text};
use dkc_inventory::render;

use crate::lab::{
    authorities, bare_hosts, deploy_request, facts_mut, silence, three_servers, with_parameters,
};
use crate::symbolic_executor::{apply, record};

fn found(inventory: &Inventory, observed: &ObservedState) -> Vec<FileDrift> {
    let request = DriftRequest {
        nodes: inventory.node_names(),
        hosts: observed.hosts.keys().cloned().collect(),
        program: deploy_request().program,
        authorities: authorities(),
    };
    drift(inventory, observed, &request)
}

fn descriptions(inventory: &Inventory, observed: &ObservedState) -> Vec<String> {
    let describe = |drift: FileDrift| format!("{} {}: {}", drift.node, drift.file, drift.cause.words());
    found(inventory, observed).into_iter().map(describe).collect()
}

/// Returns a fully deployed cluster whose service manager uses units.
fn deployed() -> (Inventory, ObservedState) {
    let inventory = three_servers();
    let mut observed = bare_hosts(&inventory);
    for host in ["10.77.0.11", "10.77.0.12", "10.77.0.13", "10.77.0.21"] {
        facts_mut(&mut observed, host).service = ServiceManager::SystemdUser;
    }
    let plan = deploy(&inventory, &observed, &deploy_request()).unwrap();
    (record(&inventory, &plan), apply(&observed, &plan))
}

fn view(observed: &mut ObservedState) -> &mut NodeView {
    facts_mut(observed, "10.77.0.11").nodes.values_mut().next().unwrap()
}

fn write(view: &mut NodeView, text: String) {
    view.files.insert(paths::CONFIG.into(), render::digest(&text));
    view.config_text = Some(text);
}

#[test]
fn a_deployed_node_has_no_drift_and_an_undeployed_one_is_missing() {
    let (inventory, observed) = deployed();
    assert_eq!(descriptions(&inventory, &observed), Vec::<String>::new());
    let inventory = three_servers();
    let bare = descriptions(&inventory, &bare_hosts(&inventory));
    assert_eq!(bare, ["c0-0 : missing", "c0-1 : missing", "c0-2 : missing", "c0-slave0 : missing"]);
}

#[test]
fn a_manual_edit_is_distinguished_from_a_newer_inventory() {
    let (inventory, mut observed) = deployed();
    let node = view(&mut observed);
    let text = node.config_text.clone().unwrap().replace("log_level: info", "log_level: debug");
    write(node, text);
    assert_eq!(descriptions(&inventory, &observed), ["c0-0 node.yaml: changed by hand"]);
    let diff = &found(&inventory, &observed)[0].diff;
    assert!(diff.contains("-  log_level: debug\n+  log_level: info\n"), "{diff}");

    let (inventory, observed) = deployed();
    let newer = with_parameters(&inventory, &[("heartbeat_ms", 60)]);
    let want: Vec<String> = ["c0-0", "c0-1", "c0-2", "c0-slave0"]
        .map(|node| format!("{node} node.yaml: inventory is newer"))
        .into();
    assert_eq!(descriptions(&newer, &observed), want);
}

#[test]
fn without_a_record_of_the_last_deploy_drift_is_not_blamed_on_a_manual_edit() {
    let (mut inventory, mut observed) = deployed();
    inventory.clusters.values_mut().for_each(|cluster| cluster.servers[0].deployed = None);
    write(view(&mut observed), "version: 1\n".into());
    assert_eq!(descriptions(&inventory, &observed), ["c0-0 node.yaml: differs"]);
}

#[test]
fn a_manual_edit_of_a_unit_is_detected_from_the_unit_alone() {
    let (inventory, observed) = deployed();
    let check = |change: &dyn Fn(&str) -> String, want: &str| {
        let mut observed = observed.clone();
        let node = view(&mut observed);
        let text = change(node.unit_text.as_deref().unwrap());
        node.files.insert("unit".into(), render::digest(&text));
        node.unit_text = Some(text);
        assert_eq!(descriptions(&inventory, &observed), [format!("c0-0 unit: {want}")]);
    };
    check(&|text| text.replace("WatchdogSec=30", "WatchdogSec=0"), "changed by hand");
    // A unit from an earlier release lacks the first line, so the shell cannot tell whether it was edited.
    check(&|text| text.split_once('\n').unwrap().1.to_owned(), "differs");
    let node = &inventory.node_names()[1];
    let config = render::node_config(&inventory, node).unwrap();
    let other = render::unit_text(
        node,
        "/d",
        "u",
        crate::lab::unit_host((ServiceManager::SystemdUser, false)),
        &config,
    );
    check(&|_| other.clone().unwrap(), "inventory is newer");
}

#[test]
fn secrets_in_a_changed_file_are_masked() {
    let (inventory, mut observed) = deployed();
    let node = view(&mut observed);
    let text = format!("{}api_token: geheim\n", node.config_text.clone().unwrap());
    write(node, text);
    let text = drift_text(&found(&inventory, &observed));
    assert!(text.contains("-api_token: ********") && !text.contains("geheim"), "{text}");
}

#[test]
fn other_drift_is_reported_with_the_command_that_fixes_it() {
    let (inventory, observed) = deployed();
    let check = |change: &dyn Fn(&mut ObservedState), want: &str| {
        let mut observed = observed.clone();
        change(&mut observed);
        let found = found(&inventory, &observed);
        let lines: Vec<String> =
            drift_text(&found).lines().filter(|l| !l.starts_with(' ')).map(str::to_owned).collect();
        assert_eq!(lines, [want]);
    };
    check(
        &|observed| view(observed).program = Some("feed".into()),
        "c0-0 dkcd on 10.77.0.11: differs     → upgrade -n c0",
    );
    check(
        &|observed| drop(view(observed).files.insert(paths::TLS_CA.into(), "foreign".into())),
        "c0-0 tls/ca.pem on 10.77.0.11: differs     → deploy -n c0 --config-only",
    );
    check(
        &|observed| view(observed).certificate_days = Some(3),
        "c0-0 tls/node.pem on 10.77.0.11: differs     → deploy -n c0 --config-only",
    );
    check(
        &|observed| {
            facts_mut(observed, "10.77.0.12").other_nodes.insert("c9-0".into());
        },
        "c9-0 on 10.77.0.12: not registered     → fetch 10.77.0.12",
    );
    check(&|observed| silence(observed, "10.77.0.13"), "10.77.0.13: unknown     → check host 10.77.0.13");
}

#[test]
fn drift_is_reported_exactly_when_a_deploy_has_work_to_do() {
    let (inventory, observed) = deployed();
    for hit in 0..4 {
        let mut observed = observed.clone();
        let node = view(&mut observed);
        match hit {
            0 => {}
            1 => drop(node.files.remove(paths::CONFIG)),
            2 => node.program = None,
            _ => node.certificate_days = None,
        }
        let plan = deploy(&inventory, &observed, &deploy_request()).unwrap();
        let found = found(&inventory, &observed);
        assert_eq!(plan.is_empty(), found.is_empty(), "{hit}: {found:?}");
        assert!(found.iter().all(|drift| drift.cause != DriftCause::Unknown));
    }
}
