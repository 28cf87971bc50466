//! Tests what `check --fix` repairs and what it leaves unchanged.

use dkc_cluster::config::paths;
use dkc_inventory::model::Inventory;
use dkc_inventory::observed::{NodeView, ObservedState, RunState, ServiceManager};
use dkc_inventory::planning::{Danger, Plan, RepairRequest, deploy, mend};
use dkc_inventory::render;

use crate::lab::{authorities, bare_hosts, deploy_request, facts_mut, operation, silence, three_servers};
use crate::symbolic_executor::{apply, apply_some, record};

fn deployed() -> (Inventory, ObservedState) {
    let inventory = three_servers();
    let mut observed = bare_hosts(&inventory);
    facts_mut(&mut observed, "10.77.0.11").service = ServiceManager::SystemdUser;
    let plan = deploy(&inventory, &observed, &deploy_request()).unwrap();
    (record(&inventory, &plan), apply(&observed, &plan))
}

fn planned(inventory: &Inventory, observed: &ObservedState) -> Plan {
    let request = RepairRequest {
        operation: operation("check --fix"),
        nodes: inventory.node_names(),
        hosts: observed.hosts.keys().cloned().collect(),
        program: deploy_request().program,
        authorities: authorities(),
    };
    mend(inventory, observed, &request).unwrap()
}

fn view(observed: &mut ObservedState) -> &mut NodeView {
    facts_mut(observed, "10.77.0.11").nodes.values_mut().next().unwrap()
}

fn steps(plan: &Plan) -> Vec<String> {
    plan.steps.iter().map(|step| step.action.words()).collect()
}

/// Repairs the damage that `hurt` causes, and checks the steps. Nothing may be left to do afterwards, even if
/// the repair was interrupted after any step.
#[track_caller]
fn check(hurt: impl Fn(&mut ObservedState), want: &[&str]) {
    let (inventory, mut observed) = deployed();
    hurt(&mut observed);
    let plan = planned(&inventory, &observed);
    assert_eq!(steps(&plan), want);
    assert_eq!(plan.danger, Danger::Reversible);
    for count in 0..=plan.steps.len() {
        let stopped = apply_some(&observed, &plan, count);
        let rest = planned(&inventory, &stopped);
        let after = apply(&stopped, &rest);
        assert!(planned(&inventory, &after).is_empty(), "stopped after step {count}");
    }
}

const DIR: &str = "/var/lib/dkc/c0-0";

#[test]
fn damaged_or_missing_node_files_are_repaired() {
    check(|_| {}, &[]);
    let written = format!("write {DIR}/node.yaml");
    let checked = format!("check the configuration in {DIR}");
    let gone = |observed: &mut ObservedState| {
        let node = view(observed);
        node.files.remove(paths::CONFIG);
        node.config_text = None;
    };
    check(gone, &[&written, &checked]);
    let edit_manually = |observed: &mut ObservedState| {
        let node = view(observed);
        node.files.insert(paths::CONFIG.into(), render::digest("x"));
        node.config_text = Some("x".into());
    };
    check(edit_manually, &[&format!("replace {DIR}/node.yaml"), &checked]);
    let issued = format!("issue a server certificate into {DIR}/tls");
    check(|observed| view(observed).certificate_days = Some(2), &[&issued, &checked]);
    let uploaded = "upload dkcd 0123456789abcdef to /var/lib/dkc/bin (29 MiB)";
    let linked = format!("link {DIR}/dkcd to 0123456789abcdef");
    check(|observed| view(observed).program = None, &[&linked, &checked]);
    check(|observed| facts_mut(observed, "10.77.0.11").programs.clear(), &[uploaded, &linked, &checked]);
    let unit =
        |observed: &mut ObservedState| drop(view(observed).files.insert("unit".into(), "other".into()));
    check(unit, &["install dkcd@c0-0.service (user systemd)"]);
    let open = |observed: &mut ObservedState| {
        facts_mut(observed, "10.77.0.12").root_exposure = Some("others may write there (drwxrwxrwx)".into());
        facts_mut(observed, "10.77.0.12").is_root_exposed_by_mode = true;
    };
    check(open, &["make /var/lib/dkc writable only by its owner"]);
}

#[test]
fn unsafe_repairs_are_not_planned() {
    let other = "99999999-2222-4333-8444-555555555555".parse().unwrap();
    check(|observed| view(observed).marker = Some(other), &[]);
    check(|observed| view(observed).identity = None, &[]);
    check(|observed| view(observed).put_back = Some("an older copy".into()), &[]);
    check(|observed| view(observed).run = RunState::failed("crash"), &[]);
    check(|observed| *view(observed) = NodeView::default(), &[]);
    let owned = |observed: &mut ObservedState| {
        facts_mut(observed, "10.77.0.12").root_exposure = Some("it belongs to user 7".into());
    };
    check(owned, &[]);
    check(|observed| silence(observed, "10.77.0.12"), &[]);
}
