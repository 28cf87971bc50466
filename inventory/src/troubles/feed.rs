//! Detects a standby or a continuous backup that has fallen behind, and a promotion that is not finished.

use dkc_cluster::feed::{
    ClusterRole, ConsumerKind, ConsumerStatus, LAG_WARNING_MS, PartnerLink, StandbyStatus,
};
use dkc_cluster::promotion::OrderStage;

use super::{DiagnosisContext, HealthProblem, Severity};
use crate::duration::duration;

pub(super) fn feed(look: &DiagnosisContext<'_>) -> Vec<HealthProblem> {
    let Some(ring) = &look.ring else { return Vec::new() };
    let role = ring.standby();
    let is_primary = role.is_none_or(|status| status.role == ClusterRole::Primary);
    let consumers =
        ring.consumers().into_iter().filter(|_| is_primary).filter_map(|consumer| behind(look, consumer));
    role.and_then(|status| of_role(look, status)).into_iter().chain(consumers).collect()
}

fn behind(look: &DiagnosisContext<'_>, consumer: &ConsumerStatus) -> Option<HealthProblem> {
    let (cluster, name) = (look.cluster, &consumer.name);
    let what = match consumer {
        _ if consumer.silent_ms > LAG_WARNING_MS => format!("{name} has stopped following"),
        _ if consumer.lag_ms > LAG_WARNING_MS && !consumer.is_copying => {
            format!("{name} is {} behind", duration(consumer.lag_ms / 1000))
        }
        _ => return None,
    };
    let advice = if consumer.kind == ConsumerKind::Standby {
        format!("standby status -n {cluster}")
    } else {
        format!(
            "see the output of backup follow; if it was stopped for good: backup follow -n {cluster} --uninstall"
        )
    };
    let since_s = (consumer.silent_ms > LAG_WARNING_MS).then_some(consumer.silent_ms / 1000);
    Some(HealthProblem::new(Severity::Notice, "", what).since(since_s).advise(advice))
}

fn of_role(look: &DiagnosisContext<'_>, status: &StandbyStatus) -> Option<HealthProblem> {
    let (cluster, partner) = (look.cluster, &status.partner);
    let why = status.trouble.as_ref().map(|why| format!(": {why}")).unwrap_or_default();
    let order = status.order.filter(|order| order.stage != OrderStage::ChangingRole);
    let what = match (order, status.role, status.lag_ms) {
        (Some(order), ..) => format!("{cluster} is {order}{why}"),
        (None, ClusterRole::Fenced, _) => {
            format!("{cluster} refuses all requests, because the promotion of {partner} has fenced it")
        }
        (None, ClusterRole::Primary, _) if status.must_fence => {
            format!("the former primary {partner} is not fenced yet, and accepts writes if it runs{why}")
        }
        (None, ClusterRole::Standby, Some(lag_ms)) if lag_ms > LAG_WARNING_MS => {
            format!("{cluster} is {} behind {partner}{why}", duration(lag_ms / 1000))
        }
        (None, ClusterRole::Standby, None) if status.trouble.is_some() => {
            format!("{cluster} cannot copy {partner}{why}")
        }
        _ => return None,
    };
    Some(HealthProblem::new(Severity::Notice, "", what).advise(pair_advice(look)))
}

/// Returns the next step for the cluster's pair.
fn pair_advice(look: &DiagnosisContext<'_>) -> String {
    let advice = look.observed.pair_advice(look.inventory, look.cluster);
    advice.unwrap_or_else(|| format!("standby status -n {}", look.cluster))
}

/// Describes a slave that has followed a promotion.
pub(super) fn switched(look: &DiagnosisContext<'_>, subject: String, link: PartnerLink) -> HealthProblem {
    let known = look.inventory.name_of_cluster(link.cluster);
    let partner = known.map_or_else(|| link.cluster.to_string(), ToString::to_string);
    let (severity, silent) =
        if link.is_reached { (Severity::Notice, "") } else { (Severity::Outage, ", which does not answer") };
    let what = format!("sends its commands to {partner} since a promotion{silent}");
    let advice = if link.is_reached {
        format!("it returns when {} is promoted; to reset it, destroy and deploy the slave", look.cluster)
    } else {
        let pair = look.observed.pair_advice(look.inventory, look.cluster);
        pair.unwrap_or_else(|| format!("allow connections from this slave to the servers of {partner}"))
    };
    HealthProblem::new(severity, subject, what).advise(advice)
}
