//! Accepts the connections of applications on a TCP port or a Unix socket. A TCP pair with a password uses
//! TLS, except in `dkc serve`. On loopback, a parameter can make TLS optional.

use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dkc_cluster::config::{self, Pair, SocketAccess};
use dkc_net::Tls;
use dkc_net::own_certificate::OwnCertificate;
use dkc_node::config::ActiveConfig;
use dkc_platform::retry::Retry;
use dkc_platform::watchdog::Watched;
use dkc_platform::{accept, unix_socket};
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::admission::{Admission, EvictionSignal};
use crate::connection::{ClientStream, Served, finish_closing, serve};
use crate::console::ConsoleHandler;
use crate::handover::{SavedConnection, SavedPair};
use crate::host_limits::{FileLimit, with_longest_queue};
use crate::keepalive;
use crate::protocol::{Protocol, Service};
use crate::sources::{Source, Sources};
use crate::statistics::add;
use crate::timeouts::{WaitReason, WaitState};

/// The most unsent output that the TLS layer buffers, which is one TLS record.
const TLS_OUTPUT_MAX_BYTES: usize = 16 * 1024;
/// The most TLS handshakes that begin before the other tasks get to run.
const HANDSHAKES_PER_TURN: usize = 32;
/// How long clients may take to read their replies when their pair stops.
const SLOW_CLIENT_TIMEOUT: Duration = Duration::from_secs(5);
/// The same for a restart. It is shorter, because all other clients wait meanwhile.
const SLOW_CLIENT_RESTART_TIMEOUT: Duration = Duration::from_secs(1);
/// How long connections may take to finish their commands when their pair stops. After that, they are
/// aborted. It is above the default `request_deadline_ms`, and below the time after which the supervisor
/// kills a stopping node.
const STOP_TIMEOUT: Duration = Duration::from_secs(15);
/// How often a stopping pair checks whether its connections have finished.
const STOP_INTERVAL: Duration = Duration::from_millis(10);

/// This is not part of the configuration, so that no file can switch off TLS towards other hosts.
static PASSWORDS_NEED_TLS: AtomicBool = AtomicBool::new(true);

/// Makes the pairs that this process opens accept their passwords over plain TCP, as `redis-server` does.
pub fn accept_passwords_without_tls() {
    PASSWORDS_NEED_TLS.store(false, Ordering::Relaxed);
}

pub(crate) fn uses_tls(pair: &Pair) -> bool {
    pair.password_sha256.is_some() && PASSWORDS_NEED_TLS.load(Ordering::Relaxed)
}

/// The first byte of a TLS handshake, with which no command of either protocol begins.
const HANDSHAKE_RECORD: u8 = 0x16;

/// The TLS of a pair that has a password.
pub(super) struct PairTls {
    pub tls: Arc<Tls>,
    pub in_use: ActiveConfig,
    pub pair: Pair,
    pub own: Option<Arc<OwnCertificate>>,
}

impl PairTls {
    fn acceptor(&self) -> io::Result<tokio_rustls::TlsAcceptor> {
        let Some(own) = &self.own else { return Ok(self.tls.acceptor()) };
        own.acceptor().ok_or_else(|| io::Error::other("the pair has no valid certificate"))
    }

    fn is_optional(&self) -> bool {
        self.in_use.config().parameters.allows_no_tls(&self.pair)
    }
}

/// The listening socket of a pair. It is shared through an `Arc`, so that it stays open when a reload
/// replaces the pair with another one on the same address.
pub(super) enum Socket {
    Tcp(TcpListener),
    Unix(UnixListener, PathBuf),
}

enum AcceptedStream {
    Tcp(TcpStream),
    Unix(UnixStream),
}

impl AcceptedStream {
    fn boxed(self) -> ClientStream {
        match self {
            AcceptedStream::Tcp(stream) => Box::new(stream),
            AcceptedStream::Unix(stream) => Box::new(stream),
        }
    }

    fn socket(&self) -> BorrowedFd<'_> {
        match self {
            AcceptedStream::Tcp(stream) => stream.as_fd(),
            AcceptedStream::Unix(stream) => stream.as_fd(),
        }
    }

    fn source(&self) -> Source {
        let source = match self {
            AcceptedStream::Tcp(stream) => stream.peer_addr().map(Source::Port),
            AcceptedStream::Unix(stream) => stream.peer_cred().map(|peer| Source::User(peer.uid())),
        };
        source.unwrap_or(Source::Unknown)
    }
}

/// The accept loop of one pair.
pub(super) struct Listener<P: Protocol> {
    pub protocol: config::Protocol,
    pub socket: Arc<Socket>,
    /// The socket on which the pair acts as a second Sentinel (see `second_sentinel.rs`).
    pub second_socket: Option<Arc<Socket>>,
    /// Present if the pair uses TLS.
    pub tls: Option<Arc<PairTls>>,
    pub service: Arc<Service<P>>,
    pub sources: Arc<Sources>,
}

impl<P: Protocol> Listener<P> {
    /// Accepts connections until `stop` is true. Then it drops the socket and `stop`, which tells a reload
    /// that the address is released. It closes idle connections, and gives busy ones `STOP_TIMEOUT` to
    /// finish. In a restart, it saves the connections for the next program.
    pub(crate) async fn run(self, mut stop: watch::Receiver<bool>) {
        let (mut connections, is_ending) = (JoinSet::new(), Arc::new(AtomicBool::new(false)));
        for (stream, saved) in self.restore() {
            let noted = Arc::new(WaitState::new(is_ending.clone()));
            let task = if saved.is_closing {
                self.service.timeouts.note(&noted, WaitReason::Taking);
                let handover = self.service.handover.clone();
                connections.spawn(finish_closing(stream.boxed(), saved.output.0, noted.clone(), handover))
            } else {
                connections.spawn(Watched::new(self.connection(stream, noted.clone(), Some(Box::new(saved)))))
            };
            self.service.timeouts.watch(noted, task);
        }
        let mut acceptor = accept::Acceptor::new("client", accept::PAUSE);
        let mut file_limit = FileLimit::of_process();
        loop {
            tokio::select! {
                biased;
                () = until_stopped(&mut stop) => break,
                Some(_) = connections.join_next() => {}
                accepted = acceptor.next(|| accept_either(&self.socket, self.second_socket.as_deref())) => {
                    if !file_limit.admits(accepted.socket()) {
                        self.refuse_at_once(accepted);
                        continue;
                    }
                    let noted = Arc::new(WaitState::new(is_ending.clone()));
                    let task = connections.spawn(Watched::new(self.connection(accepted, noted.clone(), None)));
                    self.service.timeouts.watch(noted, task);
                }
            }
        }
        is_ending.store(true, Ordering::Relaxed);
        drop(self.socket);
        drop(self.second_socket);
        drop(stop);
        let (service, mut saved) = (&self.service, Vec::new());
        let is_restart = service.handover.is_under_way();
        let slow_client_timeout = if is_restart { SLOW_CLIENT_RESTART_TIMEOUT } else { SLOW_CLIENT_TIMEOUT };
        let ended = async {
            let (mut retry, since) = (Retry::unlimited(STOP_INTERVAL), Instant::now());
            while !connections.is_empty() {
                service.timeouts.end_waiting(&is_ending, since.elapsed() >= slow_client_timeout);
                retry.sleep().await;
                while let Some(ended) = connections.try_join_next() {
                    saved.extend(ended.ok().flatten().map(|connection| *connection));
                }
            }
        };
        // Connections that are still busy after the timeout are aborted.
        let _ = tokio::time::timeout(STOP_TIMEOUT, ended).await;
        if is_restart {
            let pair = SavedPair {
                listen: service.listen.clone(),
                protocol: self.protocol,
                namespace: service.namespace.clone(),
                twin: service.router.twin_of(&service.namespace),
                shared: P::save_shared(service),
                connections: saved,
            };
            service.handover.pairs.lock().push(pair);
        }
    }

    /// Closes a connection without a task, so that a burst of them takes only one descriptor.
    fn refuse_at_once(&self, accepted: AcceptedStream) {
        // Connections that never log in must not keep the last descriptors.
        self.service.traffic.logins.evict_stranger_above(0);
        add(&self.service.traffic.counters.rejected_connections, 1);
        if self.tls.is_none() {
            // A new socket has room for the reply, unless the client has left.
            let _ = nix::unistd::write(accepted.socket(), P::TOO_MANY_CONNECTIONS);
        }
    }

    /// Restores what the slave's previous program has saved of this pair, and returns its connections.
    fn restore(&self) -> Vec<(AcceptedStream, SavedConnection)> {
        let (mut restored, needs_tls) = (Vec::new(), self.tls.as_ref().is_some_and(|tls| !tls.is_optional()));
        for pair in self.service.handover.take_pairs(&self.service.listen) {
            P::restore_shared(&self.service, pair.shared);
            for mut saved in pair.connections {
                let Some(socket) = saved.socket.take() else { continue };
                let stream = match &*self.socket {
                    Socket::Unix(..) => UnixStream::from_std(socket.into()).map(AcceptedStream::Unix),
                    // The pair has got a password, and with it TLS.
                    Socket::Tcp(_) if needs_tls && !saved.is_closing => continue,
                    Socket::Tcp(_) => TcpStream::from_std(socket.into()).map(AcceptedStream::Tcp),
                };
                restored.extend(stream.ok().map(|stream| (stream, saved)));
            }
        }
        restored
    }

    /// Returns the function that serves an operator's console. The console's own time limit replaces the
    /// timeouts of a client.
    pub(crate) fn console_handler(&self) -> ConsoleHandler {
        let service = self.service.clone();
        Arc::new(move |stream| {
            let service = service.clone();
            Box::pin(async move {
                let admission = Admission::for_control_socket(&service.credentials, &service.traffic);
                if let Err(error) = serve(stream, &service, Arc::default(), admission, None).await {
                    tracing::debug!(%error, "console connection ended");
                }
            })
        })
    }

    /// Serves one connection, or refuses it if there are too many connections.
    fn connection(
        &self,
        mut accepted: AcceptedStream,
        wait_state: Arc<WaitState>,
        saved: Option<Box<SavedConnection>>,
    ) -> impl Future<Output = Option<Box<SavedConnection>>> + Send + use<P> {
        let service = self.service.clone();
        let connections_max = service.connections_max.load(Ordering::Relaxed);
        let (sources, tls) = (self.sources.clone(), self.tls.clone());
        async move {
            if let AcceptedStream::Tcp(stream) = &mut accepted {
                keepalive::enable(stream, service.timeouts.stall());
                if service.emulation.is_cut_off()
                    && saved.is_none()
                    && Box::pin(crate::sibling_probe::refuse(stream)).await
                {
                    return None;
                }
            }
            let source = accepted.source();
            let _counted = sources.count(source);
            let permit = sources.permit(source, &service.traffic, connections_max).await;
            let (admission, eviction) =
                permit.as_ref().map(|_| new_admission(&service, source, connections_max)).unzip();
            let reject = || add(&service.traffic.counters.rejected_connections, 1);
            if admission.is_none() {
                reject();
            }
            let ended = match (accepted, tls) {
                (AcceptedStream::Unix(stream), _) => {
                    serve_or_refuse(Box::new(stream), &service, admission, wait_state, saved).await
                }
                (AcceptedStream::Tcp(stream), None) if !service.credentials.has_password() => {
                    match stream.set_nodelay(true) {
                        Ok(()) => {
                            serve_or_refuse(Box::new(stream), &service, admission, wait_state, saved).await
                        }
                        Err(error) => Err(error),
                    }
                }
                // Boxed, so that the TLS state does not enlarge the futures of plain connections.
                (AcceptedStream::Tcp(stream), tls) => {
                    Box::pin(async {
                        let entered = serve_with_password(
                            stream,
                            tls.as_deref(),
                            &service,
                            admission,
                            wait_state,
                            saved,
                        );
                        let Some(eviction) = eviction else { return entered.await };
                        tokio::select! {
                            biased;
                            ended = entered => ended,
                            () = eviction.notified() => {
                                reject();
                                Ok(None)
                            }
                        }
                    })
                    .await
                }
            };
            ended.unwrap_or_else(|error| {
                tracing::debug!(%error, "client connection ended");
                None
            })
        }
    }
}

async fn accept_either(first: &Socket, second: Option<&Socket>) -> io::Result<AcceptedStream> {
    let Some(second) = second else { return first.accept().await };
    tokio::select! {
        accepted = first.accept() => accepted,
        accepted = second.accept() => accepted,
    }
}

/// Waits until `stop` is true or its sender is dropped.
pub(super) async fn until_stopped(stop: &mut watch::Receiver<bool>) {
    let _ = stop.wait_for(|stop| *stop).await;
}

fn new_admission<P: Protocol>(
    service: &Service<P>,
    source: Source,
    connections_max: u32,
) -> (Admission, EvictionSignal) {
    let peer = match source {
        Source::Port(peer) => Some(peer),
        _ => None,
    };
    Admission::new(&service.credentials, &service.traffic, peer, connections_max)
}

async fn serve_or_refuse<P: Protocol>(
    mut stream: ClientStream,
    service: &Arc<Service<P>>,
    admission: Option<Admission>,
    wait_state: Arc<WaitState>,
    saved: Option<Box<SavedConnection>>,
) -> Served {
    let Some(admission) = admission else {
        stream.write_all(P::TOO_MANY_CONNECTIONS).await?;
        return stream.shutdown().await.map(|()| None);
    };
    serve(stream, service, wait_state, admission, saved).await
}

/// Serves a connection of a pair that has a password. With TLS, a refused connection (`admission` is `None`)
/// is closed without an error message, because sending one would cost a handshake.
async fn serve_with_password<P: Protocol>(
    stream: TcpStream,
    tls: Option<&PairTls>,
    service: &Arc<Service<P>>,
    admission: Option<Admission>,
    wait_state: Arc<WaitState>,
    saved: Option<Box<SavedConnection>>,
) -> Served {
    let Some(tls) = tls.filter(|_| saved.is_none()) else {
        stream.set_nodelay(true)?;
        return serve_or_refuse(Box::new(stream), service, admission, wait_state, saved).await;
    };
    let Some(admission) = admission else { return Ok(None) };
    service.timeouts.note(&wait_state, WaitReason::Login);
    stream.set_nodelay(true)?;
    let limited = |tls: &mut rustls::ServerConnection| tls.set_buffer_limit(Some(TLS_OUTPUT_MAX_BYTES));
    wait_state.set_idle(true);
    let note_step = || service.timeouts.note_handshake_step(&wait_state);
    let handshake = async move {
        let mut first = [0];
        if stream.peek(&mut first).await? == 1 && first != [HANDSHAKE_RECORD] && tls.is_optional() {
            return Ok(Box::new(stream) as ClientStream);
        }
        wait_for_handshake_turn().await;
        note_step();
        let stream = tls.acceptor()?.accept_with(stream, limited).await?;
        note_step();
        io::Result::Ok(Box::new(stream) as ClientStream)
    };
    let stream = match wait_state.unless_idle_at_end(pin!(handshake)).await {
        Some(stream) => stream?,
        None => return Ok(None),
    };
    wait_state.set_idle(false);
    serve_or_refuse(stream, service, Some(admission), wait_state, None).await
}

/// Keeps a burst of handshakes out of the scheduler's queue, where their cryptography would delay requests
/// for seconds. A turn never includes a wait for the client, so a silent client delays no other.
async fn wait_for_handshake_turn() {
    static TURNS: Semaphore = Semaphore::const_new(HANDSHAKES_PER_TURN);
    let _turn = TURNS.acquire().await;
    tokio::task::yield_now().await;
}

impl Socket {
    /// A Unix socket is closed to other users until [`crate::socket_access::apply`] opens it.
    pub(crate) async fn bind(listen: &str) -> io::Result<Socket> {
        if listen.starts_with('/') {
            let mode = SocketAccess::default().mode();
            Ok(Socket::Unix(unix_socket::bind(Path::new(listen), mode)?, listen.into()))
        } else {
            Ok(Socket::Tcp(with_longest_queue(TcpListener::bind(listen).await?)?))
        }
    }

    /// Continues to listen on a socket from the slave's previous program.
    pub(crate) fn adopt(listen: &str, socket: OwnedFd) -> io::Result<Socket> {
        if listen.starts_with('/') {
            Ok(Socket::Unix(UnixListener::from_std(socket.into())?, listen.into()))
        } else {
            Ok(Socket::Tcp(TcpListener::from_std(socket.into())?))
        }
    }

    /// Returns another descriptor of the socket, for the slave's next program.
    pub(crate) fn duplicate(&self) -> io::Result<OwnedFd> {
        match self {
            Socket::Tcp(listener) => listener.as_fd().try_clone_to_owned(),
            Socket::Unix(listener, _) => listener.as_fd().try_clone_to_owned(),
        }
    }

    /// Returns the local TCP address, or `None` for a Unix socket.
    pub(crate) fn address(&self) -> Option<SocketAddr> {
        match self {
            Socket::Tcp(listener) => listener.local_addr().ok(),
            Socket::Unix(..) => None,
        }
    }

    async fn accept(&self) -> io::Result<AcceptedStream> {
        match self {
            Socket::Tcp(listener) => Ok(AcceptedStream::Tcp(listener.accept().await?.0)),
            Socket::Unix(listener, _) => Ok(AcceptedStream::Unix(listener.accept().await?.0)),
        }
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        if let Socket::Unix(_, path) = self {
            // The socket file may have been removed already.
            let _ = unix_socket::remove(path);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_request_overtakes_most_of_a_burst_of_handshakes() {
        const HANDSHAKES: usize = 32 * HANDSHAKES_PER_TURN;
        let mut tasks = JoinSet::new();
        for _ in 0..HANDSHAKES {
            tasks.spawn(async {
                wait_for_handshake_turn().await;
                "handshake"
            });
        }
        tasks.spawn(async {
            tokio::task::yield_now().await;
            "request"
        });
        let finished = tasks.join_all().await;
        assert!(finished[..HANDSHAKES / 2].contains(&"request"));
    }
}
