//! Detects quotas that do not limit the namespace that they were meant for.

use dkc_base::text::join;

use super::{DiagnosisContext, HealthProblem, Severity};
use crate::edit::MisnamedQuota;

pub(super) fn misnamed_quotas(context: &DiagnosisContext<'_>) -> Option<HealthProblem> {
    let (found, command) = MisnamedQuota::of_cluster(context.inventory, context.cluster)?;
    let message = format!("has a misnamed quota: {}", join(found, "; "));
    Some(HealthProblem::new(Severity::Notice, "", message).advise(command))
}
