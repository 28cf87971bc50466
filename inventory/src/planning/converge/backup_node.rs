//! Plans `backup enable` and `backup disable` from the stages of `apply FILE`. The servers reload their
//! files, which have the node's record. The applications' slaves are not touched.

use dkc_base::ids::{NodeUuid, SlaveId};

use super::{ConvergeRequest, Stages};
use crate::deployment::config_drift::ConfigAction;
use crate::edit::{forget_backup_node, record_deployed};
use crate::facts::observed::ObservedState;
use crate::facts::ring_facts::RingFacts;
use crate::planning::forecast::Draft;
use crate::planning::header::endpoints;
use crate::planning::ring_rules::require_ring;
use crate::planning::slaves::{draft_starts, is_new_slave};
use crate::planning::steps::{Phase, Steps};
use crate::planning::{ClusterAction, Danger, Plan, PlanRefusals, RecordedFact, Refusal};
use crate::wanted::backup_node::BackupNode;
use crate::wanted::model::{Inventory, NodeName};
use crate::wording::error_ids;

/// Plans the steps after which the node of `record` runs with its settings, and earlier nodes are gone.
pub fn enable_backup_node(
    inventory: &Inventory,
    observed: &ObservedState,
    request: &ConvergeRequest,
    record: &BackupNode,
) -> Result<Plan, PlanRefusals> {
    let ring = require_ring(inventory, observed, &request.cluster)?;
    if ring.view.revoked.contains_key(&record.uuid) {
        let refusal = Refusal::new(error_ids::PARAMETERS, format!("{} is revoked", record.node().spoken()));
        return Err(refusal.advise([format!("backup disable -n {}", record.cluster)]).into());
    }
    let mut stages = Stages::new(inventory, observed, request);
    stages.record_on_servers(inventory)?;
    stages.retire(inventory, &ring, &record.replaces)?;
    let node = [record.node()];
    if is_new_slave(inventory, observed, &node[0]) {
        stages.add_slaves(inventory, &node)?;
    } else {
        stages.reconfigure(inventory, &node)?;
        let start = draft_starts(inventory, &stages.observed, &request.operation, &node)?;
        stages.append(start);
    }
    stages.finish(inventory, observed, &ring)
}

/// Plans the removal of the node of `record`. The inventory keeps the record until the slave is unregistered,
/// so the same command completes an interrupted run.
pub fn disable_backup_node(
    inventory: &Inventory,
    observed: &ObservedState,
    request: &ConvergeRequest,
    record: &BackupNode,
) -> Result<Plan, PlanRefusals> {
    let ring = require_ring(inventory, observed, &request.cluster)?;
    let mut stages = Stages::new(inventory, observed, request);
    stages.record_on_servers(&forget_backup_node(inventory, &request.cluster).inventory)?;
    let mut nodes = record.replaces.clone();
    nodes.push((record.id, record.uuid));
    stages.retire(inventory, &ring, &nodes)?;
    stages.finish(inventory, observed, &ring)
}

impl Stages<'_> {
    /// Updates the servers' files. It refuses to restart a server for another change that is still pending.
    fn record_on_servers(&mut self, inventory: &Inventory) -> Result<(), PlanRefusals> {
        let cluster = &self.request.cluster;
        let servers = inventory.servers_of(cluster);
        let restarts = |node: &&NodeName| {
            let action = self.observed.node(node).map(|view| ConfigAction::of(inventory, node, view));
            matches!(action, Some(ConfigAction::Restart(_)))
        };
        let restarted = servers.iter().find(restarts);
        // This comes first, because it tells the changes of another operator from pending ones.
        self.reconfigure(inventory, &servers)?;
        let Some(server) = restarted else { return Ok(()) };
        let message = format!("{} has pending changes that need a restart", server.spoken());
        Err(Refusal::new(error_ids::PARAMETERS, message)
            .advise([format!("apply config -c {cluster}")])
            .into())
    }

    pub(super) fn retire(
        &mut self,
        inventory: &Inventory,
        ring: &RingFacts<'_>,
        nodes: &[(SlaveId, NodeUuid)],
    ) -> Result<(), PlanRefusals> {
        self.remove_slaves(inventory)?;
        self.revoke_unregistered(inventory, ring, nodes);
        if let Some(partner) = ring.partner(inventory) {
            self.revoke_in_partner(inventory, partner);
        }
        Ok(())
    }

    /// Revokes the earlier nodes that the inventory lacks, because their hosts were lost before a `fetch`.
    pub(super) fn revoke_unregistered(
        &mut self,
        inventory: &Inventory,
        ring: &RingFacts<'_>,
        nodes: &[(SlaveId, NodeUuid)],
    ) {
        let ConvergeRequest { operation, cluster, lock, .. } = self.request;
        let (mut stage, mut steps) = (Draft::new(inventory, operation, Danger::Reversible), Steps::default());
        for &(id, uuid) in nodes {
            if !inventory.has_slave(id, uuid) && !ring.view.revoked.contains_key(&uuid) {
                let revoke = ClusterAction::RevokeSlave { uuid, id, by: lock.holder.clone() };
                steps.cluster_action(Phase::Finish, endpoints(inventory, &self.observed, cluster), revoke);
                stage.impact.push(format!("revokes the earlier backup node {uuid}; its files stay"));
            }
        }
        stage.steps = steps.into_numbered();
        self.append(stage);
    }

    pub(super) fn finish(
        self,
        inventory: &Inventory,
        observed: &ObservedState,
        ring: &RingFacts<'_>,
    ) -> Result<Plan, PlanRefusals> {
        let mut plan = self.plan;
        let is_recorded = !plan.leaves.is_empty()
            || record_deployed(inventory, &plan.recorded(RecordedFact::Deployed)).is_changed;
        plan.base = self.request.base;
        plan.target = inventory.generation.next_if(is_recorded);
        plan.ring_version = Some(ring.view.ring.version);
        plan.accepted.no_quorum = None;
        plan.check(inventory, observed)
    }
}
