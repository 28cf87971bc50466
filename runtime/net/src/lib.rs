//! Connections between nodes: TLS 1.3 with a certificate on both sides, frames, multiplexed requests. Used by
//! the Raft glue, the server role and the slave role; it interprets no body except Hello.
//!
//! *Invariant:* no frame reaches a caller before the peer's certificate, cluster and ALPN have been checked.
//! A peer without a certificate may enrol (`newcomer`) or fetch the program (`download`), and nothing else.
//! *Invariant:* a slave's certificate opens `dkc-slave/1` only.

#![cfg_attr(feature = "simulation", allow(dead_code, reason = "a simulation has no certificates"))]

pub mod certificates;
pub mod client;
pub mod connection;
mod connection_slots;
mod download;
#[cfg(not(feature = "simulation"))]
pub mod enrol;
mod handshakes;
pub mod http;
pub mod identity;
pub mod listener;
mod newcomer;
#[cfg(not(feature = "simulation"))]
mod packets;
pub mod peers;
mod progress;
pub mod quality;
mod script_sources;
#[cfg(not(feature = "simulation"))]
mod stream;
#[cfg(feature = "simulation")]
#[path = "simulated_stream.rs"]
pub(crate) mod stream;
mod target;
#[cfg(all(any(test, feature = "testing"), not(feature = "simulation")))]
pub mod testing;
// These tests use real TCP and TLS.
#[cfg(all(test, not(feature = "simulation")))]
mod tests;
pub mod tls;

use std::sync::Arc;

pub use client::{Client, Receive, Unrequested};
pub use connection::{Connection, FrameReader, Sender, TurnOfBulk};
pub use connection_slots::ConnectedSlaves;
use dkc_base::ids::SlaveId;
use dkc_cluster::wire::Refusal;
pub use download::Download;
pub use handshakes::{Eviction, HandshakePlace, Handshakes, MemberSources};
pub use identity::{Identity, IdentityError, NodeRole, Peer};
pub use listener::{Admit, Listener};
pub use peers::{ALL_CONNECTED_MAX, Link, LinkState, Peers, is_large};
pub use progress::ExtensionLimits;
pub use quality::Reached;
pub use target::Target;
pub use tls::{Alpn, Tls, TlsError};

const REVOKED_BEGIN: &str = "the identity of slave ";
const REVOKED_BY: &str = " was revoked by ";

/// Why a request got no reply, or a connection is not open. Cloned for every affected request.
#[derive(Debug, Clone, thiserror::Error)]
pub enum NetError {
    /// The request never left this process, so it was certainly not carried out.
    #[error("{0}")]
    NotSent(Arc<str>),
    /// The connection ended before the reply: the request may have been carried out.
    #[error("connection lost: {0}")]
    Lost(Arc<str>),
    /// No reply in time: the request may have been carried out.
    #[error("no reply within {after_ms} ms")]
    NoAnswer { after_ms: u64 },
    /// The peer refused our Hello.
    #[error("refused by the peer: {}", refusal_words(.0))]
    Refused(Refusal),
}

impl NetError {
    pub fn not_sent(why: impl std::fmt::Display) -> NetError {
        NetError::NotSent(why.to_string().into())
    }
    /// True when the request certainly never reached the peer.
    pub fn is_never_sent(&self) -> bool {
        matches!(self, NetError::NotSent(_) | NetError::Refused(_))
    }
}

/// What a slave is told whose identity was revoked. Earlier releases say it in the same words.
pub fn revocation(slave: SlaveId, by: &str) -> Refusal {
    Refusal::Other(format!("{REVOKED_BEGIN}{slave}{REVOKED_BY}{by}"))
}

/// Whether a peer refuses this node for good, because its identity was revoked.
fn is_revocation(refusal: &Refusal) -> bool {
    matches!(refusal, Refusal::Other(why) if why.starts_with(REVOKED_BEGIN) && why.contains(REVOKED_BY))
}

/// A refusal in words.
pub fn refusal_words(refusal: &Refusal) -> String {
    match refusal {
        Refusal::ForeignCluster => "the node belongs to another cluster".into(),
        Refusal::Removed => "this node was removed from the cluster".into(),
        Refusal::UnknownNode => "the cluster does not know this node".into(),
        Refusal::WireVersion { ours } => format!("it supports only wire version {ours}"),
        Refusal::Full { connections_max } => {
            format!("its connection limit is reached (connections_max = {connections_max})")
        }
        Refusal::Other(why) => why.clone(),
    }
}
