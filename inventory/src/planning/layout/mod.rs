//! Plans `modify namespace`, which spreads a namespace or brings it back into one slot.
//!
//! The command has two plans. The first orders the move, which the servers carry out, and waits for it. The
//! second renames pairs and quotas. It is made afterwards, because a move can take hours or be aborted.
//!
//! *Invariant:* no pair gets the new name before the servers have switched to it.

mod crossings;
mod refusals;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dkc_base::ids::{ClusterName, HostAddress, Namespace, SlaveId};
use dkc_base::ordering::Gather;
use dkc_base::text::{count, join};
use dkc_cluster::config::{Pair, Protocol};
use dkc_cluster::control::crossings::{OversizedCall, PairCrossings};
use dkc_cluster::layout::{LayoutRecord, extra_pause};

use super::apply::{ApplyRequest, apply_to};
use super::authority::AuthorityView;
use super::forecast::Draft;
use super::header::endpoints;
use super::ring_rules::require_ring;
use super::steps::{Phase, Steps};
use super::{ClusterAction, Danger, Endpoint, Operation, Plan, PlanRefusals};
use crate::deployment::config_drift::ConfigAction;
use crate::edit::EditOutcome;
use crate::facts::observed::ObservedState;
use crate::facts::ring_facts::amount;
use crate::wanted::model::{Inventory, NodeName};
use crate::wanted::twins::MovedNamespace;

/// One move in one cluster, with the state from which its plans are made.
pub struct NamespaceMove<'a> {
    /// The inventory before any edit of the plan.
    pub inventory: &'a Inventory,
    /// The hosts of the cluster and of its standby.
    pub observed: &'a ObservedState,
    /// The servers' record of moves.
    pub record: &'a LayoutRecord,
    /// The namespace's cluster.
    pub cluster: &'a ClusterName,
    /// The two names.
    pub moved: &'a MovedNamespace,
    /// The operation's id and command line.
    pub operation: Operation,
    /// The cluster's authority, if it is present.
    pub authorities: BTreeMap<ClusterName, AuthorityView>,
}

/// The further facts and flags that decide whether a move may start.
#[derive(Debug, Clone, Default)]
pub struct MoveSurvey {
    /// The number of keys in all databases of the namespace.
    pub keys: u64,
    /// The size of one copy of those keys.
    pub bytes: u64,
    /// Whether the new name has keys of its own.
    pub is_target_filled: bool,
    /// The namespaces that the servers store.
    pub stored: BTreeSet<Namespace>,
    /// The counts of each slave that has answered.
    pub crossings: BTreeMap<SlaveId, Vec<PairCrossings>>,
    /// The reason why the servers would refuse the order.
    pub refusal: Option<String>,
    /// `--allow-failing-commands`
    pub allow_failing: bool,
    /// `--allow-silent`
    pub allow_silent: bool,
}

/// Returns the servers that can answer requests about layouts.
pub fn servers(
    inventory: &Inventory,
    observed: &ObservedState,
    cluster: &ClusterName,
) -> Result<Vec<Endpoint>, PlanRefusals> {
    require_ring(inventory, observed, cluster)?;
    Ok(endpoints(inventory, observed, cluster))
}

/// Returns the cluster and the move that a plan orders, awaits or aborts.
pub fn move_of(plan: &Plan) -> Option<(ClusterName, MovedNamespace)> {
    use ClusterAction::{AbortMove, StartMove, WaitMove};
    let (StartMove(moved) | WaitMove(moved) | AbortMove(moved)) = plan.steps.last()?.action.on_cluster()?
    else {
        return None;
    };
    let server: NodeName = plan.endpoints().first()?.dir.rsplit('/').next()?.parse().ok()?;
    Some((server.cluster().clone(), moved.clone()))
}

impl NamespaceMove<'_> {
    /// Plans the move. The edit gives the new name its quotas, so that they apply from the switch on.
    /// `oversized` has the findings of all servers.
    pub fn plan_start(
        &self,
        survey: &MoveSurvey,
        oversized: &[OversizedCall],
    ) -> Result<(Plan, EditOutcome), PlanRefusals> {
        let NamespaceMove { inventory, observed, cluster, moved, .. } = *self;
        let ring = require_ring(inventory, observed, cluster)?;
        let mut refusals = refusals::all(self, &ring, survey);
        let commands = crossings::judge(self, &ring, survey, oversized, &mut refusals);
        PlanRefusals::unless_empty(refusals)?;

        // Refuse the move now if the renaming afterwards would be refused.
        let mut renamed = inventory.clone();
        renamed.record_move(cluster, moved);
        self.draft_rollout(&renamed, &self.nodes(), survey.allow_silent)?;

        let mut limited = inventory.clone();
        limited.change_quotas(cluster, |quotas| {
            let present = quotas.clone().into_iter();
            quotas.extend(present.filter_map(|(name, quota)| Some((moved.rename(&name)?, quota))));
        });
        let edited = EditOutcome::from(inventory, limited, Vec::new());
        let reloaded = if edited.is_changed { self.nodes() } else { Vec::new() };
        let mut plan = self.draft_rollout(&edited.inventory, &reloaded, survey.allow_silent)?;
        plan.impact.splice(..0, self.impact(survey).into_iter().chain(commands));
        plan.append(self.draft_orders(&[ClusterAction::StartMove, ClusterAction::WaitMove])?);
        // A plan that records a result would keep its claim on the cluster during the whole copy.
        plan.target = plan.running;
        plan.danger = Danger::Disruptive;
        plan.undo = self.undo();
        Ok((plan.check_without_quotas(&edited.inventory, observed)?, edited))
    }

    /// Plans the wait for a move that is running.
    pub fn plan_watch(&self) -> Result<Plan, PlanRefusals> {
        let mut plan = self.draft_orders(&[ClusterAction::WaitMove])?;
        let MovedNamespace { from, to } = self.moved;
        plan.impact
            .push(format!("{from} is already moving to {to}; afterwards, pairs and quotas get that name"));
        plan.undo = self.undo();
        plan.check(self.inventory, self.observed)
    }

    /// Plans the abort of a move that is running.
    pub fn plan_abort(&self) -> Result<Plan, PlanRefusals> {
        let mut plan = self.draft_orders(&[ClusterAction::AbortMove])?;
        plan.impact.push(format!("{} keeps its keys, and continues to serve", self.moved.from));
        plan.undo = self.moved.command_with_name(self.cluster);
        plan.check(self.inventory, self.observed)
    }

    /// Plans the renaming of pairs and quotas after a move has ended, with or without a switch.
    pub fn plan_rename(&self) -> Result<(Plan, EditOutcome), PlanRefusals> {
        let NamespaceMove { inventory, observed, cluster, moved, .. } = *self;
        let mut after = inventory.clone();
        match self.record.link_of(&moved.from) {
            Some(link) => after.record_move(cluster, &MovedNamespace::from(link)),
            None => after.change_quotas(cluster, |quotas| {
                let present = quotas.clone();
                let is_used =
                    |name: &Namespace| inventory.pairs_of(cluster).any(|pair| pair.namespace == *name);
                // The operator may have raised the copy's quota to let the switch proceed.
                quotas.retain(|name, _| {
                    let original = moved.reversed().rename(name).and_then(|name| present.get(&name));
                    original.is_none() || is_used(name)
                });
            }),
        }
        let edited = EditOutcome::from(inventory, after, Vec::new());
        // A node that is left out keeps working with the old name.
        let mut plan = self.draft_rollout(&edited.inventory, &self.nodes(), true)?;
        plan.undo = "not needed, because both names reach the same keys".into();
        let check = if self.outdated_nodes().is_empty() { Draft::check_without_quotas } else { Draft::check };
        Ok((check(plan, &edited.inventory, observed)?, edited))
    }

    /// Returns the running nodes that would also get other changes of the inventory.
    pub fn outdated_nodes(&self) -> Vec<NodeName> {
        let is_outdated = |node: &NodeName| {
            let action = self.observed.node(node).map(|view| ConfigAction::of(self.inventory, node, view));
            matches!(action, Some(ConfigAction::Reload(_) | ConfigAction::Restart(_)))
        };
        self.nodes().into_iter().filter(is_outdated).collect()
    }

    /// Returns the hosts that the renaming leaves out.
    pub fn silent_hosts(&self) -> Vec<HostAddress> {
        let hosts = self.inventory.hosts_of(self.nodes());
        hosts.into_iter().filter(|host| self.observed.facts(host).is_none()).collect()
    }

    /// Returns all nodes, because each has the quotas in its file.
    fn nodes(&self) -> Vec<NodeName> {
        self.inventory.nodes_of(self.cluster)
    }

    /// Returns whether requests for this namespace use the keys that move.
    fn reaches(&self, name: &Namespace) -> bool {
        let is_linked = self.record.link_of(&self.moved.from).is_some();
        self.moved.rename(name).is_some() || (is_linked && self.moved.twins().side_of(name).is_some())
    }

    /// Returns the pairs of this cluster or its standby that use the keys that move.
    fn pairs_in(&self, cluster: &ClusterName) -> Vec<(SlaveId, &Pair)> {
        let slaves = self.inventory.slaves.iter().filter(|(_, slave)| slave.cluster == *cluster);
        let pairs = slaves.flat_map(|(id, slave)| slave.pairs.iter().map(move |pair| (*id, pair)));
        pairs.filter(|(_, pair)| self.reaches(&pair.namespace)).collect()
    }

    fn draft_rollout(
        &self,
        edited: &Inventory,
        nodes: &[NodeName],
        allow_silent: bool,
    ) -> Result<Draft, PlanRefusals> {
        let request = ApplyRequest {
            operation: self.operation.clone(),
            clusters: vec![self.cluster.clone()],
            authorities: self.authorities.clone(),
            allow_silent,
            allow_no_quorum: false,
        };
        let mut plan = apply_to(edited, self.observed, &request, nodes)?;
        plan.base = self.inventory.generation;
        // The copy makes tablets split, and a reload does not depend on them.
        plan.ring_version = plan.ring_version.filter(|_| plan.danger > Danger::Reversible);
        plan.accepted.no_quorum = None;
        Ok(plan)
    }

    fn draft_orders(&self, actions: &[fn(MovedNamespace) -> ClusterAction]) -> Result<Draft, PlanRefusals> {
        let (servers, mut steps) = (servers(self.inventory, self.observed, self.cluster)?, Steps::default());
        for action in actions {
            steps.cluster_action(Phase::Finish, servers.clone(), action(self.moved.clone()));
        }
        let mut plan = Draft::new(self.inventory, &self.operation, Danger::Reversible);
        plan.steps = steps.into_numbered();
        Ok(plan)
    }

    fn undo(&self) -> String {
        format!("{}; before the switch, use --abort", self.moved.reversed().command(self.cluster))
    }

    fn pause_limit(&self) -> String {
        let entry = self.inventory.clusters.get(self.cluster);
        let parameters = entry.and_then(|entry| self.inventory.parameters_of(entry).ok()).unwrap_or_default();
        match extra_pause(Duration::from_millis(parameters.round_trip_ms)).as_millis().div_ceil(100) {
            0 => "a second".to_owned(),
            tenths => format!("{}.{} seconds because of round_trip_ms", 1 + tenths / 10, tenths % 10),
        }
    }

    fn impact(&self, survey: &MoveSurvey) -> Vec<String> {
        let (MovedNamespace { from, to }, spreads) = (self.moved, self.moved.spreads());
        let (keys, size) = (count(survey.keys, "key"), amount(survey.bytes));
        let place = if spreads { "spread over all servers" } else { "in one slot" };
        let pairs = self.pairs_in(self.cluster);
        let mut lines = vec![
            format!("moves {keys} ({size}) from {from} to {to}, {place}"),
            format!("requests pause for up to {}, and connections stay open", self.pause_limit()),
            format!(
                "then renames {} by reloading the nodes; the name {from} keeps working",
                count(pairs.len(), "pair")
            ),
        ];
        if !pairs.is_empty() {
            lines.push("their slaves get new certificates, and the earlier ones are revoked".into());
        }
        if !spreads {
            return lines;
        }
        let is_relaxed = |pair: &Pair| pair.protocol == Protocol::Redis && pair.staleness_max_ms.is_some();
        let relaxed =
            pairs.iter().filter(|it| is_relaxed(it.1)).map(|it| &it.1.listen).gather::<BTreeSet<_>>();
        if !relaxed.is_empty() {
            let listeners = join(relaxed, ", ");
            lines.push(format!("MGET, MSET and DEL stop being atomic on {listeners}, because of --read any"));
        }
        let added = self
            .inventory
            .clusters
            .get(self.cluster)
            .map(|it| self.inventory.parameters_of(it).unwrap_or_default());
        let keeps_order = |pair: &Pair| {
            pair.protocol == Protocol::Redis
                && !added.as_ref().is_some_and(|added| added.orders_by_slot(pair))
        };
        if pairs.iter().any(|it| keeps_order(it.1)) {
            lines.push(format!(
                "pipelines then take a transaction, or a round for each script; to order them only within \
                 each slot, as Redis Cluster does, add {to} to the parameter pipelines_by_slot"
            ));
        }
        if self.inventory.quotas_of(self.cluster).keys().any(|name| self.reaches(name)) {
            lines.push(
                "each tablet then enforces a share of the quota, so uneven keys reach it sooner".into(),
            );
        }
        lines
    }
}
