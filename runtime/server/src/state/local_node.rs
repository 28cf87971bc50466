//! Holds this server's identity, role and current parameters.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use dkc_base::ids::{NodeId, RingVersion};
use dkc_cluster::config::{NodeConfig, Parameters, ServerRole};
use dkc_cluster::wire::Hello;
use dkc_node::config::ActiveConfig;
use dkc_platform::histogram::Histogram;
use dkc_raft::Tuning;
use tokio::time::Instant;

use crate::disk::memory;

pub struct LocalNode {
    /// The configuration as it was when the process started. A reload does not update it, so read reloadable
    /// parameters from `in_use`.
    config: NodeConfig,
    role: ServerRole,
    in_use: ActiveConfig,
    tuning: Arc<Tuning>,
    write_latency: Arc<Histogram>,
    started: Instant,
}

impl LocalNode {
    pub fn new(directory: &Path, config: NodeConfig, role: ServerRole) -> LocalNode {
        let in_use = ActiveConfig::new(directory, config.clone());
        let tuning = Tuning::of(&config.parameters, memory::queue_bytes(&config.parameters));
        tuning.set_memcached_value_max_bytes(in_use.config().parameters.memcached_value_max_bytes());
        LocalNode { in_use, tuning, write_latency: Arc::default(), config, role, started: Instant::now() }
    }

    pub fn id(&self) -> NodeId {
        self.role.node_id
    }

    pub fn config(&self) -> &NodeConfig {
        &self.config
    }

    pub fn role(&self) -> &ServerRole {
        &self.role
    }

    pub fn in_use(&self) -> &ActiveConfig {
        &self.in_use
    }

    /// Returns the latency histogram of writes to the tablets that this server leads.
    pub fn write_latency(&self) -> &Arc<Histogram> {
        &self.write_latency
    }

    /// Returns the reloadable settings that all groups of this server share, together with their shared
    /// state, such as quotas and the buffer of keyspace events.
    pub fn tuning(&self) -> &Arc<Tuning> {
        &self.tuning
    }

    /// Returns the current parameters, including reloaded ones.
    pub fn parameters(&self) -> Parameters {
        self.in_use.config().parameters.clone()
    }

    pub fn uptime(&self) -> Duration {
        self.started.elapsed()
    }

    pub fn hello(&self, ring_version: RingVersion) -> Hello {
        Hello {
            cluster: self.config.cluster_id,
            node: self.config.node_uuid,
            node_id: self.id(),
            ring_version,
            release: env!("CARGO_PKG_VERSION").into(),
        }
    }
}
