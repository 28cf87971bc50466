//! Gives imports and migrations the check of quotas and disks that a restore gets through its plan.

use std::collections::BTreeSet;

use dkc_archive::growth::exceeds_shown;
use dkc_base::ids::{ClusterName, Namespace};
use dkc_base::ordering::{Gather, Order};
use dkc_cluster::control::QuotaStatus;
use dkc_inventory::model::Inventory;
use dkc_inventory::observed::ObservedState;
use dkc_inventory::planning::Plan;
use dkc_inventory::planning::forecast::Growth;
use dkc_inventory::ring_facts::RingFacts;
use dkc_kv::quota::{Limit, Policy, Quotas};

use super::loss;
use super::observe::observe_scope;
use crate::errors::{CommandError, codes};
use crate::execution::session::Session;
use crate::hosts::observe::{DOWN_TIMEOUT, Scope};

/// The namespaces that are about to get records, and their cluster as it was observed.
pub(crate) struct LoadTarget {
    verb: &'static str,
    cluster: ClusterName,
    namespaces: Vec<Namespace>,
    inventory: Inventory,
    observed: ObservedState,
    /// Each server's part of the quotas of these namespaces.
    quotas: Vec<QuotaStatus>,
}

impl LoadTarget {
    pub(crate) async fn observe(
        session: &mut Session,
        verb: &'static str,
        cluster: &ClusterName,
        namespaces: Vec<Namespace>,
    ) -> Result<LoadTarget, CommandError> {
        let inventory = session.inventory()?;
        let servers = inventory.servers_of(cluster);
        let hosts: BTreeSet<_> = servers.iter().filter_map(|server| inventory.host_of(server)).gather();
        let scope = Scope { down_limit: Some(DOWN_TIMEOUT), ..Scope::of(hosts, session.timeout()) };
        let (inventory, observed) = observe_scope(session, scope).await?;
        let Some(quotas) = reported_quotas(&inventory, &observed, cluster, &namespaces) else {
            let message = format!("{verb}: no server of {cluster} reports its quotas");
            return Err(CommandError::unchanged(&codes::NO_SERVER, message)
                .next(format!("status cluster -n {cluster}")));
        };
        Ok(LoadTarget { verb, cluster: cluster.clone(), namespaces, inventory, observed, quotas })
    }

    pub(crate) fn has_quota(&self) -> bool {
        !self.quotas.is_empty()
    }

    /// Returns the largest quotas that the servers enforce for the namespaces.
    pub(crate) fn quotas(&self) -> Quotas {
        let mut parts = self.quotas.clone();
        parts.order_by_key(|part| part.quota.bytes_max);
        QuotaStatus::quotas_in(&parts)
    }

    /// Returns the size of the present keys that a quota could evict.
    pub(crate) fn evictable_bytes(&self) -> u64 {
        evictable_bytes(&self.quotas)
    }

    /// Returns the risks of this growth as a plan without steps, or the reason to refuse it.
    pub(crate) fn risks(&self, growth: &Growth) -> Result<Plan, CommandError> {
        let mut risks = growth
            .plan_as_restore(&self.inventory, &self.observed, &self.cluster)
            .map_err(super::refused(self.verb))?;
        // Unlike a restore, a load that a quota may stop can simply be repeated.
        risks.confirm.take_if(|_| self.evictable_bytes() == 0);
        Ok(risks)
    }

    /// Returns whether this growth makes nothing worse.
    pub(crate) fn has_room_for(&self, growth: &Growth) -> bool {
        self.risks(growth).is_ok_and(|risks| risks.impact.is_empty())
    }

    /// Shows the risks, and asks for the confirmation word if present keys may be evicted. A dry run only
    /// names the word.
    pub(crate) async fn admit(&self, session: &mut Session, growth: &Growth) -> Result<(), CommandError> {
        let risks = self.risks(growth)?;
        risks.impact.iter().for_each(|line| session.ui.warn(line));
        let Some(word) = risks.confirm else { return Ok(()) };
        if session.settings.dry_run {
            session.ui.say(&format!("  to confirm: {word}"));
            return Ok(());
        }
        session.confirm_word("This may evict keys that the namespace has now.", &word)?;
        if !loss::asks_for_word(session) {
            return Ok(());
        }
        let now = LoadTarget::observe(session, self.verb, &self.cluster, self.namespaces.clone()).await?;
        check_eviction((Some(&word), &self.quotas), (now.risks(growth)?.confirm.as_deref(), &now.quotas))
    }
}

/// Returns each server's part of the quotas of these namespaces, or `None` if no server reports the ring.
pub(crate) fn reported_quotas(
    inventory: &Inventory,
    observed: &ObservedState,
    cluster: &ClusterName,
    namespaces: &[Namespace],
) -> Option<Vec<QuotaStatus>> {
    let mut parts = Vec::new();
    for status in RingFacts::of(inventory, observed, cluster)?.statuses {
        let all = QuotaStatus::quotas_in(&status.quotas);
        let limits = Vec::from_iter(namespaces.iter().filter_map(|namespace| Limit::of(namespace, &all)));
        let is_used = |part: &&QuotaStatus| limits.iter().any(|limit| *limit.name() == part.namespace);
        parts.extend(status.quotas.iter().filter(is_used).cloned());
    }
    Some(parts)
}

fn evictable_bytes(quotas: &[QuotaStatus]) -> u64 {
    quotas.iter().filter(|part| part.quota.policy != Policy::Refuse).map(|part| part.bytes).sum()
}

/// Fails if the load needs another confirmation word than before the question, or may evict more keys.
pub(crate) fn check_eviction(
    (shown_word, shown): (Option<&str>, &[QuotaStatus]),
    (word, now): (Option<&str>, &[QuotaStatus]),
) -> Result<(), CommandError> {
    match word {
        Some(_) if exceeds_shown(evictable_bytes(shown), evictable_bytes(now)) => {
            Err(loss::changed_error("the namespace has grown"))
        }
        Some(_) if word != shown_word => {
            Err(loss::changed_error("the namespace or the inventory has changed"))
        }
        _ => Ok(()),
    }
}
