//! Revokes a slave's old certificate when the operator replaces it, or a new one grants fewer namespaces.

use std::collections::BTreeSet;

use dkc_base::ids::Namespace;

use super::grants::namespaces;
use super::header::endpoints;
use super::steps::{ObservedNode, Phase, Steps};
use super::{ClusterAction, DeployRequest, Operation};
use crate::facts::observed::ObservedState;
use crate::facts::ring_facts::RingFacts;
use crate::wanted::model::{Inventory, NodeName};

/// Adds a step that revokes the slave's current certificate and its renewals, if the slave loses a namespace.
/// Otherwise, anyone with a copy could still access that namespace and renew the certificate forever. `phase`
/// must come after the slave has received its new certificate.
pub(super) fn revocation_steps(
    steps: &mut Steps,
    phase: Phase,
    (inventory, observed): (&Inventory, &ObservedState),
    operation: &Operation,
    place: &ObservedNode<'_>,
) {
    let NodeName::Slave(cluster, id) = &place.node else { return };
    let before = place.view().certificate;
    let Some((access, had)) = before.and_then(|before| before.access.zip(before.namespaces)) else { return };
    let lost: Vec<Namespace> = had.difference(&namespaces(inventory, place)).cloned().collect();
    if !lost.is_empty() {
        let action =
            ClusterAction::TakeBack { access, slave: *id, namespaces: lost, by: operation.id.clone() };
        steps.cluster_action(phase, endpoints(inventory, observed, cluster), action);
    }
}

/// Like [`revocation_steps`], but also if the new certificate has the same namespaces.
pub(super) fn replacement_steps(
    steps: &mut Steps,
    phase: Phase,
    (inventory, observed): (&Inventory, &ObservedState),
    operation: &Operation,
    place: &ObservedNode<'_>,
) {
    let NodeName::Slave(cluster, id) = &place.node else { return };
    let Some(before) = place.view().certificate else { return };
    if let Some(access) = before.access.filter(|_| RingFacts::of(inventory, observed, cluster).is_some()) {
        let namespaces = before.namespaces.into_iter().flatten().collect();
        let action = ClusterAction::TakeBack { access, slave: *id, namespaces, by: operation.id.clone() };
        steps.cluster_action(phase, endpoints(inventory, observed, cluster), action);
    }
}

/// Adds the revocations that interrupted operations did not complete. Only the journals still show them,
/// because the slaves already have their new certificates.
pub(super) fn pending_revocation_steps(
    steps: &mut Steps,
    (inventory, observed): (&Inventory, &ObservedState),
    request: &DeployRequest,
    nodes: &[ObservedNode<'_>],
) {
    let DeployRequest { operation, past, .. } = request;
    let mut taken = BTreeSet::new();
    let left =
        past.iter().flat_map(|past| past.plan.steps.iter().filter(|step| !past.done.contains(&step.number)));
    for step in left {
        let Some(ClusterAction::TakeBack { access, slave, namespaces, .. }) = step.action.on_cluster() else {
            continue;
        };
        let is_selected =
            |place: &&ObservedNode<'_>| matches!(place.node, NodeName::Slave(_, id) if id == *slave);
        let Some(place) = nodes.iter().find(is_selected) else { continue };
        let cluster = place.node.cluster();
        let Some(ring) = RingFacts::of(inventory, observed, cluster) else { continue };
        let in_use = place.view().certificate.and_then(|certificate| certificate.access);
        // If the slave still has the old certificate, this deploy replaces and revokes it anyway.
        if in_use == Some(*access) || ring.view.revoked.contains_key(access) || !taken.insert(*access) {
            continue;
        }
        let (access, slave, namespaces, by) = (*access, *slave, namespaces.clone(), operation.id.clone());
        let action = ClusterAction::TakeBack { access, slave, namespaces, by };
        steps.cluster_action(Phase::Finish, endpoints(inventory, observed, cluster), action);
    }
}
