//! Detects quotas that do not limit the namespace that they were meant for.

use super::{DiagnosisContext, HealthProblem, Severity};
use crate::edit::MisnamedQuota;

pub(super) fn misnamed(look: &DiagnosisContext<'_>) -> Option<HealthProblem> {
    let (found, command) = MisnamedQuota::of_cluster(look.inventory, look.cluster)?;
    let found: Vec<String> = found.iter().map(ToString::to_string).collect();
    let what = format!("has a misnamed quota: {}", found.join("; "));
    Some(HealthProblem::new(Severity::Notice, "", what).advise(command))
}
