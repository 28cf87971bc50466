//! Plans a change of the number of replicas. It is the last stage of `apply config` and `apply FILE`.
//!
//! The earlier stages have written the new number into the servers' files, from which other operators adopt
//! it. This stage sets it in the ring, and waits for the merge that adds or removes the replicas.
//!
//! *Invariant:* all remaining servers are up when the plan is made. The placement does not know which servers
//! are down, so it could otherwise keep the only replica of a tablet on one of them.

mod zones;

use dkc_base::ids::{ClusterName, MemberNo};
use dkc_cluster::meta::{MemberChange, MembershipOperation, OperationId};

use super::apply::{ApplyRequest, draft_apply};
use super::cluster_state::tolerated_failures;
use super::forecast::Draft;
use super::steps::{ObservedNode, Phase, Steps, nodes_with_facts};
use super::take_over::{
    Continuation, {self},
};
use super::{ClusterAction, Danger, Endpoint, Lock, Operation, Plan, PlanRefusals, Refusal, Step};
use crate::edit::counted;
use crate::facts::lock_purpose::LockPurpose;
use crate::facts::observed::ObservedState;
use crate::facts::ring_facts::{RingFacts, amount};
use crate::wanted::model::{Inventory, NodeName};
use crate::wording::error_ids;

/// The failures that the meta group survives with three voters, which is the least that it has.
const META_FAULT_TOLERANCE: u32 = 1;

/// Plans `apply config`: the reloads and restarts, and then the changes of zones and replicas.
pub fn apply(
    inventory: &Inventory,
    observed: &ObservedState,
    request: &ApplyRequest,
    lock: &Lock,
) -> Result<Plan, PlanRefusals> {
    let mut plan = draft_apply(inventory, observed, request)?;
    for cluster in &request.clusters {
        if plan.nodes().iter().any(|node| node.cluster() == cluster) {
            plan.impact.extend(super::standby_limit_differences(inventory, observed, cluster));
        }
        let change = ReplicaChange { operation: &request.operation, lock, cluster, members: None };
        if let Some(stage) = change.plan_with_zones(inventory, observed)? {
            plan.append(stage);
        }
    }
    plan.check(inventory, observed)
}

/// The arguments of the stage.
pub(super) struct ReplicaChange<'a> {
    pub operation: &'a Operation,
    pub lock: &'a Lock,
    pub cluster: &'a ClusterName,
    /// The joining and the leaving members, if an earlier stage of the plan changes the members.
    pub members: Option<(&'a [MemberNo], &'a [MemberNo])>,
}

impl ReplicaChange<'_> {
    /// Returns `None` if the ring already has the inventory's number, and no interrupted change is left.
    fn plan(&self, inventory: &Inventory, observed: &ObservedState) -> Result<Option<Draft>, PlanRefusals> {
        let name = self.cluster;
        let (Some(facts), Some(cluster)) =
            (RingFacts::of(inventory, observed, name), inventory.clusters.get(name))
        else {
            return Ok(None);
        };
        let (wanted, text) = (cluster.replicas, LockPurpose::Replicas(cluster.replicas).text(name));
        // An earlier stage that changes the members also finishes their operation.
        let running = facts.view.operation.as_ref().filter(|_| self.members.is_none());
        let started = running.filter(|running| running.what == text);
        if facts.view.ring.replicas == wanted && started.is_none() {
            return Ok(None);
        }
        let continuation =
            started.and_then(|started| take_over::continuation(&facts, started, &self.lock.holder));
        if let Some(running) = running.filter(|_| continuation.is_none()) {
            return Err(take_over::refusal(&facts, name, running).into());
        }
        let remaining = self.remaining(inventory);
        // A running merge has already chosen its placement.
        if started.is_none() || (facts.view.merge.is_none() && facts.view.ring.needs_other_replicas()) {
            self.check(&facts)?;
        }

        let (before, after) = self.replica_counts(&facts, wanted);
        let (id, mut actions) = self.lock_actions(started.zip(continuation), text, before);
        actions.extend(change_actions(id, wanted, after));
        let mut plan = Draft::new(inventory, self.operation, Danger::Disruptive);
        plan.steps = merge_steps(inventory, observed, &remaining, actions);
        plan.impact.push(self.impact(&facts, wanted));
        Ok(Some(plan))
    }

    /// Returns the operation's id and the actions that acquire the ring's lock for it. `interrupted` is the
    /// change that this plan continues, and `copies` is the number of replicas before the change.
    fn lock_actions(
        &self,
        interrupted: Option<(&MembershipOperation, Continuation)>,
        what: String,
        copies: u32,
    ) -> (OperationId, Vec<ClusterAction>) {
        let (cluster, holder) = (self.cluster.clone(), self.lock.holder.clone());
        let begin = |id| ClusterAction::BeginOperation { cluster, id, holder, what };
        match interrupted {
            Some((_, Continuation::Own(id))) => (id, vec![begin(id)]),
            Some((started, Continuation::Left { .. })) => {
                (self.lock.id, Vec::from(take_over::take_over(started, self.cluster, self.lock)))
            }
            None => (self.lock.id, vec![wait_healthy(copies), begin(self.lock.id)]),
        }
    }

    fn remaining(&self, inventory: &Inventory) -> Vec<NodeName> {
        let mut servers = inventory.servers_of(self.cluster);
        servers
            .retain(|node| !matches!(node, NodeName::Server(_, number) if self.leaving().contains(number)));
        servers
    }

    fn leaving(&self) -> &[MemberNo] {
        self.members.map_or(&[], |(_, leave)| leave)
    }

    /// Returns the replicas of each tablet before and after this stage, which the number of servers limits.
    fn replica_counts(&self, facts: &RingFacts<'_>, wanted: u32) -> (u32, u32) {
        let (ring, joining) = (&facts.view.ring, self.members.map_or(&[][..], |(joining, _)| joining));
        let is_changed = |number| joining.contains(number) || self.leaving().contains(number);
        let unchanged = ring.nodes.iter().filter(|node| node.stays() && !is_changed(&node.number));
        let servers = (unchanged.count() + joining.len()) as u32;
        // After an interruption, the ring already has the new number, but the tablets do not.
        let voters = ring.tablets.iter().map(|place| place.voters.len() as u32).max();
        let before = voters.filter(|_| self.members.is_none()).unwrap_or(ring.replicas);
        (before.min(servers), wanted.min(servers))
    }

    fn check(&self, facts: &RingFacts<'_>) -> Result<(), Refusal> {
        let name = self.cluster;
        if let Some(merge) = facts.view.merge.as_ref().filter(|_| self.members.is_none()) {
            return Err(Refusal::refuse_merging(name, &merge.describe()));
        }
        let mut members = facts.view.ring.nodes.iter().filter(|node| !self.leaving().contains(&node.number));
        if let Some(down) = members.find(|node| !facts.takes_writes(node.node_id)) {
            let text =
                format!("the replicas of {name} cannot change while No.{} accepts no writes", down.number);
            return Err(Refusal::new(error_ids::DEGRADED, text).advise([format!("status cluster -n {name}")]));
        }
        Ok(())
    }

    fn impact(&self, facts: &RingFacts<'_>, wanted: u32) -> String {
        let (name, (before, after)) = (self.cluster, self.replica_counts(facts, wanted));
        let mut line = format!("every tablet of {name} then has {}", counted(after, "replica"));
        if after > before {
            line += &format!("; {} to copy", amount(facts.data_bytes() * u64::from(after - before)));
        }
        if after < wanted {
            line += &format!("; {wanted} replicas need more servers");
        }
        line
    }
}

/// Returns the actions that set the number, wait for the merge and release the lock. `copies` is the number
/// of replicas that each tablet then has.
fn change_actions(id: OperationId, wanted: u32, copies: u32) -> [ClusterAction; 4] {
    [
        ClusterAction::ChangeMembers {
            operation: Some(id),
            change: MemberChange::SetReplicas { replicas: wanted },
            about: format!("set replicas to {wanted}"),
        },
        ClusterAction::MergeReplicas { operation: id, replicas: wanted },
        wait_healthy(copies),
        ClusterAction::EndOperation { id },
    ]
}

fn wait_healthy(copies: u32) -> ClusterAction {
    ClusterAction::WaitHealthy { failures: (tolerated_failures(copies) as u32).min(META_FAULT_TOLERANCE) }
}

/// Turns the actions into steps that are sent to these servers.
fn merge_steps(
    inventory: &Inventory,
    observed: &ObservedState,
    servers: &[NodeName],
    actions: Vec<ClusterAction>,
) -> Vec<Step> {
    // A joining server has not answered yet, but it runs when this stage begins.
    let reachable = nodes_with_facts(inventory, observed, servers, &mut Vec::new());
    let endpoints: Vec<Endpoint> = reachable.iter().map(ObservedNode::endpoint).collect();
    let mut steps = Steps::default();
    actions.into_iter().for_each(|action| steps.cluster_action(Phase::Merge, endpoints.clone(), action));
    steps.into_numbered()
}
