//! Decides which namespaces a slave's certificate allows. It allows the namespace of each pair, and the
//! databases 1 to 15 of each Redis pair.
//!
//! *Invariant:* `SELECT` does not reach a namespace that belongs to a pair of another slave or to a token.
//! The slave itself enforces the passwords of its own pairs.

use std::collections::BTreeSet;

use dkc_base::ids::Namespace;
use dkc_base::ordering::Gather;
use dkc_cluster::config::{Pair, Protocol};
use dkc_cluster::meta::{TokenEnd, TokenView};

use super::steps::ObservedNode;
use crate::facts::enrolled::views;
use crate::wanted::model::{Inventory, NodeName};

pub(super) fn pairs<'a>(inventory: &'a Inventory, node: &NodeName) -> &'a [Pair] {
    match node {
        NodeName::Slave(_, id) => inventory.slaves.get(id).map(|slave| &slave.pairs[..]).unwrap_or_default(),
        NodeName::Server(..) => &[],
    }
}

/// Returns the namespaces that the slave's certificate should have.
pub(super) fn namespaces(inventory: &Inventory, place: &ObservedNode<'_>) -> BTreeSet<Namespace> {
    let own = pairs(inventory, &place.node);
    let databases = own.iter().flat_map(|pair| database_namespaces(inventory, place, pair));
    databases.chain(own.iter().map(|pair| pair.namespace.clone())).gather()
}

/// Returns the namespaces in the slave's installed certificate. Returns `None` if there is no certificate, or
/// if it does not restrict namespaces.
pub(super) fn installed_namespaces(place: &ObservedNode<'_>) -> Option<BTreeSet<Namespace>> {
    place.view().certificate?.namespaces
}

/// Returns the pair's databases 1 to 15, without the ones that belong to another pair or to a token.
fn database_namespaces(inventory: &Inventory, place: &ObservedNode<'_>, own: &Pair) -> BTreeSet<Namespace> {
    let (cluster, mut databases) = (place.node.cluster(), BTreeSet::from_iter(own.other_databases()));
    if databases.is_empty() {
        return databases;
    }
    for slave in inventory.slaves.values().filter(|slave| slave.cluster == *cluster) {
        // An open Redis port beside database 0 only exists to make that database available.
        let has_first = slave.pairs.iter().any(|pair| pair.namespace == own.namespace);
        let is_open = |pair: &Pair| {
            pair.protocol == Protocol::Redis
                && pair.password_sha256.is_none()
                && !pair.listen.starts_with('/')
        };
        for pair in slave.pairs.iter().filter(|pair| !(has_first && is_open(pair))) {
            databases.remove(&pair.namespace);
        }
    }
    let mut reports = views(inventory, place.observed, cluster).peekable();
    // If no server can list the tokens, an existing pair gains nothing.
    if let (None, Some(present)) = (
        reports.peek(),
        installed_namespaces(place).filter(|namespaces_held| namespaces_held.contains(&own.namespace)),
    ) {
        databases.retain(|database| present.contains(database));
    }
    for report in reports {
        let of_tokens = report
            .tokens
            .iter()
            .filter(|token| may_have_slaves(token))
            .map(|namespaces_held| &namespaces_held.namespaces);
        let claims = of_tokens.chain(report.enrolled.values().map(|slave| &slave.namespaces));
        for namespace in claims.filter(|claim| !claim.contains(&own.namespace)).flatten() {
            databases.remove(namespace);
        }
    }
    databases
}

/// Returns whether a token can have slaves, now or later, that the servers do not list as enrolled.
pub(super) fn may_have_slaves(token: &TokenView) -> bool {
    token.end.is_none() || (token.is_reusable() && !matches!(token.end, Some(TokenEnd::Revoked(_))))
}
