//! Resolves a command's arguments to the nodes that it targets and the hosts to observe before planning.

use std::collections::BTreeSet;

use dkc_base::ids::{ClusterName, HostAddress, MemberNo, SlaveId};

use super::{PlanRefusals, Refusal};
use crate::error_ids;
use crate::model::{Inventory, NodeName};
use crate::names::suggestion;
use crate::problem::ProblemKind;

/// The targets of a deploy: the union of the three lists. If all are empty, every node is selected.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Selection {
    /// All nodes of these clusters.
    pub clusters: Vec<ClusterName>,
    /// All nodes on hosts of these groups.
    pub groups: Vec<String>,
    /// All nodes on these hosts.
    pub hosts: Vec<HostAddress>,
}

/// The target of `start`, `stop` or `restart`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Target {
    /// Some or all servers of a cluster.
    Servers {
        /// The cluster, which must be registered.
        cluster: ClusterName,
        /// The member numbers. An empty list selects all servers.
        numbers: Vec<MemberNo>,
    },
    /// Some or all slaves.
    Slaves {
        /// The ids of registered slaves. An empty list selects all slaves.
        ids: Vec<SlaveId>,
    },
}

impl Selection {
    /// Returns the nodes to deploy, in order. Refuses if a name is unknown.
    pub fn nodes(&self, inventory: &Inventory) -> Result<Vec<NodeName>, PlanRefusals> {
        self.check_names(inventory)?;
        let all = self.clusters.is_empty() && self.groups.is_empty() && self.hosts.is_empty();
        let is_meant = |node: &NodeName| {
            all || self.clusters.contains(node.cluster())
                || inventory.host_of(node).is_some_and(|host| self.means_host(inventory, &host))
        };
        Ok(inventory.node_names().into_iter().filter(is_meant).collect())
    }

    fn means_host(&self, inventory: &Inventory, address: &HostAddress) -> bool {
        let groups = inventory.hosts.get(address).map(|host| host.group.as_slice()).unwrap_or_default();
        self.hosts.contains(address) || self.groups.iter().any(|group| groups.contains(group))
    }

    fn check_names(&self, inventory: &Inventory) -> Result<(), PlanRefusals> {
        let clusters = self.clusters.iter().filter(|name| !inventory.clusters.contains_key(name));
        let hosts = self.hosts.iter().filter(|name| inventory.host(name).is_none());
        let all_groups: BTreeSet<&String> = inventory.hosts.values().flat_map(|host| &host.group).collect();
        let groups = self.groups.iter().filter(|name| !all_groups.contains(name));
        let refusals: Vec<Refusal> = clusters
            .map(|name| unknown_cluster(inventory, name))
            .chain(hosts.map(|name| unknown_host(inventory, name)))
            .chain(groups.map(|name| {
                Refusal::unknown_name(
                    "group",
                    name,
                    &all_groups.iter().map(|group| group.to_string()).collect::<Vec<_>>(),
                )
            }))
            .collect();
        PlanRefusals::unless_empty(refusals)
    }

    /// Returns the hosts to observe before planning.
    pub fn hosts(&self, inventory: &Inventory) -> Result<BTreeSet<HostAddress>, PlanRefusals> {
        Ok(hosts_of(inventory, &self.nodes(inventory)?))
    }
}

impl Target {
    /// Returns the targeted nodes, in order and without duplicates. Refuses if a name is unknown.
    pub fn nodes(&self, inventory: &Inventory) -> Result<Vec<NodeName>, PlanRefusals> {
        match self {
            Target::Servers { cluster, numbers } => servers(inventory, cluster, numbers),
            Target::Slaves { ids } if ids.is_empty() => {
                Ok(inventory.slaves.keys().filter_map(|id| inventory.slave_node(*id)).collect())
            }
            Target::Slaves { ids } => {
                let ids: BTreeSet<&SlaveId> = ids.iter().collect();
                let unknown = ids.iter().filter(|id| !inventory.slaves.contains_key(id));
                let known = || inventory.slaves.keys().map(|id| id.to_string()).collect::<Vec<_>>();
                let refusals =
                    unknown.map(|id| Refusal::unknown_name("slave", &id.to_string(), &known())).collect();
                PlanRefusals::unless_empty(refusals)?;
                Ok(ids.into_iter().filter_map(|id| inventory.slave_node(*id)).collect())
            }
        }
    }

    /// Returns the hosts to observe before planning. If servers are targeted, these are the hosts of all
    /// servers and slaves of the cluster.
    pub fn hosts(&self, inventory: &Inventory) -> Result<BTreeSet<HostAddress>, PlanRefusals> {
        let mut nodes = self.nodes(inventory)?;
        if let Target::Servers { cluster, .. } = self {
            nodes = inventory.nodes_of(cluster);
        }
        Ok(hosts_of(inventory, &nodes))
    }
}

fn servers(
    inventory: &Inventory,
    cluster: &ClusterName,
    numbers: &[MemberNo],
) -> Result<Vec<NodeName>, PlanRefusals> {
    if !inventory.clusters.contains_key(cluster) {
        return Err(unknown_cluster(inventory, cluster).into());
    }
    let all = inventory.servers_of(cluster);
    if numbers.is_empty() {
        return Ok(all);
    }
    let numbers: BTreeSet<&MemberNo> = numbers.iter().collect();
    let known = || all.iter().map(number_word).collect::<Vec<_>>();
    let refusals = numbers
        .iter()
        .filter(|n| inventory.server(cluster, ***n).is_none())
        .map(|n| Refusal::unknown_name("server No.", &n.to_string(), &known()));
    PlanRefusals::unless_empty(refusals.collect())?;
    Ok(numbers.into_iter().map(|n| NodeName::Server(cluster.clone(), *n)).collect())
}

fn number_word(node: &NodeName) -> String {
    match node {
        NodeName::Server(_, number) => number.to_string(),
        NodeName::Slave(_, id) => id.to_string(),
    }
}

pub(super) fn hosts_of(inventory: &Inventory, nodes: &[NodeName]) -> BTreeSet<HostAddress> {
    nodes.iter().filter_map(|node| inventory.host_of(node)).collect()
}

fn unknown_cluster(inventory: &Inventory, name: &ClusterName) -> Refusal {
    let known = inventory.clusters.keys().map(|c| c.to_string()).collect::<Vec<_>>();
    Refusal::unknown_name("cluster", &name.to_string(), &known)
}

fn unknown_host(inventory: &Inventory, name: &HostAddress) -> Refusal {
    let known = inventory.hosts.keys().map(|h| h.to_string()).collect::<Vec<_>>();
    Refusal::unknown_name("host", &name.to_string(), &known)
}

impl Refusal {
    pub(crate) fn unknown_name(what: &'static str, name: &str, known: &[String]) -> Refusal {
        Refusal::new(error_ids::UNKNOWN_NAME, format!("{what} {name} is not registered"))
            .of_kind(ProblemKind::UnknownName)
            .advise(match what {
                "token" => vec!["token list".to_owned()],
                "cluster" | "host" | "slave" => suggestion(name, known.iter().cloned(), what),
                _ => vec![format!("known: {}", known.join(", "))],
            })
    }
}
