//! Plans `unregister app` and `replace --apps-of` from the stages of `apply FILE`.

use super::{ConvergeRequest, Stages};
use crate::facts::observed::ObservedState;
use crate::planning::ring_rules::require_ring;
use crate::planning::slaves::{draft_starts, is_new_slave};
use crate::planning::{Danger, Plan, PlanRefusals};
use crate::wanted::model::{Inventory, NodeName};

/// Plans the steps after which the `changed` slaves serve only their registered pairs, and the retired slaves
/// of the request are gone.
pub fn remove_application(
    inventory: &Inventory,
    observed: &ObservedState,
    request: &ConvergeRequest,
    changed: &[NodeName],
) -> Result<Plan, PlanRefusals> {
    let ring = require_ring(inventory, observed, &request.cluster)?;
    let mut stages = Stages::new(inventory, observed, request);
    stages.reconfigure(inventory, changed)?;
    stages.retire(inventory, &ring, &[])?;
    stages.plan.danger = Danger::Disruptive;
    stages.finish(inventory, observed, &ring)
}

/// Plans the steps after which the `changed` slaves run with their registered pairs. Only then are the
/// retired slaves removed, whose host need not answer.
pub fn move_applications(
    inventory: &Inventory,
    observed: &ObservedState,
    request: &ConvergeRequest,
    changed: &[NodeName],
) -> Result<Plan, PlanRefusals> {
    let ring = require_ring(inventory, observed, &request.cluster)?;
    let (new, installed): (Vec<_>, Vec<_>) =
        changed.iter().cloned().partition(|node| is_new_slave(inventory, observed, node));
    let mut stages = Stages::new(inventory, observed, request);
    stages.reconfigure(inventory, &installed)?;
    let starts = draft_starts(inventory, &stages.observed, &request.operation, &installed)?;
    stages.append(starts);
    stages.add_slaves(inventory, &new)?;
    stages.retire(inventory, &ring, &[])?;
    stages.finish(inventory, observed, &ring)
}
