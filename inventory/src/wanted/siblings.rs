//! Finds the *siblings* of a pair: the pairs of a cluster between which a client of Redis Cluster or Sentinel
//! can move. Each of them announces the others, and they share one password.

use std::net::SocketAddr;

use dkc_base::ids::{ClusterName, NodeAddress, SlaveId};
use dkc_cluster::config::Pair;

use crate::wanted::model::{Inventory, NodeName};

/// Returns the siblings of a pair of slave `id`, each with its slave. They are on other slaves.
pub(crate) fn siblings<'i>(
    inventory: &'i Inventory,
    cluster: &'i ClusterName,
    id: SlaveId,
    pair: &'i Pair,
) -> impl Iterator<Item = (SlaveId, &'i Pair)> {
    let others =
        inventory.slaves.iter().filter(move |(other, slave)| **other != id && slave.cluster == *cluster);
    let pairs = others.flat_map(|(id, slave)| slave.pairs.iter().map(|pair| (*id, pair)));
    pairs.filter(move |(_, other)| pair.is_sibling_of(other))
}

/// Gives a new pair the passwords of its siblings. Returns the slave from which they were taken, if any.
pub(crate) fn adopt_password(
    inventory: &Inventory,
    cluster: &ClusterName,
    id: SlaveId,
    pair: &mut Pair,
) -> Option<SlaveId> {
    let (from, sibling) = siblings(inventory, cluster, id, pair).next()?;
    (pair.password_sha256, pair.old_password_sha256) = (sibling.password_sha256, sibling.old_password_sha256);
    Some(from)
}

/// Gives the passwords of a pair to its siblings. Returns the slaves that have changed.
pub(crate) fn share_password(
    inventory: &mut Inventory,
    cluster: &ClusterName,
    id: SlaveId,
    pair: &Pair,
) -> Vec<SlaveId> {
    let mut changed = Vec::new();
    for (other, slave) in
        inventory.slaves.iter_mut().filter(|(other, slave)| **other != id && slave.cluster == *cluster)
    {
        for sibling in
            slave.pairs.iter_mut().filter(|it| pair.is_sibling_of(it) && !it.passwords().eq(pair.passwords()))
        {
            (sibling.password_sha256, sibling.old_password_sha256) =
                (pair.password_sha256, pair.old_password_sha256);
            changed.push(*other);
        }
    }
    changed
}

/// Returns the pairs of a slave as its configuration has them, with the addresses that they announce.
pub(crate) fn announcing_pairs(inventory: &Inventory, id: SlaveId) -> Option<Vec<Pair>> {
    let slave = inventory.slaves.get(&id)?;
    // Both addresses that this can return are in the slave's certificate.
    let address = |(id, pair): (SlaveId, &Pair)| {
        let listen: SocketAddr = pair.listen.parse().ok()?;
        let host = if listen.ip().is_unspecified() {
            inventory.host_of(&NodeName::Slave(slave.cluster.clone(), id))?
        } else {
            listen.ip().to_string().parse().ok()?
        };
        Some(NodeAddress { host, port: listen.port() })
    };
    let announcing = |pair: &Pair| {
        let own = pair.emulate.as_ref().and_then(|_| address((id, pair)));
        let others =
            own.iter().flat_map(|_| siblings(inventory, &slave.cluster, id, pair)).filter_map(address);
        Pair { announce: own.iter().cloned().chain(others).collect(), ..pair.clone() }
    };
    Some(slave.pairs.iter().map(announcing).collect())
}
