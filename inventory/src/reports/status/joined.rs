//! Reports on slaves that joined with a token. They are not in the inventory until they are adopted, so the
//! data comes from the cluster's servers.

use std::collections::BTreeSet;

use dkc_base::ids::{ClusterName, Namespace, NodeUuid, SlaveId};
use dkc_base::ordering::{Gather, Order};
use dkc_cluster::token::TokenId;
use serde::Serialize;

use crate::facts::enrolled::tokens;
use crate::facts::observed::ObservedState;
use crate::facts::ring_facts::RingFacts;
use crate::reports::condition::State;
use crate::wanted::model::Inventory;

/// A slave that joined with a token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct JoinedSlave {
    /// The id that the cluster assigned to the slave.
    pub id: SlaveId,
    /// The name of the slave's cluster.
    pub cluster: String,
    /// The address from which the slave is connected, if it is connected.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    /// `Running` if the slave is connected to some server, and `Stopped` otherwise.
    pub status: State,
    /// The UUID in the slave's certificate.
    pub node_uuid: NodeUuid,
    /// The namespaces that the slave may access.
    pub namespaces: Vec<Namespace>,
    /// The token with which the slave joined.
    pub token: TokenId,
    /// The time of joining, in milliseconds since the Unix epoch.
    pub joined_at_ms: u64,
    /// The expiry time of its certificate, in seconds since the Unix epoch. It is unknown while the slave is
    /// not connected.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub certificate_until_s: Option<i64>,
}

/// Returns the slaves that joined with a token and are neither adopted nor revoked, ordered by id.
pub fn joined_slaves(
    inventory: &Inventory,
    observed: &ObservedState,
    cluster: &ClusterName,
) -> Vec<JoinedSlave> {
    let Some(view) = tokens(inventory, observed, cluster) else { return Vec::new() };
    let revoked = RingFacts::of(inventory, observed, cluster).map(|facts| &facts.view.revoked);
    let adopted: BTreeSet<NodeUuid> = inventory.slaves.values().map(|slave| slave.node_uuid).gather();
    let is_left = |uuid: &NodeUuid| {
        !adopted.contains(uuid) && !revoked.is_some_and(|revoked| revoked.contains_key(uuid))
    };
    let joined = view.enrolled.into_iter().filter(|(uuid, _)| is_left(uuid)).map(|(uuid, slave)| {
        let address = view.connected.get(&uuid).cloned();
        JoinedSlave {
            id: slave.id,
            cluster: cluster.to_string(),
            status: if address.is_some() { State::Running } else { State::Stopped },
            address,
            node_uuid: uuid,
            namespaces: slave.namespaces,
            token: slave.token,
            joined_at_ms: slave.at_ms,
            certificate_until_s: view.certificates_until_s.get(&uuid).copied(),
        }
    });
    let mut joined: Vec<JoinedSlave> = joined.collect();
    joined.order_by_key(|slave| slave.id);
    joined
}
