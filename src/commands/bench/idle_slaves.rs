//! Simulates idle slaves inside the shell's process for one run of `bench`. Each has its own certificate and
//! connections and follows the ring, so it costs the servers as much as a real idle slave.

use std::sync::Arc;
use std::time::Duration;

use dkc_base::ids::{ClusterId, ClusterName, NodeUuid};
use dkc_cluster::config::{ServerEntry, paths};
use dkc_net::{Identity, NodeRole, Tls};
use dkc_router::{Router, RouterOptions};
use futures::{StreamExt, TryStreamExt};
use nix::sys::resource::{Resource, getrlimit, setrlimit};

use super::bench_error;
use super::own_slave::{make_directory, subject};
use crate::errors::{CommandError, remedy};
use crate::execution::session::Session;
use crate::local::authority::Authority;

/// Maximum number of slaves that connect at once. It is below a server's limit on concurrent handshakes from
/// one address.
const CONNECTING_MAX: usize = 24;
const READY_WAIT: Duration = Duration::from_secs(20);
/// File descriptors reserved for the rest of the process.
const FILES_RESERVED: u64 = 100;

/// Starts `count` simulated slaves. They disconnect when the returned routers are dropped.
pub(super) async fn start(
    session: &Session,
    name: &ClusterName,
    count: u32,
) -> Result<Vec<Router>, CommandError> {
    let base_error =
        || bench_error(format!("bench of {name} beside {count} idle slaves")).now("no request was sent");
    let inventory = session.inventory()?;
    let cluster = inventory.clusters.get(name).map(|cluster| cluster.id).expect("it was looked up");
    let servers = inventory.server_entries(name);
    let each = if dkc_net::is_large(servers.len()) { 1 } else { servers.len() as u64 };
    allow_open_files(u64::from(count) * each + FILES_RESERVED).map_err(|reason| {
        base_error().cause(reason).next("raise `ulimit -Hn`, or share them among several runs")
    })?;
    let authority = Authority::open(&session.store.authority_dir(), name, cluster).map_err(|error| {
        base_error().cause(error.to_string()).next(remedy::repeat("run it where the cluster was registered"))
    })?;
    let starting = futures::stream::iter(0..count).map(|_| start_idle_slave(&authority, cluster, &servers));
    let started: Vec<Router> =
        starting.buffer_unordered(CONNECTING_MAX).try_collect().await.map_err(|reason| {
            base_error()
                .cause(reason)
                .next("check that this machine reaches the servers' ports, and `connections_max`")
        })?;
    session.ui.say(&format!("{count} idle slaves follow the ring of {name}"));
    Ok(started)
}

fn allow_open_files(wanted: u64) -> Result<(), String> {
    let (_, most) = getrlimit(Resource::RLIMIT_NOFILE).map_err(|error| error.to_string())?;
    if most < wanted {
        return Err(format!("they need {wanted} open files, and this user may have {most}"));
    }
    setrlimit(Resource::RLIMIT_NOFILE, most, most).map_err(|error| error.to_string())
}

/// Starts one simulated slave, and returns when it has received the ring map.
async fn start_idle_slave(
    authority: &Authority,
    cluster: ClusterId,
    servers: &[ServerEntry],
) -> Result<Router, String> {
    let tls = issue_slave_certificate(authority, cluster)?;
    let router = Router::new(RouterOptions::for_slave(tls, servers.to_vec(), READY_WAIT));
    let mut ring = router.ring();
    if tokio::time::timeout(READY_WAIT, ring.wait_for(Option::is_some)).await.is_ok() {
        return Ok(router);
    }
    let refused =
        router.links().into_iter().find_map(|link| Some(format!("{}: {}", link.address, link.error?)));
    Err(refused.unwrap_or_else(|| format!("no server sent the ring map within {} s", READY_WAIT.as_secs())))
}

/// Issues and loads a certificate for a new slave. The key is deleted from disk as soon as it is loaded.
fn issue_slave_certificate(authority: &Authority, cluster: ClusterId) -> Result<Arc<Tls>, String> {
    let node = NodeUuid(uuid::Uuid::new_v4());
    let issued = authority.issue(&subject(cluster, node)).map_err(|error| error.to_string())?;
    let files = [(paths::TLS_CA, issued.anchors_pem), (paths::TLS_CERT, issued.node_pem)];
    let directory = make_directory(&files).map_err(|error| error.to_string())?;
    Tls::load(&directory.0, Identity { cluster, role: NodeRole::Slave, node })
        .map_err(|error| error.to_string())
}
