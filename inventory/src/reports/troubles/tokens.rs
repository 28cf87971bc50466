//! Detects long-lived tokens that expire soon: reusable tokens, and the token of a partner cluster's link.

use dkc_base::ids::NodeUuid;
use dkc_cluster::feed::{ClusterRole, is_link};
use dkc_cluster::meta::TokenView;

use super::{DiagnosisContext, Kind, Problem, Severity};
use crate::facts::enrolled::tokens;
use crate::wording::duration::duration;

/// A token is reported for this long before it expires, but at most for the last quarter of its life.
const NOTICE_MS: u64 = 30 * 24 * 3_600_000;

/// Returns a notice for each token that expires soon, unless a later one can take its place.
pub(super) fn expiring_tokens(context: &DiagnosisContext<'_>) -> Vec<Problem> {
    let DiagnosisContext { inventory, observed, cluster, details, .. } = *context;
    let Some(view) = tokens(inventory, observed, cluster) else { return Vec::new() };
    let is_of_link = |token: &TokenView| is_link(NodeUuid(token.id.0));
    let usable = || view.tokens.iter().filter(|it| it.end.is_none() && (it.is_reusable() || is_of_link(it)));
    let notice = |token: &TokenView| {
        let left_ms = token.expires_at_ms.checked_sub(details.now_ms)?;
        let is_successor = |other: &TokenView| {
            other.expires_at_ms > token.expires_at_ms
                && is_of_link(other) == is_of_link(token)
                && token.namespaces.iter().all(|namespace| other.namespaces.contains(namespace))
        };
        let notice_ms = NOTICE_MS.min(token.expires_at_ms.saturating_sub(token.issued_at_ms) / 4);
        if left_ms > notice_ms || usable().any(is_successor) {
            return None;
        }
        let left = duration(left_ms / 1000);
        let (message, advice) = if is_of_link(token) {
            let ring = context.ring.as_ref()?;
            let status = ring.standby()?;
            let (primary, standby) = match status.role {
                ClusterRole::Primary => (cluster, &status.partner),
                _ => (&status.partner, cluster),
            };
            (
                format!("has a link with {} that expires in {left}", status.partner),
                format!("standby create -n {primary} --as {standby}"),
            )
        } else {
            (
                format!("has the reusable token {}, with which slaves can join for another {left}", token.id),
                format!(
                    "issue a token for the same namespaces, and give it to new slaves; see token list -n {cluster}"
                ),
            )
        };
        Some(Problem::new(Kind::TokenExpires, Severity::Notice, "", message).about(token.id).advise(advice))
    };
    usable().filter_map(notice).collect()
}
