//! Runs a temporary slave on this machine for one run of `bench`. It is installed like any other slave, but
//! in a private directory that is deleted afterwards, together with its key. It is never added to the
//! inventory.

use std::fs::{DirBuilder, OpenOptions};
use std::io::{self, Write};
use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use dkc_base::ids::{ClusterId, ClusterName, HostAddress, NodeUuid, SlaveId};
use dkc_cluster::config::{Pair, Protocol, paths};
use dkc_cluster::control::{ControlReply, ControlRequest};
use dkc_inventory::model::{Inventory, NodeName, Slave};
use dkc_inventory::render;
use dkc_platform::retry::Retry;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::process::{Child, Command};

use super::{bench_error, namespace};
use crate::errors::CommandError;
use crate::execution::session::Session;
use crate::hosts::fleet::Host;
use crate::hosts::fleet::local::LocalHost;
use crate::local::authority::{Authority, Subject};

/// Time allowed for the slave to connect to the servers. It listens immediately, and each connection takes
/// less than a second.
const READY_TIMEOUT: Duration = Duration::from_secs(10);
const READY_POLL_INTERVAL: Duration = Duration::from_millis(50);
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// Time allowed for a graceful stop before the process is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct OwnSlave {
    /// The address of the slave's memcached listener.
    pub listen: String,
    dir: Directory,
    process: Child,
}

/// A temporary directory that is deleted on drop.
pub(super) struct Directory(pub PathBuf);
impl Drop for Directory {
    fn drop(&mut self) {
        // Ignore errors: the directory holds nothing of value.
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

impl OwnSlave {
    pub(crate) async fn start(session: &Session, name: &ClusterName) -> Result<OwnSlave, CommandError> {
        let base_error =
            || bench_error(format!("bench of {name} through a temporary slave")).now("no request was sent");
        let inventory = session.inventory()?;
        let uuid = NodeUuid(uuid::Uuid::new_v4());
        let cluster_id = inventory.clusters.get(name).map(|cluster| cluster.id).expect("it was looked up");
        let authority = Authority::open(&session.store.authority_dir(), name, cluster_id)
            .and_then(|authority| authority.issue(&subject(cluster_id, uuid)));
        let issued = authority.map_err(|error| {
            base_error()
                .cause(error.to_string())
                .next("run it where the cluster was registered, or register a memcached pair for dkc-bench")
        })?;
        let listen = free_address().map_err(|error| base_error().cause(format!("no free port: {error}")))?;
        let config = config_text(&inventory, name, uuid, &listen)
            .ok_or_else(|| base_error().cause("its parameters are not valid").next("check"))?;
        let files = [
            (paths::CONFIG, config),
            (paths::TLS_CA, issued.anchors_pem),
            (paths::TLS_CERT, issued.node_pem),
        ];
        let dir = make_directory(&files).map_err(|error| base_error().cause(error.to_string()))?;
        let process =
            spawn_daemon(&dir.0, uuid).await.map_err(|error| base_error().cause(error.to_string()))?;
        let mut slave = OwnSlave { listen, dir, process };
        if let Err(reason) = slave.wait_until_ready().await {
            slave.end().await;
            return Err(base_error().causes(reason).next(
                "check that this machine reaches the servers' ports, or register a memcached pair for dkc-bench",
            ));
        }
        session.ui.say(&format!("started a temporary slave of {name} on this machine"));
        Ok(slave)
    }

    /// Waits until all servers are connected. After [`READY_TIMEOUT`], one connected server is enough. On
    /// failure, returns the reasons.
    async fn wait_until_ready(&mut self) -> Result<(), Vec<String>> {
        let mut retry = Retry::within(READY_TIMEOUT, READY_POLL_INTERVAL);
        let mut reason = vec!["it did not start".to_owned()];
        while retry.next_attempt().await.is_some() {
            if let Ok(Some(status)) = self.process.try_wait() {
                let log = std::fs::read_to_string(self.dir.0.join(paths::LOG_FILE)).unwrap_or_default();
                let last_line = log.lines().last().unwrap_or_default();
                return Err(vec![format!("it ended with {status}: {last_line}")]);
            }
            match self.connection_errors().await {
                Some(unconnected) if unconnected.is_empty() => return Ok(()),
                Some(unconnected) => reason = unconnected,
                None => {}
            }
        }
        let servers = self.servers().await;
        if servers.iter().any(|server| server.is_connected) { Ok(()) } else { Err(reason) }
    }

    /// Returns the error of each server that is not connected, or `None` while the slave does not answer.
    async fn connection_errors(&self) -> Option<Vec<String>> {
        let servers = self.servers().await;
        let error =
            |server: &dkc_cluster::control::ServerLink| server.error.clone().unwrap_or("connecting".into());
        let lost = servers.iter().filter(|server| !server.is_connected);
        let lost =
            lost.map(|server| format!("server {} at {}: {}", server.number, server.address, error(server)));
        (!servers.is_empty()).then(|| lost.collect())
    }

    async fn servers(&self) -> Vec<dkc_cluster::control::ServerLink> {
        let host = Host::Local(std::sync::Arc::new(LocalHost::new(local_host())));
        let dir = self.dir.0.to_string_lossy().into_owned();
        let Ok(mut control) = host.control(&dir).await else { return Vec::new() };
        match control.ask(&ControlRequest::STATUS, STATUS_TIMEOUT).await {
            Ok(ControlReply::Status(status)) => {
                status.slave().map(|slave| slave.servers.clone()).unwrap_or_default()
            }
            _ => Vec::new(),
        }
    }

    /// Stops the process and removes its directory.
    pub(crate) async fn end(mut self) {
        if let Some(pid) = self.process.id() {
            // The process may have just exited.
            let _ = kill(Pid::from_raw(pid as i32), Signal::SIGTERM);
        }
        if tokio::time::timeout(STOP_TIMEOUT, self.process.wait()).await.is_err() {
            let _ = self.process.kill().await;
        }
    }
}

/// Returns the certificate subject of a slave that may use the namespace of the load.
pub(super) fn subject(cluster_id: ClusterId, node: NodeUuid) -> Subject {
    Subject { cluster_id, is_server: false, node, namespaces: vec![namespace()], addresses: Vec::new() }
}

fn local_host() -> HostAddress {
    "127.0.0.1".parse().expect("an address")
}

/// Returns a loopback address whose port is free now. If another process takes it first, the slave fails to
/// start.
fn free_address() -> io::Result<String> {
    Ok(TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?.to_string())
}

/// Renders the configuration file that a registered slave of the cluster would have.
fn config_text(inventory: &Inventory, name: &ClusterName, uuid: NodeUuid, listen: &str) -> Option<String> {
    let mut inventory = inventory.clone();
    let id = SlaveId(inventory.slaves.keys().map(|id| id.0).max().map_or(0, |last| last.saturating_add(1)));
    let pair = Pair::new(listen, Protocol::Memcache, namespace());
    let slave =
        Slave { cluster: name.clone(), host: None, node_uuid: uuid, pairs: vec![pair], deployed: None };
    inventory.slaves.insert(id, slave);
    render::node_config(&inventory, &NodeName::Slave(name.clone(), id))
        .map(|config| render::config_text(&config))
}

pub(super) fn make_directory(files: &[(&str, String)]) -> io::Result<Directory> {
    let name = format!("dkc-bench-{}", &uuid::Uuid::new_v4().simple().to_string()[..12]);
    let dir = Directory(std::env::temp_dir().join(name));
    DirBuilder::new().mode(0o700).create(&dir.0)?;
    DirBuilder::new().mode(0o700).create(dir.0.join(paths::TLS_DIR))?;
    for (name, text) in files {
        let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(dir.0.join(name))?;
        file.write_all(text.as_bytes())?;
    }
    Ok(dir)
}

/// Initialises `dir` and starts this executable as the daemon. The child is killed when its handle is
/// dropped.
async fn spawn_daemon(dir: &Path, uuid: NodeUuid) -> io::Result<Child> {
    let dkcd = |args: &[&str]| -> io::Result<Command> {
        let mut command = Command::new(std::env::current_exe()?);
        command.arg0("dkcd").args(args).arg("--dir").arg(dir);
        command.stdin(Stdio::null()).stdout(Stdio::null()).kill_on_drop(true);
        Ok(command)
    };
    let init_output = dkcd(&["init", "--uuid", &uuid.to_string()])?.stderr(Stdio::piped()).output().await?;
    if !init_output.status.success() {
        return Err(io::Error::other(String::from_utf8_lossy(&init_output.stderr).trim().to_owned()));
    }
    DirBuilder::new().mode(0o700).create(dir.join(paths::LOG_DIR))?;
    let log = OpenOptions::new().append(true).create(true).mode(0o600).open(dir.join(paths::LOG_FILE))?;
    dkcd(&["run"])?.stderr(log).spawn()
}
