//! Maintains the connections to many servers.
//!
//! A connection opens on first use. If it is lost, the next use reopens it, with exponential backoff between
//! failed attempts. At most one attempt per server is in progress, and no attempt starts during the backoff.
//! Requests for a dead server are therefore cheap, however frequent they are.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dkc_base::ordering::Order;
use dkc_cluster::config::MovedAddresses;
use dkc_cluster::wire::{Hello, Refusal};
use dkc_platform::concurrent::join_all;
use dkc_platform::retry::backoff;
use futures::future::{TryFutureExt, select_ok};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::client::{Client, PushReceiver};
use crate::incarnations::Incarnations;
use crate::quality::{LinkMeasurements, Quality};
use crate::target::Target;
use crate::tls::{Alpn, Tls};
use crate::trust::TrustWatch;
use crate::{NetError, is_revocation, lane_keeper, refusal_words};

/// The backoff after the first failure. It doubles up to `BACKOFF_MAX`.
const BACKOFF_MIN: Duration = Duration::from_millis(50);
/// The longest backoff. A server that is back is reconnected within about this time.
const BACKOFF_MAX: Duration = Duration::from_millis(1000);

/// The largest number of servers with which every node stays connected to all of them, so that no request
/// waits for a connection. The simulation uses a lower value, so that some of its small rings count as large.
pub const ALL_CONNECTED_MAX: usize = if cfg!(feature = "simulation") { 4 } else { 16 };

/// Returns true if the ring counts as large. In a large ring, a node connects only to the servers that it
/// uses.
pub fn is_large(servers: usize) -> bool {
    servers > ALL_CONNECTED_MAX
}

/// Builds this node's Hello. It is called for each connection, because the Hello contains the current ring
/// version.
pub type MakeHello = Arc<dyn Fn() -> Hello + Send + Sync>;

struct Shared {
    tls: Arc<Tls>,
    alpn: Alpn,
    hello: MakeHello,
    unrequested: Option<Arc<dyn PushReceiver>>,
    moved: Mutex<MovedAddresses>,
    incarnations: Incarnations,
}

/// This node's links to servers for one ALPN protocol.
pub struct Peers {
    shared: Arc<Shared>,
    links: Mutex<HashMap<Target, Arc<Link>>>,
}

impl Peers {
    pub fn new(tls: Arc<Tls>, alpn: Alpn, hello: MakeHello) -> Peers {
        Peers::listening(tls, alpn, hello, None)
    }

    /// Like [`Peers::new`], but passes the messages that any server pushes to `unrequested`.
    pub fn listening(
        tls: Arc<Tls>,
        alpn: Alpn,
        hello: MakeHello,
        unrequested: Option<Arc<dyn PushReceiver>>,
    ) -> Peers {
        Peers {
            shared: Arc::new(Shared {
                tls,
                alpn,
                hello,
                unrequested,
                moved: Mutex::default(),
                incarnations: Incarnations::default(),
            }),
            links: Mutex::default(),
        }
    }

    /// Sets the new addresses of servers that have moved. Later attempts try both the old and the new
    /// address, and the certificate shows which one is right.
    pub fn set_moved(&self, moved: &MovedAddresses) {
        self.shared.moved.lock().clone_from(moved);
    }

    /// Returns a number that changes when a connection shows that the cluster was created again.
    pub fn incarnation(&self) -> u32 {
        self.shared.incarnations.changes()
    }

    /// Returns the link to a server, and creates it if necessary. The link connects on first use.
    pub fn link(&self, target: &Target) -> Arc<Link> {
        let mut links = self.links.lock();
        if let Some(link) = links.get(target) {
            return link.clone();
        }
        let link = Arc::new(Link::new(self.shared.clone(), target.clone()));
        links.insert(target.clone(), link.clone());
        link
    }

    /// Replaces all open connections, so that the servers see this node's current certificate. A server
    /// checks permissions against the certificate from the handshake.
    pub async fn reconnect(&self) {
        let links: Vec<Arc<Link>> = self.links.lock().values().cloned().collect();
        join_all(links.iter().map(Link::reconnect)).await;
    }

    /// Reconnects all links that have lost their connection or failed to connect, and ignores their backoff.
    /// Call it when the cause may have been fixed.
    pub async fn try_again(&self) {
        let links: Vec<Arc<Link>> = self.links.lock().values().cloned().collect();
        join_all(links.iter().filter(|link| link.has_failed()).map(Link::client_now)).await;
    }

    /// Returns all links, sorted by address.
    pub fn links(&self) -> Vec<Arc<Link>> {
        let mut links: Vec<Arc<Link>> = self.links.lock().values().cloned().collect();
        links.order_by(|one, other| one.target.address.cmp(&other.target.address));
        links
    }

    /// Returns the speed of the link to `target` if it has recently been too slow for the data that waited.
    pub fn slow_bytes_per_s(&self, target: &Target) -> Option<u64> {
        self.links.lock().get(target)?.quality.slow_bytes_per_s()
    }

    /// Drops the links to all targets that are no longer wanted, which ends their connections.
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

/// The state of a link, for status reports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LinkState {
    pub is_connected: bool,
    /// The last error, if the link is not connected.
    pub error: Option<String>,
    /// The server refused this node because the cluster has removed it.
    pub is_removed: bool,
}

#[derive(Default)]
enum State {
    #[default]
    Idle,
    /// A connection attempt is running. The receiver wakes when the attempt has ended.
    Connecting(watch::Receiver<()>),
    Connected(Client, Instant),
}

#[derive(Default)]
struct Inner {
    state: State,
    error: Option<NetError>,
    failures: u32,
    not_before: Option<Instant>,
    is_closed: bool,
    /// The wire version of the most recent connection.
    wire_version: Option<u8>,
}

/// The link to one server. It outlives individual connections, and may currently have none.
pub struct Link {
    shared: Arc<Shared>,
    target: Target,
    quality: Arc<Quality>,
    /// Whether `note_use` was called since the last call of `rest_if_unused`.
    is_used: AtomicBool,
    inner: Mutex<Inner>,
}

impl Link {
    fn new(shared: Arc<Shared>, target: Target) -> Link {
        Link {
            shared,
            target,
            quality: Arc::default(),
            is_used: AtomicBool::new(false),
            inner: Mutex::default(),
        }
    }

    pub fn target(&self) -> &Target {
        &self.target
    }

    /// Marks the link as used, so that the next [`Link::rest_if_unused`] keeps its connection.
    pub fn note_use(&self) {
        self.is_used.store(true, Ordering::Relaxed);
    }

    /// Sets how much longer the server may be silent before it gets a Ping, while no request is in flight.
    pub fn set_patience(&self, extra_silence: Duration) {
        self.quality.set_patience(extra_silence);
    }

    /// Disconnects the link and clears its error and backoff, unless `note_use` was called since the last
    /// call of this method. A link that is connecting or has requests in flight is kept.
    pub fn rest_if_unused(&self) {
        let mut inner = self.inner.lock();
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

    /// Returns the open connection without waiting. If there is none, returns an error and starts a
    /// connection attempt, unless the backoff forbids it. Every [`NetError::NotSent`] names the address.
    pub fn current(self: &Arc<Self>) -> Result<Client, NetError> {
        let mut inner = self.inner.lock();
        match &inner.state {
            State::Connected(client, _) if client.is_open() => return Ok(client.clone()),
            State::Connecting(_) => {}
            _ => drop(self.begin(&mut inner)?),
        }
        let address = &self.target.address;
        Err(NetError::not_sent(match &inner.error {
            None => format!("connecting to {address}"),
            Some(NetError::NotSent(reason)) => format!("{reason}; connecting again"),
            Some(error) => format!("connecting to {address} again ({error})"),
        }))
    }

    /// Returns the open connection. If there is none, joins or starts a connection attempt and waits for it.
    /// Fails immediately during the backoff.
    pub async fn client(self: &Arc<Self>) -> Result<Client, NetError> {
        let mut ended = {
            let mut inner = self.inner.lock();
            match &inner.state {
                State::Connected(client, _) if client.is_open() => return Ok(client.clone()),
                State::Connecting(ended) => ended.clone(),
                _ => self.begin(&mut inner)?,
            }
        };
        // The attempt signals its end by dropping the sender.
        let _ = ended.changed().await;
        let inner = self.inner.lock();
        match &inner.state {
            State::Connected(client, _) => Ok(client.clone()),
            _ => Err(inner
                .error
                .clone()
                .unwrap_or_else(|| NetError::not_sent("the connection attempt was abandoned"))),
        }
    }

    /// Returns the connection if it is open and the peer is not silent. Never starts a connection attempt.
    pub fn answering(&self) -> Option<Client> {
        match &self.inner.lock().state {
            State::Connected(client, _) if client.is_open() && !client.is_silent() => Some(client.clone()),
            _ => None,
        }
    }

    /// Returns true once a connection attempt has ended, even a successful one. If such a link has no open
    /// connection, it has either lost it or failed to connect.
    pub fn has_failed(&self) -> bool {
        self.inner.lock().error.is_some()
    }

    pub fn is_connecting(&self) -> bool {
        matches!(self.inner.lock().state, State::Connecting(_))
    }

    /// Like [`Link::client`], but ignores the backoff. Use it when the server is known to be reachable again.
    pub async fn client_now(self: &Arc<Self>) -> Result<Client, NetError> {
        {
            let mut inner = self.inner.lock();
            inner.failures = 0;
            inner.not_before = None;
        }
        self.client().await
    }

    /// Returns the wire version of the most recent connection, or `None` if the link was never connected.
    pub fn wire_version(&self) -> Option<u8> {
        self.inner.lock().wire_version
    }

    /// Returns the recent measurements of round trips, packet loss and silence on this link.
    pub fn reached(&self) -> LinkMeasurements {
        self.quality.reached()
    }

    /// Returns how long the connection has been open, or `None` if it is not open.
    pub fn connected_for(&self) -> Option<Duration> {
        match &self.inner.lock().state {
            State::Connected(client, since) if client.is_open() => Some(since.elapsed()),
            _ => None,
        }
    }

    pub fn state(&self) -> LinkState {
        let inner = self.inner.lock();
        match &inner.state {
            State::Connected(client, _) => match client.closed() {
                None => LinkState { is_connected: true, error: None, is_removed: false },
                Some(reason) => {
                    LinkState { is_connected: false, error: Some(reason.to_string()), is_removed: false }
                }
            },
            _ => LinkState {
                is_connected: false,
                error: inner.error.as_ref().map(|error| error.to_string()),
                is_removed: matches!(inner.error, Some(NetError::Refused(Refusal::Removed))),
            },
        }
    }

    /// Returns the server's message if it has refused this node permanently because its identity was revoked.
    pub fn revoked(&self) -> Option<String> {
        match &self.inner.lock().error {
            Some(NetError::Refused(refusal)) if is_revocation(refusal) => Some(refusal_words(refusal)),
            _ => None,
        }
    }

    /// Replaces the open connection, if there is one. Requests use the old connection until the new one is
    /// ready, and requests in flight have up to 10 s to get their replies there. The old connection is given
    /// up even if the new one fails.
    async fn reconnect(self: &Arc<Self>) {
        let attempt = match &self.inner.lock().state {
            State::Connecting(ended) => Some(ended.clone()),
            _ => None,
        };
        if let Some(mut ended) = attempt {
            // The running attempt may use the old certificate, so wait for it and then replace its
            // connection.
            let _ = ended.changed().await;
        }
        let old = match &self.inner.lock().state {
            State::Connected(client, _) if client.is_open() => client.clone(),
            _ => return,
        };
        let result = self.attempt().await;
        self.finish(result);
        dkc_platform::task::spawn(old.finish());
    }

    fn close(&self) {
        let mut inner = self.inner.lock();
        inner.is_closed = true;
        inner.state = State::Idle;
    }

    /// Starts a connection attempt in a separate task, so that it completes even if no caller waits.
    fn begin(self: &Arc<Self>, inner: &mut Inner) -> Result<watch::Receiver<()>, NetError> {
        let now = Instant::now();
        if inner.is_closed {
            return Err(NetError::not_sent(format_args!("{} is no longer a member", self.target.address)));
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

    async fn attempt(self: &Arc<Self>) -> Result<Client, NetError> {
        let trust = TrustWatch::begin(&self.shared.tls);
        let hello = (self.shared.hello)();
        let (tls, alpn) = (&self.shared.tls, self.shared.alpn);
        let moved = self.target.node.and_then(|node| self.shared.moved.lock().get(&node).cloned());
        let moved = moved
            .map(|address| Target { address, node: self.target.node })
            .filter(|moved| *moved != self.target);
        let connect = |target| {
            let connecting = Client::connect_measured(tls, alpn, target, &hello, self.quality.clone());
            Box::pin(connecting.map_ok(move |client| (client, target)))
        };
        let ((client, reached), _) = select_ok([&self.target].into_iter().chain(&moved).map(connect)).await?;
        self.shared.incarnations.note(client.peer().node, client.incarnation());
        self.shared.unrequested.iter().for_each(|unrequested| client.listen(unrequested.clone()));
        self.replace_when_outdated(&client, trust);
        self.keep_lanes(&client, reached);
        Ok(client)
    }

    /// Gives a connection lanes while it is busy, if its server offers them.
    fn keep_lanes(&self, main: &Client, target: &Target) {
        let Some(lanes) = main.lanes() else { return };
        let server_of = |client: &Client| (client.peer(), client.incarnation(), client.wire_version());
        let (server, parts) = (server_of(main), (self.shared.clone(), target.clone(), self.quality.clone()));
        dkc_platform::task::spawn(lane_keeper::keep(lanes, main.sender(), move || {
            let (shared, target, quality) = parts.clone();
            async move {
                let hello = (shared.hello)();
                let lane = Client::connect_lane(&shared.tls, shared.alpn, &target, &hello, &quality).await?;
                (server_of(&lane) == server).then_some(lane)
            }
        }));
    }

    /// Reconnects when an authority changes, before either side closes the connection for that reason.
    fn replace_when_outdated(self: &Arc<Self>, client: &Client, trust: TrustWatch) {
        let (link, sender) = (Arc::downgrade(self), client.sender());
        dkc_platform::task::spawn(async move {
            if trust.until_outdated(&sender).await
                && let Some(link) = link.upgrade()
            {
                link.reconnect().await;
            }
        });
    }

    fn finish(&self, result: Result<Client, NetError>) {
        let mut inner = self.inner.lock();
        if inner.is_closed {
            return;
        }
        match result {
            Ok(client) => {
                let (server, protocol) = (&self.target.address, self.shared.alpn.as_str());
                tracing::info!(%server, protocol, wire = client.wire_version(), "connected");
                // Back off after a success too, in case the server closes each connection immediately.
                inner.not_before = Some(Instant::now() + BACKOFF_MIN);
                inner.wire_version = Some(client.wire_version());
                inner.state = State::Connected(client, Instant::now());
                inner.failures = 0;
                inner.error = Some(NetError::not_sent(format_args!("{server}: the connection was lost")));
            }
            Err(error) => {
                if inner.failures == 0 {
                    tracing::warn!(server = %self.target.address, %error, "connect failed; will retry");
                }
                inner.failures = inner.failures.saturating_add(1);
                let pause = backoff(BACKOFF_MIN, inner.failures - 1, BACKOFF_MAX);
                inner.not_before = Some(Instant::now() + pause);
                inner.state = State::Idle;
                inner.error = Some(error);
            }
        }
    }
}
