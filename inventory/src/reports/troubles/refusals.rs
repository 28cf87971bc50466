//! Reports the commands that slaves have recently refused although Redis would accept them. Some clients hide
//! these errors, so the operator may see them nowhere else.

use dkc_base::ids::{ClusterName, SlaveId};
use dkc_base::text::count;
use dkc_cluster::control::Figures;

use super::{DiagnosisContext, Kind, Problem, Severity};
use crate::wanted::model::{Inventory, NodeName};
use crate::wording::duration::duration;

/// A refusal is reported for this long.
const REPORTED_S: u64 = 24 * 3_600;

/// The settings of a cluster on which the advice depends.
#[derive(Clone, Copy, Default)]
struct Limits {
    has_largest_values: bool,
}

impl Limits {
    fn of(inventory: &Inventory, name: &ClusterName) -> Limits {
        let Some(cluster) = inventory.clusters.get(name) else { return Limits::default() };
        let value_max_bytes = inventory.parameters_of(cluster).unwrap_or_default().value_max_bytes;
        Limits { has_largest_values: value_max_bytes == dkc_kv::VALUE_MAX_BYTES_LIMIT as u64 }
    }
}

/// Returns a notice for each reason of a slave's recent refusals.
pub(super) fn refusals(context: &DiagnosisContext<'_>, id: SlaveId) -> Vec<Problem> {
    let node = NodeName::Slave(context.cluster.clone(), id);
    let Some(figures) = context.details.figures.get(&node) else { return Vec::new() };
    // The slave's row already names the pairs with such errors, unless only scripts have caused them.
    let status = context.observed.node(&node).and_then(|view| view.status.as_ref()?.slave());
    let names_pairs = status.is_some_and(|status| !status.cross_slot.is_empty());
    let reasons = figures.refusals.keys().filter(|reason| *reason != "cross_slot" || !names_pairs);
    let (subject, limits) = (format!("slave {id}"), Limits::of(context.inventory, context.cluster));
    reasons
        .filter_map(|reason| notice(&subject, figures, reason, limits, context.details.now_ms / 1000))
        .collect()
}

/// Returns the notice for the reason with this label in the metrics.
fn notice(subject: &str, figures: &Figures, reason: &str, limits: Limits, now_s: u64) -> Option<Problem> {
    let refusals = figures.refusals.get(reason)?;
    let age_s = now_s.saturating_sub(refusals.latest_s);
    if age_s >= REPORTED_S {
        return None;
    }
    let (cause, advice) = match reason {
        "value" if limits.has_largest_values => {
            ("for too large a value", "make the application keep its values within 64 MiB")
        }
        "value" => ("for too large a value", "raise the parameter value_max_bytes, up to 64 MiB"),
        "name" => ("for too long a key or name", "make the application use shorter keys and names"),
        "request" => ("for too large a request", "make the application split its bulk calls"),
        "reply" => ("for too large a reply", "make the application read its data in parts"),
        "work" => ("for too much work at once", "make the application change its data in parts"),
        "memory" => ("for lack of memory", "raise the parameter slave_memory_bytes"),
        "cross_slot" => {
            ("across slots", "make scripts declare their keys, or use modify namespace --one-slot")
        }
        _ => ("at a limit", "see the errors that the application has got"),
    };
    let what =
        format!("refused {} {cause}, the latest {} ago", count(refusals.count, "command"), duration(age_s));
    Some(Problem::new(Kind::RefusedCommands, Severity::Notice, subject, what).about(reason).advise(advice))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_is_reported_for_a_day() {
        let refusals = r#"{"refusals": {"value": {"count": 3, "latest_s": 1000000}, "name": {}}}"#;
        let figures = &serde_json::from_str(refusals).unwrap();
        let what = |reason, age_s: u64| {
            notice("slave 0", figures, reason, Limits::default(), 1_000_000 + age_s).map(|it| it.what)
        };
        let want = "refused 3 commands for too large a value, the latest 2 min ago";
        assert_eq!(what("value", 120).as_deref(), Some(want));
        assert_eq!(what("value", REPORTED_S), None);
        assert_eq!(what("name", 120), None);
        assert_eq!(what("work", 120), None);

        let limits = Limits { has_largest_values: true };
        let advice = |reason| notice("slave 0", figures, reason, limits, 0).unwrap().advice.unwrap();
        assert!(!advice("value").contains("raise"));
    }
}
