//! Replaces TCP and TLS with an in-memory stream between two simulated hosts.
//!
//! Bytes arrive in order after a delay, and wait while the hosts are partitioned. Each process simply claims
//! its identity. The claim passes the same cluster and role checks as a certificate.

use std::collections::VecDeque;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::{Buf, Bytes};
use dkc_base::ids::NodeAddress;
use dkc_cluster::wire::WIRE_VERSION;
use dkc_platform::simulation::network::ConnectOutcome;
use dkc_platform::simulation::process::Process;
use dkc_platform::simulation::world;
use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, Sleep};

use crate::identity::{Identity, NodeRole, Peer};
use crate::quality::Packets;
use crate::target::Target;
use crate::tls::{Alpn, Caller, Tls, TlsError};

/// The number of bytes buffered in one direction, like the socket buffers of both hosts together.
const PIPE_MAX_BYTES: usize = 256 * 1024;
/// How often a connection attempt checks again while the host is partitioned or does not answer.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// One direction of a stream.
struct Pipe {
    from: Arc<Process>,
    to: Arc<Process>,
    state: Mutex<PipeState>,
}

#[derive(Default)]
struct PipeState {
    /// The chunks in flight, with their arrival times. An empty chunk marks the end of the stream.
    chunks: VecDeque<(Instant, Bytes)>,
    bytes: usize,
    reader: Option<Waker>,
    writer: Option<Waker>,
    /// True once the reading side has been dropped.
    is_unread: bool,
}

impl Pipe {
    fn new(from: &Arc<Process>, to: &Arc<Process>) -> Arc<Pipe> {
        Arc::new(Pipe { from: from.clone(), to: to.clone(), state: Mutex::default() })
    }

    fn push(&self, chunk: Bytes) {
        let due = Instant::now() + world().network().delay(&self.from.host, &self.to.host);
        let mut state = self.state.lock();
        let due = state.chunks.back().map_or(due, |(last, _)| due.max(*last));
        state.bytes += chunk.len();
        state.chunks.push_back((due, chunk));
        if let Some(reader) = state.reader.take() {
            reader.wake();
        }
    }

    fn is_partitioned(&self) -> bool {
        world().network().is_cut(&self.from.host, &self.to.host)
    }

    /// Returns true if the receiving host would answer with a TCP reset, because it no longer knows this
    /// connection.
    fn is_reset(&self) -> bool {
        let is_gone = match self.to.is_alive() {
            true => self.state.lock().is_unread,
            false if self.to.is_without_power() => {
                world().network().process(&self.to.host).is_some_and(|newest| newest.is_alive())
            }
            false => true,
        };
        is_gone && !self.is_partitioned()
    }
}

/// A stream after the handshake.
pub(crate) struct Stream {
    incoming: Arc<Pipe>,
    outgoing: Arc<Pipe>,
    until_due: Option<Pin<Box<Sleep>>>,
}

fn pair(one: &Arc<Process>, other: &Arc<Process>) -> (Stream, Stream) {
    let (outbound, inbound) = (Pipe::new(one, other), Pipe::new(other, one));
    let local_end = Stream { incoming: inbound.clone(), outgoing: outbound.clone(), until_due: None };
    (local_end, Stream { incoming: outbound, outgoing: inbound, until_due: None })
}

fn reset_error() -> std::io::Error {
    std::io::Error::new(std::io::ErrorKind::ConnectionReset, "connection reset by the peer")
}

impl AsyncRead for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<std::io::Result<()>> {
        loop {
            if self.incoming.is_partitioned() {
                world().network().wait(context.waker());
                return Poll::Pending;
            }
            let due = {
                let mut state = self.incoming.state.lock();
                match state.chunks.front().map(|(due, _)| *due) {
                    None => {
                        state.reader = Some(context.waker().clone());
                        return Poll::Pending;
                    }
                    Some(due) if due <= Instant::now() => {
                        read_first_chunk(&mut state, buffer);
                        return Poll::Ready(Ok(()));
                    }
                    Some(due) => due,
                }
            };
            match &mut self.until_due {
                Some(sleep) if sleep.deadline() == due => {}
                Some(sleep) => sleep.as_mut().reset(due),
                none => *none = Some(Box::pin(tokio::time::sleep_until(due))),
            }
            let sleep = self.until_due.as_mut().expect("it was set a moment ago");
            ready!(sleep.as_mut().poll(context));
        }
    }
}

/// Moves as much of the first chunk into `buffer` as fits. The empty chunk that ends the stream stays queued,
/// so every later read sees the end too.
fn read_first_chunk(state: &mut PipeState, buffer: &mut ReadBuf<'_>) {
    let Some((_, chunk)) = state.chunks.front_mut() else { return };
    let count = chunk.len().min(buffer.remaining());
    if count == 0 {
        return;
    }
    buffer.put_slice(&chunk[..count]);
    chunk.advance(count);
    if chunk.is_empty() {
        state.chunks.pop_front();
    }
    state.bytes -= count;
    if let Some(writer) = state.writer.take() {
        writer.wake();
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<std::io::Result<usize>> {
        if self.outgoing.is_reset() {
            return Poll::Ready(Err(reset_error()));
        }
        {
            let mut state = self.outgoing.state.lock();
            if state.bytes >= PIPE_MAX_BYTES {
                state.writer = Some(context.waker().clone());
                world().network().wait(context.waker());
                return Poll::Pending;
            }
        }
        if !bytes.is_empty() {
            self.outgoing.from.note_sent(&self.outgoing.to, bytes.len());
            self.outgoing.push(Bytes::copy_from_slice(bytes));
        }
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        self.outgoing.push(Bytes::new());
        Poll::Ready(Ok(()))
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        // A host without power sends nothing. After a kill, the kernel closes the process's connections.
        if self.outgoing.from.is_without_power() {
            return;
        }
        self.outgoing.push(Bytes::new());
        let mut state = self.incoming.state.lock();
        state.is_unread = true;
        if let Some(writer) = state.writer.take() {
            writer.wake();
        }
    }
}

/// An incoming stream, with the identity that the connecting process claims.
pub(crate) struct IncomingStream {
    stream: Stream,
    opener: Identity,
    alpn: Alpn,
    answer: oneshot::Sender<Identity>,
}

fn current_process() -> Arc<Process> {
    Process::current().expect("only processes of a world speak to each other")
}

/// Returns a placeholder socket address. The simulation identifies hosts by name, so the IP address is
/// arbitrary.
fn address_of(address: &NodeAddress) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, address.port).into()
}

pub(super) async fn open(
    tls: &Tls,
    alpn: Alpn,
    target: &Target,
    is_taken: &AtomicBool,
) -> Result<(Stream, u8, Identity, SocketAddr), String> {
    let (process, host) = (current_process(), target.address.host.as_str());
    let world = world();
    let network = world.network();
    tokio::time::sleep(network.delay(&process.host, host)).await;
    let acceptor = loop {
        let is_partitioned = network.is_cut(&process.host, host) || network.is_cut(host, &process.host);
        match network.find(host) {
            ConnectOutcome::Listening(acceptor) if !is_partitioned => break acceptor,
            ConnectOutcome::Refused if !is_partitioned => return Err("connection refused".into()),
            // The caller's timeout ends this loop.
            _ => tokio::time::sleep(POLL_INTERVAL).await,
        }
    };
    let listening = network.process(host).ok_or("connection refused")?;
    let (local_end, remote_end) = pair(&process, &listening);
    let (answer, answered) = oneshot::channel();
    let incoming = IncomingStream { stream: remote_end, opener: tls.identity(), alpn, answer };
    let acceptor =
        acceptor.downcast_ref::<mpsc::UnboundedSender<IncomingStream>>().ok_or("connection refused")?;
    acceptor.send(incoming).map_err(|_| "connection refused")?;
    is_taken.store(true, Ordering::Relaxed);
    let peer = answered.await.map_err(|_| "the peer closed the connection")?;
    tokio::time::sleep(network.delay(host, &process.host)).await;
    let peer = tls.check_identity(peer, alpn, NodeRole::Server).map_err(|error| error.to_string())?;
    Ok((local_end, WIRE_VERSION, peer, address_of(&target.address)))
}

/// A stub without counters, because a simulated stream delays bytes but never loses them.
pub(super) struct PacketCounts;

impl PacketCounts {
    pub(crate) fn read(&self) -> Option<Packets> {
        None
    }

    pub(crate) fn backlog(&self) -> Option<crate::quality::Backlog> {
        None
    }
}

pub(super) fn packet_counts(_: &Stream) -> PacketCounts {
    PacketCounts
}

pub(super) fn peer_chain(_: &Stream) -> Vec<CertificateDer<'static>> {
    Vec::new()
}

/// A simulated listening socket.
pub(super) struct Socket {
    incoming: tokio::sync::Mutex<mpsc::UnboundedReceiver<IncomingStream>>,
    address: SocketAddr,
}

impl Socket {
    pub(crate) async fn bind(address: &NodeAddress) -> std::io::Result<Socket> {
        let (acceptor, incoming) = mpsc::unbounded_channel::<IncomingStream>();
        world().network().listen(address.host.as_str(), current_process(), Arc::new(acceptor));
        Ok(Socket { incoming: tokio::sync::Mutex::new(incoming), address: address_of(address) })
    }

    /// A simulated host keeps its address.
    pub(crate) async fn follow(&self) {}

    pub(crate) fn local_address(&self) -> std::io::Result<SocketAddr> {
        Ok(self.address)
    }

    pub(crate) async fn accept(&self) -> std::io::Result<(IncomingStream, SocketAddr)> {
        let incoming = self.incoming.lock().await.recv().await;
        incoming.map(|incoming| (incoming, self.address)).ok_or_else(reset_error)
    }
}

pub(super) async fn resolve(address: &NodeAddress) -> Vec<IpAddr> {
    vec![address_of(address).ip()]
}

pub(super) async fn handshake(
    tls: &Tls,
    incoming: IncomingStream,
) -> Result<(Stream, u8, Result<Caller, TlsError>), TlsError> {
    let IncomingStream { stream, opener, alpn, answer } = incoming;
    // The connecting side may have given up.
    let _ = answer.send(tls.identity());
    let checked = tls
        .check_identity(opener, alpn, alpn.role())
        .map(|identity| Caller::Node(Peer::unproved(identity), alpn));
    Ok((stream, WIRE_VERSION, checked))
}
