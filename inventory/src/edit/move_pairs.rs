//! Moves the pairs of one host to another, for `replace --apps-of`.

use std::net::{IpAddr, SocketAddr};

use dkc_base::ids::{ClusterName, HostAddress, SlaveId};
use dkc_cluster::config::Pair;

use super::pair::{check_free, is_same_listener, validate_pairs};
use super::slave::{RegisterSlave, register_slave};
use super::{EditError, EditOutcome, UuidSource};
use crate::wanted::model::{Inventory, NodeName};
use crate::wanted::siblings::siblings;

/// The result of [`move_pairs`].
#[derive(Debug, Clone, PartialEq)]
pub struct MovedPairs {
    /// The inventory in which the old host's slaves have no pairs.
    pub outcome: EditOutcome,
    /// The slaves that need new files: those of the new host, and those that announce its pairs.
    pub changed: Vec<NodeName>,
    /// The old host's slaves, which stay registered until a plan has revoked them.
    pub retired: Vec<SlaveId>,
}

/// Gives the pairs of a cluster on `from` to a slave on `to`, with their ports and passwords. Repeating the
/// edit after an interrupted plan returns the same slaves.
pub fn move_pairs(
    inventory: &Inventory,
    cluster: &ClusterName,
    (from, to): (&HostAddress, &HostAddress),
    fresh: UuidSource<'_>,
) -> Result<MovedPairs, EditError> {
    let refuse =
        |rule: String| EditError::BadValue { what: format!("host {}", inventory.name_of(from)), rule };
    let node = |id: SlaveId| NodeName::Slave(cluster.clone(), id);
    let slaves_on = |inventory: &Inventory, host: &HostAddress| {
        let all = inventory.proxies_of(cluster).into_iter();
        Vec::from_iter(all.filter(|id| inventory.host_of(&node(*id)).as_ref() == Some(host)))
    };
    let (retired, mut after, mut lines) = (slaves_on(inventory, from), inventory.clone(), Vec::new());
    if from == to {
        return Err(refuse("it cannot replace itself; deploy installs a slave whose files are lost".into()));
    }
    if retired.is_empty() {
        return Err(refuse(format!("it has no slave of {cluster} for applications")));
    }
    let pairs = Vec::from_iter(retired.iter().flat_map(|id| &inventory.slaves[id].pairs));
    if slaves_on(inventory, to).is_empty() && !pairs.is_empty() {
        let slave = RegisterSlave { cluster: cluster.clone(), id: None, host: Some(to.clone()) };
        after = register_slave(&after, &slave, fresh)?.inventory;
    }
    let targets = slaves_on(&after, to);
    after.slaves.iter_mut().filter(|(id, _)| retired.contains(id)).for_each(|(_, slave)| slave.pairs.clear());
    for old in pairs {
        let pair = Pair { listen: address_on(&old.listen, (from, to)).map_err(refuse)?, ..old.clone() };
        let mut present = targets.iter().flat_map(|id| &after.slaves[id].pairs);
        if present.any(|own| is_same_service(own, &pair)) {
            continue;
        }
        check_free(&after, targets[0], &pair.listen)?;
        let change =
            if pair.listen == old.listen { String::new() } else { format!(", instead of {}", old.listen) };
        lines.push(format!("{} serves {} at {}{change}", inventory.name_of(to), pair.namespace, pair.listen));
        let slave = after.slaves.get_mut(&targets[0]).expect("listed above");
        slave.pairs.push(pair);
        validate_pairs(slave, targets[0])?;
    }
    let mut changed = targets.clone();
    for (id, pair) in targets.iter().flat_map(|id| after.slaves[id].pairs.iter().map(|pair| (*id, pair))) {
        changed.extend(siblings(&after, cluster, id, pair).map(|(other, _)| other));
    }
    let changed = after.slaves.keys().filter(|id| changed.contains(id)).map(|id| node(*id)).collect();
    Ok(MovedPairs { outcome: EditOutcome::from(inventory, after, lines), changed, retired })
}

fn is_same_service(own: &Pair, moved: &Pair) -> bool {
    is_same_listener(&own.listen, &moved.listen)
        && (&own.namespace, own.protocol, &own.emulate) == (&moved.namespace, moved.protocol, &moved.emulate)
        && own.password_sha256 == moved.password_sha256
}

/// Returns the address of a pair on the new host. Only an address of the old host itself changes.
fn address_on(listen: &str, (from, to): (&HostAddress, &HostAddress)) -> Result<String, String> {
    let Ok(address) = listen.parse::<SocketAddr>() else { return Ok(listen.into()) };
    let ip_of = |host: &HostAddress| host.as_str().parse::<IpAddr>().ok();
    match ip_of(to).filter(|_| ip_of(from) == Some(address.ip())) {
        _ if address.ip().is_loopback() || address.ip().is_unspecified() => Ok(listen.into()),
        Some(ip) => Ok(SocketAddr::new(ip, address.port()).to_string()),
        None => Err(format!(
            "dkc cannot tell the new address for {listen}; first change it with modify pair --new-listen 0.0.0.0:{}",
            address.port()
        )),
    }
}
