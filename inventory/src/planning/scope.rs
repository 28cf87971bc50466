//! Resolves a command's arguments to the nodes that it targets and the hosts to observe before planning.

use std::collections::BTreeSet;

use dkc_base::ids::{ClusterName, HostAddress, MemberNo, SlaveId};
use dkc_base::ordering::Gather;

use super::{PlanRefusals, Refusal};
use crate::wanted::model::{Inventory, NodeName};
use crate::wanted::names::unknown_name_advice;
use crate::wording::error_ids;
use crate::wording::problem::ProblemKind;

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
        let is_selected = |node: &NodeName| {
            all || self.clusters.contains(node.cluster())
                || inventory.host_of(node).is_some_and(|host| self.means_host(inventory, &host))
        };
        Ok(inventory.node_names().into_iter().filter(is_selected).collect())
    }

    fn means_host(&self, inventory: &Inventory, address: &HostAddress) -> bool {
        let groups = inventory.hosts.get(address).map(|host| host.group.as_slice()).unwrap_or_default();
        self.hosts.contains(address) || self.groups.iter().any(|group| groups.contains(group))
    }

    fn check_names(&self, inventory: &Inventory) -> Result<(), PlanRefusals> {
        let clusters = self.clusters.iter().filter(|name| !inventory.clusters.contains_key(name));
        let hosts = self.hosts.iter().filter(|name| inventory.host(name).is_none());
        let all_groups: BTreeSet<&String> = inventory.hosts.values().flat_map(|host| &host.group).gather();
        let groups = self.groups.iter().filter(|name| !all_groups.contains(name));
        let refusals = clusters
            .map(|name| unknown_name_refusal("cluster", name, inventory.clusters.keys()))
            .chain(hosts.map(|name| unknown_name_refusal("host", name, inventory.hosts.keys())))
            .chain(groups.map(|name| unknown_name_refusal("group", name, all_groups.iter())));
        PlanRefusals::unless_empty(refusals.collect())
    }

    /// Returns the hosts to observe before planning.
    pub fn hosts(&self, inventory: &Inventory) -> Result<BTreeSet<HostAddress>, PlanRefusals> {
        Ok(inventory.hosts_of(self.nodes(inventory)?))
    }
}

impl Target {
    /// Returns the targeted nodes, in order and without duplicates. Refuses if a name is unknown.
    pub fn nodes(&self, inventory: &Inventory) -> Result<Vec<NodeName>, PlanRefusals> {
        match self {
            Target::Servers { cluster, numbers } => numbered_servers(inventory, cluster, numbers),
            Target::Slaves { ids } if ids.is_empty() => {
                Ok(inventory.slaves.keys().filter_map(|id| inventory.slave_node(*id)).collect())
            }
            Target::Slaves { ids } => {
                let ids: BTreeSet<&SlaveId> = ids.iter().gather();
                let missing = ids.iter().filter(|id| !inventory.slaves.contains_key(id));
                let refusals = missing.map(|id| unknown_name_refusal("slave", id, inventory.slaves.keys()));
                PlanRefusals::unless_empty(refusals.collect())?;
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
        Ok(inventory.hosts_of(nodes))
    }
}

fn numbered_servers(
    inventory: &Inventory,
    cluster: &ClusterName,
    numbers: &[MemberNo],
) -> Result<Vec<NodeName>, PlanRefusals> {
    if !inventory.clusters.contains_key(cluster) {
        return Err(unknown_name_refusal("cluster", cluster, inventory.clusters.keys()).into());
    }
    let all = inventory.servers_of(cluster);
    if numbers.is_empty() {
        return Ok(all);
    }
    let numbers: BTreeSet<&MemberNo> = numbers.iter().gather();
    let missing = numbers.iter().filter(|number| inventory.server(cluster, ***number).is_none());
    let known: BTreeSet<MemberNo> = inventory.members_of(cluster).iter().map(|server| server.number).gather();
    let refusals = missing.map(|number| unknown_name_refusal("server No.", number, known.iter()));
    PlanRefusals::unless_empty(refusals.collect())?;
    Ok(numbers.into_iter().map(|n| NodeName::Server(cluster.clone(), *n)).collect())
}

fn unknown_name_refusal(
    kind: &'static str,
    name: &impl ToString,
    known: impl Iterator<Item: ToString>,
) -> Refusal {
    Refusal::unknown_name(kind, &name.to_string(), &Vec::from_iter(known.map(|it| it.to_string())))
}

impl Refusal {
    pub(crate) fn unknown_name(kind: &'static str, name: &str, known: &[String]) -> Refusal {
        Refusal::new(error_ids::UNKNOWN_NAME, format!("{kind} {name} is not registered"))
            .of_kind(ProblemKind::UnknownName)
            .offer(match kind {
                "token" => vec!["token list".into()],
                "cluster" | "host" | "slave" => unknown_name_advice(name, known.iter().cloned(), kind),
                _ => vec![format!("known: {}", known.join(", ")).into()],
            })
    }
}
