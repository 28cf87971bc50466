//! Edits all pairs of an application together.
//!
//! *Invariant:* an application is a namespace with its pairs. The inventory's file has one record for it
//! (`files/yaml/apps.rs`), and the nodes' files have the pairs, from which `fetch` finds the record again.

mod change;
mod register;
#[cfg(test)]
mod tests;

pub use change::{copy_quotas, modify_app, parse_app_quota, set_app_quota, unregister_app};
use dkc_base::ids::{ClusterName, HostAddress, Namespace, SlaveId};
use dkc_cluster::config::{Pair, Protocol};
pub(crate) use register::check_own_keys;
pub use register::{AppPassword, RegisterApp, register_app_pairs, register_app_slaves};

use crate::facts::enrolled::granted_without;
use crate::facts::observed::ObservedState;
use crate::wanted::model::{Inventory, NodeName};
use crate::wanted::protection::owns_databases;

/// Identifies an application.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct App {
    /// The cluster that stores the application's keys.
    pub cluster: ClusterName,
    /// The namespace of the application's keys.
    pub namespace: Namespace,
}

impl App {
    /// Returns every pair of the namespace, each with its slave.
    pub fn all_pairs<'i>(&self, inventory: &'i Inventory) -> Vec<(SlaveId, &'i Pair)> {
        let slaves = inventory.slaves.iter().filter(|(_, slave)| slave.cluster == self.cluster);
        let all = slaves.flat_map(|(id, slave)| slave.pairs.iter().map(move |pair| (*id, pair)));
        all.filter(|(_, pair)| pair.namespace == self.namespace).collect()
    }

    /// Returns the pairs that the application's URLs name: those on TCP ports, of Redis rather than
    /// memcached, and with a password rather than without. The memcached pairs that `launch` opens for
    /// `default` are no application.
    pub fn pairs<'i>(&self, inventory: &'i Inventory) -> Vec<(SlaveId, &'i Pair)> {
        main_pairs(self.all_pairs(inventory))
    }

    /// Returns the protocol of the application's pairs, or `None` if it has none.
    pub fn protocol(&self, inventory: &Inventory) -> Option<Protocol> {
        self.pairs(inventory).first().map(|(_, pair)| pair.protocol)
    }

    /// Returns whether the application has Redis databases, and no pair or token names one of them.
    pub fn owns_databases(&self, inventory: &Inventory, observed: &ObservedState) -> bool {
        let granted = granted_without(inventory, observed, &self.cluster, &self.namespace);
        owns_databases(&Vec::from_iter(inventory.pairs_of(&self.cluster)), &self.namespace)
            && self
                .pairs(inventory)
                .iter()
                .flat_map(|(_, pair)| pair.other_databases())
                .all(|it| !granted.contains(&it))
    }

    /// Returns the node name of one of the application's slaves.
    pub fn slave(&self, id: SlaveId) -> NodeName {
        NodeName::Slave(self.cluster.clone(), id)
    }

    /// Returns the `modify app` command for exactly this application, to which advice adds options.
    pub fn modify_command(&self) -> String {
        let App { cluster, namespace } = self;
        match namespace.tag() {
            Some(_) => format!("modify app '{namespace}' -n {cluster}"),
            None => format!("modify app {namespace} -n {cluster} --spread"),
        }
    }

    fn is_on(&self, inventory: &Inventory, id: SlaveId, host: &HostAddress) -> bool {
        inventory.host_of(&self.slave(id)).as_ref() == Some(host)
    }

    fn slave_on(&self, inventory: &Inventory, host: &HostAddress) -> Option<SlaveId> {
        inventory.proxies_of(&self.cluster).into_iter().find(|id| self.is_on(inventory, *id, host))
    }
}

/// Selects, from all pairs of one namespace, the ones that its application's URLs name. [`App::pairs`]
/// gives the rule.
pub(crate) fn main_pairs(mut pairs: Vec<(SlaveId, &Pair)>) -> Vec<(SlaveId, &Pair)> {
    let rank = |pair: &Pair| (pair.protocol == Protocol::Redis, pair.password_sha256.is_some());
    pairs.retain(|(_, pair)| {
        !pair.is_on_socket() && (pair.protocol == Protocol::Redis || pair.namespace != Namespace::default())
    });
    let best = pairs.iter().map(|(_, pair)| rank(pair)).max();
    pairs.retain(|(_, pair)| Some(rank(pair)) == best);
    pairs
}
