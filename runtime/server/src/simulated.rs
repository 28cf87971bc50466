//! Runs a server on a simulated host. It is the real server code without certificates, control socket and
//! signals.

use std::path::PathBuf;
use std::sync::Arc;

use dkc_cluster::config::{NodeConfig, Role};
use dkc_net::{Identity, Listener, NodeRole, Tls};
use dkc_platform::simulation::process::{CrashKind, Process};
use dkc_platform::simulation::task::{of_this_node, spawn_in};
use dkc_platform::simulation::world;
use dkc_router::Router;
use futures::future::BoxFuture;
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

use crate::disk::Disk;
use crate::server::Server;
use crate::{Parts, RunningServer, StartError};

/// A process that runs a server.
pub struct Node {
    pub process: Arc<Process>,
    pub server: Arc<Server>,
    pub router: Router,
}

impl Node {
    /// Starts the server of `config` on its host, with the current contents of its disk.
    ///
    /// The future is boxed, so that the server's code is generated in this crate and not again in the caller.
    pub fn start(config: NodeConfig, clock_offset_ms: i64) -> BoxFuture<'static, Option<Node>> {
        Box::pin(Node::start_process(config, clock_offset_ms))
    }

    async fn start_process(config: NodeConfig, clock_offset_ms: i64) -> Option<Node> {
        let Role::Server(role) = config.role.clone() else { panic!("only servers are simulated as nodes") };
        let process = Process::begin(role.listen.host.as_str(), clock_offset_ms);
        let (started, is_started) = oneshot::channel();
        let main = spawn_in(&process, async move {
            match begin(config).await {
                Ok(mut running) => {
                    // The server keeps running even if the caller has stopped waiting for it.
                    let _ = started.send((running.server.clone(), running.router.clone()));
                    while running.tasks.join_next().await.is_some() {}
                }
                Err(error) => world().fail(format!("a node does not start: {error}")),
            }
        });
        drop(main);
        // The channel fails if the process was stopped while starting, or could not start.
        is_started.await.ok().map(|(server, router)| Node { process, server, router })
    }

    pub fn end(self, crash_kind: CrashKind) {
        self.process.end(crash_kind);
    }
}

async fn begin(config: NodeConfig) -> Result<RunningServer, StartError> {
    let Role::Server(role) = config.role.clone() else { panic!("only servers are simulated as nodes") };
    let identity = Identity { cluster: config.cluster_id, role: NodeRole::Server, node: config.node_uuid };
    let tls = Tls::without_certificates(identity);
    let listening = Listener::bind(&role.listen, tls.clone(), config.parameters.connections_max).await;
    let listener =
        listening.map_err(|source| StartError::Listen { address: role.listen.to_string(), source })?;
    let directory = PathBuf::from(role.listen.host.as_str());
    let began = Instant::now();
    let disk = of_this_node(Disk::open(&directory, &config, &role)).await?;
    let (_, stopped) = watch::channel(false);
    let has_failed_before = false;
    RunningServer::start(Parts {
        directory,
        config,
        role,
        tls,
        listener,
        disk,
        began,
        has_failed_before,
        stopped,
    })
    .await
}
