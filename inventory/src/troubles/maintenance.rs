//! Reports nodes in host maintenance. Their absence is planned, so it is only a notice.

use super::{DiagnosisContext, HealthProblem, Severity};
use crate::condition::{NodeCondition, State};
use crate::model::NodeName;

/// Returns the notice that replaces all other problems of a node in maintenance.
pub(super) fn notice(look: &DiagnosisContext<'_>, node: &NodeName, subject: String) -> Option<HealthProblem> {
    if !look.ring.as_ref()?.is_in_maintenance(look.inventory, node) {
        return None;
    }
    let host = look.host_of(node);
    let what = match NodeCondition::of(look.inventory, look.observed, node).state {
        State::Running => format!("runs, but the maintenance of {host} has not been ended"),
        _ => format!("is stopped for the maintenance of {host}"),
    };
    Some(HealthProblem::new(Severity::Notice, subject, what).advise(format!("maintenance exit {host}")))
}
