//! Detects a standby or a continuous backup that has fallen behind, and a promotion that is not finished.

use dkc_cluster::feed::{
    ClusterRole, ConsumerKind, ConsumerStatus, LAG_WARNING_MS, PartnerLink, StandbyStatus,
};
use dkc_cluster::promotion::OrderStage;

use super::{DiagnosisContext, Kind, Problem, Severity};
use crate::wording::duration::duration;

pub(super) fn feed_problems(context: &DiagnosisContext<'_>) -> Vec<Problem> {
    let Some(ring) = &context.ring else { return Vec::new() };
    let role = ring.standby();
    let is_primary = role.is_none_or(|status| status.role == ClusterRole::Primary);
    let consumers = ring
        .consumers()
        .into_iter()
        .filter(|_| is_primary)
        .filter_map(|consumer| lagging_consumer(context, consumer));
    role.and_then(|status| role_problem(context, status)).into_iter().chain(consumers).collect()
}

fn lagging_consumer(context: &DiagnosisContext<'_>, consumer: &ConsumerStatus) -> Option<Problem> {
    let (cluster, name) = (context.cluster, &consumer.name);
    let message = match consumer {
        _ if consumer.silent_ms > LAG_WARNING_MS => format!("{name} has stopped following"),
        _ if consumer.lag_ms > LAG_WARNING_MS && !consumer.is_copying => {
            format!("{name} is {} behind", duration(consumer.lag_ms / 1000))
        }
        _ => return None,
    };
    let advice = if consumer.kind == ConsumerKind::Standby {
        format!("standby status -n {cluster}")
    } else if let Some(advice) = super::continuous_backup::node_advice(context, consumer) {
        advice
    } else {
        format!(
            "see the output of backup follow; if it was stopped for good: backup follow -n {cluster} --uninstall"
        )
    };
    let since_s = (consumer.silent_ms > LAG_WARNING_MS).then_some(consumer.silent_ms / 1000);
    let kind = if consumer.kind == ConsumerKind::Standby { Kind::StandbyBehind } else { Kind::BackupBehind };
    Some(Problem::new(kind, Severity::Notice, "", message).about(name).since(since_s).advise(advice))
}

fn role_problem(context: &DiagnosisContext<'_>, status: &StandbyStatus) -> Option<Problem> {
    let (cluster, partner) = (context.cluster, &status.partner);
    let reason = status.trouble.as_ref().map(|reason| format!(": {reason}")).unwrap_or_default();
    let order = status.order.filter(|order| order.stage != OrderStage::ChangingRole);
    let message = match (order, status.role, status.lag_ms) {
        (Some(order), ..) => format!("{cluster} is {order}{reason}"),
        (None, ClusterRole::Fenced, _) => {
            format!("{cluster} refuses all requests, because the promotion of {partner} has fenced it")
        }
        (None, ClusterRole::Primary, _) if status.must_fence => {
            format!("the former primary {partner} is not fenced yet, and accepts writes if it runs{reason}")
        }
        (None, ClusterRole::Standby, Some(lag_ms)) if lag_ms > LAG_WARNING_MS => {
            format!("{cluster} is {} behind {partner}{reason}", duration(lag_ms / 1000))
        }
        (None, ClusterRole::Standby, None) if status.trouble.is_some() => {
            format!("{cluster} cannot copy {partner}{reason}")
        }
        _ => return None,
    };
    let is_copying = order.is_none() && status.role == ClusterRole::Standby;
    let kind = if is_copying { Kind::StandbyBehind } else { Kind::Promotion };
    Some(Problem::new(kind, Severity::Notice, "", message).advise(pair_advice(context)))
}

/// Returns the next step for the cluster's pair.
fn pair_advice(context: &DiagnosisContext<'_>) -> String {
    let advice = context.observed.pair_advice(context.inventory, context.cluster);
    advice.unwrap_or_else(|| format!("standby status -n {}", context.cluster))
}

/// Describes a slave that has followed a promotion.
pub(super) fn switched_slave(context: &DiagnosisContext<'_>, subject: String, link: PartnerLink) -> Problem {
    let known = context.inventory.name_of_cluster(link.cluster);
    let partner = known.map_or_else(|| link.cluster.to_string(), ToString::to_string);
    let (severity, silent) =
        if link.is_reached { (Severity::Notice, "") } else { (Severity::Outage, ", which does not answer") };
    let message = format!("sends its commands to {partner} since a promotion{silent}");
    let advice = if link.is_reached {
        let own = context.cluster;
        format!(
            "it returns when {own} is promoted; to move its applications for good: replace {own} {partner}"
        )
    } else {
        let pair = context.observed.pair_advice(context.inventory, context.cluster);
        pair.unwrap_or_else(|| format!("allow connections from this slave to the servers of {partner}"))
    };
    Problem::new(Kind::SlaveSwitched, severity, subject, message).advise(advice)
}
