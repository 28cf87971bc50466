//! The released plan and its steps.

use std::collections::BTreeSet;

use dkc_base::ids::{ClusterName, HostAddress, RingVersion};
use dkc_base::ordering::Gather;

use super::Action;
use crate::facts::observed::ObservedState;
use crate::planning::{
    self as live, Danger, Detail, Endpoint, Evidence, InventoryDigest, PlanRefusals, RecordedFact, Screen,
};
use crate::wanted::generation::Generation;
use crate::wanted::model::{Inventory, NodeName};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plan {
    pub operation: String,
    pub command: String,
    pub danger: Danger,
    pub base: Generation,
    pub running: Generation,
    pub target: Generation,
    pub content: Option<InventoryDigest>,
    pub ring_version: Option<RingVersion>,
    pub confirm: Option<String>,
    pub impact: Vec<String>,
    pub undo: String,
    pub steps: Vec<Step>,
    pub leaves: Vec<NodeName>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Step {
    pub number: u32,
    pub phase: u32,
    pub host: HostAddress,
    pub node: Option<NodeName>,
    pub action: Action,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PastPlan {
    pub plan: Plan,
    pub done: BTreeSet<u32>,
}

impl From<live::Plan> for Plan {
    fn from(plan: live::Plan) -> Plan {
        let live::Plan {
            operation,
            command,
            danger,
            base,
            running,
            target,
            content,
            ring_version,
            confirm,
            impact,
            undo,
            steps,
            leaves,
            ..
        } = plan;
        let steps = steps.into_iter().map(Step::of).collect();
        Plan {
            operation,
            command,
            danger,
            base,
            running,
            target,
            content,
            ring_version,
            confirm,
            impact,
            undo,
            steps,
            leaves,
        }
    }
}

/// The result is like a plan from a journal of 0.4.0, so it lacks the fields of later releases.
impl From<&Plan> for live::Plan {
    fn from(plan: &Plan) -> live::Plan {
        let Plan {
            operation,
            command,
            danger,
            base,
            running,
            target,
            content,
            ring_version,
            confirm,
            impact,
            undo,
            steps,
            leaves,
        } = plan.clone();
        let steps = steps.iter().map(Step::live).collect();
        let empty = live::Plan::empty(&live::Operation { id: operation, command }, danger, base);
        live::Plan { running, target, content, ring_version, confirm, impact, undo, steps, leaves, ..empty }
    }
}

stored_as_live!(Plan, |plan| Some(plan.into()));
stored_as_live!(Step, |step| Some(Step::of(step)));

/// Defines methods that call their namesakes on the live plan.
macro_rules! forward {
    ($(fn $name:ident($($argument:ident: $type:ty),*) -> $result:ty;)*) => {$(
        pub fn $name(&self, $($argument: $type),*) -> $result {
            self.live().$name($($argument),*)
        }
    )*};
}

impl Plan {
    pub(super) fn live(&self) -> live::Plan {
        self.into()
    }

    /// Runs a live method that changes the plan.
    fn change<T>(&mut self, change: impl FnOnce(&mut live::Plan) -> T) -> T {
        let mut plan = self.live();
        let result = change(&mut plan);
        *self = plan.into();
        result
    }

    forward! {
        fn check_content(now: &Inventory) -> Result<(), PlanRefusals>;
        fn check_fresh(now: Generation, ring_version: Option<RingVersion>) -> Result<(), PlanRefusals>;
        fn check_resumable(now: Generation) -> Result<(), PlanRefusals>;
        fn digest() -> String;
        fn endpoints() -> BTreeSet<Endpoint>;
        fn nodes() -> Vec<NodeName>;
        fn notes_if_empty() -> Vec<String>;
        fn recorded(record: RecordedFact) -> Vec<NodeName>;
        fn still_done(done: BTreeSet<u32>) -> BTreeSet<u32>;
        fn text() -> String;
        fn text_in(detail: Detail) -> String;
        fn text_on(screen: Screen) -> String;
        fn text_on_page() -> String;
        fn warning() -> &'static str;
    }

    pub fn is_empty(&self) -> bool {
        self.steps.is_empty()
    }

    pub fn check_remaining_steps(
        &self,
        inventory: &Inventory,
        observed: &ObservedState,
        done: &BTreeSet<u32>,
    ) -> Result<Plan, PlanRefusals> {
        self.live().check_remaining_steps(inventory, observed, done).map(Plan::from)
    }

    pub fn encrypt_salvage(&mut self, recipients: &[String]) {
        self.change(|plan| plan.encrypt_salvage(recipients));
    }

    pub fn verify_if_empty(
        &mut self,
        facts: (&Inventory, &ObservedState),
        nodes: &[NodeName],
        evidence: Evidence,
        is_strict: bool,
    ) -> Result<(), PlanRefusals> {
        self.change(|plan| plan.verify_if_empty(facts, nodes, evidence, is_strict))
    }

    pub fn interrupted_clusters(&self, done: &BTreeSet<u32>) -> BTreeSet<&ClusterName> {
        let live = self.live();
        let interrupted = live.interrupted_clusters(done);
        let clusters = self.steps.iter().filter_map(|step| step.node.as_ref()).map(NodeName::cluster);
        clusters.filter(|name| interrupted.iter().any(|other| other == name)).gather()
    }
}

impl Step {
    fn of(live::Step { number, phase, host, node, action, .. }: live::Step) -> Step {
        Step { number, phase, host, node, action: Action::of(action) }
    }

    pub(super) fn live(&self) -> live::Step {
        live::Step::new(self.number, self.phase, self.host.clone(), self.node.clone(), self.action.live())
    }

    pub fn records(&self) -> Option<RecordedFact> {
        self.live().records()
    }

    pub fn immediate_start<'a>(&self, steps: &'a [Step]) -> Option<&'a Step> {
        let live: Vec<live::Step> = steps.iter().map(Step::live).collect();
        let start = self.live().immediate_start(&live)?;
        steps.get(live.iter().position(|step| std::ptr::eq(step, start))?)
    }
}
