//! Builds a *ring view*, which is the inventory of a backup node. It is derived from the node's own
//! configuration and from the ring map, so it lacks logins, other slaves and other clusters.

use dkc_base::ids::NodeId;
use dkc_cluster::config::{NodeConfig, Role, ServerEntry};

use super::non_default_parameters;
use crate::edit::cluster::default_tablets;
use crate::wanted::generation::Generation;
use crate::wanted::model::{Cluster, DEPLOYED_UNSEEN, Host, Inventory, Server, Slave};

/// The group that marks the hosts of a ring view.
const GROUP: &str = "dkc:ring-view";

impl Inventory {
    /// Returns the inventory of the backup node with this configuration.
    pub fn ring_view(file: &NodeConfig, members: &[ServerEntry], replicas: u32) -> Inventory {
        let mut view = Inventory { generation: Generation::NONE.next(), ..Inventory::empty() };
        let (mut servers, deployed) = (Vec::new(), Some(DEPLOYED_UNSEEN.to_owned()));
        for member in members {
            let address = file.moved.get(&member.node_uuid).unwrap_or(&member.address).clone();
            let (group, zone) = (vec![GROUP.to_owned()], member.zone.clone());
            view.hosts
                .insert(address.host.clone(), Host { local: true, group, zone, ..Host::with_defaults() });
            let server = Server::new(member.number, member.node_id, member.node_uuid, address);
            servers.push(Server { deployed: deployed.clone(), ..server });
        }
        let cluster = Cluster {
            id: file.cluster_id,
            replicas,
            tablets: default_tablets(servers.len()),
            has_chosen_tablets: false,
            servers,
            removed: Vec::new(),
            next_node_id: NodeId(members.iter().map(|member| member.node_id.0).max().unwrap_or(0) + 1),
            config: None,
            parameters: non_default_parameters(file),
            founded: true,
        };
        view.clusters.insert(file.cluster.clone(), cluster);
        if let (Role::Slave(role), Some(_)) = (&file.role, view.recorded_backup_node(&file.cluster)) {
            let slave = Slave::new(file.cluster.clone(), None, file.node_uuid);
            view.slaves.insert(role.id, Slave { deployed, ..slave });
        }
        view
    }

    /// Returns whether this is a backup node's inventory. Only the daemons' own replies are then observed.
    pub fn is_ring_view(&self) -> bool {
        self.hosts.values().next().is_some_and(|host| host.local && host.group == [GROUP])
    }
}
