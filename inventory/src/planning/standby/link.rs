//! Decides what becomes of the earlier link tokens when the link with a partner cluster is renewed.
//!
//! The partner knows a cluster's slaves only by the link token through which they got their certificates. So
//! an ordinary renewal leaves that token valid. To end the access of the slaves of a revoked reusable token,
//! the old link tokens are revoked too. The other slaves then get new certificates from their own cluster.

use dkc_base::ids::ClusterName;
use dkc_cluster::feed::ClusterRole;
use dkc_cluster::meta::TokenEnd;

use super::{append_phase, is_partner, link_tokens};
use crate::facts::observed::ObservedState;
use crate::facts::ring_facts::RingFacts;
use crate::planning::header::endpoints;
use crate::planning::{ClusterAction, Plan};
use crate::wanted::model::Inventory;

/// Returns a line for each token that `issuer` gave to `partner` and that stays valid after a renewal.
pub(super) fn notes_on_earlier_tokens(
    inventory: &Inventory,
    observed: &ObservedState,
    issuer: &ClusterName,
    partner: &ClusterName,
) -> Vec<String> {
    let valid =
        link_tokens(inventory, observed, issuer, partner).into_iter().filter(|token| token.end.is_none());
    let note = |id| {
        format!(
            "an earlier link token stays valid, because slaves of {partner} may use it; if it has leaked, run \
             afterwards: token revoke -n {issuer} {id}"
        )
    };
    valid.map(|token| note(token.id)).collect()
}

/// Appends the steps to a plan that revokes a reusable token of `cluster`. If the pair is not in working
/// order, it adds only advice, because the revocation itself must not wait.
pub(in crate::planning) fn cut_off_from_partner(
    plan: &mut Plan,
    inventory: &Inventory,
    observed: &ObservedState,
    cluster: &ClusterName,
    holder: &str,
) {
    let status = |name: &ClusterName| RingFacts::of(inventory, observed, name)?.standby();
    let Some(own) = status(cluster) else { return };
    let partner = inventory.name_of_cluster(own.partner_id).unwrap_or(&own.partner);
    let other = status(partner).filter(|other| is_partner(inventory, other, cluster));
    let other = other.filter(|other| other.order.is_none() && own.order.is_none());
    let (primary, standby, other) = match (own.role, other.map(|other| (other.role, other))) {
        (ClusterRole::Primary, Some((ClusterRole::Standby, other))) => (cluster, partner, other),
        (ClusterRole::Standby, Some((ClusterRole::Primary, other))) => (partner, cluster, other),
        _ => {
            return plan.impact.push(format!(
                "they keep their access to the partner {partner} until you revoke its link token: token list -n {partner}"
            ));
        }
    };
    let renew = ClusterAction::BecomeStandby {
        cluster: standby.clone(),
        primary: primary.clone(),
        primary_endpoints: endpoints(inventory, observed, primary),
        by: holder.into(),
    };
    append_phase(plan, &endpoints(inventory, observed, standby), renew);
    let mut links = link_tokens(inventory, observed, partner, &other.partner);
    links.retain(|token| !matches!(token.end, Some(TokenEnd::Revoked(_))));
    if links.is_empty() {
        plan.impact.push(format!("{partner} reports no link token to revoke: token list -n {partner}"));
    }
    let newest = links.iter().max_by_key(|token| token.issued_at_ms).map(|token| token.id);
    for id in links.iter().map(|token| token.id) {
        // After a promotion, an older token may serve the slaves of an earlier cluster of the same name.
        if other.generation > 0 && Some(id) != newest {
            plan.impact.push(format!(
                "an older link token stays valid, because slaves of an earlier {cluster} may use it: \
                 token revoke -n {partner} {id}"
            ));
        } else {
            let revoke = ClusterAction::RevokeToken { id, by: holder.into() };
            append_phase(plan, &endpoints(inventory, observed, partner), revoke);
        }
    }
    plan.impact.push(format!(
        "the link is renewed, so that they lose {partner} too; other slaves of {cluster} cannot use {partner} \
         for about ten seconds"
    ));
}
