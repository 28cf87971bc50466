//! Plans membership changes. `grow`, `shrink`, `replace`, `attach` and `detach` all use this planner.
//!
//! The plan is derived from the cluster's current state, so running the command again continues an
//! interrupted change. The inventory passed in lists both the joining and the leaving members. A single merge
//! moves the data for all of them.

use std::collections::BTreeMap;

use dkc_base::ids::{ClusterName, MemberNo, NodeId};
use dkc_cluster::config::paths;
use dkc_cluster::meta::{MemberChange, MembershipOperation, OperationId, Split};
use dkc_cluster::ring;
use dkc_cluster::ring::{ActionProgress, PlaceNode, members_after, tablets_wanted};

use super::authority::{AuthorityView, replaced_authorities};
use super::deploy::config_step;
use super::forecast::Draft;
use super::header::endpoints_among;
use super::membership_lock::{MembershipChange, describe_abandoned};
use super::ring_rules::require_ring;
use super::splitting::SplitPlan;
use super::steps::{ObservedNode, Phase, Steps, nodes_with_facts};
use super::take_over::{
    Continuation, {self},
};
use super::value_limit::value_limit_refusal;
use super::{
    ClusterAction, Danger, Endpoint, HostAction, Operation, Plan, PlanRefusals, Program, RecordedFact,
    Refusal, Target,
};
use crate::deployment::divergence::{Divergence, divergences};
use crate::deployment::render;
use crate::edit::{counted, remove_members};
use crate::facts::observed::ObservedState;
use crate::facts::ring_facts::{RebalanceEstimate, RingFacts, amount};
use crate::wanted::generation::Generation;
use crate::wanted::model::{Inventory, NodeName, Server};
use crate::wording::error_ids;

/// The id and holder with which a plan acquires the ring's lock for membership operations.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lock {
    /// The operation id. Each new plan gets a new id, and a resumed plan keeps its id.
    pub id: OperationId,
    /// The operator, for example `ann@admin1`.
    pub holder: String,
}

/// The arguments of a membership change. Any number of members may join and leave at once.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MembersRequest {
    /// The operation's id and command line.
    pub operation: Operation,
    /// The ring's lock, which is acquired before the first change and released after the last.
    pub lock: Lock,
    /// The cluster whose members change.
    pub cluster: ClusterName,
    /// The joining members. They are already registered in the inventory passed to the planner.
    pub come: Vec<MemberNo>,
    /// The leaving members.
    pub leave: Vec<MemberNo>,
    /// Whether the leaving members keep running as members without data (`detach`).
    pub is_detached: bool,
    /// The generation on disk, which does not include the joining members yet. The plan is valid only for
    /// this generation.
    pub base: Generation,
    /// The program to install for the joining members.
    pub program: Program,
    /// Each cluster's authority, as in [`super::DeployRequest::authorities`].
    pub authorities: BTreeMap<ClusterName, AuthorityView>,
    /// Proceed although a remaining member is down (`--allow-no-tolerance`).
    pub allow_no_tolerance: bool,
}

/// Plans the membership change, and returns the plan with an estimate of the data movement. Refuses if the
/// cluster could lose data or availability.
pub fn change_members(
    inventory: &Inventory,
    observed: &ObservedState,
    request: &MembersRequest,
) -> Result<(Plan, RebalanceEstimate), PlanRefusals> {
    let (draft, estimate) = draft_members(inventory, observed, request)?;
    Ok((draft.check(inventory, observed)?, estimate))
}

pub(super) fn draft_members(
    inventory: &Inventory,
    observed: &ObservedState,
    request: &MembersRequest,
) -> Result<(Draft, RebalanceEstimate), PlanRefusals> {
    let planning = Membership::new(inventory, observed, request)?;
    let mut refusals = planning.refusals();
    let new = planning.joining_nodes(&mut refusals);
    PlanRefusals::unless_empty(refusals)?;

    let mut steps = Steps::default();
    planning.begin_steps(&mut steps, &new);
    planning.merge_steps(&mut steps);
    if !request.is_detached {
        planning.stop_steps(&mut steps);
        planning.slave_steps(&mut steps);
    }
    planning.end_steps(&mut steps);

    let mut plan = Draft::new(inventory, &request.operation, Danger::Disruptive);
    plan.base = request.base;
    plan.ring_version = Some(planning.facts.view.ring.version);
    plan.steps = steps.into_numbered();
    let removed = planning.leaving.iter().filter(|_| !request.is_detached);
    plan.leaves = removed.map(|server| planning.node_name(server.number)).collect();
    let is_recorded = !plan.leaves.is_empty() || !plan.recorded(RecordedFact::Deployed).is_empty();
    plan.target = inventory.generation.next_if(is_recorded);
    plan.accepted.no_tolerance = Some(request.allow_no_tolerance);
    planning.impact(&mut plan);
    plan.undo = planning.undo();
    Ok((plan, planning.reshape))
}

/// The state of the planner for one membership change. The methods for joining members are in `grow.rs`, and
/// the methods for leaving members are in `shrink.rs`.
pub(super) struct Membership<'a> {
    pub(super) inventory: &'a Inventory,
    pub(super) observed: &'a ObservedState,
    pub(super) request: &'a MembersRequest,
    pub(super) facts: RingFacts<'a>,
    pub(super) joining: Vec<&'a Server>,
    pub(super) leaving: Vec<&'a Server>,
    pub(super) splitting: SplitPlan,
    pub(super) reshape: RebalanceEstimate,
    /// The id of the running operation if the same operator continues it, and otherwise the new id.
    pub(super) operation: OperationId,
    pub(super) is_continued: bool,
    /// Another operator's abandoned operation that this plan takes over, and the milliseconds since its
    /// holder's last heartbeat.
    taken_over: Option<(&'a MembershipOperation, u64)>,
}

impl<'a> Membership<'a> {
    fn new(
        inventory: &'a Inventory,
        observed: &'a ObservedState,
        request: &'a MembersRequest,
    ) -> Result<Membership<'a>, PlanRefusals> {
        let name = &request.cluster;
        let all = [request.come.clone(), request.leave.clone()].concat();
        if !all.is_empty() {
            Target::Servers { cluster: name.clone(), numbers: all }.nodes(inventory)?;
        }
        let server = |number: &MemberNo| inventory.server(name, *number);
        let joining: Vec<&Server> = request.come.iter().filter_map(server).collect();
        let leaving: Vec<&Server> = request.leave.iter().filter_map(server).collect();
        let facts = require_ring(inventory, observed, name)?;
        let nodes: Vec<PlaceNode> = joining.iter().map(|server| place_node(inventory, server)).collect();
        let leave: Vec<NodeId> = leaving.iter().map(|server| server.node_id).collect();
        let servers_after = members_after(&facts.view.ring, &nodes, &leave).len();
        // Split tablets only when the cluster grows and no merge is running.
        let grows = joining.len() > leaving.len() && facts.view.merge.is_none();
        let wanted = if grows { tablets_wanted(servers_after) } else { 0 };
        let splitting = SplitPlan::to(&facts, wanted);
        let mut planning = Membership {
            reshape: facts.reshape(&splitting.ring, &splitting.bytes, &nodes, &leave),
            splitting,
            inventory,
            observed,
            request,
            facts,
            joining,
            leaving,
            operation: request.lock.id,
            is_continued: false,
            taken_over: None,
        };
        if let Some(running) = &planning.facts.view.operation
            && running.what == planning.lock_description()
        {
            match take_over::continuation(&planning.facts, running, &request.lock.holder) {
                Some(Continuation::Own(id)) => (planning.operation, planning.is_continued) = (id, true),
                Some(Continuation::Left { for_ms }) => {
                    (planning.taken_over, planning.is_continued) = (Some((running, for_ms)), true);
                }
                None => {}
            }
        }
        Ok(planning)
    }

    pub(super) fn node_name(&self, number: MemberNo) -> NodeName {
        NodeName::Server(self.request.cluster.clone(), number)
    }

    /// Returns the description that the ring's lock stores. Other operators see it, and it identifies the
    /// same change when the command is repeated.
    fn lock_description(&self) -> String {
        let doing = MembershipChange {
            come: self.joining.iter().map(|server| server.address.clone()).collect(),
            leave: self.leaving.iter().map(|server| server.number).collect(),
            is_detached: self.request.is_detached,
        };
        doing.words(&self.request.cluster)
    }

    fn refusals(&self) -> Vec<Refusal> {
        let cluster = &self.request.cluster;
        let view = self.facts.view;
        let mut refusals = Vec::new();
        if let Some(running) = view.operation.as_ref().filter(|_| !self.is_continued) {
            return vec![take_over::refusal(&self.facts, cluster, running)];
        }
        if let Some(merge) = view.merge.as_ref().filter(|_| !self.is_continued) {
            return vec![Refusal::refuse_merging(cluster, &merge.describe())];
        }
        if self.reshape.servers_after == 0 {
            return vec![refuse_last_server(cluster)];
        }
        // New members and the slaves get their files from this inventory. Members that it lacks do no harm,
        // because the placement is computed from the ring.
        let mut undone = divergences(self.inventory, self.observed, cluster);
        undone.retain(|found| matches!(found, Divergence::Settings(_)));
        let limit = || value_limit_refusal(self.inventory, self.observed, cluster);
        refusals.extend(Refusal::out_of_date(cluster, &undone).or_else(limit));
        if !self.joining.is_empty() {
            refusals.extend(replaced_authorities(self.inventory, self.observed, &self.request.authorities));
        }
        if let Some(reason) = self.facts.trouble() {
            refusals.push(Refusal::not_serving(cluster, &reason));
        }
        refusals
    }

    /// Returns whether any member still has to enter or leave service.
    pub(super) fn changes_service(&self) -> bool {
        !self.pending_joins().is_empty() || !self.pending_departures().is_empty()
    }

    /// Returns the servers that answered, with the remaining members first. Any of them can change the ring.
    /// All are listed because only the server that sends a replica knows the progress of that copy.
    fn endpoints(&self) -> Vec<Endpoint> {
        let nodes = self.inventory.servers_of(&self.request.cluster);
        let (leave, staying): (Vec<&NodeName>, Vec<&NodeName>) =
            nodes.iter().partition(|node| self.leaving.iter().any(|s| self.node_name(s.number) == **node));
        endpoints_among(self.inventory, self.observed, staying.into_iter().chain(leave), usize::MAX)
    }

    fn ring_step(&self, steps: &mut Steps, phase: Phase, action: ClusterAction) {
        steps.cluster_action(phase, self.endpoints(), action);
    }

    pub(super) fn change(&self, steps: &mut Steps, phase: Phase, change: MemberChange, about: String) {
        let operation = Some(self.operation);
        self.ring_step(steps, phase, ClusterAction::ChangeMembers { operation, change, about });
    }

    pub(super) fn needs_operation(&self) -> bool {
        let known = |server: &&Server| self.facts.view.ring.node(server.node_id).is_some();
        self.changes_service() || (!self.request.is_detached && self.leaving.iter().any(known))
    }

    fn begin_steps(&self, steps: &mut Steps, new: &[ObservedNode<'_>]) {
        if let Some((running, _)) = self.taken_over {
            for action in take_over::take_over(running, &self.request.cluster, &self.request.lock) {
                self.ring_step(steps, Phase::TakeLock, action);
            }
        } else if self.needs_operation() {
            let (cluster, id) = (self.request.cluster.clone(), self.operation);
            let (holder, what) = (self.request.lock.holder.clone(), self.lock_description());
            let begin = ClusterAction::BeginOperation { cluster, id, holder, what };
            self.ring_step(steps, Phase::TakeLock, begin);
        }
        self.join_steps(steps, new);
    }

    /// Adds the tablet splits. They run before the members change, so that a split moves no data.
    fn split_steps(&self, steps: &mut Steps) {
        for round in &self.splitting.rounds {
            for (Split { tablet, child, .. }, text) in round.splits.iter().filter(|_| !round.is_begun) {
                let change = MemberChange::SplitTablet { tablet: *tablet, child: *child };
                self.change(steps, Phase::Split, change, format!("split: {text}"));
            }
            let tablets = round.splits.iter().map(|(split, _)| split.child).collect();
            self.ring_step(steps, Phase::Split, ClusterAction::WaitSplit { tablets });
        }
    }

    fn merge_steps(&self, steps: &mut Steps) {
        let (come, leave) = (self.pending_joins(), self.pending_departures());
        if come.len() + leave.len() > 0 {
            // A running merge was checked when it started and only needs to complete.
            if self.facts.view.merge.is_none() {
                let failures = self.reshape.tolerates_now.unwrap_or(0);
                self.ring_step(steps, Phase::Merge, ClusterAction::RequireTolerance { failures });
            }
            self.split_steps(steps);
            // One merge moves each tablet once. Merging members one by one would move some tablets twice.
            let is_several = come.len() + leave.len() > 1;
            if is_several {
                self.change(
                    steps,
                    Phase::Merge,
                    MemberChange::SuspendMerge,
                    "SUSPENDMERGE: merge all members at once".into(),
                );
            }
            for server in &come {
                let change = MemberChange::ServiceIn { node: server.node_id };
                self.change(steps, Phase::Merge, change, format!("SERVICEIN No.{}", server.number));
            }
            for server in &leave {
                let change = MemberChange::ServiceOut { node: server.node_id };
                self.change(steps, Phase::Merge, change, format!("SERVICEOUT No.{}", server.number));
            }
            if is_several || (self.is_continued && self.facts.view.is_merge_suspended) {
                self.change(steps, Phase::Merge, MemberChange::NoSuspendMerge, "NOSUSPENDMERGE".into());
            }
            let ids = |servers: &[&Server]| servers.iter().map(|server| server.node_id).collect();
            let (come, leave) = (ids(&come), ids(&leave));
            let operation = self.operation;
            self.ring_step(steps, Phase::Merge, ClusterAction::Merge { operation, come, leave });
        }
        for server in self.leaving.iter().filter(|_| !self.request.is_detached) {
            if self.facts.view.ring.node(server.node_id).is_some() {
                let text = format!("remove No.{} from the ring permanently", server.number);
                self.change(steps, Phase::Merge, MemberChange::RemoveNode { node: server.node_id }, text);
            }
        }
    }

    /// Updates the server list in each slave's configuration. A running slave follows the ring, but after a
    /// restart it depends on this list.
    fn slave_steps(&self, steps: &mut Steps) {
        let after = remove_members(self.inventory, &self.request.cluster, &self.request.leave).inventory;
        let slaves = after.slave_nodes_of(&self.request.cluster);
        for place in nodes_with_facts(&after, self.observed, &slaves, &mut Vec::new()) {
            let (view, dir) = (place.view(), place.dir());
            let Some(config) = render::installed_config(&after, &place.node, &view) else { continue };
            if !view.files.contains_key(paths::CONFIG) {
                continue;
            }
            if let Some(write) = config_step(&dir, &config, &view, view.vocabulary()) {
                steps.node(Phase::ConfigureSlaves, &place, write);
                steps.node(Phase::ConfigureSlaves, &place, HostAction::CheckConfiguration { dir });
            }
        }
    }

    fn end_steps(&self, steps: &mut Steps) {
        if self.changes_service() {
            let failures = self.reshape.tolerates_after.unwrap_or(0);
            self.ring_step(steps, Phase::Finish, ClusterAction::WaitHealthy { failures });
        }
        if self.needs_operation() || self.is_continued {
            self.ring_step(steps, Phase::Finish, ClusterAction::EndOperation { id: self.operation });
        }
    }

    fn impact(&self, plan: &mut Plan) {
        if self.changes_service() {
            plan.impact.extend(self.describe_splits());
            plan.impact.push(self.describe_moves());
            plan.impact.push(self.describe_shares());
        }
        match self.taken_over {
            Some((MembershipOperation { holder, what, .. }, for_ms)) => {
                plan.impact.push(format!("continues {}", describe_abandoned(what, holder, for_ms)));
            }
            None if self.is_continued => plan.impact.push("continues the running operation".into()),
            None => {}
        }
        if self.request.is_detached {
            plan.impact.push(format!(
                "{} keeps running without data; it stays a member but does not vote",
                self.leaving_numbers()
            ));
            return;
        }
        plan.impact.extend(self.describe_departures());
        let silent = self.inventory.slaves_of(&self.request.cluster).into_iter().filter(|id| {
            let node = NodeName::Slave(self.request.cluster.clone(), *id);
            let host = self.inventory.host_of(&node);
            host.is_some_and(|host| self.observed.facts(&host).is_none())
        });
        for id in silent {
            plan.impact.push(format!("cannot update the server list of slave {id}; deploy later"));
        }
    }

    fn describe_splits(&self) -> Option<String> {
        let (before, after) = (self.facts.view.ring.tablets.len(), self.splitting.ring.tablets.len());
        (after > before).then(|| {
            let count = self.splitting.count();
            let tablets_become = if before == 1 { "tablet becomes" } else { "tablets become" };
            format!("{} first: {before} {tablets_become} {after}, nothing to copy", counted(count, "split"))
        })
    }

    fn describe_moves(&self) -> String {
        let RebalanceEstimate { tablets, replicas, bytes, .. } = self.reshape;
        let all = self.splitting.ring.tablets.len();
        if replicas == 0 {
            return format!("{tablets} of {} change, nothing to copy", counted(all, "tablet"));
        }
        let rate = self.merge_bytes_per_s();
        format!(
            "{tablets} of {} change, {} to copy: {}, about {} s at {}/s (merge_bytes_per_s)",
            counted(all, "tablet"),
            counted(replicas, "replica"),
            amount(bytes),
            bytes.div_ceil(rate),
            amount(rate),
        )
    }

    /// Returns the rate limit of one sending node. Several senders together may be faster.
    fn merge_bytes_per_s(&self) -> u64 {
        let cluster = self.inventory.clusters.get(&self.request.cluster);
        let parameters =
            cluster.and_then(|cluster| self.inventory.parameters_of(cluster).ok()).unwrap_or_default();
        parameters.merge_bytes_per_s.max(1)
    }

    /// Returns an impact line such as `replicas per server: No.0 6 → 4, No.3 0 → 4`.
    fn describe_shares(&self) -> String {
        let before = ring::Assignment::from(&self.splitting.ring);
        let shares = self.inventory.members_of(&self.request.cluster).iter().filter_map(|server| {
            let (old, new) =
                (before.replicas_of(server.node_id), self.reshape.target.replicas_of(server.node_id));
            (old != new).then(|| format!("No.{} {old} → {new}", server.number))
        });
        let shares: Vec<String> = shares.collect();
        if shares.is_empty() {
            "replicas: unchanged on every server".into()
        } else {
            format!("replicas per server: {}", shares.join(", "))
        }
    }

    fn undo(&self) -> String {
        let before = format!("before completion: ring abortmerge -n {}", self.request.cluster);
        let after = match (self.joining.is_empty(), self.leaving.is_empty()) {
            (true, false) if self.request.is_detached => {
                let numbers: Vec<String> =
                    self.leaving.iter().map(|s| format!("--no {}", s.number)).collect();
                format!("attach -n {} {}", self.request.cluster, numbers.join(" "))
            }
            (false, true) => self.grow_undo(),
            _ => self.shrink_undo(),
        };
        format!("{before}; after: {after}")
    }
}

fn place_node(inventory: &Inventory, server: &Server) -> PlaceNode {
    let entry = inventory.server_entry(server);
    PlaceNode { node_id: entry.node_id, host: entry.address.host, zone: entry.zone }
}

/// Returns whether the member is waiting to join or leave, so that MERGE would move data.
pub(super) fn is_pending(node: &ring::Node) -> bool {
    node.operate == ActionProgress::Pending
}

fn refuse_last_server(cluster: &ClusterName) -> Refusal {
    Refusal::new(error_ids::LAST_SERVER, format!("{cluster} would be left without a server"))
        .advise([format!("destroy cluster -n {cluster}   (removes the whole cluster)")])
}
