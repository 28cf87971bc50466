//! Opens and accepts authenticated streams: TCP, then TLS with a certificate on both sides.
//!
//! The simulation replaces only this module, with `simulated_stream.rs`.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use dkc_base::ids::NodeAddress;
use dkc_platform::names;
use rustls::pki_types::CertificateDer;
use rustls::server::Acceptor;
use tokio::io::{AsyncRead, AsyncWrite, BufReader, DuplexStream, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::{LazyConfigAcceptor, TlsStream, client};

use crate::identity::Identity;
use crate::in_memory::{Offer, take_offer};
pub(super) use crate::packets::PacketCounts;
pub(super) use crate::socket::Socket;
use crate::target::Target;
use crate::tls::{Alpn, Caller, ClientKind, DOWNLOAD_ALPN, ENROL_ALPN, Tls, TlsError, explain, server_name};

/// A stream after the handshake.
pub(crate) struct Stream {
    tls: TlsStream<BufReader<TcpStream>>,
    /// If present, it carries the data instead of `tls` (see `in_memory.rs`).
    pipe: Option<DuplexStream>,
}

impl From<client::TlsStream<BufReader<TcpStream>>> for Stream {
    fn from(tls: client::TlsStream<BufReader<TcpStream>>) -> Stream {
        Stream { tls: tls.into(), pipe: None }
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match &mut self.pipe {
            Some(pipe) => Pin::new(pipe).poll_read(context, buffer),
            None => Pin::new(&mut self.tls).poll_read(context, buffer),
        }
    }
}

impl Stream {
    fn writer(&mut self) -> Pin<&mut (dyn AsyncWrite + Unpin)> {
        match &mut self.pipe {
            Some(pipe) => Pin::new(pipe),
            None => Pin::new(&mut self.tls),
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.writer().poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.writer().poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.writer().poll_shutdown(context)
    }
}

/// The size of the buffer below TLS. It saves system calls, because rustls reads only 4 KiB at a time.
const READ_BYTES: usize = 32 * 1024;
/// A stream before the handshake.
pub(super) type IncomingStream = TcpStream;

/// Connects, performs the TLS handshake, and checks that the peer is a server of this cluster. Returns the
/// stream, its wire version, and the peer's identity and address. Sets `is_taken` as soon as the TCP
/// connection is established, so that after a timeout the caller can distinguish a hanging server from an
/// unreachable host.
pub(super) async fn open(
    tls: &Tls,
    alpn: Alpn,
    target: &Target,
    is_taken: &AtomicBool,
) -> Result<(Stream, u8, Identity, SocketAddr), String> {
    let connecting = names::connect(target.address.host.as_str(), target.address.port);
    let stream = connecting.await.map_err(|error| error.to_string())?;
    is_taken.store(true, Ordering::Relaxed);
    stream.set_nodelay(true).map_err(|error| error.to_string())?;
    let address = stream.peer_addr().map_err(|error| error.to_string())?;
    let offer =
        Offer::make(&target.address, (stream.local_addr().map_err(|error| error.to_string())?, address));
    let stream = BufReader::with_capacity(READ_BYTES, stream);
    let stream = tls.connector(alpn).connect(server_name(), stream).await.map_err(|error| explain(&error))?;
    let (peer, wire) = tls.check_outgoing(stream.get_ref().1, alpn).map_err(|error| error.to_string())?;
    Ok((Stream { tls: stream.into(), pipe: offer.and_then(Offer::into_pipe) }, wire, peer, address))
}

pub(super) fn packet_counts(stream: &Stream) -> PacketCounts {
    PacketCounts::for_socket(stream.tls.get_ref().0.get_ref())
}

/// Returns the certificates that the peer has presented, starting with its own.
pub(super) fn peer_chain(stream: &Stream) -> Vec<CertificateDer<'static>> {
    stream.tls.get_ref().1.peer_certificates().unwrap_or_default().to_vec()
}

/// Returns the IP addresses of a host name, or an empty list if it cannot be resolved.
pub(super) async fn resolve(address: &NodeAddress) -> Vec<IpAddr> {
    let found = names::addresses(address.host.as_str(), address.port).await;
    found.map(|addresses| addresses.iter().map(|address| address.ip()).collect()).unwrap_or_default()
}

/// Performs the TLS handshake on the accepting side. Returns the stream, its wire version, and the result of
/// the identity check. If that check fails, the caller can still send a refusal on the stream.
pub(super) async fn handshake(
    tls: &Tls,
    stream: IncomingStream,
) -> Result<(Stream, u8, Result<Caller, TlsError>), TlsError> {
    let failed = |error: io::Error| TlsError::Handshake(explain(&error));
    stream.set_nodelay(true).map_err(failed)?;
    let ends = (stream.peer_addr().map_err(failed)?, stream.local_addr().map_err(failed)?);
    let stream = BufReader::with_capacity(READ_BYTES, stream);
    let hello = LazyConfigAcceptor::new(Acceptor::default(), stream).await.map_err(failed)?;
    let pipe = take_offer(ends);
    let names: Vec<&[u8]> = hello.client_hello().alpn().map(Iterator::collect).unwrap_or_default();
    let opener = classify_client(&names);
    // Without a common wire version, continue the handshake so that the peer gets a TLS alert. Then return
    // the error of `check_names`, which names the versions of both sides.
    let names = if opener == ClientKind::Node { tls.check_names(&names) } else { Ok(()) };
    let stream = hello.into_stream(tls.server_config(opener)).await;
    names?;
    let stream = stream.map_err(failed)?;
    let checked = match opener {
        ClientKind::Enrolling => Ok(Caller::Enrolling),
        ClientKind::Downloader => Ok(Caller::Downloader),
        ClientKind::Node => {
            tls.check_accepted(stream.get_ref().1).map(|(peer, alpn)| Caller::Node(peer, alpn))
        }
    };
    let wire = tls.wire_version(stream.get_ref().1);
    Ok((Stream { tls: stream.into(), pipe }, wire, checked))
}

/// Classifies a client by its ALPN names. It needs no certificate only if it offers exactly one name, and
/// that name is for enrolment or download.
fn classify_client(names: &[&[u8]]) -> ClientKind {
    match names {
        [name] if *name == ENROL_ALPN.as_bytes() => ClientKind::Enrolling,
        [name] if *name == DOWNLOAD_ALPN.as_bytes() => ClientKind::Downloader,
        _ => ClientKind::Node,
    }
}
