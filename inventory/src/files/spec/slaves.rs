//! Updates the inventory's slaves to match a description. Their pairs come from `slaves` and from `apps`.

use std::collections::BTreeSet;

use dkc_base::ids::{HostAddress, NodeUuid, SlaveId};
use dkc_base::ordering::Gather;
use dkc_cluster::config::{Pair, PasswordHash};
use dkc_cluster::meta::ENROLLED_ID_FIRST;

use super::ClusterSpec;
use crate::edit::{
    EditError, UuidSource, check_free, check_listen, check_own_keys, is_same_listener, keep_open_socket,
    validate_pairs,
};
use crate::wanted::model::{Inventory, Slave, this_machine};
use crate::wanted::siblings::adopt_password;

struct WantedSlave<'s> {
    host: &'s HostAddress,
    pairs: Vec<WantedPair<'s>>,
    /// The entry that it has already.
    id: Option<SlaveId>,
}

#[derive(Clone)]
struct WantedPair<'s> {
    pair: Pair,
    /// Whether it needs a password that the description does not give.
    lacks_password: bool,
    app: Option<&'s str>,
}

/// Matches the slaves, and returns the entries that are left over.
pub(super) fn match_slaves(
    inventory: &mut Inventory,
    spec: &ClusterSpec,
    fresh: UuidSource<'_>,
    new_password: &mut dyn FnMut(SlaveId, &str) -> PasswordHash,
) -> Result<Vec<SlaveId>, EditError> {
    let (before, mut wanted) = (inventory.clone(), wanted_slaves(inventory, spec)?);
    let left = identify(inventory, spec, &mut wanted);
    let (mut matched, mut of_apps) = (Vec::new(), Vec::<(&str, Pair)>::new());
    for WantedSlave { host, pairs: described, id } in wanted {
        let id = id
            .or_else(|| (0..).map(SlaveId).find(|id| !inventory.slaves.contains_key(id)))
            .unwrap_or_default();
        let (own, mut pairs) = (before.slaves.get(&id).map_or(&[][..], |slave| &slave.pairs), Vec::new());
        for WantedPair { mut pair, lacks_password, app } in described {
            let present = own.iter().find(|other| is_same_listener(&other.listen, &pair.listen));
            present.inspect(|present| keep_open_socket(present, &mut pair));
            if let Some((_, first)) = of_apps.iter().find(|(name, _)| Some(*name) == app) {
                pair = first.clone();
            } else if lacks_password {
                // A pair that is added beside equal ones on other hosts continues their URL.
                let is_equal = |other: &&Pair| {
                    (&other.listen, other.protocol, &other.namespace)
                        == (&pair.listen, pair.protocol, &pair.namespace)
                };
                let earlier = present.filter(|_| app.is_none()).into_iter();
                let mut earlier = earlier.chain(before.pairs_of(&spec.cluster).filter(is_equal));
                match earlier.find(|other| other.password_sha256.is_some()) {
                    Some(other) => {
                        (pair.password_sha256, pair.old_password_sha256) =
                            (other.password_sha256, other.old_password_sha256);
                    }
                    None => {
                        // Only a pair with a password has siblings. One of the next steps replaces this one.
                        pair.password_sha256 = Some(PasswordHash::of(b""));
                        if adopt_password(inventory, &spec.cluster, id, &mut pair).is_none() {
                            pair.password_sha256 = Some(new_password(id, &pair.listen));
                        }
                    }
                }
            }
            if let Some(name) = app.filter(|name| of_apps.iter().all(|(other, _)| other != name)) {
                of_apps.push((name, pair.clone()));
            }
            pairs.push(pair);
        }
        let slave = inventory
            .slaves
            .entry(id)
            .or_insert_with(|| Slave::new(spec.cluster.clone(), Some(host.clone()), NodeUuid(fresh())));
        // The order of pairs has no meaning, so another order is no change.
        if pairs.len() != slave.pairs.len() || !slave.pairs.iter().all(|pair| pairs.contains(pair)) {
            slave.pairs = pairs;
        }
        matched.push(id);
    }
    for (name, pair) in &of_apps {
        if before.pairs_of(&spec.cluster).all(|other| other.namespace != pair.namespace) {
            check_own_keys(inventory, &spec.cluster, pair)?;
        }
        inventory.set_without_tls(&spec.cluster, pair, !spec.apps[*name].tls);
    }
    for id in matched {
        validate_pairs(&inventory.slaves[&id], id)?;
        for pair in &inventory.slaves[&id].pairs {
            check_listen(pair)?;
            check_free(inventory, id, &pair.listen)?;
        }
    }
    Ok(left)
}

/// Lists the described slaves. An application's pair goes to the first slave of its host, or to a new one.
fn wanted_slaves<'s>(
    inventory: &Inventory,
    spec: &'s ClusterSpec,
) -> Result<Vec<WantedSlave<'s>>, EditError> {
    let mut wanted = Vec::new();
    for slave in &spec.slaves {
        let mut pairs = Vec::new();
        for described in &slave.pairs {
            let mut pair = described.pair()?;
            inventory.follow_pair(&spec.cluster, &mut pair);
            pairs.push(WantedPair { pair, lacks_password: described.password, app: None });
        }
        wanted.extend(slave.hosts.iter().map(|host| WantedSlave { host, pairs: pairs.clone(), id: None }));
    }
    for (name, app) in &spec.apps {
        let pair = app.pair(inventory, &spec.cluster, name)?;
        let lacks_password = app.has_password() && pair.password_sha256.is_none();
        for host in &app.hosts {
            let at = wanted.iter().position(|slave| slave.host == host).unwrap_or_else(|| {
                wanted.push(WantedSlave { host, pairs: Vec::new(), id: None });
                wanted.len() - 1
            });
            let pairs = &mut wanted[at].pairs;
            match pairs.iter().find(|other| is_same_listener(&other.pair.listen, &pair.listen)) {
                None => pairs.push(WantedPair { pair: pair.clone(), lacks_password, app: Some(name) }),
                Some(other) if other.app == Some(name) => {}
                Some(other) => {
                    let rule = format!(
                        "{} has {} on {host}, so it needs another listen",
                        other.pair.namespace, pair.listen
                    );
                    return Err(EditError::BadValue { what: format!("application {name}"), rule });
                }
            }
        }
    }
    Ok(wanted)
}

/// Finds each slave's entry by its host. Among several on one host, a shared listen address decides. Returns
/// the entries that are left over.
fn identify(inventory: &Inventory, spec: &ClusterSpec, wanted: &mut [WantedSlave<'_>]) -> Vec<SlaveId> {
    let mut left: BTreeSet<SlaveId> = inventory.proxies_of(&spec.cluster).into_iter().gather();
    left.retain(|id| *id < ENROLLED_ID_FIRST);
    for needs_listener in [true, false] {
        for WantedSlave { host, pairs, id } in wanted.iter_mut().filter(|slave| slave.id.is_none()) {
            let is_shared =
                |own: &Pair| pairs.iter().any(|it| is_same_listener(&it.pair.listen, &own.listen));
            let is_selected = |slave: &Slave| {
                slave.host.clone().unwrap_or_else(this_machine) == **host
                    && (!needs_listener || slave.pairs.iter().any(is_shared))
            };
            *id = left.iter().copied().find(|id| is_selected(&inventory.slaves[id]));
            left.retain(|other| Some(*other) != *id);
        }
    }
    left.into_iter().collect()
}
