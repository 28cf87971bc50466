//! Plans `apply config`, which rolls out the inventory's parameters to the nodes, one node at a time.
//!
//! A running node reloads if that is enough, and restarts otherwise. A health check ([`Gate`]) follows each
//! reload or restart. A stopped node only gets its files. The plan also updates systemd units, which contain
//! some of the parameters, and the pairs of a slave together with the certificate that they need.

use std::collections::BTreeMap;

use dkc_base::ids::ClusterName;
use dkc_cluster::config::FormatHold;
use dkc_kv::Capability;

use super::authority::{Authorities, AuthorityView, issue_certificate, lacks_access};
use super::deploy::{
    config_step, inventory_refusals, reload_access_step, service_step, unsupported_config_refusal,
};
use super::forecast::Draft;
use super::gate::Gate;
use super::header::ring_version_for;
use super::restart::{meta_leader_last, restart_steps};
use super::revoke_access::revocation_steps;
use super::steps::{ObservedNode, Phase, Steps, leave_out_silent, nodes_with_facts};
use super::timeouts::{timeouts_refusal, wanted_timeouts};
use super::{Danger, HostAction, Operation, Plan, PlanRefusals, Refusal, grants};
use crate::deployment::config_drift::{ConfigAction, closed_by_reload, in_use};
use crate::deployment::render;
use crate::edit::record_deployed;
use crate::facts::observed::ObservedState;
use crate::wanted::model::{Inventory, NodeName};

/// The arguments of `apply config`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApplyRequest {
    /// The operation's id and command line.
    pub operation: Operation,
    /// The clusters to update, one after the other. They must be registered.
    pub clusters: Vec<ClusterName>,
    /// Each cluster's authority, if it is present.
    pub authorities: BTreeMap<ClusterName, AuthorityView>,
    /// Leave out hosts that do not answer (`--allow-silent`).
    pub allow_silent: bool,
    /// Restart servers even if others are already down (`--allow-no-quorum`).
    pub allow_no_quorum: bool,
}

/// Plans the reloads and restarts. There are none if every node already uses the wanted configuration.
pub(super) fn draft_apply(
    inventory: &Inventory,
    observed: &ObservedState,
    request: &ApplyRequest,
) -> Result<Draft, PlanRefusals> {
    let nodes: Vec<NodeName> = request.clusters.iter().flat_map(|name| inventory.nodes_of(name)).collect();
    apply_to(inventory, observed, request, &nodes)
}

/// Plans the same steps as [`draft_apply`], restricted to `nodes`.
pub(super) fn apply_to(
    inventory: &Inventory,
    observed: &ObservedState,
    request: &ApplyRequest,
    nodes: &[NodeName],
) -> Result<Draft, PlanRefusals> {
    let mut refusals = inventory_refusals(inventory, observed, nodes, &request.authorities);
    let observed_nodes = nodes_with_facts(inventory, observed, nodes, &mut refusals);
    let mut plan = Draft::new(inventory, &request.operation, Danger::Reversible);
    plan.accepted.no_quorum = Some(request.allow_no_quorum);
    plan.accepted.is_rolling = true;
    if request.allow_silent {
        plan.impact = leave_out_silent(&mut refusals);
    }
    let authorities = Authorities::new(inventory, &request.authorities, &observed_nodes);
    let mut by_cluster: BTreeMap<&ClusterName, Vec<(ObservedNode<'_>, ConfigAction)>> = BTreeMap::new();
    for place in observed_nodes {
        let action = ConfigAction::of(inventory, &place.node, &place.view());
        refusals.extend(unsupported_config_refusal(inventory, &place));
        if !request.authorities.contains_key(place.node.cluster()) && lacks_access(inventory, &place) {
            refusals.push(Refusal::authority_lost(place.node.cluster()));
        }
        let name = request.clusters.iter().find(|name| *name == place.node.cluster());
        by_cluster.entry(name.expect("nodes of these clusters")).or_default().push((place, action));
    }
    let mut rolling =
        RollingApply { inventory, observed, request, authorities, steps: Steps::default(), next_turn: 0 };
    let mut ends_hold = false;
    for (name, nodes) in by_cluster {
        if let Some(hold) = nodes.iter().find_map(|(place, _)| ended_hold(inventory, place)) {
            ends_hold = true;
            plan.impact.push(format!(
                "{name} no longer holds its disk formats, so the next write can prevent a rollback to {}",
                hold.release()
            ));
        }
        refusals.extend(rolling.cluster(name, nodes, &mut plan));
    }
    PlanRefusals::unless_empty(refusals).map_err(|refused| refused.with_silent_hint(&request.operation))?;

    plan.steps = rolling.steps.into_numbered();
    // Even a plan without restarts depends on the ring, because its health checks query these servers.
    plan.ring_version = ring_version_for(&plan, observed, nodes);
    plan.target =
        record_deployed(inventory, &plan.recorded(super::RecordedFact::Deployed)).inventory.generation;
    plan.undo = "undo the inventory change, then apply config again".into();
    if ends_hold {
        plan.undo += "; a newer disk format that has started meanwhile stays";
    }
    Ok(plan)
}

/// Returns the hold of a running server, if the inventory allows a format that this hold forbids.
fn ended_hold(inventory: &Inventory, place: &ObservedNode<'_>) -> Option<FormatHold> {
    let held = in_use(&place.view()).filter(|_| place.node.is_server())?.parameters.format_hold()?;
    let wanted = inventory
        .parameters_of(inventory.clusters.get(place.node.cluster())?)
        .unwrap_or_default()
        .format_hold();
    let is_freed = |format| !held.allows_state(format) && wanted.is_none_or(|hold| hold.allows_state(format));
    Capability::ALL.iter().any(|capability| is_freed(capability.state_format())).then_some(held)
}

/// Builds the steps of a rolling configuration change. `next_turn` numbers the next free phase.
struct RollingApply<'a> {
    inventory: &'a Inventory,
    observed: &'a ObservedState,
    request: &'a ApplyRequest,
    authorities: Authorities<'a>,
    steps: Steps,
    next_turn: usize,
}

impl RollingApply<'_> {
    /// Adds the steps for one cluster and returns the reasons to refuse them. Servers come before slaves. The
    /// meta group's leader is the last server, so that its leadership changes only once.
    fn cluster(
        &mut self,
        name: &ClusterName,
        nodes: Vec<(ObservedNode<'_>, ConfigAction)>,
        plan: &mut Plan,
    ) -> Vec<Refusal> {
        if nodes.iter().all(|(_, action)| *action == ConfigAction::NotInstalled) {
            return nodes.iter().map(|(place, _)| Refusal::not_installed(&place.host, &place.node)).collect();
        }
        plan.impact.extend(impact_lines(&nodes));
        let reloaded = nodes.iter().filter(|(_, action)| matches!(action, ConfigAction::Reload(_)));
        plan.impact.extend(
            reloaded.filter_map(|(place, _)| closed_by_reload(self.inventory, &place.node, &place.view())),
        );
        let mut refusals = Vec::new();
        let restarted = || nodes.iter().filter(|(_, action)| matches!(action, ConfigAction::Restart(_)));
        if restarted().next().is_some() {
            plan.danger = Danger::Disruptive;
        }
        if restarted().any(|(place, _)| place.node.is_server()) {
            let servers = nodes.iter().filter(|(place, _)| place.node.is_server());
            let changes = servers.filter_map(|(place, _)| wanted_timeouts(self.inventory, place));
            refusals.extend(timeouts_refusal(name, changes, false));
        }
        let gate = Gate::for_cluster(self.inventory, self.observed, name);
        let (mut servers, slaves): (Vec<_>, Vec<_>) =
            nodes.into_iter().partition(|(place, _)| place.node.is_server());
        meta_leader_last(self.inventory, self.observed, name, &mut servers, |(place, _)| &place.node);
        for (place, action) in servers.iter().chain(&slaves) {
            self.node(place, action, gate.as_ref());
        }
        for (place, _) in &slaves {
            if self.steps.issues_certificate(&place.node) {
                let (state, operation) = ((self.inventory, self.observed), &self.request.operation);
                revocation_steps(&mut self.steps, Phase::Sequential(self.next_turn), state, operation, place);
            }
        }
        self.next_turn += 1;
        refusals
    }

    fn node(&mut self, place: &ObservedNode<'_>, action: &ConfigAction, gate: Option<&Gate>) {
        let view = place.view();
        let Some(config) = render::installed_config(self.inventory, &place.node, &view) else { return };
        // A new pair of another slave can take a database away from this one.
        let loses_access = || {
            grants::installed_namespaces(place)
                .is_some_and(|granted| !granted.is_subset(&grants::namespaces(self.inventory, place)))
        };
        let phase = match action {
            ConfigAction::Nothing if loses_access() && self.needs_certificate(place) => Phase::InstallNodes,
            ConfigAction::Nothing | ConfigAction::NotInstalled => return,
            // Stopped nodes get their files before any running node is touched.
            ConfigAction::Write => Phase::InstallNodes,
            ConfigAction::Reload(_) | ConfigAction::Restart(_) => Phase::Sequential(self.next_turn),
        };
        // Install the unit before the configuration file. Once the file is written, a stopped node looks up
        // to date, so a second run would miss an outdated unit.
        if let Some(install) = service_step(self.inventory, place, &config) {
            self.steps.node(phase, place, install);
        }
        if let Some(uuid) = self.inventory.uuid_of(&place.node).filter(|_| self.needs_certificate(place)) {
            self.steps.node(phase, place, issue_certificate(self.inventory, place, uuid));
        }
        if let Some(write) = config_step(&place.dir(), &config, &view, view.vocabulary()) {
            self.steps.node(phase, place, write);
            self.steps.node(phase, place, HostAction::CheckConfiguration { dir: place.dir() });
        }
        reload_access_step(&mut self.steps, phase, self.inventory, place);
        match action {
            ConfigAction::Reload(_) => {
                self.steps.node(phase, place, HostAction::ReloadNode { dir: place.dir() })
            }
            ConfigAction::Restart(_) => restart_steps(&mut self.steps, phase, place),
            _ => return,
        }
        self.next_turn += 1;
        let Some(gate) = gate else { return };
        // Within a phase, only steps on the same host run in order. The health check after a slave runs on a
        // server's host, so it needs a phase of its own.
        let phase = if place.node.is_server() { phase } else { Phase::Sequential(self.next_turn) };
        gate.steps(&mut self.steps, phase, place);
        self.next_turn += 1;
    }

    /// Returns whether a slave needs a new certificate and can get one. Its certificate lists the namespaces
    /// and addresses of its pairs, so a change of pairs can outdate it.
    fn needs_certificate(&self, place: &ObservedNode<'_>) -> bool {
        let has_authority = self.request.authorities.contains_key(place.node.cluster());
        let is_taken = place.view().is_supported();
        !place.node.is_server() && has_authority && is_taken && self.authorities.needs_certificate(place)
    }
}

/// Returns impact lines that say which nodes reload, restart or only get their file.
fn impact_lines(nodes: &[(ObservedNode<'_>, ConfigAction)]) -> Vec<String> {
    let mut by_description: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (place, action) in nodes {
        let text = match action {
            ConfigAction::Nothing => continue,
            ConfigAction::NotInstalled => "not installed, left out (deploy)".into(),
            ConfigAction::Write => "configuration written only".into(),
            ConfigAction::Reload(change) => format!("reload, no restart: {}", change.dynamic.join(", ")),
            ConfigAction::Restart(Some(change)) => format!("restart: {}", change.restart_needed.join(", ")),
            ConfigAction::Restart(None) => "restart: it does not report its configuration".into(),
        };
        by_description.entry(text).or_default().push(place.node.to_string());
    }
    by_description.into_iter().map(|(text, nodes)| format!("{text} on {}", nodes.join(", "))).collect()
}
