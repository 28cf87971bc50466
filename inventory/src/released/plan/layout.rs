//! The released planners of a namespace's move.

use dkc_base::ids::ClusterName;

use super::Plan;
use crate::edit::EditOutcome;
pub use crate::planning::layout::{MoveSurvey, NamespaceMove, servers};
use crate::planning::{PlanRefusals, layout as live};
use crate::wanted::twins::MovedNamespace;

pub fn move_of(plan: &Plan) -> Option<(ClusterName, MovedNamespace)> {
    live::move_of(&plan.live())
}

impl NamespaceMove<'_> {
    pub fn start(&self, survey: &MoveSurvey) -> Result<(Plan, EditOutcome), PlanRefusals> {
        self.plan_start(survey, &[]).map(|(plan, edit)| (plan.into(), edit))
    }

    pub fn watch(&self) -> Result<Plan, PlanRefusals> {
        self.plan_watch().map(Plan::from)
    }

    pub fn abort(&self) -> Result<Plan, PlanRefusals> {
        self.plan_abort().map(Plan::from)
    }

    pub fn rename(&self) -> Result<(Plan, EditOutcome), PlanRefusals> {
        self.plan_rename().map(|(plan, edit)| (plan.into(), edit))
    }
}
