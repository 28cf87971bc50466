//! Defines `node.yaml`, the configuration file of one node, and the paths in the node's directory.
//!
//! The shell generates the file from the inventory, and the daemon reads it. A generated file lists every
//! parameter with its value, and contains no secrets.

use std::collections::BTreeMap;

use dkc_base::ids::{ClusterId, ClusterName, MemberNo, NodeAddress, NodeId, NodeUuid, SlaveId};
use serde::{Deserialize, Serialize};

use crate::ring::Node;

mod change;
mod derived;
mod emulation;
mod hold;
pub(crate) mod pair;
mod parameters;
mod parse;
mod password;
mod protocol;
mod setting;
pub mod sizing;
mod socket_access;
#[cfg(test)]
mod tests;
mod vocabulary;

pub use change::ConfigChange;
pub use emulation::Emulation;
pub use hold::FormatHold;
pub use pair::{DATABASES, Pair, PairCache, PairCertificate, Upstream, UpstreamAccess, UpstreamWrites};
pub use parameters::{
    Change, LogFormat, MetricsAccess, PARAMETERS, Parameter, Parameters, Range, ReadPolicy, RetiredParameter,
    SERVICEOUT_AFTER_MIN_MS, Switch, THREADS_MAX,
};
pub use parse::BadConfig;
pub use password::{PasswordHash, password_text};
pub use protocol::Protocol;
pub use setting::Setting;
pub use socket_access::SocketAccess;
pub use vocabulary::Vocabulary;

/// The version of the file's format.
pub const NODE_CONFIG_VERSION: u32 = 1;

/// The content of `node.yaml`. A deploy writes it; `NodeConfig::parse` reads and checks it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeConfig {
    /// The format version, which must be [`NODE_CONFIG_VERSION`].
    pub version: u32,
    /// The cluster's name, used in messages and paths. The cluster's identity is `cluster_id`.
    pub cluster: ClusterName,
    /// The cluster's id. Peers whose certificate or `Hello` names another cluster are refused.
    pub cluster_id: ClusterId,
    /// The node's identity. It must match `data/identity` and the SAN URI of the node's certificate.
    pub node_uuid: NodeUuid,
    /// Whether the node is a server or a slave. This cannot change once its directory is initialised.
    #[serde(with = "serde_yaml::with::singleton_map")]
    pub role: Role,
    /// For a server, the cluster's initial members. For a slave, the servers to contact first.
    pub servers: Vec<ServerEntry>,
    /// The new addresses of servers that have moved. The node tries them as well as the addresses in the ring
    /// map.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub moved: MovedAddresses,
    /// The parameters. Any that the file omits have their default values.
    pub parameters: Parameters,
}

/// The new addresses of servers, by UUID.
pub type MovedAddresses = BTreeMap<NodeUuid, NodeAddress>;

/// The two kinds of node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase", deny_unknown_fields)]
pub enum Role {
    /// A server, which holds replicas and participates in Raft.
    Server(ServerRole),
    /// A slave, which is a proxy for applications and holds no data.
    Slave(SlaveRole),
}

/// The settings that only a server has.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ServerRole {
    /// The server's number (`No.`) in the inventory.
    pub number: MemberNo,
    /// The server's Raft id. It is assigned at registration and never reused.
    pub node_id: NodeId,
    /// The address on which the node port listens, and to which other nodes connect.
    pub listen: NodeAddress,
    /// The failure domain that the operator assigned. Replicas are spread across zones. With `None`, the host
    /// counts as its own zone. The ring map has the zone that placement uses. This field tells the shells of
    /// other operators which zone is wanted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    /// The initial number of tablets. It is used only at bootstrap.
    pub tablets: u16,
    /// The replicas per tablet, from 1 to `REPLICAS_MAX`. The server uses it only at bootstrap. Afterwards it
    /// tells the shells of other operators which number is wanted.
    pub replicas: u32,
    /// Whether the server is an initial member of the cluster. It is false for later members.
    pub is_founder: bool,
}

/// The settings that only a slave has.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SlaveRole {
    /// The slave's id, which is unique within the cluster.
    pub id: SlaveId,
    /// The slave's listeners. No two may have the same address.
    pub pairs: Vec<Pair>,
}

/// A server's entry in [`NodeConfig::servers`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ServerEntry {
    /// The server's number (`No.`) in the inventory.
    pub number: MemberNo,
    /// The server's Raft id.
    pub node_id: NodeId,
    /// The identity that the server's certificate must show. Any other node at this address is refused.
    pub node_uuid: NodeUuid,
    /// The address of the server's node port.
    pub address: NodeAddress,
    /// The server's failure domain (see [`ServerRole::zone`]).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
}

impl NodeConfig {
    /// Returns the pairs as they are in the inventory, without the addresses that a deploy adds.
    pub fn registered_pairs(&self) -> Vec<Pair> {
        self.pairs().iter().map(|pair| Pair { announce: Vec::new(), ..pair.clone() }).collect()
    }

    /// Returns the wanted number of replicas. Only a server's configuration has it.
    pub fn replicas(&self) -> Option<u32> {
        match &self.role {
            Role::Server(server) => Some(server.replicas),
            Role::Slave(_) => None,
        }
    }

    /// Returns a slave's listeners. A server has none.
    pub fn pairs(&self) -> &[Pair] {
        match &self.role {
            Role::Slave(slave) => &slave.pairs,
            Role::Server(_) => &[],
        }
    }
}

impl From<&Node> for ServerEntry {
    fn from(node: &Node) -> ServerEntry {
        ServerEntry {
            number: node.number,
            node_id: node.node_id,
            node_uuid: node.uuid,
            address: node.address.clone(),
            zone: node.zone.clone(),
        }
    }
}

/// The names of the files and directories on a host.
///
/// Unless stated otherwise, paths are relative to the node's directory. That is `<root>/<cluster>-<no>` for a
/// server and `<root>/<cluster>-slave<id>` for a slave. Programs are installed as `<root>/bin/<first 16 hex
/// digits of sha256>/dkc`, and `<node dir>/dkcd` links to the one in use.
pub mod paths {
    /// The file that marks a node's directory. It contains one line with the node's UUID.
    pub const NODE_MARKER: &str = ".dkc-node";
    /// The directory in the root that has one subdirectory for each program that a node on this host uses.
    pub const BIN_DIR: &str = "bin";
    /// The name of the executable in a subdirectory of `BIN_DIR`.
    pub const PROGRAM: &str = "dkc";
    /// The symbolic link to the executable in use.
    pub const PROGRAM_LINK: &str = "dkcd";
    /// The node's configuration file, which holds a `NodeConfig` as YAML.
    pub const CONFIG: &str = "node.yaml";
    /// The directory for keys and certificates. Only the service's user can read the keys.
    pub const TLS_DIR: &str = "tls";
    /// The cluster's one or two CA certificates, in PEM.
    pub const TLS_CA: &str = "tls/ca.pem";
    /// The node's key, its certificate and the issuer's certificate. They share one file, so that key and
    /// certificate are replaced atomically.
    pub const TLS_CERT: &str = "tls/node.pem";
    /// The key file of earlier releases. It is read only if `TLS_CERT` contains no key.
    pub const TLS_KEY: &str = "tls/node.key";
    /// The key and certificate of a server's intermediate CA. The server uses it to renew its own certificate
    /// and the certificates of slaves.
    pub const TLS_ISSUER: &str = "tls/issuer.pem";
    /// A copy of the certificates in `TLS_CERT` without the key, for users who may not read keys. The node
    /// does not depend on it.
    pub const TLS_CERT_SHOWN: &str = "tls/node.crt";
    /// A copy of the certificate in `TLS_ISSUER` without the key.
    pub const TLS_ISSUER_SHOWN: &str = "tls/issuer.crt";
    /// The directory for the Raft log and the state. If it is lost, only other replicas can restore the data.
    pub const DATA_DIR: &str = "data";
    /// The directory in which a slave keeps its certificate for the partner of its cluster, in a `TLS_DIR`.
    pub const PARTNER_DIR: &str = "data/partner";
    /// The file with the node's UUID, written by `dkcd init`. A node never starts on a data directory without
    /// it.
    pub const IDENTITY: &str = "data/identity";
    /// The directory for the segments of the Raft log, which all groups share.
    pub const RAFT_LOG_DIR: &str = "data/log";
    /// The directory of the LSM store, which holds the rows of all tablets.
    pub const STATE_DIR: &str = "data/state";
    /// The file with a server's own starts and the log positions that other servers have reported. It is used
    /// to detect a rolled-back data directory (see [`crate::lineage`]).
    pub const LINEAGE: &str = "data/lineage";
    /// The file that marks a data directory as rolled back. It names the server that remembers a later state
    /// of this one. The daemon does not start while the file exists.
    pub const PUT_BACK: &str = "data/PUT_BACK";
    /// The file with the time of the last complete backup that this server was told of, in milliseconds since
    /// the Unix epoch. Only the metrics use it, so it is safe to delete.
    pub const LAST_BACKUP: &str = "data/last-backup";
    /// The file with the continuous backups that follow the cluster. Only the status and the metrics use it,
    /// so it is safe to delete.
    pub const CONSUMERS: &str = "data/consumers.json";
    /// The file in which a stopped server keeps its recent changes for the change feed. The next start
    /// deletes it. Deleting it earlier loses no data, but consumers may get a gap.
    pub const SAVED_FEED: &str = "data/saved-feed";
    /// The file that marks a node as removed from the cluster. It names the server that reported the removal.
    /// The daemon does not start while the file exists.
    pub const REMOVED: &str = "REMOVED";
    /// The directory for runtime files, which are recreated at each start.
    pub const RUN_DIR: &str = "run";
    /// The Unix socket for `ControlRequest`s and text commands. Its mode is 0600, or 0660 if the directory is
    /// open to its group.
    pub const CONTROL_SOCKET: &str = "run/control.sock";
    /// The file with the process id of dkc's supervisor, which is used on hosts without systemd.
    pub const PID_FILE: &str = "run/dkcd.pid";
    /// The file that the daemon locks while it runs. It contains the daemon's process id.
    pub const DAEMON_LOCK: &str = "run/daemon.lock";
    /// The file with the reason why the supervisor has stopped restarting the daemon. It normally does not
    /// exist.
    pub const GAVE_UP: &str = "run/gave-up";
    /// The file with the reason why the data was unreadable at the last start. A successful start removes it.
    pub const DAMAGED: &str = "run/damaged";
    /// The file with the number of restarts by the current supervisor and the reason for the last one, such
    /// as `3 signal: 9 …`.
    pub const RESTARTS: &str = "run/restarts";
    /// The file that names the condition for which a starting node is waiting. It is removed once the node
    /// has started.
    pub const WAITING: &str = "run/waiting";
    /// The directory for the daemon's output on hosts without systemd. The supervisor rotates its files.
    pub const LOG_DIR: &str = "log";
    /// The current log file. Rotated files have a numeric suffix.
    pub const LOG_FILE: &str = "log/dkcd.log";
    /// The directory in the root with one file for each step of a plan that the shell has finished on this
    /// host, named `<operation>-<step>`.
    pub const RECEIPTS_DIR: &str = "receipts";
}
