//! Checks every plan before it is shown. The check predicts the state after each phase, assesses it as
//! `status` would, and compares the result with the present.
//!
//! Whatever gets worse becomes an impact line, a confirmation word or a refusal. `effect.rs` says what each
//! action does, `timeline.rs` predicts, and each file in `rules` judges one subject. `recheck.rs` repeats the
//! check while the plan runs.
//!
//! *Invariant:* a planner starts from a `Draft`, and only the check turns a draft into a plan.

mod effect;
mod leave;
mod recheck;
mod rules;
mod timeline;
mod turns;

use std::collections::{BTreeMap, BTreeSet};

use dkc_base::ids::ClusterName;
use dkc_base::ordering::Gather;
use dkc_cluster::versions::ProgramVersions;
pub use leave::Leave;
pub use recheck::Recheck;
pub use rules::Rule;
#[cfg(feature = "testing")]
pub use rules::without_rule;
pub use turns::Turn;

use super::{Danger, HostAction, InventoryDigest, Operation, Plan, PlanRefusals, Refusal};
use crate::facts::observed::ObservedState;
use crate::facts::ring_facts::RingFacts;
use crate::facts::situation::Situation;
pub use crate::facts::situation::{Assessment, Cause, DiskSpace, Domain, Excess, Growth};
use crate::wanted::model::{Inventory, NodeName};

/// A plan that has not been checked yet.
#[derive(derive_more::Deref, derive_more::DerefMut)]
pub(super) struct Draft {
    #[deref]
    #[deref_mut]
    plan: Plan,
    /// The risks that the operator has accepted with a flag.
    pub accepted: AcceptedRisks,
    /// Facts about the plan that its steps do not contain.
    pub inputs: Inputs,
}

/// The flags with which an operator accepts a risk. Each is `None` if the command has no such flag.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct AcceptedRisks {
    /// `--allow-no-quorum`
    pub no_quorum: Option<bool>,
    /// `--allow-no-tolerance`
    pub no_tolerance: Option<bool>,
    /// `--allow-silent` with a stop of the whole cluster, after which servers on silent hosts may still run.
    pub partial_stop: bool,
    /// The command promises that the cluster keeps serving, so even a deliberate outage is refused.
    pub requires_service: bool,
    /// The command restarts servers in turn, so stopping the last running one is not a deliberate outage.
    pub is_rolling: bool,
}

/// Facts about a plan that its steps do not contain.
#[derive(Debug, Clone, Default)]
pub(super) struct Inputs {
    /// The versions of the programs that the plan links, by digest. A program that neither this map nor a
    /// host describes is the shell's own.
    pub programs: BTreeMap<String, ProgramVersions>,
    /// The bytes by which a restore enlarges each namespace.
    pub restored_bytes: Growth,
}

impl Draft {
    /// Creates a draft without steps for the inventory's current generation.
    pub(crate) fn new(inventory: &Inventory, operation: &Operation, danger: Danger) -> Draft {
        let mut plan = Plan::empty(operation, danger, inventory.generation);
        plan.content = Some(InventoryDigest::of(inventory));
        Draft { plan, accepted: AcceptedRisks::default(), inputs: Inputs::default() }
    }

    /// Adds the steps of another draft after all own steps, with its danger, impact and flags.
    pub(crate) fn append(&mut self, Draft { plan: stage, accepted, inputs }: Draft) {
        let phases = self.phases();
        for mut step in stage.steps {
            (step.number, step.phase) = (self.steps.len() as u32 + 1, step.phase + phases);
            self.steps.push(step);
        }
        self.danger = self.danger.max(stage.danger);
        self.confirm = self.confirm.take().or(stage.confirm);
        self.impact.extend(stage.impact);
        self.leaves.extend(stage.leaves);
        self.accepted.no_quorum = self.accepted.no_quorum.or(accepted.no_quorum);
        self.accepted.no_tolerance = self.accepted.no_tolerance.or(accepted.no_tolerance);
        self.accepted.is_rolling |= accepted.is_rolling;
        self.inputs.programs.extend(inputs.programs);
        self.inputs.restored_bytes.extend(inputs.restored_bytes);
    }

    /// Returns the plan with everything that it makes worse, or the reasons to refuse it.
    pub(crate) fn check(self, inventory: &Inventory, observed: &ObservedState) -> Result<Plan, PlanRefusals> {
        let (plan, refusals) = self.apply_rules(inventory, observed, &Rule::ALL);
        PlanRefusals::unless_empty(refusals).map(|()| plan)
    }

    /// Like [`Draft::check`], for a draft that gives quotas only to the twins of their namespaces. Servers
    /// report no size for a twin, so the quota check would assume that it holds all other data.
    pub(crate) fn check_without_quotas(
        self,
        inventory: &Inventory,
        observed: &ObservedState,
    ) -> Result<Plan, PlanRefusals> {
        let rules = Vec::from_iter(Rule::ALL.into_iter().filter(|rule| *rule != Rule::Quotas));
        let (plan, refusals) = self.apply_rules(inventory, observed, &rules);
        PlanRefusals::unless_empty(refusals).map(|()| plan)
    }

    /// Checks the draft of a planner that cannot refuse. A refusal becomes an impact line that needs the
    /// confirmation word.
    pub(crate) fn check_or_confirm(self, inventory: &Inventory, observed: &ObservedState) -> Plan {
        let (mut plan, refusals) = self.apply_rules(inventory, observed, &Rule::ALL);
        for refusal in refusals {
            require_confirmation(&mut plan, "risk");
            plan.impact.push(refusal.to_string());
        }
        plan
    }

    fn apply_rules(
        self,
        inventory: &Inventory,
        observed: &ObservedState,
        rules: &[Rule],
    ) -> (Plan, Vec<Refusal>) {
        let Draft { mut plan, accepted, inputs } = self;
        plan.allows_no_quorum = Some(accepted.no_quorum == Some(true));
        let mut refusals = Vec::new();
        for timeline in timeline::predict(inventory, observed, &plan, &inputs) {
            let case = rules::RuleInputs { plan: &plan, timeline: &timeline, accepted, inventory, observed };
            let verdict = rules::check_all(rules, &case);
            if verdict.needs_word {
                require_confirmation(&mut plan, timeline.cluster.as_str());
            }
            plan.impact.splice(..0, verdict.headline);
            plan.impact.extend(verdict.impact);
            refusals.extend(verdict.refusals);
        }
        (plan, refusals)
    }
}

impl Plan {
    /// Returns the clusters of which the steps that are not in `done` stop a server.
    pub fn interrupted_clusters(&self, done: &BTreeSet<u32>) -> BTreeSet<&ClusterName> {
        let left = self.steps.iter().filter(|step| !done.contains(&step.number));
        let stops = left.filter(|step| matches!(step.action.on_host(), Some(HostAction::StopNode { .. })));
        stops
            .filter_map(|step| step.node.as_ref())
            .filter(|node| node.is_server())
            .map(NodeName::cluster)
            .gather()
    }

    /// Checks the steps that are not in `done` against the servers that run now, and returns the plan with
    /// the failures that the cluster tolerates now.
    pub fn check_remaining_steps(
        &self,
        inventory: &Inventory,
        observed: &ObservedState,
        done: &BTreeSet<u32>,
    ) -> Result<Plan, PlanRefusals> {
        let mut rest = self.clone();
        rest.steps.retain(|step| !done.contains(&step.number));
        let outdated = rules::availability_lines(inventory);
        rest.impact.retain(|line| !outdated.contains(line));
        let accepted = AcceptedRisks::of_plan(self, &turns::turns_of(self));
        let draft = Draft { plan: rest, accepted, inputs: Inputs::default() };
        let (checked, refusals) = draft.apply_rules(inventory, observed, &recheck::REPEATED_RULES);
        PlanRefusals::unless_empty(refusals).map(|()| Plan { steps: self.steps.clone(), ..checked })
    }
}

/// Requires a confirmation word such as `c0@g42`, unless the plan has one.
pub(super) fn require_confirmation(plan: &mut Plan, subject: &str) {
    plan.danger = Danger::LosesData;
    plan.confirm.get_or_insert(format!("{subject}@g{}", plan.base));
}

/// Assesses a cluster as it was observed.
pub fn assess(inventory: &Inventory, observed: &ObservedState, cluster: &ClusterName) -> Assessment {
    let facts = RingFacts::of(inventory, observed, cluster);
    Situation::from_observed(inventory, observed, cluster, facts.as_ref()).assess(&BTreeMap::new())
}

/// Assesses a cluster as it will be after the plan.
pub fn assess_after(
    inventory: &Inventory,
    observed: &ObservedState,
    plan: &Plan,
    cluster: &ClusterName,
) -> Assessment {
    let mut courses = timeline::predict(inventory, observed, plan, &Inputs::default()).into_iter();
    let timeline = courses.find(|timeline| timeline.cluster == *cluster);
    timeline.map_or_else(|| assess(inventory, observed, cluster), |timeline| timeline.after.assessment)
}
