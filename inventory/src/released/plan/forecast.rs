//! The released checks of a plan.

use std::borrow::Cow;
use std::collections::BTreeSet;

use dkc_base::ids::{ClusterName, HostAddress};

use super::{Plan, Step};
use crate::facts::observed::ObservedState;
#[cfg(feature = "testing")]
pub use crate::planning::forecast::without_rule;
pub use crate::planning::forecast::{
    Assessment, Cause, DiskSpace, Domain, Excess, Growth, Leave, Rule, Turn, assess,
};
use crate::planning::{PlanRefusals, forecast as live};
use crate::wanted::model::Inventory;

pub struct Recheck<'a>(live::Recheck<'a>);

impl<'a> Recheck<'a> {
    pub fn new(plan: &'a Plan, done: &BTreeSet<u32>) -> Recheck<'a> {
        Recheck(live::Recheck::of(Cow::Owned(plan.live()), done))
    }

    pub fn hosts(&self, inventory: &Inventory) -> BTreeSet<HostAddress> {
        self.0.hosts(inventory)
    }

    pub fn turn_of(&self, step: &Step) -> Option<&Turn> {
        self.0.turn_of(&step.live())
    }

    pub fn check_start(
        &mut self,
        inventory: &Inventory,
        observed: &ObservedState,
        done: &BTreeSet<u32>,
    ) -> Result<(), PlanRefusals> {
        self.0.check_start(inventory, observed, done)
    }

    pub fn check_turn(
        &self,
        turn: &Turn,
        inventory: &Inventory,
        observed: &ObservedState,
        done: &BTreeSet<u32>,
    ) -> Result<Vec<Leave>, PlanRefusals> {
        self.0.check_turn(turn, inventory, observed, done)
    }
}

pub fn assess_after(
    inventory: &Inventory,
    observed: &ObservedState,
    plan: &Plan,
    cluster: &ClusterName,
) -> Assessment {
    live::assess_after(inventory, observed, &plan.live(), cluster)
}

impl Growth {
    pub fn check_as_restore(
        &self,
        inventory: &Inventory,
        observed: &ObservedState,
        cluster: &ClusterName,
    ) -> Result<Plan, PlanRefusals> {
        self.plan_as_restore(inventory, observed, cluster).map(Plan::from)
    }
}

/// Returns whether a lock's text, or a server's refusal that quotes it, describes a leave.
pub fn names_leave(text: &str) -> bool {
    text.contains(dkc_cluster::meta::LEAVE_TEXT)
}
