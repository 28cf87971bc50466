//! Plans a change of the servers' zones. It is a stage of `apply config` and `apply FILE`, and comes before
//! the change of the number of replicas.
//!
//! The earlier stages have written the new zones into the servers' files, from which other operators adopt
//! them. This stage sets them in the ring, and waits for the merge that moves the replicas to match.

use std::borrow::Cow;

use dkc_base::ids::ClusterName;
use dkc_base::ordering::Gather;
use dkc_cluster::meta::{MemberChange, MemberZones, OperationId};
use dkc_cluster::ring::ActionProgress;

use super::{ReplicaChange, merge_steps, wait_healthy};
use crate::edit::counted;
use crate::facts::lock_purpose::LockPurpose;
use crate::facts::observed::{HostView, ObservedState};
use crate::facts::ring_facts::{RingFacts, amount};
use crate::facts::zones::{
    ZoneDifference, zone_differences, {self},
};
use crate::planning::forecast::Draft;
use crate::planning::{ClusterAction, Danger, Lock, PlanRefusals, Refusal, take_over};
use crate::wanted::model::{Inventory, NodeName};
use crate::wording::error_ids;

impl ReplicaChange<'_> {
    /// Plans the change of zones and the change of the number of replicas, each with its own merge. Returns
    /// `None` if the ring needs neither.
    pub(crate) fn plan_with_zones(
        &self,
        inventory: &Inventory,
        observed: &ObservedState,
    ) -> Result<Option<Draft>, PlanRefusals> {
        let (Some(facts), Some(cluster)) =
            (RingFacts::of(inventory, observed, self.cluster), inventory.clusters.get(self.cluster))
        else {
            return Ok(None);
        };
        let running = facts.view.operation.as_ref();
        // An interrupted stage still holds the ring's lock, so it must come first.
        let (first, second) = if running
            .is_some_and(|running| matches!(LockPurpose::of(&running.what), LockPurpose::Replicas(_)))
        {
            (Stage::Replicas, Stage::Zones { replicas: cluster.replicas })
        } else {
            (Stage::Zones { replicas: facts.view.ring.replicas }, Stage::Replicas)
        };
        let Some(mut plan) = self.plan_stage(first, inventory, observed)? else {
            return self.plan_stage(second, inventory, observed);
        };
        // Both stages use one operation id, because the servers record the heartbeats of only one.
        let id = plan.steps.iter().find_map(|step| match step.action.on_cluster() {
            Some(ClusterAction::BeginOperation { id, .. }) => Some(*id),
            _ => None,
        });
        let lock = Lock { id: id.unwrap_or(self.lock.id), ..self.lock.clone() };
        let next = ReplicaChange { lock: &lock, ..*self };
        let later = match running {
            Some(_) => Cow::Owned(without_operation(observed, self.cluster)),
            None => Cow::Borrowed(observed),
        };
        if let Some(stage) = next.plan_stage(second, inventory, &later)? {
            plan.append(stage);
        }
        Ok(Some(plan))
    }

    fn plan_stage(
        &self,
        stage: Stage,
        inventory: &Inventory,
        observed: &ObservedState,
    ) -> Result<Option<Draft>, PlanRefusals> {
        match stage {
            Stage::Zones { replicas } => self.plan_zones(inventory, observed, replicas),
            Stage::Replicas => self.plan(inventory, observed),
        }
    }

    /// Returns `None` if the ring already has the inventory's zones, and no interrupted change is left.
    fn plan_zones(
        &self,
        inventory: &Inventory,
        observed: &ObservedState,
        replicas: u32,
    ) -> Result<Option<Draft>, PlanRefusals> {
        let name = self.cluster;
        let Some(facts) = RingFacts::of(inventory, observed, name) else { return Ok(None) };
        let (ring, text) = (&facts.view.ring, LockPurpose::Zones.text(name));
        let mut differences = zone_differences(inventory, name, ring);
        differences.retain(|difference| !self.leaving().contains(&difference.node.number));
        // An earlier stage that changes the members also finishes their operation.
        let running = facts.view.operation.as_ref().filter(|_| self.members.is_none());
        let started = running.filter(|running| running.what == text);
        if differences.is_empty() && started.is_none() {
            return Ok(None);
        }
        let continuation =
            started.and_then(|started| take_over::continuation(&facts, started, &self.lock.holder));
        if let Some(running) = running.filter(|_| continuation.is_none()) {
            return Err(take_over::refusal(&facts, name, running).into());
        }
        if started.is_none() && self.members.is_none() {
            check_ring_is_idle(name, &facts)?;
        }
        if !differences.is_empty() {
            self.check_servers(&facts, observed, &differences)?;
        }

        let (_, copies) = self.replica_counts(&facts, replicas);
        let (id, mut actions) = self.lock_actions(started.zip(continuation), text, copies);
        let mut plan = Draft::new(inventory, self.operation, Danger::Disruptive);
        // A running merge has already chosen its placement, and must end before zones can change again.
        if started.is_some() && facts.view.merge.is_some() {
            let zones = ring.nodes.iter().map(|node| (node.node_id, node.zone.clone())).collect();
            actions.extend(change_actions(id, zones, "keep the zones of the running change".into()));
        }
        if started.is_some() {
            plan.impact.push("continues the running change of zones".into());
        }
        if !differences.is_empty() {
            let message = format!("move {}", zones::summary(&differences));
            actions.extend(change_actions(id, wanted_zones(&differences), message));
            plan.impact.push(self.zone_impact(&facts, &differences, replicas));
        }
        actions.extend([wait_healthy(copies), ClusterAction::EndOperation { id }]);
        plan.steps = merge_steps(inventory, observed, &self.remaining(inventory), actions);
        Ok(Some(plan))
    }

    /// Refuses unless every remaining member is up and supports the change. The placement does not know which
    /// servers are down, so the merge could otherwise wait for one of them.
    fn check_servers(
        &self,
        facts: &RingFacts<'_>,
        observed: &ObservedState,
        differences: &[ZoneDifference<'_>],
    ) -> Result<(), Refusal> {
        let name = self.cluster;
        let undo = differences.first().map(|ZoneDifference { node, .. }| {
            let option = node.zone.as_ref().map_or("--reset zone".into(), |zone| format!("--zone {zone}"));
            format!("or keep the zone: modify host {option} {}", node.address.host)
        });
        let advice = |first: String| std::iter::once(first).chain(undo.clone());
        for node in facts.view.ring.nodes.iter().filter(|node| !self.leaving().contains(&node.number)) {
            let server = NodeName::Server(name.clone(), node.number);
            let view = observed.node(&server).filter(|view| view.status.is_some());
            // Other operators learn a server's new zone from its file, so that file must be written.
            let is_unwritten = view.is_none() && differences.iter().any(|difference| difference.node == node);
            if !facts.takes_writes(node.node_id) || is_unwritten {
                let state =
                    if facts.takes_writes(node.node_id) { "does not answer" } else { "accepts no writes" };
                let text = format!("the zones of {name} cannot change while No.{} {state}", node.number);
                return Err(Refusal::new(error_ids::DEGRADED, text)
                    .advise(advice(format!("status cluster -n {name}"))));
            }
        }
        Ok(())
    }

    fn zone_impact(
        &self,
        facts: &RingFacts<'_>,
        differences: &[ZoneDifference<'_>],
        replicas: u32,
    ) -> String {
        // The data to copy depends on the result of an earlier merge of the same plan.
        let mut ring = facts.view.ring.clone();
        let changes_replicas = ring.replicas != replicas || ring.needs_other_replicas();
        if self.members.is_some() || facts.view.merge.is_some() || changes_replicas {
            return "another merge then moves the replicas to match the zones".into();
        }
        ring.set_zones(&wanted_zones(differences));
        let sizes =
            ring.tablets.iter().map(|place| (place.tablet, facts.tablet_bytes(place.tablet))).gather();
        match facts.reshape(&ring, &sizes, &[], &[]) {
            estimate if estimate.replicas == 0 => "the replicas already match the new zones".into(),
            estimate => format!(
                "to match the new zones, {} to copy: {}",
                counted(estimate.replicas, "replica"),
                amount(estimate.bytes)
            ),
        }
    }
}

/// A change of the ring that needs a merge of its own.
#[derive(Clone, Copy)]
enum Stage {
    /// The change of zones, with the number of replicas that the ring has when it begins.
    Zones {
        replicas: u32,
    },
    Replicas,
}

/// Refuses while a change that was begun with the `ring` commands is unfinished.
fn check_ring_is_idle(cluster: &ClusterName, facts: &RingFacts<'_>) -> Result<(), Refusal> {
    if let Some(merge) = &facts.view.merge {
        return Err(Refusal::refuse_merging(cluster, &merge.describe()));
    }
    let pending = facts.view.ring.nodes.iter().find(|node| node.operate == ActionProgress::Pending);
    let Some(node) = pending else { return Ok(()) };
    let text = format!("the zones of {cluster} cannot change while No.{} is [Pending]", node.number);
    Err(Refusal::new(error_ids::MERGING, text)
        .advise([format!("ring merge -n {cluster}"), format!("or: ring abortmerge -n {cluster}")]))
}

fn wanted_zones(differences: &[ZoneDifference<'_>]) -> MemberZones {
    differences.iter().map(|difference| (difference.node.node_id, difference.wanted.clone())).collect()
}

/// Returns the actions that set the zones and wait for the merge.
fn change_actions(id: OperationId, zones: MemberZones, about: String) -> [ClusterAction; 2] {
    [
        ClusterAction::ChangeMembers {
            operation: Some(id),
            change: MemberChange::SetZones { zones: zones.clone() },
            about,
        },
        ClusterAction::MergeZones { operation: id, zones },
    ]
}

/// Returns the observed state without the cluster's running operation and merge, which an earlier stage ends.
fn without_operation(observed: &ObservedState, cluster: &ClusterName) -> ObservedState {
    let mut later = observed.clone();
    for host in later.hosts.values_mut() {
        let HostView::Facts(facts) = host else { continue };
        let nodes = facts.nodes.iter_mut().filter(|(node, _)| node.cluster() == cluster);
        for view in nodes.filter_map(|(_, view)| view.meta.as_mut()) {
            (view.operation, view.merge) = (None, None);
        }
    }
    later
}
