//! Repeats the check of a confirmed plan: after the question, and before each turn that stops or deletes
//! servers.
//!
//! Only identity and availability are judged again. The other rules judge what the operator has confirmed,
//! and refusing that would only leave the operation half done.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use dkc_base::ids::{ClusterName, HostAddress};
use dkc_base::ordering::Gather;

use super::leave::Leave;
use super::timeline::{Timeline, predict};
use super::turns::{Turn, deleted_server, started_server, stopped_server, turns_of};
use super::{AcceptedRisks, Inputs, Rule, rules};
use crate::facts::observed::{NodeView, ObservedState};
use crate::facts::ring_facts::RingFacts;
use crate::planning::cluster_state::is_up;
use crate::planning::header::endpoints_among;
use crate::planning::steps::facts;
use crate::planning::{Plan, PlanRefusals, Refusal, Step};
use crate::wanted::model::{Inventory, NodeName};
use crate::wording::error_ids;
use crate::wording::problem::ProblemKind;

pub(super) const REPEATED_RULES: [Rule; 2] = [Rule::Identity, Rule::Availability];

/// The checks of one run of a plan.
pub struct Recheck<'a> {
    plan: Cow<'a, Plan>,
    /// The plan without its steps. Copying the whole plan for each turn would take quadratic time.
    header: Plan,
    accepted: AcceptedRisks,
    turns: Vec<Turn>,
    /// The number of each cluster's Raft groups that had no quorum when the run began.
    initial_outages: BTreeMap<ClusterName, usize>,
}

impl<'a> Recheck<'a> {
    /// Prepares the checks of the steps that are not in `done`.
    pub fn new(plan: &'a Plan, done: &BTreeSet<u32>) -> Recheck<'a> {
        Recheck::of(Cow::Borrowed(plan), done)
    }

    pub(crate) fn of(plan: Cow<'a, Plan>, done: &BTreeSet<u32>) -> Recheck<'a> {
        let mut turns = turns_of(&plan);
        let accepted = AcceptedRisks::of_plan(&plan, &turns);
        turns.iter_mut().for_each(|turn| turn.actions.retain(|number| !done.contains(number)));
        turns.retain(|turn| !turn.actions.is_empty());
        let header = Plan { steps: Vec::new(), impact: Vec::new(), leaves: Vec::new(), ..Plan::clone(&plan) };
        Recheck { plan, header, accepted, turns, initial_outages: BTreeMap::new() }
    }

    /// Returns the hosts to observe for the checks. There are none if no server is stopped or deleted.
    pub fn hosts(&self, inventory: &Inventory) -> BTreeSet<HostAddress> {
        let stopped = self.turns.iter().flat_map(|turn| &turn.stopped);
        let clusters: BTreeSet<&ClusterName> = stopped.map(NodeName::cluster).gather();
        let servers = clusters.into_iter().flat_map(|name| inventory.servers_of(name));
        inventory.hosts_of(servers.chain(self.turns.iter().flat_map(|turn| turn.deleted.iter().cloned())))
    }

    /// Returns the turn that must pass its check before this step runs. No accident makes the stop of a whole
    /// cluster worse, so it has no such check.
    pub fn turn_of(&self, step: &Step) -> Option<&Turn> {
        let mut checked = self.turns.iter().filter(|turn| !turn.is_shutdown);
        checked.find(|turn| turn.actions.contains(&step.number) || turn.preparations.contains(&step.number))
    }

    /// Checks all steps that are not in `done`, before the first of them runs.
    pub fn check_start(
        &mut self,
        inventory: &Inventory,
        observed: &ObservedState,
        done: &BTreeSet<u32>,
    ) -> Result<(), PlanRefusals> {
        if self.turns.is_empty() {
            return Ok(());
        }
        let rest = self.part(|step| !done.contains(&step.number));
        let timelines = predict(inventory, observed, &rest, &Inputs::default());
        self.judge(&rest, &timelines, inventory, observed)?;
        let outage = |timeline: Timeline| (timeline.cluster, timeline.before.groups_without_quorum);
        self.initial_outages = timelines.into_iter().map(outage).gather();
        Ok(())
    }

    /// Checks one turn, and returns the leaves that it needs, ordered by cluster. The turn may begin only if
    /// all of them were granted before `observed` was collected.
    pub fn check_turn(
        &self,
        turn: &Turn,
        inventory: &Inventory,
        observed: &ObservedState,
        done: &BTreeSet<u32>,
    ) -> Result<Vec<Leave>, PlanRefusals> {
        let part = self.part(|step| turn.phases.contains(&step.phase) && !done.contains(&step.number));
        // The prediction would overlook the stop of a server whose host is silent.
        for step in part.steps.iter().filter(|step| stopped_server(step).is_some()) {
            facts(observed, &step.host)?;
        }
        let mut timelines = predict(inventory, observed, &part, &Inputs::default());
        // A repair may interrupt a quorum that exists only because of the servers that it has started.
        if self.plan.steps.iter().any(|step| done.contains(&step.number) && started_server(step).is_some()) {
            for Timeline { cluster, before, .. } in &mut timelines {
                let initial = self.initial_outages.get(cluster).copied().unwrap_or(0);
                before.groups_without_quorum = before.groups_without_quorum.max(initial);
            }
        }
        self.judge(&part, &timelines, inventory, observed)?;
        Ok(timelines.iter().filter_map(|timeline| self.leave(turn, timeline, inventory, observed)).collect())
    }

    fn part(&self, is_included: impl FnMut(&&Step) -> bool) -> Plan {
        Plan { steps: self.plan.steps.iter().filter(is_included).cloned().collect(), ..self.header.clone() }
    }

    fn judge(
        &self,
        plan: &Plan,
        timelines: &[Timeline],
        inventory: &Inventory,
        observed: &ObservedState,
    ) -> Result<(), PlanRefusals> {
        let mut refusals = Vec::new();
        for timeline in timelines {
            let case = rules::RuleInputs { plan, timeline, accepted: self.accepted, inventory, observed };
            refusals.extend(rules::check_all(&REPEATED_RULES, &case).refusals);
        }
        let stopped: BTreeSet<NodeName> = plan.steps.iter().filter_map(stopped_server).gather();
        for node in plan.steps.iter().filter_map(deleted_server).filter(|node| !stopped.contains(node)) {
            if observed.node(&node).is_some_and(|view| view.is_running() && is_up(view)) {
                let message = format!("{node} has been started since the plan to delete it was made");
                let advice =
                    [format!("status cluster -n {}", node.cluster()), format!("or: {}", plan.command)];
                refusals.push(
                    Refusal::new(error_ids::STALE_RING, message).of_kind(ProblemKind::Stale).advise(advice),
                );
            }
        }
        PlanRefusals::unless_empty(refusals)
    }

    /// Returns `None` if the turn stops no server of the cluster, or if the cluster cannot grant a leave.
    fn leave(
        &self,
        turn: &Turn,
        timeline: &Timeline,
        inventory: &Inventory,
        observed: &ObservedState,
    ) -> Option<Leave> {
        let name = &timeline.cluster;
        let stopped: Vec<&NodeName> = turn.stopped.iter().filter(|node| node.cluster() == name).collect();
        let ring = RingFacts::of(inventory, observed, name)?;
        // The meta group needs its quorum after the stop too, to end the leave.
        let worst = timeline.interruptions.first().map_or(&timeline.before, |moment| &moment.assessment);
        let has_meta_quorum = worst.groups_without_quorum == worst.tablets_without_quorum;
        if stopped.is_empty() || !has_meta_quorum {
            return None;
        }
        let mut servers = inventory.servers_of(name);
        servers.sort_by_cached_key(|node| {
            let status = observed.node(node).and_then(NodeView::server_status);
            (!status.is_some_and(|status| ring.takes_writes(status.node_id)), turn.stopped.contains(node))
        });
        let endpoints = endpoints_among(inventory, observed, servers.iter(), 0);
        let takes_lock = ring.view.operation.as_ref().is_none_or(|lock| lock.is_leave());
        // A resumed plan must withdraw its notice from a host whose server has already stopped.
        let stopping = stopped.iter().filter_map(|node| inventory.host_of(node));
        let notice_roots = stopping
            .chain(endpoints.iter().map(|endpoint| endpoint.host.clone()))
            .filter_map(|host| observed.facts(&host).map(|facts| (host.clone(), facts.root.clone())))
            // A host that has only answered a roll call reports no root.
            .filter(|(_, root)| !root.is_empty())
            .gather();
        (!endpoints.is_empty()).then(|| Leave {
            takes_lock,
            notice_roots,
            ..Leave::new(&self.plan, &stopped, endpoints)
        })
    }
}
