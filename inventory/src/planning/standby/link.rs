//! Decides what becomes of the earlier link tokens when the link with a partner cluster is renewed.
//!
//! The partner knows a cluster's slaves only by the link token through which they got their certificates.
//! Once that token is revoked, the slaves that their own cluster still admits get new certificates from it.

use dkc_base::ids::ClusterName;
use dkc_base::ordering::Order;
use dkc_cluster::feed::ClusterRole;
use dkc_cluster::meta::{TokenEnd, TokenView};
use dkc_cluster::token::TokenId;

use super::{append_phase, is_partner, link_tokens};
use crate::facts::observed::ObservedState;
use crate::facts::ring_facts::RingFacts;
use crate::planning::header::endpoints;
use crate::planning::{ClusterAction, Plan};
use crate::wanted::model::Inventory;

/// Returns the valid link tokens that `issuer` has given to `partner`. The last one is the current one.
fn valid_tokens(
    inventory: &Inventory,
    observed: &ObservedState,
    issuer: &ClusterName,
    partner: &ClusterName,
) -> Vec<TokenView> {
    let mut tokens = link_tokens(inventory, observed, issuer, partner);
    tokens.retain(|token| token.end.is_none());
    tokens.order_by_key(|token| token.issued_at_ms);
    tokens
}

/// Appends the revocation of the tokens that `issuer` has given to `partner`, which a renewal replaces.
pub(super) fn revoke_replaced_token(
    plan: &mut Plan,
    (inventory, observed): (&Inventory, &ObservedState),
    (issuer, partner): (&ClusterName, &ClusterName),
    holder: &str,
) {
    let newest =
        link_tokens(inventory, observed, issuer, partner).into_iter().max_by_key(|it| it.issued_at_ms);
    let status = RingFacts::of(inventory, observed, issuer).and_then(|ring| ring.standby());
    let was_promoted = status.is_some_and(|status| status.generation > 0);
    for TokenView { id, .. } in valid_tokens(inventory, observed, issuer, partner) {
        if was_promoted && newest.as_ref().is_some_and(|newest| newest.id != id) {
            plan.impact.push(note_on_older_token(issuer, partner, id));
            continue;
        }
        let revoke = ClusterAction::RevokeToken { id, by: holder.into() };
        append_phase(plan, &endpoints(inventory, observed, issuer), revoke);
        plan.impact.push(format!(
            "the replaced token {id} is revoked, so slaves of {partner} that have switched to {issuer} get errors \
             for a few seconds; --overlap keeps it valid"
        ));
    }
}

/// After a promotion, an older token may serve the slaves of an earlier cluster with the name of `holder`.
fn note_on_older_token(issuer: &ClusterName, holder: &ClusterName, id: TokenId) -> String {
    format!(
        "an older link token stays valid, because slaves of an earlier {holder} may use it: \
         token revoke -n {issuer} {id}"
    )
}

/// Says that the token which `issuer` has given to `partner` outlives a renewal.
pub(super) fn note_on_replaced_token(
    inventory: &Inventory,
    observed: &ObservedState,
    issuer: &ClusterName,
    partner: &ClusterName,
) -> Option<String> {
    let tokens = valid_tokens(inventory, observed, issuer, partner);
    let (current, older) = tokens.split_last()?;
    let others =
        if older.is_empty() { String::new() } else { format!(" (token list -n {issuer} shows older ones)") };
    Some(format!(
        "the replaced token stays valid for the slaves of {partner}{others}; if it has leaked, revoke it after \
         this command: token revoke -n {issuer} {}",
        current.id
    ))
}

/// Returns the impact and the undo line for revoking a token, if it links `cluster` with its partner.
pub(in crate::planning) fn describe_revocation(
    inventory: &Inventory,
    observed: &ObservedState,
    cluster: &ClusterName,
    id: TokenId,
) -> Option<(String, String)> {
    let own = RingFacts::of(inventory, observed, cluster)?.standby()?;
    let tokens = valid_tokens(inventory, observed, cluster, &own.partner);
    let is_current = tokens.iter().position(|token| token.id == id)? + 1 == tokens.len();
    let partner = inventory.name_of_cluster(own.partner_id).unwrap_or(&own.partner);
    let (primary, standby) =
        if own.role == ClusterRole::Primary { (cluster, partner) } else { (partner, cluster) };
    let impact = if is_current {
        format!("the servers and slaves of {partner} cannot use {cluster} until you renew the link")
    } else {
        // Only a promotion makes slaves switch, so only then can they outlive their own cluster.
        let orphans = if own.generation > 0 {
            format!("; slaves of an earlier {partner} are cut off")
        } else {
            String::new()
        };
        format!(
            "slaves that still use it get new certificates from {partner}; if they have switched to {cluster}, \
             their applications get errors for a few seconds{orphans}"
        )
    };
    Some((impact, format!("not possible; to renew the link: standby create -n {primary} --as {standby}")))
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
            plan.open_revocations.push(format!("token list -n {partner}     (then revoke its link token)"));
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
        if other.generation > 0 && Some(id) != newest {
            plan.impact.push(note_on_older_token(partner, cluster, id));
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
