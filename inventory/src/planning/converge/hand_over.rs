//! Plans `replace --apps-to`, which gives the applications of one cluster slaves of another, one host after
//! the other.
//!
//! *Invariant:* an old slave stops only when its successor's files are installed, and is deleted only when
//! that successor is ready.

use std::collections::BTreeSet;

use dkc_base::ids::{ClusterName, HostAddress};
use dkc_base::ordering::Gather;
use dkc_base::text::join;
use dkc_cluster::feed::ClusterRole;

use super::{ConvergeRequest, Stages};
use crate::edit::{MovedPairs, copy_quotas};
use crate::facts::observed::{HostView, ObservedState, RunState};
use crate::facts::ring_facts::RingFacts;
use crate::planning::cluster_state::is_up;
use crate::planning::forecast::{Draft, require_confirmation};
use crate::planning::restart::stop_action;
use crate::planning::ring_rules::require_ring;
use crate::planning::slaves::{draft_starts, is_new_slave};
use crate::planning::steps::{Phase, Steps, nodes_with_facts};
use crate::planning::{Danger, HostAction, Plan, PlanRefusals, Refusal, Step};
use crate::wanted::model::{Inventory, NodeName};
use crate::wanted::protection::is_protected;
use crate::wording::error_ids;

/// Plans the steps after which slaves of the request's cluster serve the pairs that `moved` has taken from
/// the cluster `from`. That cluster need not answer.
pub fn hand_over_applications(
    observed: &ObservedState,
    request: &ConvergeRequest,
    from: &ClusterName,
    moved: &MovedPairs,
) -> Result<Plan, PlanRefusals> {
    let (inventory, to) = (&moved.outcome.inventory, &request.cluster);
    let ring = require_ring(inventory, observed, to)?;
    if ring.standby().is_some_and(|status| status.role != ClusterRole::Primary) {
        let refusal =
            Refusal::new(error_ids::STANDBY, format!("{to} is not a primary, so it accepts no writes"));
        return Err(refusal.advise([format!("standby status -n {to}")]).into());
    }
    let old = Vec::from_iter(request.retired.iter().map(|id| NodeName::Slave(from.clone(), *id)));
    let (hosts, mut stages) = (inventory.hosts_of(old.clone()), Stages::new(inventory, observed, request));
    let on = |nodes: &[NodeName], host: &HostAddress| {
        Vec::from_iter(nodes.iter().filter(|node| inventory.host_of(node).as_ref() == Some(host)).cloned())
    };
    for host in &hosts {
        stages.take_over(inventory, host, on(&old, host), &on(&moved.changed, host))?;
    }
    let is_elsewhere = |node: &&NodeName| inventory.host_of(node).is_some_and(|host| !hosts.contains(&host));
    stages.reconfigure(inventory, &Vec::from_iter(moved.changed.iter().filter(is_elsewhere).cloned()))?;
    stages.remove_slaves(inventory)?;
    stages.revoke_in_partner(inventory, from);

    let plan = &mut stages.plan;
    (plan.base, plan.danger) = (request.base, Danger::Disruptive);
    plan.impact.push("on one host after the other, the applications lose their connections once".into());
    let names = |own: &ClusterName, other: &ClusterName, role: ClusterRole| {
        let facts = RingFacts::of(inventory, observed, own);
        facts.is_some_and(|it| {
            it.partner(inventory) == Some(other) && it.standby().is_some_and(|it| it.role == role)
        })
    };
    let has_keys = names(to, from, ClusterRole::Primary) || names(from, to, ClusterRole::Fenced);
    let mut risks = access_risks(&moved.outcome.before, from, to, &hosts);
    if !has_keys {
        risks.push(format!(
            "{to} has not taken over from {from}: the applications then see its keys, and none is copied"
        ));
    }
    if !risks.is_empty() {
        require_confirmation(plan, to.as_str());
    }
    plan.impact.extend(risks);
    let quotas = copy_quotas(inventory, from, to).lines;
    plan.impact.extend(quotas.iter().map(|line| format!("{line}, but {to} keeps its own quotas")));
    let has_pairs =
        |id: &&_| moved.outcome.before.slaves.get(id).is_some_and(|slave| !slave.pairs.is_empty());
    for id in request.retired.iter().filter(has_pairs) {
        if !observed.node(&NodeName::Slave(from.clone(), *id)).is_some_and(is_up) {
            plan.impact.push(format!("slave {id} does not run, but its successor is started"));
        }
    }
    let first = if has_keys { format!("fail back to {from}, then ") } else { String::new() };
    plan.undo = format!("{first}replace -n {to} --apps-to {from}, which moves all applications of {to}");
    stages.finish(inventory, observed, &ring)
}

/// Describes how the pairs on these hosts would change who can connect.
fn access_risks(
    before: &Inventory,
    from: &ClusterName,
    to: &ClusterName,
    hosts: &BTreeSet<HostAddress>,
) -> Vec<String> {
    let is_moved =
        |id: &_| before.host_of(&NodeName::Slave(from.clone(), *id)).is_some_and(|it| hosts.contains(&it));
    let slaves = before.proxies_of(from).into_iter().filter(is_moved);
    let pairs =
        Vec::from_iter(slaves.flat_map(|id| before.slaves[&id].pairs.iter().map(move |pair| (id, pair))));
    let presents_authority = pairs.iter().filter(|(id, pair)| {
        pair.password_sha256.is_some() && pair.certificate.is_none() && !before.allows_no_tls(*id, pair)
    });
    let opened =
        pairs.iter().filter(|(_, pair)| pair.is_open() && is_protected(before.pairs_of(to), &pair.namespace));
    let [with_tls, opened] = [Vec::from_iter(presents_authority), Vec::from_iter(opened)]
        .map(|found| join(found.iter().map(|(_, pair)| &pair.namespace).gather::<BTreeSet<_>>(), ", "));
    let lines = [
        (!with_tls.is_empty()).then(|| {
            format!(
                "clients of {with_tls} fail unless they trust the authority of {to}: tls show -n {to} --ca"
            )
        }),
        (!opened.is_empty()).then(|| format!("{opened} has a password in {to}, and gets a pair without one")),
    ];
    lines.into_iter().flatten().collect()
}

impl Stages<'_> {
    /// Stops the `old` slaves of a host, and lets the `successors` listen on their ports.
    fn take_over(
        &mut self,
        inventory: &Inventory,
        host: &HostAddress,
        mut old: Vec<NodeName>,
        successors: &[NodeName],
    ) -> Result<(), PlanRefusals> {
        old.retain(|node| self.observed.node(node).is_some_and(is_up));
        let files = old.iter().filter_map(|node| self.observed.node(node)?.written_config());
        let pairs = Vec::from_iter(files.flat_map(|file| file.pairs().to_vec()));
        let (operation, mut stop) = (&self.request.operation, Steps::default());
        for place in nodes_with_facts(inventory, &self.observed, &old, &mut Vec::new()) {
            stop.node(Phase::StopSlaves, &place, stop_action(&place));
        }
        if let Some(HostView::Facts(facts)) = self.observed.to_mut().hosts.get_mut(host) {
            let port = |address: &str| address.rsplit_once(':').map(|(_, port)| port.to_owned());
            facts.listening.retain(|address| pairs.iter().all(|pair| port(&pair.listen) != port(address)));
            let stopped = facts.nodes.iter_mut().filter(|(node, _)| old.contains(node));
            stopped.for_each(|(_, view)| view.run = RunState::Stopped);
        }
        let (new, installed): (Vec<_>, Vec<_>) =
            successors.iter().cloned().partition(|node| is_new_slave(inventory, &self.observed, node));
        let first = self.plan.steps.len();
        self.add_slaves(inventory, &new)?;
        self.reconfigure(inventory, &installed)?;
        self.append(draft_starts(inventory, &self.observed, operation, &installed)?);

        // The old slaves stop just before the first step that may open their ports.
        let listens = |step: &Step| {
            use HostAction::{ReloadNode, StartNode, StopNode};
            matches!(step.action.on_host(), Some(ReloadNode { .. } | StartNode { .. } | StopNode { .. }))
        };
        let at =
            self.plan.steps[first..].iter().position(listens).map_or(self.plan.steps.len(), |at| first + at);
        let mut later = self.plan.steps.split_off(at);
        let earlier_phases = later.first().map_or(0, |step| step.phase - 1);
        later.iter_mut().for_each(|step| step.phase -= earlier_phases);
        for steps in [stop.into_numbered(), later] {
            let mut stage = Draft::new(inventory, operation, Danger::Disruptive);
            stage.steps = steps;
            self.append(stage);
        }
        Ok(())
    }
}
