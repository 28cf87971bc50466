//! Moves pairs to another host, for `replace --apps-of`, or to another cluster, for `replace --apps-to`.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use dkc_base::ids::{ClusterName, HostAddress, SlaveId};
use dkc_cluster::config::Pair;

use super::pair::{check_free, is_same_listener, validate_pairs};
use super::slave::{RegisterSlave, register_slave};
use super::{EditError, EditOutcome, UuidSource};
use crate::wanted::model::{Inventory, NodeName, Slave};
use crate::wanted::siblings::siblings;

/// The result of [`move_pairs`] or [`hand_over_pairs`].
#[derive(Debug, Clone, PartialEq)]
pub struct MovedPairs {
    /// The inventory in which the old slaves have no pairs.
    pub outcome: EditOutcome,
    /// The slaves whose configuration changes, because they get a moved pair or tell clients its address.
    pub changed: Vec<NodeName>,
    /// The old slaves, which stay registered until a plan has revoked them.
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
    let (retired, mut after) = (slaves_on(inventory, cluster, from), inventory.clone());
    if from == to {
        return Err(refuse("it cannot replace itself; deploy installs a slave whose files are lost".into()));
    }
    if retired.is_empty() {
        return Err(refuse(format!("it has no slave of {cluster} for applications")));
    }
    let moved =
        |old: &Pair| Ok(Pair { listen: address_on(&old.listen, (from, to)).map_err(refuse)?, ..old.clone() });
    let mut lines = Vec::new();
    for (old, new) in transfer(&mut after, &retired, (cluster, to), &moved, fresh)? {
        let change =
            if new.listen == old.listen { String::new() } else { format!(", instead of {}", old.listen) };
        lines.push(format!("{} serves {} at {}{change}", inventory.name_of(to), new.namespace, new.listen));
    }
    let changed = affected_slaves(&after, cluster, [to]);
    Ok(MovedPairs { outcome: EditOutcome::from(inventory, after, lines), changed, retired })
}

/// Gives the pairs of the cluster `from` on these hosts to slaves of `to`, with their addresses and
/// passwords. It can be repeated like [`move_pairs`].
pub fn hand_over_pairs(
    inventory: &Inventory,
    (from, to): (&ClusterName, &ClusterName),
    hosts: &BTreeSet<HostAddress>,
    fresh: UuidSource<'_>,
) -> Result<MovedPairs, EditError> {
    let (mut after, mut retired) = (inventory.clone(), Vec::new());
    let moved = |old: &Pair| {
        let mut pair = old.clone();
        inventory.follow_pair(to, &mut pair);
        Ok(pair)
    };
    for host in hosts {
        let slaves = slaves_on(inventory, from, host);
        for (old, new) in transfer(&mut after, &slaves, (to, host), &moved, fresh)? {
            let is_plain = inventory.allows_no_tls(slaves[0], &old);
            let differs = |(id, slave): (&SlaveId, &Slave)| {
                let mut namesakes =
                    slave.pairs.iter().filter(|own| own.app_on_loopback() == new.app_on_loopback());
                slave.cluster == *to && namesakes.any(|own| inventory.allows_no_tls(*id, own) != is_plain)
            };
            if new.app_on_loopback().is_some() && inventory.slaves.iter().any(differs) {
                let rule = format!(
                    "it needs TLS in only one of {from} and {to}; first change that with register app"
                );
                return Err(EditError::BadValue { what: format!("application {}", new.namespace), rule });
            }
            after.set_without_tls(to, &new, is_plain);
        }
        retired.extend(slaves);
    }
    let changed = affected_slaves(&after, to, hosts);
    Ok(MovedPairs { outcome: EditOutcome::from(inventory, after, Vec::new()), changed, retired })
}

fn slaves_on(inventory: &Inventory, cluster: &ClusterName, host: &HostAddress) -> Vec<SlaveId> {
    let is_on_host =
        |id: &SlaveId| inventory.host_of(&NodeName::Slave(cluster.clone(), *id)).as_ref() == Some(host);
    inventory.proxies_of(cluster).into_iter().filter(is_on_host).collect()
}

/// Takes the pairs from the `retired` slaves, and gives them to the cluster's slave on the host, which it
/// registers if needed. Returns the old and the new form of each pair that this slave did not have.
fn transfer(
    inventory: &mut Inventory,
    retired: &[SlaveId],
    (cluster, host): (&ClusterName, &HostAddress),
    moved: &dyn Fn(&Pair) -> Result<Pair, EditError>,
    fresh: UuidSource<'_>,
) -> Result<Vec<(Pair, Pair)>, EditError> {
    let old_slaves = inventory.slaves.iter_mut().filter(|(id, _)| retired.contains(id));
    let pairs = Vec::from_iter(old_slaves.flat_map(|(_, slave)| std::mem::take(&mut slave.pairs)));
    if slaves_on(inventory, cluster, host).is_empty() && !pairs.is_empty() {
        let slave = RegisterSlave { cluster: cluster.clone(), id: None, host: Some(host.clone()) };
        *inventory = register_slave(inventory, &slave, fresh)?.inventory;
    }
    let (targets, mut added) = (slaves_on(inventory, cluster, host), Vec::new());
    for old in pairs {
        let pair = moved(&old)?;
        let mut present = targets.iter().flat_map(|id| &inventory.slaves[id].pairs);
        if present.any(|own| is_same_service(own, &pair)) {
            continue;
        }
        check_free(inventory, targets[0], &pair.listen)?;
        let slave = inventory.slaves.get_mut(&targets[0]).expect("listed above");
        slave.pairs.push(pair.clone());
        validate_pairs(slave, targets[0])?;
        added.push((old, pair));
    }
    Ok(added)
}

/// Returns the cluster's slaves on these hosts. It adds the slaves with sibling pairs, because those tell
/// clients the addresses of the moved pairs.
fn affected_slaves<'h>(
    inventory: &Inventory,
    cluster: &ClusterName,
    hosts: impl IntoIterator<Item = &'h HostAddress>,
) -> Vec<NodeName> {
    let mut changed = BTreeSet::new();
    for id in hosts.into_iter().flat_map(|host| slaves_on(inventory, cluster, host)) {
        let pairs = inventory.slaves[&id].pairs.iter();
        changed.insert(id);
        changed.extend(pairs.flat_map(|pair| siblings(inventory, cluster, id, pair).map(|(other, _)| other)));
    }
    changed.into_iter().map(|id| NodeName::Slave(cluster.clone(), id)).collect()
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
