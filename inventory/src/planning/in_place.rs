//! Finds the slaves that a plan restarts in place. The plan has a stop and a start for each of them, because
//! the shell falls back on these steps if the slave cannot restart itself.

use std::collections::BTreeSet;

use dkc_base::ordering::Gather;

use super::{HostAction, Step};

impl Step {
    /// If this step stops a slave, returns the step that starts it again. Returns `None` if a step in between
    /// could rely on the slave's absence.
    pub fn immediate_start<'a>(&self, steps: &'a [Step]) -> Option<&'a Step> {
        let is_of_slave = |step: &Step| step.node.as_ref().is_some_and(|node| !node.is_server());
        let is_start = |step: &Step| matches!(step.action.on_host(), Some(HostAction::StartNode { .. }));
        let is_stop = |step: &Step| matches!(step.action.on_host(), Some(HostAction::StopNode { .. }));
        if !is_of_slave(self) || !is_stop(self) {
            return None;
        }
        let later = steps.iter().filter(|step| step.number > self.number);
        let mut restarts = later.take_while(|step| is_of_slave(step) && (is_stop(step) || is_start(step)));
        restarts.find(|step| step.node == self.node && is_start(step))
    }
}

/// The numbers of the steps that belong to a restart in place.
pub(super) struct InPlaceSteps(BTreeSet<u32>);

impl InPlaceSteps {
    pub(super) fn of(steps: &[Step]) -> InPlaceSteps {
        let numbers = |stop: &Step| Some([stop.number, stop.immediate_start(steps)?.number]);
        InPlaceSteps(steps.iter().filter_map(numbers).flatten().gather())
    }

    /// Describes any step of the plan.
    pub(super) fn describe(&self, step: &Step) -> String {
        match (step.node.as_ref().filter(|_| self.0.contains(&step.number)), step.action.on_host()) {
            (Some(node), Some(HostAction::StopNode { .. })) => {
                format!("restart {node} in place, or stop it if that is not possible")
            }
            (Some(_), _) => format!("{}, if it was stopped", step.action.words()),
            (None, _) => step.action.words(),
        }
    }
}
