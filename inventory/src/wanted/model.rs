//! Defines the inventory and common queries on it. An inventory lists hosts, clusters with their servers, and
//! slaves with their pairs.
//!
//! The inventory holds the wanted state and a record of the last deploy. Facts reported by hosts are in
//! [`crate::facts::observed`]. All maps are ordered, so the same inventory always serialises to the same
//! text.

use std::borrow::{Borrow, Cow};
use std::collections::{BTreeMap, BTreeSet};

use dkc_base::ids::{
    ClusterId, ClusterName, ConfigName, HostAddress, MemberNo, NodeAddress, NodeId, NodeUuid, SlaveId,
};
use dkc_base::ordering::Gather;
use dkc_cluster::config::{Pair, ServerEntry, Setting};
use serde::{Deserialize, Serialize};

use crate::wanted::generation::Generation;

/// The maximum number of seed servers in the configuration of a slave or of a joining server. One reachable
/// seed is enough. Listing every server in every file would make the total size quadratic in the cluster
/// size.
pub const CONTACTS_MAX: usize = 16;
/// The placeholder for the configuration digest of a server that is deployed on a host that was not queried.
pub const DEPLOYED_UNSEEN: &str = "unseen";
/// The default login user.
pub const DEFAULT_USER: &str = "dkc";
/// The SSH port of a host that specifies none.
pub const DEFAULT_SSH_PORT: u16 = 22;
/// The host name used for a slave that has no host. Such a slave runs on the shell's machine, without SSH.
pub const THIS_MACHINE: &str = "localhost";

/// A loaded inventory. Loading has turned each application's record into pairs of its slaves.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Inventory {
    /// The version number of the content. Every change increments it.
    pub generation: Generation,
    /// The registered hosts, by SSH address.
    pub hosts: BTreeMap<HostAddress, Host>,
    /// The configuration groups, by name. A parameter that a group does not set has its default value.
    pub configs: BTreeMap<ConfigName, Overrides>,
    /// The registered clusters, by name.
    pub clusters: BTreeMap<ClusterName, Cluster>,
    /// The registered slaves, by id. Ids are unique across all clusters.
    pub slaves: BTreeMap<SlaveId, Slave>,
    /// The pinned host keys (`SHA256:…`) of jump hosts that are not in `hosts`, keyed by [`ssh_name`].
    pub jump_hosts: BTreeMap<String, Vec<String>>,
}

/// Parameters that an operator set, by name.
pub type Overrides = BTreeMap<String, Setting>;

/// Returns the name under which a host appears in SSH's `known_hosts` file.
pub fn ssh_name(host: &str, port: u16) -> String {
    if port == DEFAULT_SSH_PORT { host.to_owned() } else { format!("[{host}]:{port}") }
}

/// A host's login settings, data directory and failure domain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Host {
    /// The SSH login user. Nodes also run as this user, unless they get a [`crate::facts::system_user`].
    pub user: String,
    /// SSH port.
    #[serde(default = "default_ssh_port")]
    pub port: u16,
    /// The host groups that contain this host. A group name selects several hosts at once.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub group: Vec<String>,
    /// The pinned host keys (`SHA256:…`). The list is empty until a key has been accepted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub host_key: Vec<String>,
    /// Whether to pin the key that the host presents at first contact, without asking.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub accept_new: bool,
    /// Whether `sudo` on this host needs a password, for which the shell then prompts.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub sudo_password: bool,
    /// The absolute path of the directory that contains the node directories. If it is `None`, the path is
    /// chosen on the host (see [`crate::facts::observed::HostFacts::root`]).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data_dir: Option<String>,
    /// The failure domain for replica placement. A host without a zone counts as a zone of its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    /// Whether this is the shell's own machine, where steps run without SSH.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub local: bool,
    /// The name under which `~/.ssh/config` has the settings for this host, such as its key and its jump
    /// host. Commands accept it in place of the address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ssh_alias: Option<HostAddress>,
    /// Where SSH connects, if the host's peers use another address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ssh_address: Option<HostAddress>,
    /// The interface of the shell's machine that leads to a link-local `ssh_address`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ssh_interface: Option<String>,
    /// The path of a private key on the shell's machine, as for `ssh -i`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ssh_key: Option<String>,
    /// The content of the host's `/etc/machine-id` when a plan last found its nodes there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub machine_id: Option<String>,
}
fn default_ssh_port() -> u16 {
    DEFAULT_SSH_PORT
}

/// A cluster's identity, servers and parameters.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Cluster {
    /// The cluster's UUID, generated by `register cluster`. Every certificate and `Hello` message carries it.
    pub id: ClusterId,
    /// The wanted number of replicas of each tablet. After bootstrap, `apply config` carries out a change.
    pub replicas: u32,
    /// The initial number of tablets (Raft groups). This field cannot change after bootstrap, but splits add
    /// tablets to the ring.
    pub tablets: u16,
    /// Whether the operator has asked for exactly the default number of tablets. The first deploy then does
    /// not fit that number to the hosts.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_chosen_tablets: bool,
    /// The current members, in order of registration.
    pub servers: Vec<Server>,
    /// Removed members. Their numbers and directories are never reused.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub removed: Vec<Server>,
    /// The Raft id for the next server. Ids are never reused.
    pub next_node_id: NodeId,
    /// The configuration group to which the cluster is attached.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub config: Option<ConfigName>,
    /// Parameters set for this cluster alone. They override its group's values (see
    /// [`crate::wanted::parameters`]).
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub parameters: Overrides,
    /// Whether `start cluster` has bootstrapped ("founded") the ring.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub founded: bool,
}

/// A member of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Server {
    /// The number that operators use. It is unique in the cluster, including removed members.
    #[serde(rename = "No.")]
    pub number: MemberNo,
    /// The Raft id, which is never reused in the cluster.
    pub node_id: NodeId,
    /// The identity of the data directory. It is generated at registration and never reused.
    pub node_uuid: NodeUuid,
    /// The host and node port. The address is unique in the inventory.
    pub address: NodeAddress,
    /// Whether the address was changed after bootstrap. If so, ring maps may still hold the old address.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_moved: bool,
    /// Whether this is an initial member, registered before the cluster was bootstrapped.
    pub is_founder: bool,
    /// The seed members that a joining server contacts before it has the ring map.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub joins: Vec<NodeId>,
    /// SHA-256 of the `node.yaml` that the last deploy wrote.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deployed: Option<String>,
}

/// A proxy that runs next to applications and forwards their requests to a cluster. It stores no data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Slave {
    /// The cluster to which the slave forwards requests.
    pub cluster: ClusterName,
    /// The slave's host. `None` means the shell's own machine.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<HostAddress>,
    /// The identity in the slave's certificate. It is generated at registration.
    pub node_uuid: NodeUuid,
    /// The slave's listeners. No two pairs on one host may have overlapping addresses.
    #[serde(default)]
    pub pairs: Vec<Pair>,
    /// SHA-256 of the `node.yaml` that the last deploy wrote.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deployed: Option<String>,
}

/// The name of a server or slave, such as `c0-0` or `c0-slave1`. The node's directory and systemd unit are
/// named after it.
#[derive(
    Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, derive_more::Display,
)]
pub enum NodeName {
    /// A server, identified by cluster and member number.
    #[display("{_0}-{_1}")]
    Server(ClusterName, MemberNo),
    /// A slave, identified by cluster and slave id.
    #[display("{_0}-slave{_1}")]
    Slave(ClusterName, SlaveId),
}
impl NodeName {
    /// Returns the cluster that a server belongs to, or that a slave forwards to.
    pub fn cluster(&self) -> &ClusterName {
        match self {
            NodeName::Server(cluster, _) | NodeName::Slave(cluster, _) => cluster,
        }
    }
    /// Returns `true` for a server and `false` for a slave.
    pub fn is_server(&self) -> bool {
        matches!(self, NodeName::Server(..))
    }
    /// Returns the name as messages spell it: `server 0 of c0` or `slave 1`.
    pub fn spoken(&self) -> String {
        match self {
            NodeName::Server(cluster, number) => format!("server {number} of {cluster}"),
            NodeName::Slave(_, id) => format!("slave {id}"),
        }
    }
}
impl std::str::FromStr for NodeName {
    type Err = ();

    /// Parses names such as `c0-0` and `c0-slave1`, as `Display` writes them.
    fn from_str(word: &str) -> Result<NodeName, ()> {
        let (cluster, node) = word.rsplit_once('-').ok_or(())?;
        let cluster: ClusterName = cluster.parse().map_err(|_| ())?;
        let number = |word: &str| word.parse::<u32>().map_err(|_| ());
        match node.strip_prefix("slave") {
            Some(id) => Ok(NodeName::Slave(cluster, SlaveId(number(id)?))),
            None => Ok(NodeName::Server(cluster, MemberNo(number(node)?))),
        }
    }
}
/// Returns [`THIS_MACHINE`] as a host address.
pub fn this_machine() -> HostAddress {
    THIS_MACHINE.parse().expect("a constant that is a host name")
}

impl Host {
    /// Returns the settings of a host that is registered without any options.
    pub fn with_defaults() -> Host {
        Host {
            user: DEFAULT_USER.into(),
            port: DEFAULT_SSH_PORT,
            group: Vec::new(),
            host_key: Vec::new(),
            accept_new: false,
            sudo_password: false,
            data_dir: None,
            zone: None,
            local: false,
            ssh_alias: None,
            ssh_address: None,
            ssh_interface: None,
            ssh_key: None,
            machine_id: None,
        }
    }

    /// Returns the settings that are worth trying on another host of the same operator.
    pub fn for_another_host(&self) -> Host {
        let Host { user, port, accept_new, sudo_password, data_dir, ssh_key, .. } = self.clone();
        Host { user, port, accept_new, sudo_password, data_dir, ssh_key, ..Host::with_defaults() }
    }

    /// Returns a link-local SSH address with its interface, such as `fe80::1%eth0`.
    pub fn scoped_ssh_address(&self) -> Option<String> {
        Some(format!("{}%{}", self.ssh_address.as_ref()?, self.ssh_interface.as_ref()?))
    }
}

impl Default for Inventory {
    fn default() -> Self {
        Inventory::empty()
    }
}

impl Inventory {
    /// Returns an empty inventory at generation [`Generation::NONE`].
    pub fn empty() -> Inventory {
        Inventory {
            generation: Generation::NONE,
            hosts: BTreeMap::new(),
            configs: BTreeMap::new(),
            clusters: BTreeMap::new(),
            slaves: BTreeMap::new(),
            jump_hosts: BTreeMap::new(),
        }
    }

    /// Returns the pinned keys of all possible jump hosts, registered or not, keyed by [`ssh_name`].
    pub fn jump_pins(&self) -> BTreeMap<String, Vec<String>> {
        let registered = self.hosts.iter().filter(|(_, host)| !host.host_key.is_empty());
        let registered =
            registered.map(|(address, host)| (ssh_name(address.as_str(), host.port), host.host_key.clone()));
        self.jump_hosts.clone().into_iter().chain(registered).gather()
    }

    /// Returns a registered host. [`THIS_MACHINE`] is found even if it is not registered.
    pub fn host(&self, address: &HostAddress) -> Option<Cow<'_, Host>> {
        match self.hosts.get(address) {
            Some(host) => Some(Cow::Borrowed(host)),
            None if address.as_str() == THIS_MACHINE => {
                Some(Cow::Owned(Host { local: true, ..Host::with_defaults() }))
            }
            None => None,
        }
    }

    /// Returns the name by which the operator knows a host. That is its alias, unless the alias is only
    /// another IP address or also means another host.
    pub fn name_of<'a>(&'a self, address: &'a HostAddress) -> &'a HostAddress {
        let is_name = |alias: &&HostAddress| {
            alias.as_str().parse::<std::net::IpAddr>().is_err()
                && !self.hosts.contains_key(*alias)
                && self.hosts.values().filter(|host| host.ssh_alias.as_ref() == Some(*alias)).count() == 1
        };
        self.hosts.get(address).and_then(|host| host.ssh_alias.as_ref()).filter(is_name).unwrap_or(address)
    }

    /// Returns the address of the only host with this alias. Any other name is returned as it is.
    pub fn address_of(&self, name: &HostAddress) -> HostAddress {
        let mut named = self.hosts.iter().filter(|(_, host)| host.ssh_alias.as_ref() == Some(name));
        match (named.next(), named.next()) {
            (Some((address, _)), None) if !self.hosts.contains_key(name) => address.clone(),
            _ => name.clone(),
        }
    }

    /// Returns the name under which the cluster with this id is registered.
    pub(crate) fn name_of_cluster(&self, id: ClusterId) -> Option<&ClusterName> {
        self.clusters.iter().find_map(|(name, cluster)| (cluster.id == id).then_some(name))
    }

    /// Returns whether the inventory records that the cluster's ring has been bootstrapped.
    pub fn is_bootstrapped(&self, cluster: &ClusterName) -> bool {
        self.clusters.get(cluster).is_some_and(|cluster| cluster.founded)
    }

    /// Returns a cluster's current members in order of registration, or none for an unknown cluster.
    pub fn members_of(&self, cluster: &ClusterName) -> &[Server] {
        self.clusters.get(cluster).map(|cluster| cluster.servers.as_slice()).unwrap_or_default()
    }

    /// Returns a current member of a cluster. Removed members are not found.
    pub fn server(&self, cluster: &ClusterName, number: MemberNo) -> Option<&Server> {
        self.members_of(cluster).iter().find(|s| s.number == number)
    }

    /// Returns a current member, or a removed member whose directory may still exist.
    fn current_or_removed_server(&self, cluster: &ClusterName, number: MemberNo) -> Option<&Server> {
        let cluster = self.clusters.get(cluster)?;
        cluster.servers.iter().chain(&cluster.removed).find(|server| server.number == number)
    }

    /// Returns the names of a cluster's removed members.
    pub fn removed_of(&self, cluster: &ClusterName) -> Vec<NodeName> {
        let removed = self.clusters.get(cluster).map(|c| c.removed.as_slice()).unwrap_or_default();
        removed.iter().map(|server| NodeName::Server(cluster.clone(), server.number)).collect()
    }

    /// Returns the servers on registered hosts that the cluster had before `recover` created it again. They
    /// have lower numbers than its initial members.
    pub fn old_servers_of(&self, cluster: &ClusterName) -> Vec<NodeName> {
        let Some(entry) = self.clusters.get(cluster) else { return Vec::new() };
        let founders = entry.servers.iter().chain(&entry.removed).filter(|server| server.is_founder);
        let first = founders.map(|server| server.number).min();
        let is_old = |it: &&Server| Some(it.number) < first && self.hosts.contains_key(&it.address.host);
        entry.removed.iter().filter(is_old).map(|it| NodeName::Server(cluster.clone(), it.number)).collect()
    }

    /// Returns the hosts of a cluster's nodes and of its old servers, which may return.
    pub fn watched_hosts(&self, cluster: &ClusterName) -> std::collections::BTreeSet<HostAddress> {
        self.hosts_of([self.nodes_of(cluster), self.old_servers_of(cluster)].concat())
    }

    /// Returns the names of all nodes, cluster by cluster, with servers before slaves.
    pub fn node_names(&self) -> Vec<NodeName> {
        self.clusters.keys().flat_map(|cluster| self.nodes_of(cluster)).collect()
    }

    /// Returns a cluster's servers ordered by number, followed by its slaves.
    pub fn nodes_of(&self, cluster: &ClusterName) -> Vec<NodeName> {
        let mut nodes = self.servers_of(cluster);
        nodes.extend(self.slave_nodes_of(cluster));
        nodes
    }

    pub(crate) fn slave_nodes_of(&self, cluster: &ClusterName) -> Vec<NodeName> {
        self.slaves_of(cluster).into_iter().map(|id| NodeName::Slave(cluster.clone(), id)).collect()
    }

    /// Returns a cluster's servers ordered by number. The list is empty for an unknown cluster.
    pub fn servers_of(&self, cluster: &ClusterName) -> Vec<NodeName> {
        let numbers: BTreeSet<MemberNo> = self.members_of(cluster).iter().map(|s| s.number).gather();
        numbers.into_iter().map(|n| NodeName::Server(cluster.clone(), n)).collect()
    }

    /// Returns the ids of a cluster's slaves in ascending order. The list is empty for an unknown cluster.
    pub fn slaves_of(&self, cluster: &ClusterName) -> Vec<SlaveId> {
        self.slaves.iter().filter(|(_, s)| s.cluster == *cluster).map(|(id, _)| *id).collect()
    }

    /// Returns the pairs of all slaves of a cluster, ordered by slave.
    pub fn pairs_of(&self, cluster: &ClusterName) -> impl Iterator<Item = &Pair> {
        self.slaves.values().filter(move |slave| slave.cluster == *cluster).flat_map(|slave| &slave.pairs)
    }

    /// Returns the node name of a registered slave.
    pub fn slave_node(&self, id: SlaveId) -> Option<NodeName> {
        Some(NodeName::Slave(self.slaves.get(&id)?.cluster.clone(), id))
    }

    /// Returns the host of a node, which may be a removed member.
    pub fn host_of(&self, node: &NodeName) -> Option<HostAddress> {
        match node {
            NodeName::Server(cluster, number) => {
                Some(self.current_or_removed_server(cluster, *number)?.address.host.clone())
            }
            NodeName::Slave(_, id) => Some(self.slaves.get(id)?.host.clone().unwrap_or_else(this_machine)),
        }
    }

    /// Returns the hosts of these nodes. Unknown nodes are skipped.
    pub fn hosts_of(&self, nodes: impl IntoIterator<Item = impl Borrow<NodeName>>) -> BTreeSet<HostAddress> {
        nodes.into_iter().filter_map(|node| self.host_of(node.borrow())).gather()
    }

    /// Returns the servers and slaves on a host. A slave without a host counts as being on [`THIS_MACHINE`].
    pub fn nodes_on(&self, host: &HostAddress) -> Vec<NodeName> {
        let (mut nodes, local_host) = (Vec::new(), this_machine());
        for (name, cluster) in &self.clusters {
            let servers = cluster.servers.iter().filter(|server| server.address.host == *host);
            let numbers: BTreeSet<MemberNo> = servers.map(|server| server.number).gather();
            nodes.extend(numbers.into_iter().map(|number| NodeName::Server(name.clone(), number)));
            let is_on_host =
                |slave: &Slave| slave.cluster == *name && slave.host.as_ref().unwrap_or(&local_host) == host;
            let slaves = self.slaves.iter().filter(|(_, slave)| is_on_host(slave));
            nodes.extend(slaves.map(|(id, _)| NodeName::Slave(name.clone(), *id)));
        }
        nodes
    }

    /// Returns the UUID of a node, which may be a removed member whose directory still exists.
    pub fn uuid_of(&self, node: &NodeName) -> Option<NodeUuid> {
        match node {
            NodeName::Server(cluster, number) => {
                Some(self.current_or_removed_server(cluster, *number)?.node_uuid)
            }
            NodeName::Slave(_, id) => Some(self.slaves.get(id)?.node_uuid),
        }
    }

    /// Returns the digest of the configuration that the last deploy wrote for a node.
    pub fn deployed_of(&self, node: &NodeName) -> Option<&str> {
        match node {
            NodeName::Server(cluster, number) => self.server(cluster, *number)?.deployed.as_deref(),
            NodeName::Slave(_, id) => self.slaves.get(id)?.deployed.as_deref(),
        }
    }

    /// Returns a cluster's servers in the form that node configurations use, including their hosts' zones.
    pub fn server_entries(&self, cluster: &ClusterName) -> Vec<ServerEntry> {
        self.members_of(cluster).iter().map(|server| self.server_entry(server)).collect()
    }

    pub(crate) fn server_entry(&self, server: &Server) -> ServerEntry {
        ServerEntry {
            number: server.number,
            node_id: server.node_id,
            node_uuid: server.node_uuid,
            address: server.address.clone(),
            zone: self.hosts.get(&server.address.host).and_then(|h| h.zone.clone()),
        }
    }
}

/// Returns the path of a node's directory below its host's root directory.
pub fn node_dir(root: &str, node: &NodeName) -> String {
    format!("{}/{node}", root.trim_end_matches('/'))
}

impl Server {
    /// Returns an initial member of a cluster that has not been deployed yet.
    pub(crate) fn new(
        number: MemberNo,
        node_id: NodeId,
        node_uuid: NodeUuid,
        address: NodeAddress,
    ) -> Server {
        Server {
            number,
            node_id,
            node_uuid,
            address,
            has_moved: false,
            is_founder: true,
            joins: Vec::new(),
            deployed: None,
        }
    }
}

impl Slave {
    /// Returns a slave without pairs that has not been deployed yet.
    pub fn new(cluster: ClusterName, host: Option<HostAddress>, node_uuid: NodeUuid) -> Slave {
        Slave { cluster, host, node_uuid, pairs: Vec::new(), deployed: None }
    }
}

impl Cluster {
    /// Returns the number for the next member. Removed members' numbers are skipped, because their
    /// directories may still exist.
    pub fn next_number(&self) -> MemberNo {
        let all = self.servers.iter().chain(&self.removed).map(|server| server.number.0 + 1);
        MemberNo(all.max().unwrap_or(0))
    }

    /// Returns the effective number of replicas per tablet: the configured number, capped at the number of
    /// servers.
    pub fn copies(&self) -> u32 {
        self.replicas.min(self.servers.len() as u32)
    }
}
