//! Combines the servers' reports of a cluster's tokens, of the slaves that joined with them, and of connected
//! slaves that are not registered.

use std::collections::BTreeSet;

use dkc_base::ids::{ClusterName, Namespace, NodeUuid};
use dkc_base::ordering::Gather;
use dkc_cluster::control::TokensView;
use dkc_cluster::feed::is_link;
use dkc_cluster::meta::TokenView;
use serde::Serialize;

use crate::facts::observed::ObservedState;
use crate::facts::ring_facts::RingFacts;
use crate::wanted::model::{Inventory, NodeName};

/// A slave that is connected with a valid certificate, but is neither in this inventory nor enrolled with a
/// token. It may belong to another operator, or have been unregistered while no server answered. It may also
/// be a copy of such a slave.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct UnknownSlave {
    /// The slave's UUID, which `tls revoke` accepts.
    pub node_uuid: NodeUuid,
    /// The cluster to which the slave is connected.
    pub cluster: ClusterName,
    /// The address from which the slave is connected.
    pub address: String,
    /// The expiry time of its certificate, in seconds since the Unix epoch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub certificate_until_s: Option<i64>,
}

impl UnknownSlave {
    /// Returns whether the slave joined with a token, for example before its cluster was created again.
    /// `fetch -n` skips such a slave. Its UUID is derived from its key, whereas the shell draws a random one.
    pub(crate) fn has_joined_with_token(&self) -> bool {
        self.node_uuid.0.get_version() == Some(uuid::Version::Custom)
    }

    /// Returns a notice for the operator, with the commands that apply to the slave.
    pub fn notice(&self) -> String {
        let UnknownSlave { cluster, node_uuid, .. } = self;
        let hint = if self.has_joined_with_token() {
            "joined with an earlier token".to_owned()
        } else {
            format!("to adopt it: fetch -n {cluster}")
        };
        let revoke = format!("tls revoke -n {cluster} --slave {node_uuid}");
        format!("not in this inventory; {hint}; to disconnect it: {revoke}")
    }
}

/// Returns the cluster's unknown slaves that are not revoked, ordered by UUID.
pub fn unknown_slaves(
    inventory: &Inventory,
    observed: &ObservedState,
    cluster: &ClusterName,
) -> Vec<UnknownSlave> {
    let Some(view) = tokens(inventory, observed, cluster) else { return Vec::new() };
    let known = inventory.nodes_of(cluster);
    let known: BTreeSet<NodeUuid> =
        known.iter().filter_map(|node: &NodeName| inventory.uuid_of(node)).gather();
    let revoked = RingFacts::of(inventory, observed, cluster).map(|facts| &facts.view.revoked);
    let is_unknown = |uuid: &NodeUuid| {
        let is_revoked = revoked.is_some_and(|revoked| revoked.contains_key(uuid));
        !is_revoked && !known.contains(uuid) && !view.enrolled.contains_key(uuid)
    };
    let connected = view.connected.iter().filter(|(uuid, _)| is_unknown(uuid));
    let unknown = connected.map(|(uuid, address)| UnknownSlave {
        node_uuid: *uuid,
        cluster: cluster.clone(),
        address: address.clone(),
        certificate_until_s: view.certificates_until_s.get(uuid).copied(),
    });
    unknown.collect()
}

/// Merges the token reports of all servers that answered. Returns `None` if there is no report.
pub fn tokens(inventory: &Inventory, observed: &ObservedState, cluster: &ClusterName) -> Option<TokensView> {
    let mut view = views(inventory, observed, cluster).cloned().reduce(merge_views)?;
    // The servers and slaves of the partner cluster enrol with a link token, but are not this cluster's
    // slaves.
    for (uuid, _) in view.enrolled.extract_if(.., |_, slave| is_link(NodeUuid(slave.token.0))) {
        view.connected.remove(&uuid);
    }
    Some(view)
}

/// Returns the namespaces of each token that the servers know, and of each slave that has joined with one.
pub fn granted(
    inventory: &Inventory,
    observed: &ObservedState,
    cluster: &ClusterName,
) -> Vec<Vec<Namespace>> {
    let Some(view) = tokens(inventory, observed, cluster) else { return Vec::new() };
    let of_tokens = view.tokens.into_iter().map(|token| token.namespaces);
    of_tokens.chain(view.enrolled.into_values().map(|slave| slave.namespaces)).collect()
}

/// Returns the namespaces that a token grants without `owner`. A database of `owner` among them may have the
/// keys of somebody else.
pub(crate) fn granted_without(
    inventory: &Inventory,
    observed: &ObservedState,
    cluster: &ClusterName,
    owner: &Namespace,
) -> BTreeSet<Namespace> {
    granted(inventory, observed, cluster).into_iter().filter(|all| !all.contains(owner)).flatten().gather()
}

/// Returns the token report of each server that answered.
pub(crate) fn views<'a>(
    inventory: &Inventory,
    observed: &'a ObservedState,
    cluster: &ClusterName,
) -> impl Iterator<Item = &'a TokensView> + use<'a> {
    inventory.servers_of(cluster).into_iter().filter_map(|node| observed.node(&node)?.tokens.as_deref())
}

/// Merges two reports. A server may lag behind, so the newer record of each token wins: a token that has
/// ended, or else the record with more uses spent.
fn merge_views(mut one: TokensView, other: TokensView) -> TokensView {
    let age = |token: &TokenView| (token.end.is_some(), token.uses - token.uses_left.min(token.uses));
    for token in other.tokens {
        match one.tokens.binary_search_by_key(&token.id, |known| known.id) {
            Ok(at) if age(&token) > age(&one.tokens[at]) => one.tokens[at] = token,
            Ok(_) => {}
            Err(at) => one.tokens.insert(at, token),
        }
    }
    one.enrolled.extend(other.enrolled);
    one.connected.extend(other.connected);
    // Keep the latest expiry. Only the server that signed a renewed certificate may know of it.
    for (slave, until_s) in other.certificates_until_s {
        let known = one.certificates_until_s.entry(slave).or_insert(until_s);
        *known = until_s.max(*known);
    }
    one
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use dkc_base::ids::SlaveId;
    use dkc_cluster::meta::{EnrolledSlave, TokenEnd};
    use dkc_cluster::token::TokenId;

    use super::*;

    fn token(uses_left: u32, end: Option<TokenEnd>) -> TokenView {
        TokenView {
            id: TokenId("11111111-1111-4111-8111-111111111111".parse().unwrap()),
            namespaces: Vec::new(),
            uses: 3,
            uses_left,
            issued_at_ms: 0,
            expires_at_ms: 1,
            end,
            label: String::new(),
            by: "ann@admin1".into(),
        }
    }

    fn view(token: TokenView) -> TokensView {
        TokensView {
            tokens: vec![token],
            enrolled: BTreeMap::new(),
            connected: BTreeMap::new(),
            certificates_until_s: BTreeMap::new(),
        }
    }

    #[test]
    fn fetch_is_not_advised_for_a_slave_that_joined_with_a_token() {
        let advises_fetch = |uuid: uuid::Builder| {
            let (node_uuid, cluster) = (NodeUuid(uuid.into_uuid()), "c0".parse().unwrap());
            let slave = UnknownSlave { node_uuid, cluster, address: "h".into(), certificate_until_s: None };
            slave.notice().contains("fetch")
        };
        assert!(advises_fetch(uuid::Builder::from_random_bytes([7; 16])));
        assert!(!advises_fetch(uuid::Builder::from_custom_bytes([7; 16])));
    }

    #[test]
    fn merging_token_views_keeps_the_more_advanced_state() {
        let check = |a: TokenView, b: TokenView, want: &TokenView| {
            assert_eq!(merge_views(view(a.clone()), view(b.clone())).tokens[0], *want);
            assert_eq!(merge_views(view(b), view(a)).tokens[0], *want);
        };
        let (fresh, used, dead) = (token(3, None), token(2, None), token(3, Some(TokenEnd::Expired)));
        check(fresh.clone(), used.clone(), &used);
        check(used, dead.clone(), &dead);
        check(fresh.clone(), fresh.clone(), &fresh);
    }

    #[test]
    fn merging_views_keeps_the_slaves_of_all_servers() {
        let uuid =
            |digit: &str| "01111111-1111-4111-8111-111111111111".replacen('0', digit, 1).parse().unwrap();
        let slave =
            |id| EnrolledSlave { id: SlaveId(id), token: token(0, None).id, namespaces: vec![], at_ms: 5 };
        let mut one = view(token(3, None));
        one.enrolled.insert(uuid("1"), slave(1));
        one.connected.insert(uuid("1"), "10.0.0.1".into());
        let mut other = view(token(3, None));
        other.enrolled.insert(uuid("2"), slave(2));
        one.certificates_until_s = [(uuid("1"), 5), (uuid("2"), 9)].into();
        other.certificates_until_s = [(uuid("1"), 8), (uuid("2"), 3), (uuid("3"), 1)].into();
        let both = merge_views(one, other);
        assert_eq!((both.enrolled.len(), both.connected.len()), (2, 1));
        let until_s: Vec<i64> = both.certificates_until_s.into_values().collect();
        assert_eq!(until_s, [8, 9, 1], "the newest certificate that any server knows");
    }
}
