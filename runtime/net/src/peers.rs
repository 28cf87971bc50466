//! Connections to many servers, opened on first use and reopened with exponential backoff when lost. At
//! most one attempt per server is in progress, and none starts during the backoff: a dead peer costs
//! nothing however often it is requested.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dkc_cluster::config::Moved;
use dkc_cluster::wire::{Hello, Refusal};
use futures::future::{join_all, select_ok};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::client::{Client, Unrequested};
use crate::quality::{Quality, Reached};
use crate::target::Target;
use crate::tls::{Alpn, Tls};
use crate::{NetError, is_revocation, refusal_words};

/// Backoff after the first failure; it doubles up to the maximum.
const BACKOFF_MIN: Duration = Duration::from_millis(50);
/// The maximum: a server that returned is reconnected within about this time.
const BACKOFF_MAX: Duration = Duration::from_millis(1000);

/// Up to so many servers every node is connected to all, so that no request waits for a connection. Simulated
/// rings are small, and some of them shall be too large.
pub const ALL_CONNECTED_MAX: usize = if cfg!(feature = "simulation") { 4 } else { 16 };

/// In a large ring a node connects to the servers that it uses.
pub fn is_large(servers: usize) -> bool {
    servers > ALL_CONNECTED_MAX
}

/// The content of Hello; requested for each connection, because the ring version grows.
pub type MakeHello = Arc<dyn Fn() -> Hello + Send + Sync>;

struct Shared {
    tls: Arc<Tls>,
    alpn: Alpn,
    hello: MakeHello,
    unrequested: Option<Arc<dyn Unrequested>>,
    moved: Mutex<Moved>,
}

/// The links of one kind from this node, by target.
pub struct Peers {
    shared: Arc<Shared>,
    links: Mutex<HashMap<Target, Arc<Link>>>,
}

impl Peers {
    pub fn new(tls: Arc<Tls>, alpn: Alpn, hello: MakeHello) -> Peers {
        Peers::listening(tls, alpn, hello, None)
    }

    /// The same; `unrequested` gets what any of them says without having been asked.
    pub fn listening(
        tls: Arc<Tls>,
        alpn: Alpn,
        hello: MakeHello,
        unrequested: Option<Arc<dyn Unrequested>>,
    ) -> Peers {
        Peers {
            shared: Arc::new(Shared { tls, alpn, hello, unrequested, moved: Mutex::default() }),
            links: Mutex::default(),
        }
    }

    /// These servers are tried at both addresses from now on; their certificates tell which one is right.
    pub fn set_moved(&self, moved: &Moved) {
        self.shared.moved.lock().clone_from(moved);
    }

    /// The link to a server. It connects on first use.
    pub fn link(&self, target: &Target) -> Arc<Link> {
        let mut links = self.links.lock();
        if let Some(link) = links.get(target) {
            return link.clone();
        }
        let link = Arc::new(Link::new(self.shared.clone(), target.clone()));
        links.insert(target.clone(), link.clone());
        link
    }

    /// Replaces all connections by new ones, which show the certificate of now: servers go by the one that
    /// they were shown.
    pub async fn reconnect(&self) {
        let links: Vec<Arc<Link>> = self.links.lock().values().cloned().collect();
        join_all(links.iter().map(Link::reconnect)).await;
    }

    /// Tries those at once that could not be connected: what was in the way is gone, perhaps.
    pub async fn try_again(&self) {
        let links: Vec<Arc<Link>> = self.links.lock().values().cloned().collect();
        join_all(links.iter().filter(|link| link.has_failed()).map(Link::client_now)).await;
    }

    /// All that were ever asked for and are still wanted.
    pub fn links(&self) -> Vec<Arc<Link>> {
        let mut links: Vec<Arc<Link>> = self.links.lock().values().cloned().collect();
        links.sort_by(|one, other| one.target.address.cmp(&other.target.address));
        links
    }

    /// Drops the links to all targets that are no longer wanted; their connections end.
    pub fn retain(&self, is_wanted: impl Fn(&Target) -> bool) {
        let mut links = self.links.lock();
        links.retain(|target, link| {
            let keep = is_wanted(target);
            if !keep {
                link.close();
            }
            keep
        });
    }
}

/// The state of a link, for status.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LinkState {
    pub is_connected: bool,
    /// The last error, if it is not connected.
    pub error: Option<String>,
    /// The server refused this node because the cluster has removed it.
    pub is_removed: bool,
}

enum State {
    Idle,
    /// Notifies receivers when the attempt has ended.
    Connecting(watch::Receiver<()>),
    Connected(Client, Instant),
}

struct Inner {
    state: State,
    error: Option<NetError>,
    failures: u32,
    not_before: Option<Instant>,
    is_closed: bool,
    /// Of the last connection.
    wire_version: Option<u8>,
}

/// One server, connected or not.
pub struct Link {
    shared: Arc<Shared>,
    target: Target,
    quality: Arc<Quality>,
    /// Since the last `rest_if_unused`.
    is_used: AtomicBool,
    inner: Mutex<Inner>,
}

impl Link {
    fn new(shared: Arc<Shared>, target: Target) -> Link {
        let inner = Inner {
            state: State::Idle,
            error: None,
            failures: 0,
            not_before: None,
            is_closed: false,
            wire_version: None,
        };
        Link {
            shared,
            target,
            quality: Arc::default(),
            is_used: AtomicBool::new(false),
            inner: Mutex::new(inner),
        }
    }

    pub fn target(&self) -> &Target {
        &self.target
    }

    pub fn note_use(&self) {
        self.is_used.store(true, Ordering::Relaxed);
    }

    /// See `Quality::set_patience`.
    pub fn set_patience(&self, patience: Duration) {
        self.quality.set_patience(patience);
    }

    /// Without a use since the last call the link becomes as it was before its first one. What is in flight
    /// is still answered.
    pub fn rest_if_unused(&self) {
        let mut inner = self.lock();
        let is_needed = match &inner.state {
            State::Idle => false,
            State::Connecting(_) => true,
            State::Connected(client, _) => client.is_busy(),
        };
        if self.is_used.swap(false, Ordering::Relaxed) || is_needed {
            return;
        }
        (inner.error, inner.failures, inner.not_before) = (None, 0, None);
        if let State::Connected(client, _) = std::mem::replace(&mut inner.state, State::Idle) {
            dkc_platform::task::spawn(client.finish());
        }
    }

    /// The connection if it is open. If not, starts an attempt (unless the pause forbids it) and returns the
    /// current error. Never blocks.
    pub fn current(self: &Arc<Self>) -> Result<Client, NetError> {
        let mut inner = self.lock();
        match &inner.state {
            State::Connected(client, _) if client.is_open() => return Ok(client.clone()),
            State::Connecting(_) => {}
            _ => drop(self.begin(&mut inner)?),
        }
        let before = inner.error.as_ref().map(|error| format!(" again ({error})")).unwrap_or_default();
        Err(NetError::not_sent(format_args!("connecting to {}{before}", self.target.address)))
    }

    /// The connection; waits for an attempt in progress or starts one. Fails at once during the backoff.
    pub async fn client(self: &Arc<Self>) -> Result<Client, NetError> {
        let mut ended = {
            let mut inner = self.lock();
            match &inner.state {
                State::Connected(client, _) if client.is_open() => return Ok(client.clone()),
                State::Connecting(ended) => ended.clone(),
                _ => self.begin(&mut inner)?,
            }
        };
        // The sender is dropped when the attempt has ended; that is the signal.
        let _ = ended.changed().await;
        let inner = self.lock();
        match &inner.state {
            State::Connected(client, _) => Ok(client.clone()),
            _ => Err(inner
                .error
                .clone()
                .unwrap_or_else(|| NetError::not_sent("the connection attempt was abandoned"))),
        }
    }

    /// The connection if it is open and its peer answers. Starts no attempt.
    pub fn answering(&self) -> Option<Client> {
        match &self.lock().state {
            State::Connected(client, _) if client.is_open() && !client.is_silent() => Some(client.clone()),
            _ => None,
        }
    }

    /// It was connected, or could not be, before: what is waited for is no first attempt.
    pub fn has_failed(&self) -> bool {
        self.lock().error.is_some()
    }

    pub fn is_connecting(&self) -> bool {
        matches!(self.lock().state, State::Connecting(_))
    }

    /// As `client`, but without backoff: the server is known to be up, or what was in the way is gone.
    pub async fn client_now(self: &Arc<Self>) -> Result<Client, NetError> {
        {
            let mut inner = self.lock();
            inner.failures = 0;
            inner.not_before = None;
        }
        self.client().await
    }

    /// What the server spoke when it was last connected; `None` if it never was.
    pub fn wire_version(&self) -> Option<u8> {
        self.lock().wire_version
    }

    /// How well the server was reached lately, over this link's connections.
    pub fn reached(&self) -> Reached {
        self.quality.reached()
    }

    /// How long the connection has been open, if it is.
    pub fn connected_for(&self) -> Option<Duration> {
        match &self.lock().state {
            State::Connected(client, since) if client.is_open() => Some(since.elapsed()),
            _ => None,
        }
    }

    pub fn state(&self) -> LinkState {
        let inner = self.lock();
        match &inner.state {
            State::Connected(client, _) => match client.closed() {
                None => LinkState { is_connected: true, error: None, is_removed: false },
                Some(why) => {
                    LinkState { is_connected: false, error: Some(why.to_string()), is_removed: false }
                }
            },
            _ => LinkState {
                is_connected: false,
                error: inner.error.as_ref().map(|error| error.to_string()),
                is_removed: matches!(inner.error, Some(NetError::Refused(Refusal::Removed))),
            },
        }
    }

    /// What the server said when it refused this node for good, because its identity was revoked.
    pub fn revoked(&self) -> Option<String> {
        match &self.lock().error {
            Some(NetError::Refused(refusal)) if is_revocation(refusal) => Some(refusal_words(refusal)),
            _ => None,
        }
    }

    /// Replaces the connection if there is one. Requests go over the old one until then, and those in flight
    /// are still answered there.
    async fn reconnect(self: &Arc<Self>) {
        let attempt = match &self.lock().state {
            State::Connecting(ended) => Some(ended.clone()),
            _ => None,
        };
        if let Some(mut ended) = attempt {
            // It may have begun with the old certificate.
            let _ = ended.changed().await;
        }
        let old = match &self.lock().state {
            State::Connected(client, _) if client.is_open() => client.clone(),
            _ => return,
        };
        let result = self.attempt().await;
        self.finish(result);
        dkc_platform::task::spawn(old.finish());
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock()
    }

    fn close(&self) {
        let mut inner = self.lock();
        inner.is_closed = true;
        inner.state = State::Idle;
    }

    /// Begins an attempt in a task of its own, so that it completes even if no caller waits.
    fn begin(self: &Arc<Self>, inner: &mut Inner) -> Result<watch::Receiver<()>, NetError> {
        let now = Instant::now();
        if inner.is_closed {
            return Err(NetError::not_sent("the server is no longer a member"));
        }
        if let (Some(not_before), Some(error)) = (inner.not_before, &inner.error)
            && now < not_before
        {
            return Err(error.clone());
        }
        let (end, ended) = watch::channel(());
        inner.state = State::Connecting(ended.clone());
        let link = self.clone();
        dkc_platform::task::spawn(async move {
            let result = link.attempt().await;
            link.finish(result);
            drop(end);
        });
        Ok(ended)
    }

    async fn attempt(&self) -> Result<Client, NetError> {
        let hello = (self.shared.hello)();
        let (tls, alpn) = (&self.shared.tls, self.shared.alpn);
        let moved = self.target.node.and_then(|node| self.shared.moved.lock().get(&node).cloned());
        let moved = moved
            .map(|address| Target { address, node: self.target.node })
            .filter(|moved| *moved != self.target);
        let connect =
            |target| Box::pin(Client::connect_measured(tls, alpn, target, &hello, self.quality.clone()));
        let (client, _) = select_ok([&self.target].into_iter().chain(&moved).map(connect)).await?;
        self.shared.unrequested.iter().for_each(|unrequested| client.listen(unrequested.clone()));
        Ok(client)
    }

    fn finish(&self, result: Result<Client, NetError>) {
        let mut inner = self.lock();
        if inner.is_closed {
            return;
        }
        match result {
            Ok(client) => {
                let (server, protocol) = (&self.target.address, self.shared.alpn.as_str());
                tracing::info!(%server, protocol, wire = client.wire_version(), "connected");
                // A server that accepts and closes at once must not cause a tight loop either.
                inner.not_before = Some(Instant::now() + BACKOFF_MIN);
                inner.wire_version = Some(client.wire_version());
                inner.state = State::Connected(client, Instant::now());
                inner.failures = 0;
                inner.error = Some(NetError::not_sent("the connection was lost"));
            }
            Err(error) => {
                if inner.failures == 0 {
                    tracing::warn!(server = %self.target.address, %error, "connect failed; will retry");
                }
                inner.failures = inner.failures.saturating_add(1);
                let pause = BACKOFF_MIN.saturating_mul(1 << (inner.failures - 1).min(10)).min(BACKOFF_MAX);
                inner.not_before = Some(Instant::now() + pause);
                inner.state = State::Idle;
                inner.error = Some(error);
            }
        }
    }
}
