//! A small executor that applies a plan's steps to `ObservedState`, so that it shows the hosts as they would
//! be afterwards. Each step makes the same checks as a real one. For example, it must not replace a file
//! whose content differs from what the plan expects.

use dkc_cluster::config::paths;
use dkc_inventory::edit::{forget_deployed, record_deployed, record_founded};
use dkc_inventory::model::{Inventory, NodeName};
use dkc_inventory::observed::{
    CertificateView, HostFacts, HostView, NodeView, ObservedState, RunState, UNIT_FILE,
};
use dkc_inventory::planning::{ClusterAction, HostAction, Plan, Step};
use dkc_inventory::render;

/// Returns the state of the hosts after the first `count` steps.
pub fn apply_some(observed: &ObservedState, plan: &Plan, count: usize) -> ObservedState {
    let mut after = observed.clone();
    for step in plan.steps.iter().take(count) {
        match after.hosts.get_mut(&step.host) {
            Some(HostView::Facts(facts)) => carry_out(facts, step),
            other => panic!("step {} on a host that said nothing: {other:?}", step.number),
        }
    }
    after
}

pub fn apply(observed: &ObservedState, plan: &Plan) -> ObservedState {
    apply_some(observed, plan, plan.steps.len())
}

/// Returns the inventory that the shell saves once all steps are done.
pub fn record(inventory: &Inventory, plan: &Plan) -> Inventory {
    let is =
        |want: fn(&HostAction) -> bool| plan.steps.iter().filter_map(|step| step.action.on_host()).any(want);
    let mut after = inventory.clone();
    if is(|action| matches!(action, HostAction::CheckConfiguration { .. })) {
        after = record_deployed(&after, &plan.nodes()).inventory;
    }
    if is(|action| matches!(action, HostAction::RemoveNode { .. })) {
        after = forget_deployed(&after, &plan.nodes()).inventory;
    }
    for step in &plan.steps {
        if let (Some(HostAction::FoundCluster { .. }), Some(node)) = (step.action.on_host(), &step.node) {
            after = record_founded(&after, node.cluster()).inventory;
        }
    }
    after
}

pub fn carry_out(facts: &mut HostFacts, step: &Step) {
    // These steps affect only the cluster, and change no host.
    if let Some(ClusterAction::WaitHealthy { .. } | ClusterAction::Canary | ClusterAction::Restore(_)) =
        step.action.on_cluster()
    {
        return;
    }
    match step.action.on_host().expect("the ring is not simulated here") {
        HostAction::MakeRoot { .. } => facts.root_has_marker = true,
        HostAction::CloseRoot { .. } => (facts.root_exposure, facts.is_root_exposed_by_mode) = (None, false),
        HostAction::MakeAuthority { .. }
        | HostAction::RotateAuthority { .. }
        | HostAction::MakeUser { .. } => {}
        HostAction::UploadProgram { digest, bytes, .. } => {
            facts.programs.insert(digest.clone(), *bytes);
        }
        // Pruning keeps the programs that are linked or remembered, and no other program matters to a plan.
        HostAction::PrunePrograms { .. } => {}
        HostAction::RemoveRoot { .. } => {
            assert!(facts.root_has_marker && facts.nodes.values().all(|view| !view.exists));
            facts.root_has_marker = false;
            facts.programs.clear();
        }
        action => {
            let node: &NodeName = step.node.as_ref().expect("a step of a node names it");
            let programs = facts.programs.clone();
            let view = facts.nodes.entry(node.clone()).or_default();
            on_node(view, action, |digest| programs.contains_key(digest));
        }
    }
}

fn on_node(view: &mut NodeView, action: &HostAction, has_program: impl Fn(&str) -> bool) {
    match action {
        HostAction::MakeNode { uuid, owner, .. } => {
            view.exists = true;
            view.owner.clone_from(owner);
            view.marker = Some(*uuid);
        }
        HostAction::WriteFile { text, replaces, .. } => {
            assert_eq!(
                view.files.get(paths::CONFIG),
                replaces.as_ref(),
                "the file is not the one planned for"
            );
            view.files.insert(paths::CONFIG.into(), render::digest(text));
            view.config_text = Some(text.clone());
        }
        HostAction::IssueCertificate { is_server, namespaces, addresses, .. } => {
            assert!(view.exists);
            view.certificate_days = Some(89);
            view.issuer_days = is_server.then_some(1094);
            view.certificate = Some(CertificateView {
                access: None,
                serial: "1".into(),
                fingerprint: "2".into(),
                issuer: None,
                authority: "ca".into(),
                from_s: 0,
                until_s: 90 * 86_400,
                namespaces: (!is_server).then(|| namespaces.iter().cloned().collect()),
                addresses: addresses.iter().cloned().collect(),
            });
            view.files.insert(paths::TLS_CA.into(), "anchors".into());
            view.files.insert(paths::TLS_CERT.into(), "leaf".into());
        }
        HostAction::LinkProgram { digest, .. } => {
            assert!(has_program(digest), "linked before it was uploaded");
            let before = view.program.replace(digest.clone());
            if before.as_ref() != Some(digest) {
                view.program_before = before;
            }
        }
        HostAction::ReturnProgram { digest, .. } => {
            assert!(has_program(digest), "it is kept");
            view.program = Some(digest.clone());
            view.program_before = None;
        }
        HostAction::CheckProgram { digest, .. } => assert!(has_program(digest) && view.identity.is_some()),
        HostAction::InitialiseData { uuid, .. } => {
            assert!(view.identity.is_none_or(|identity| identity == *uuid));
            view.identity = Some(*uuid);
        }
        HostAction::CheckConfiguration { .. }
        | HostAction::WaitReady { .. }
        | HostAction::WaitJoined { .. }
        | HostAction::TrustAuthorities { .. }
        | HostAction::ReloadCertificates { .. }
        | HostAction::PrepareStop { .. } => {
            assert!(view.exists);
        }
        HostAction::ReloadNode { .. } => {
            assert!(matches!(view.run, RunState::Running { .. }));
            if let Some(status) = &mut view.status {
                status.config_in_use.clone_from(&view.config_text);
            }
        }
        HostAction::FoundCluster { .. } => assert!(matches!(view.run, RunState::Running { .. })),
        HostAction::InstallService { text, .. } => {
            view.files.insert(UNIT_FILE.into(), render::digest(text));
            view.unit_text = Some(text.clone());
        }
        HostAction::StartNode { .. } => {
            assert!(view.identity.is_some(), "nothing starts without an identity");
            view.run = RunState::Running { pid: 1 };
        }
        HostAction::StopNode { .. } => {
            view.run = RunState::Stopped;
            view.status = None;
        }
        HostAction::MarkRemoved { .. } => view.is_removed = true,
        HostAction::RemoveNode { uuid, .. } => {
            assert_eq!(view.marker, Some(*uuid), "only what carries our marker is removed");
            assert_eq!(view.run, RunState::Stopped);
            *view = NodeView::default();
        }
        other => panic!("the symbolic executor needs an arm for {other:?}"),
    }
}
