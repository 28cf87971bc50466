//! Starts a server from its directory, and shuts it down cleanly. A start loads the certificates, binds the
//! listeners, opens the disk and opens the Raft groups, in this order. Each step has its own [`StartError`].
//! A crash at any point does not prevent the next start.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use dkc_base::ids::NodeUuid;
use dkc_cluster::config::{NodeConfig, ServerRole, paths};
use dkc_log::LogError;
use dkc_net::certificates::Signer;
use dkc_net::{Identity, Listener, NodeRole, Tls, TlsError};
use dkc_node::config::ConfigError;
use dkc_node::control::ControlError;
use dkc_node::directory_lock::LockError;
use dkc_node::history::History;
use dkc_node::slave_error::SlaveError;
use dkc_node::{control, metrics_port};
use dkc_platform::fatal;
use dkc_platform::task::of_this_node;
use dkc_router::Router;
use futures::future::BoxFuture;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::disk::{Disk, DiskError};
use crate::drivers::cluster_events::{note_absences, note_merges};
use crate::drivers::eviction::keep_quotas;
use crate::drivers::key_events::publish_key_events;
use crate::own_router;
use crate::server::{Parts, Server};
use crate::state::replica_error::ReplicaError;

#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error("{}: this directory has no data yet; `dkcd init --dir DIR --uuid UUID` makes it, once", path.display())]
    NoIdentity { path: PathBuf },
    #[error("{}: the data belongs to node {found}, the configuration is for node {wanted}; nothing was touched", path.display())]
    OtherIdentity { path: PathBuf, found: String, wanted: NodeUuid },
    #[error("{}: {words}; {}", path.display(), fatal::HOW_TO_SERVE_AGAIN)]
    Removed { path: PathBuf, words: String },
    #[error("{}: {words}", path.display())]
    PutBack { path: PathBuf, words: String },
    #[error("{}: {source}", path.display())]
    File { path: PathBuf, source: io::Error },
    #[error(transparent)]
    Lock(#[from] LockError),
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error(transparent)]
    Open(#[from] ReplicaError),
    #[error("cannot listen on {address}: {source}")]
    Listen { address: String, source: io::Error },
    #[error(transparent)]
    Control(#[from] ControlError),
    #[error(transparent)]
    Slave(#[from] SlaveError),
}

impl StartError {
    /// Returns whether the node's data is corrupt, so that every further start would fail too.
    pub fn is_damage(&self) -> bool {
        match self {
            StartError::Disk(error) => error.is_damage(),
            StartError::Open(error) => error.is_damage(),
            _ => false,
        }
    }

    pub fn exit_status(&self) -> i32 {
        use StartError::*;
        match self {
            Config(_)
            | NoIdentity { .. }
            | OtherIdentity { .. }
            | Removed { .. }
            | PutBack { .. }
            | Tls(_) => fatal::EXIT_CONFIG,
            Slave(SlaveError::NotASlave | SlaveError::Tls(_)) => fatal::EXIT_CONFIG,
            Lock(LockError::Io { .. }) => fatal::EXIT_DISK,
            Disk(DiskError::Log(LogError::InUse { .. }))
            | Lock(LockError::Held { .. })
            | Listen { .. }
            | Control(_)
            | Slave(_) => 1,
            File { .. } | Disk(_) | Open(_) => fatal::EXIT_DISK,
        }
    }
}

/// A server with everything that a real process adds: certificates, the control socket, history and metrics.
///
/// Its futures are boxed, so that their code is generated in this crate and not in the caller.
pub struct ServerProcess {
    server: Arc<Server>,
    tasks: JoinSet<()>,
    history: Arc<History>,
    socket: PathBuf,
}

impl ServerProcess {
    /// Opens the server's directory and starts to serve. The caller sets `stopped` to true when the node is
    /// asked to stop.
    pub fn start(
        directory: PathBuf,
        config: NodeConfig,
        role: ServerRole,
        has_failed_before: bool,
        stopped: watch::Receiver<bool>,
    ) -> BoxFuture<'static, Result<ServerProcess, StartError>> {
        Box::pin(start(directory, config, role, has_failed_before, stopped))
    }

    /// Transfers leadership, closes the groups, makes everything durable and removes the control socket.
    pub fn stop(self) -> BoxFuture<'static, Result<(), StartError>> {
        let ServerProcess { server, mut tasks, history, socket } = self;
        Box::pin(async move {
            history.close().await;
            server.leadership().transfer_all().await;
            tasks.shutdown().await;
            dkc_node::logging::end_of_groups(&server.local().parameters().log_level);
            server.close().await.map_err(DiskError::from)?;
            server.save_feed();
            if let Err(error) = std::fs::remove_file(socket) {
                tracing::warn!(%error, "control socket not removed");
            }
            tracing::info!("stopped");
            Ok(())
        })
    }
}

async fn start(
    directory: PathBuf,
    config: NodeConfig,
    role: ServerRole,
    has_failed_before: bool,
    stopped: watch::Receiver<bool>,
) -> Result<ServerProcess, StartError> {
    let identity = Identity { cluster: config.cluster_id, role: NodeRole::Server, node: config.node_uuid };
    let tls = Tls::load(&directory, identity)?;
    // Bind before opening the disk, so that a port in use is reported at once.
    let parameters = &config.parameters;
    let listening = Listener::bind(&role.listen, tls.clone(), parameters.connections_max).await;
    let listener =
        listening.map_err(|source| StartError::Listen { address: role.listen.to_string(), source })?;
    let socket = directory.join(paths::CONTROL_SOCKET);
    let control = control::open(&socket)?;
    if role.is_founder {
        crate::first_start::record(&directory);
    }
    let began = Instant::now();
    let disk = Disk::open(&directory, &config, &role).await?;
    let parts = Parts {
        directory: directory.clone(),
        config,
        role,
        tls,
        listener,
        disk,
        began,
        has_failed_before,
        stopped,
    };
    let damaged = parts.directory.join(paths::DAMAGED);
    let RunningServer { server, router, mut tasks } = RunningServer::start(parts).await?;
    // The start succeeded, so remove the file in which an earlier start recorded that the data was corrupt.
    // The data may have been restored since.
    let _ = std::fs::remove_file(damaged);
    let workers = server.workers();
    workers.spawn(&mut tasks, "certificates", server.certificates().clone().keep(Signer::Own));
    let handler = Arc::new(crate::control::ServerControl::new(server.clone(), router));
    server.serve_backup_nodes(handler.clone());
    let history = History::new(&directory, handler.clone());
    workers.spawn(&mut tasks, "history", history.clone().keep());
    workers.spawn(&mut tasks, "merge-events", note_merges(server.meta().group().clone()));
    let watched = server.clone();
    let absences =
        async move { note_absences(watched.meta().group(), watched.ring(), watched.liveness()).await };
    workers.spawn(&mut tasks, "absence-events", absences);
    workers.spawn(&mut tasks, "control-socket", control::serve(control, history.clone()));
    let in_use = server.local().in_use().subscribe();
    let tls = Some(server.certificates().tls().clone());
    let metrics = metrics_port::serve(in_use, |all| all.metrics_port, handler, tls);
    workers.spawn(&mut tasks, "metrics-port", metrics);
    tracing::info!(node = %server.local().id(), address = %server.local().role().listen, release = env!("CARGO_PKG_VERSION"), "serving");
    Ok(ServerProcess { server, tasks, history, socket })
}

/// A running server with its router and background tasks. Dropping `tasks` aborts the tasks.
pub struct RunningServer {
    pub server: Arc<Server>,
    pub router: Router,
    pub tasks: JoinSet<()>,
}

impl RunningServer {
    /// Opens the groups and starts all background tasks of a server.
    pub async fn start(parts: Parts) -> Result<RunningServer, StartError> {
        let (tls, mut tasks) = (parts.tls.clone(), JoinSet::new());
        let server = Server::start(parts, &mut tasks).await?;
        let router = own_router::start(&server, tls, &mut tasks);
        let (own_server, through) = (server.clone(), router.clone());
        tasks.spawn(of_this_node(async move {
            let (tuning, workers) = (own_server.local().tuning(), own_server.workers());
            let evicting = workers
                .register("eviction", keep_quotas(&tuning.quotas, own_server.replicas(), through.clone()));
            let recovering = workers.register(
                "transactions",
                own_server.coordinator().run(own_server.replicas(), through.clone()),
            );
            let publishing = workers.register("key-events", publish_key_events(&tuning.outbox, through));
            futures::future::join3(evicting, publishing, recovering).await;
        }));
        server.workers().spawn(&mut tasks, "standby", server.standby().clone().run(router.clone()));
        let round_trip = std::time::Duration::from_millis(server.local().parameters().round_trip_ms);
        let changing = server.layouts().clone().run(router.clone(), round_trip);
        server.workers().spawn(&mut tasks, "layouts", changing);
        Ok(RunningServer { server, router, tasks })
    }
}
