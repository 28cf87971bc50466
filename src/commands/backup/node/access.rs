//! Makes the shell act as the backup node that `DKC_BACKUP_NODE` names. It then uses a private inventory,
//! which follows the ring map, and reaches the servers only at their node ports.
//!
//! *Invariant:* while no server answers, the inventory keeps the members that it last knew.

use std::fs::File;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use dkc_base::saved_text;
use dkc_cluster::backup_node::{NODE_DIR_VARIABLE, STATE_DIR};
use dkc_cluster::config::{NodeConfig, ServerEntry, paths};
use dkc_cluster::control::{ControlReply, ControlRequest};
use dkc_cluster::ring::RingMap;
use dkc_inventory::model::{CONTACTS_MAX, Inventory};
use dkc_inventory::yaml;
use dkc_net::{Identity, NodeRole, Target, Tls};
use dkc_platform::durable_file::{self, PRIVATE_MODE};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, timeout_at};

use crate::errors::{CommandError, codes};
use crate::execution::session::Session;
use crate::hosts::fleet::NodePorts;
use crate::local::store::Store;

const REFRESH_INTERVAL: Duration = Duration::from_secs(5);
const RING_TIMEOUT: Duration = Duration::from_secs(5);
/// After the first ring map, the other servers have this long to send a newer one.
const NEWER_RING_TIMEOUT: Duration = Duration::from_millis(300);
/// The node's shells run concurrently, and take turns in writing the inventory.
const LOCK_FILE: &str = ".ring-view.lock";

pub(crate) struct NodeAccess {
    pub store: Store,
    config_path: PathBuf,
    ports: Arc<NodePorts>,
}

impl NodeAccess {
    /// Returns whether a backup node has started this process.
    pub(crate) fn is_given() -> bool {
        std::env::var_os(NODE_DIR_VARIABLE).is_some()
    }

    /// Returns `None` unless the variable is set. Otherwise it makes sure that the inventory exists.
    pub(crate) fn from_environment() -> Result<Option<NodeAccess>, CommandError> {
        let Some(dir) = std::env::var_os(NODE_DIR_VARIABLE).filter(|dir| !dir.is_empty()) else {
            return Ok(None);
        };
        NodeAccess::open(dir.clone().into()).map(Some).map_err(|cause| {
            let message = format!("cannot act as the backup node in {}", dir.to_string_lossy());
            CommandError::new(&codes::INVENTORY_UNREADABLE, message).cause(cause)
        })
    }

    fn open(dir: PathBuf) -> Result<NodeAccess, String> {
        let config_path = dir.join(paths::CONFIG);
        let file = read_config(&config_path)?;
        let identity = Identity { cluster: file.cluster_id, role: NodeRole::Slave, node: file.node_uuid };
        let tls = Tls::load(&dir, identity).map_err(|error| error.to_string())?;
        let ports = Arc::new(NodePorts::new(tls, dir.join(paths::CONTROL_SOCKET)));
        let access =
            NodeAccess { store: Store::at(dir.join(STATE_DIR).join("inventory")), config_path, ports };
        access.save(&file, None)?;
        Ok(access)
    }

    /// Makes the session use the node ports. Updates the inventory now, and then until the shell ends.
    pub(crate) async fn attach(self, session: &Session) {
        session.fleet.use_node_ports(self.ports.clone());
        if let Err(cause) = self.refresh().await {
            session.ui.warn(&format!("the list of servers may be out of date: {cause}"));
        }
        tokio::spawn(async move {
            loop {
                tokio::time::sleep(REFRESH_INTERVAL).await;
                // The next command warns of a failure that lasts.
                let _ = self.refresh().await;
            }
        });
    }

    async fn refresh(&self) -> Result<(), String> {
        let file = read_config(&self.config_path)?;
        let known = self.store.load().unwrap_or_default().server_entries(&file.cluster);
        let mut targets: Vec<Target> = known.iter().map(Target::from).collect();
        targets.extend(file.servers.iter().filter(|seed| !known.contains(seed)).map(Target::from));
        for some in targets.chunks(CONTACTS_MAX) {
            if let Some(ring) = self.newest_ring(some).await.filter(|ring| ring.cluster == file.cluster_id) {
                return self.save(&file, Some(&ring));
            }
        }
        Ok(())
    }

    /// The saved version is not compared, because a cluster that was created again repeats its versions.
    async fn newest_ring(&self, targets: &[Target]) -> Option<RingMap> {
        let request = ControlRequest::Ring;
        let mut replies = FuturesUnordered::new();
        for target in targets {
            replies.push(self.ports.ask(target, &request));
        }
        let (mut rings, mut deadline) = (Vec::new(), Instant::now() + RING_TIMEOUT);
        while let Ok(Some(reply)) = timeout_at(deadline, replies.next()).await {
            if let Some(ControlReply::Ring(Some(ring))) = reply {
                deadline = deadline.min(Instant::now() + NEWER_RING_TIMEOUT);
                rings.push(ring);
            }
        }
        rings.into_iter().max_by_key(|ring| ring.version)
    }

    /// Writes the inventory if it has changed. A damaged inventory is replaced.
    fn save(&self, file: &NodeConfig, ring: Option<&RingMap>) -> Result<(), String> {
        let path = self.store.inventory_file();
        let failed = |error: std::io::Error| format!("cannot write {}: {error}", path.display());
        durable_file::create_private_directory(self.store.dir()).map_err(failed)?;
        let lock = File::create(self.store.dir().join(LOCK_FILE)).map_err(failed)?;
        lock.lock().map_err(failed)?;
        let saved = self.store.load().unwrap_or_default();
        let cluster = saved.clusters.get(&file.cluster).filter(|cluster| cluster.id == file.cluster_id);
        let (members, replicas): (Vec<ServerEntry>, u32) = match (ring, cluster) {
            (Some(ring), _) => (ring.nodes.iter().map(ServerEntry::from).collect(), ring.replicas),
            (None, Some(cluster)) => (saved.server_entries(&file.cluster), cluster.replicas),
            // The number of replicas is unknown, and 1 causes no report of too few servers.
            (None, None) => (file.servers.clone(), 1),
        };
        let view = Inventory::ring_view(file, &members, replicas);
        if view == saved {
            return Ok(());
        }
        if let Some(fault) = yaml::fault_of(&view) {
            // Old members can contradict a new configuration until the next ring map arrives.
            return if ring.is_none() && cluster.is_some() { Ok(()) } else { Err(fault) };
        }
        // After a rollback, the node's earlier program reads this file.
        let text = yaml::to_text_after(&view, yaml::FileVersion::One, "");
        durable_file::replace(&path, text.as_bytes(), PRIVATE_MODE).map_err(failed)
    }
}

fn read_config(path: &std::path::Path) -> Result<NodeConfig, String> {
    let bytes = std::fs::read(path).map_err(|error| format!("cannot read {}: {error}", path.display()))?;
    NodeConfig::parse(&saved_text::decode_lossy(&bytes), paths::CONFIG).map_err(|error| error.to_string())
}
