//! Reaches the servers at their node ports, with the certificate of a backup node. Callers get a stream that
//! behaves like a server's control socket.
//!
//! *Invariant:* all streams to one server share a connection, because a server limits the connections of
//! one identity.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use dkc_base::ids::{NodeId, RingVersion};
use dkc_cluster::control::{ControlReply, ControlRequest};
use dkc_inventory::model::{Inventory, NodeName};
use dkc_net::{Alpn, Client, Target, Tls, remote_control};
use dkc_platform::unix_socket::ShortPath;
use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::sync::Semaphore;

/// This is longer than the timeout of any caller.
const REPLY_TIMEOUT: Duration = Duration::from_secs(120);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// A connection closes after two seconds of silence, which must not fail a backup of several hours. Every
/// request of a backup node can be repeated.
const ATTEMPTS_MAX: u32 = 3;

pub(crate) struct NodePorts {
    tls: Arc<Tls>,
    own_socket: PathBuf,
    targets: Mutex<BTreeMap<NodeName, Target>>,
    links: Mutex<HashMap<Target, Arc<Link>>>,
}

/// The connection to one server, which is opened on demand.
struct Link {
    tls: Arc<Tls>,
    target: Target,
    client: tokio::sync::Mutex<Option<Client>>,
    turns: Semaphore,
}

impl NodePorts {
    pub(crate) fn new(tls: Arc<Tls>, own_socket: PathBuf) -> NodePorts {
        NodePorts { tls, own_socket, targets: Mutex::default(), links: Mutex::default() }
    }

    /// Learns the addresses of servers. Earlier servers stay known, because a running plan may name them.
    pub(crate) fn know(&self, inventory: &Inventory) {
        for name in inventory.clusters.keys() {
            for server in inventory.server_entries(name) {
                self.targets
                    .lock()
                    .insert(NodeName::Server(name.clone(), server.number), Target::from(&server));
            }
        }
    }

    /// Connects to the node after which `dir` is named. The only slave is the backup node itself.
    pub(super) async fn control_stream(&self, dir: &str) -> io::Result<UnixStream> {
        let target = match dir.rsplit('/').next().and_then(|name| name.parse::<NodeName>().ok()) {
            Some(NodeName::Slave(..)) => {
                return UnixStream::connect(ShortPath::of(&self.own_socket)?.path()).await;
            }
            server => server.and_then(|server| self.targets.lock().get(&server).cloned()),
        };
        let link = self.link(&target.ok_or_else(|| io::Error::other("it is not a member of the ring"))?);
        link.client().await?;
        let (near, far) = UnixStream::pair()?;
        tokio::spawn(link.relay(far));
        Ok(near)
    }

    /// Sends one request to a server that need not be in the inventory.
    pub(crate) async fn ask(&self, target: &Target, request: &ControlRequest) -> Option<ControlReply> {
        let (link, line) = (self.link(target), request.to_json().ok()?);
        // The task keeps its turn until the server has answered, even if the caller gives up.
        let reply = tokio::spawn(async move { link.exchange(&line).await }).await.ok()?.ok()?;
        ControlReply::from_json(std::str::from_utf8(&reply).ok()?).ok()
    }

    fn link(&self, target: &Target) -> Arc<Link> {
        let new = || {
            Arc::new(Link {
                tls: self.tls.clone(),
                target: target.clone(),
                client: Default::default(),
                turns: Semaphore::new(remote_control::REQUESTS_MAX),
            })
        };
        self.links.lock().entry(target.clone()).or_insert_with(new).clone()
    }
}

impl Link {
    async fn client(&self) -> io::Result<Client> {
        let mut slot = self.client.lock().await;
        if let Some(client) = slot.clone().filter(Client::is_open) {
            return Ok(client);
        }
        // The daemon renews the certificate, and reports files that are invalid.
        let _ = self.tls.reload_if_changed();
        let hello = self.tls.identity().hello(NodeId(0), RingVersion(0));
        let client =
            Client::connect(&self.tls, Alpn::Slave, &self.target, &hello).await.map_err(io::Error::other)?;
        Ok(slot.insert(client).clone())
    }

    async fn exchange(&self, line: &str) -> io::Result<Vec<u8>> {
        let _turn = self.turns.acquire().await.map_err(io::Error::other)?;
        let mut attempt = 1;
        loop {
            let client = self.client().await?;
            let error = match remote_control::request(&client, line.as_bytes(), REPLY_TIMEOUT).await {
                Ok(reply) => return Ok(reply),
                Err(error) => error,
            };
            client.close("a control request has failed");
            if attempt == ATTEMPTS_MAX {
                return Err(io::Error::other(error));
            }
            attempt += 1;
        }
    }

    /// Passes requests and replies on. A failure closes the stream, as the end of a daemon does.
    async fn relay(self: Arc<Self>, stream: UnixStream) -> io::Result<()> {
        let (read, mut write) = stream.into_split();
        let mut lines = BufReader::new(read).lines();
        while let Some(line) = lines.next_line().await? {
            let mut exchange = std::pin::pin!(self.exchange(&line));
            // The reply is passed on only when it is whole. Until then, spaces show the caller its progress.
            let reply = loop {
                if let Ok(reply) = tokio::time::timeout(PROGRESS_INTERVAL, &mut exchange).await {
                    break reply?;
                }
                if self
                    .client
                    .try_lock()
                    .is_ok_and(|client| client.as_ref().is_some_and(Client::is_transferring))
                {
                    write.write_all(b" ").await?;
                }
            };
            write.write_all(&reply).await?;
            write.write_all(b"\n").await?;
        }
        Ok(())
    }
}
