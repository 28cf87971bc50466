//! Accepts connections on the node port, authenticates them and passes them to the caller.
//!
//! Until a peer has presented its certificate and its Hello, it holds one of a limited number of handshake
//! slots for a limited time (`handshakes.rs`). During that time it cannot make the node allocate more than a
//! small frame. After that, limits per identity and source address apply (`connection_slots.rs`).

use std::future::Future;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::time::Duration;

use dkc_base::ids::{GroupId, NodeAddress};
use dkc_cluster::wire::{BadFrame, EnrolAnswer, EnrolRequest, Hello, Kind, Refusal, WIRE_VERSION};
use dkc_platform::{accept, blocking};
use futures::future::BoxFuture;

use crate::connection::{Connection, FrameReader, HelloError, Sender};
use crate::connection_slots::{ConnectedSlaves, ConnectionSlot, ConnectionSlots};
use crate::download::{Download, Downloads};
use crate::handshakes::{Handshakes, MemberSources};
use crate::identity::{NodeRole, Peer};
use crate::stream::{IncomingStream, Socket, Stream};
use crate::tls::{Alpn, Caller, Tls, TlsError};
use crate::trust::TrustWatch;
use crate::{NetError, connection, download, lanes, newcomer, refusal_words, stream};

/// The combined timeout for the TLS handshake and the Hello exchange.
const SETUP_TIMEOUT: Duration = Duration::from_secs(5);
/// The interval of idle checks. A connection is closed if nothing has arrived between two checks, and
/// the peer has taken no large reply. A live client sends Pings more often than this.
const IDLE_MAX: Duration = Duration::from_secs(20);

/// Decides whether to admit a peer whose certificate is valid and whose Hello matches the certificate. It
/// also serves the peers that have no certificate.
pub trait Admit: Send + Sync + 'static {
    /// Returns this node's Hello to admit the peer, or the refusal to send.
    fn admit(&self, peer: &Peer, alpn: Alpn, hello: &Hello) -> Result<Hello, Refusal>;

    /// Returns a number that changes when this node's data directory is created again, or 0 if it is unknown.
    fn incarnation(&self) -> u64 {
        0
    }

    /// Answers the enrolment request of a peer that has no certificate yet. The default refuses it.
    fn enrol(&self, _: EnrolRequest) -> BoxFuture<'_, EnrolAnswer> {
        Box::pin(async { EnrolAnswer::Refused("this node cannot enrol".into()) })
    }

    /// Returns the dkc executable for a machine that wants to download it, or `None` if nothing is served
    /// under `path`.
    fn download(&self, _path: String) -> BoxFuture<'_, Option<Download>> {
        Box::pin(async { None })
    }
}

/// The listening socket of the node port, with its connection limits.
pub struct Listener {
    socket: Socket,
    tls: Arc<Tls>,
    slots: ConnectionSlots,
    members: MemberSources,
}

impl Listener {
    pub async fn bind(
        address: &NodeAddress,
        tls: Arc<Tls>,
        connections_max: u32,
    ) -> std::io::Result<Listener> {
        let socket = Socket::bind(address).await?;
        Ok(Listener {
            socket,
            tls,
            slots: ConnectionSlots::new(connections_max),
            members: MemberSources::default(),
        })
    }

    pub fn local_address(&self) -> std::io::Result<SocketAddr> {
        self.socket.local_address()
    }

    /// Returns a live counter of the open connections.
    pub fn connections(&self) -> Arc<AtomicU32> {
        self.slots.count()
    }

    /// Returns a live view of the connected slaves.
    pub fn connected_slaves(&self) -> ConnectedSlaves {
        ConnectedSlaves(self.slots.clone())
    }

    /// Returns the shared set of the servers' IP addresses, for which handshake slots are reserved. The
    /// caller should add the addresses from the ring map.
    pub fn members(&self) -> MemberSources {
        self.members.clone()
    }

    /// Returns the shared connection limit. A change applies to new connections only.
    pub fn connections_max(&self) -> Arc<AtomicU32> {
        self.slots.connections_max()
    }

    /// Accepts connections until the future is dropped. Calls `serve` for each admitted connection in a
    /// separate task. Closes the connection when `serve` completes, the peer falls silent, or its authority
    /// is no longer trusted. Enrolments and downloads go to `admit` instead.
    pub async fn run<A, S, F>(self, admit: Arc<A>, serve: S)
    where
        A: Admit,
        S: Fn(Connection) -> F + Clone + Send + Sync + 'static,
        F: Future<Output = ()> + Send + 'static,
    {
        futures::future::join(self.accept_all(admit, serve), self.socket.follow()).await;
    }

    async fn accept_all<A, S, F>(&self, admit: Arc<A>, serve: S)
    where
        A: Admit,
        S: Fn(Connection) -> F + Clone + Send + Sync + 'static,
        F: Future<Output = ()> + Send + 'static,
    {
        let (handshakes, downloads) = (Handshakes::default(), Downloads::default());
        let mut acceptor = accept::Acceptor::new("node port", accept::PAUSE);
        loop {
            let (stream, address) = acceptor.next(|| self.socket.accept()).await;
            let (place, eviction) = handshakes.begin(address.ip(), self.members.contains(address.ip()));
            let (tls, slots, members) = (self.tls.clone(), self.slots.clone(), self.members.clone());
            let handshake = Handshake { tls, slots, members };
            let (admit, serve, downloads) = (admit.clone(), serve.clone(), downloads.clone());
            dkc_platform::task::spawn(async move {
                let outcome = tokio::select! {
                    biased;
                    outcome = tokio::time::timeout(SETUP_TIMEOUT, handshake.run(stream, address, &*admit)) => outcome,
                    // A newer handshake has taken the slot. This is not logged, because it can happen
                    // thousands of times.
                    () = eviction.evicted() => return,
                };
                drop(place);
                match outcome.unwrap_or_else(|_| Err(TlsError::Slow(SETUP_TIMEOUT.as_millis() as u64))) {
                    Ok(HandshakeOutcome::Node(connection, _counted_until_it_ends)) => {
                        serve_until_idle(connection, serve).await
                    }
                    Ok(HandshakeOutcome::Downloader(stream, path)) => {
                        if let Err(error) = downloads.serve(stream, admit.download(path)).await {
                            tracing::info!(%address, %error, "download ended early");
                        }
                    }
                    Ok(HandshakeOutcome::Done) => {}
                    Err(error) => tracing::info!(%address, %error, "connection refused"),
                }
            });
        }
    }
}

/// Runs `serve`, and closes the connection when `serve` completes or nothing has arrived during a whole
/// `IDLE_MAX` interval.
async fn serve_until_idle<S, F>(connection: Connection, serve: S)
where
    S: Fn(Connection) -> F,
    F: Future<Output = ()>,
{
    let sender = connection.sender.clone();
    let serving = serve(connection);
    tokio::pin!(serving);
    let mut seen_count = sender.activity_count();
    loop {
        tokio::select! {
            biased;
            () = &mut serving => break,
            () = tokio::time::sleep(IDLE_MAX) => {
                let count = sender.activity_count();
                if count == seen_count {
                    sender.close("idle for too long");
                }
                seen_count = count;
            }
        }
    }
    sender.close("closed by this side");
}

/// The result of a successful handshake.
#[expect(clippy::large_enum_variant, reason = "there is one for each handshake, and it is moved once")]
enum HandshakeOutcome {
    Node(Connection, ConnectionSlot),
    /// The peer wants to download the file at this path.
    Downloader(Stream, String),
    /// The peer wanted to enrol, and the exchange is already complete.
    Done,
}

struct Handshake {
    tls: Arc<Tls>,
    slots: ConnectionSlots,
    members: MemberSources,
}

impl Handshake {
    async fn run(
        &self,
        stream: IncomingStream,
        address: SocketAddr,
        admit: &impl Admit,
    ) -> Result<HandshakeOutcome, TlsError> {
        let trust = TrustWatch::begin(&self.tls);
        let (mut stream, wire, checked) = stream::handshake(&self.tls, stream).await?;
        if let Ok(Caller::Downloader) = checked {
            let path = download::read_path(&mut stream).await?;
            return Ok(HandshakeOutcome::Downloader(stream, path));
        }
        let (mut frames, sender) = connection::open(stream, wire);
        let caller = checked.inspect_err(|error| refuse(&sender, refusal_of(error)))?;
        let Caller::Node(peer, alpn) = caller else {
            newcomer::serve(&self.tls, &mut frames, &sender, |request| admit.enrol(request)).await?;
            return Ok(HandshakeOutcome::Done);
        };
        if peer.identity.role == NodeRole::Server {
            self.members.learn(address.ip());
        }
        let place = self.hello(&mut frames, &sender, (&peer, alpn, address), admit).await?;
        if matches!(alpn, Alpn::Peer | Alpn::Snapshot) {
            frames.allow_frames_of_server()
        } else {
            frames.allow_large_frames()
        }
        dkc_platform::task::spawn(trust.close_when_distrusted(sender.clone(), Duration::ZERO));
        Ok(HandshakeOutcome::Node(Connection { peer, alpn, address, frames, sender }, place))
    }

    async fn hello(
        &self,
        frames: &mut FrameReader,
        sender: &Sender,
        (peer, alpn, address): (&Peer, Alpn, SocketAddr),
        admit: &impl Admit,
    ) -> Result<ConnectionSlot, TlsError> {
        let refused = |refusal: Refusal| {
            let message = refusal_words(&refusal);
            refuse(sender, refusal);
            TlsError::Handshake(format!("{peer}: {message}"))
        };
        let (hello, is_lane) = read_hello(frames).await.map_err(refused)?;
        frames.is_lane = is_lane;
        let identity = peer.identity;
        if hello.cluster != identity.cluster || hello.node != identity.node {
            return Err(refused(Refusal::Other("Hello names another node than the certificate".into())));
        }
        let (place, offer) = if is_lane {
            (self.slots.take_lane(identity, alpn, address.ip()), 0)
        } else {
            (self.slots.take(peer, alpn, address.ip(), sender), lanes::offer(blocking::worker_count()))
        };
        let place = place.map_err(refused)?;
        let own_hello = admit.admit(peer, alpn, &hello).map_err(refused)?;
        let sent = sender.send(Kind::HelloAccepted, admit.incarnation(), GroupId(offer), &own_hello.encode());
        sent.map_err(|error: NetError| TlsError::Handshake(error.to_string()))?;
        Ok(place)
    }
}

/// Returns the peer's Hello, and whether the connection is a lane.
async fn read_hello(frames: &mut FrameReader) -> Result<(Hello, bool), Refusal> {
    let frame = match frames.next_frame().await {
        Ok(frame) => frame,
        Err(HelloError::Frame(BadFrame::Version { .. })) => {
            return Err(Refusal::WireVersion { ours: WIRE_VERSION });
        }
        Err(error) => return Err(Refusal::Other(error.to_string())),
    };
    if frame.kind != Kind::Hello {
        return Err(Refusal::Other(format!("expected Hello, received {:?}", frame.kind)));
    }
    let hello = Hello::decode(&frame.body).map_err(|_| Refusal::Other("invalid Hello".into()))?;
    Ok((hello, frame.group == lanes::LANE_HELLO))
}

fn refusal_of(error: &TlsError) -> Refusal {
    match error {
        TlsError::ForeignCluster { .. } => Refusal::ForeignCluster,
        other => Refusal::Other(other.to_string()),
    }
}

fn refuse(sender: &Sender, refusal: Refusal) {
    // The peer may be gone already.
    let _ = sender.send(Kind::Refused, 0, GroupId::META, &refusal.encode());
    sender.close("refused");
}
