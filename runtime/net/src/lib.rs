//! Provides the authenticated connections between the nodes of a cluster, and keeps their certificates valid.
//!
//! A connection uses TLS 1.3 with a certificate on both sides. It starts with an exchange of Hello frames and
//! then carries many concurrent requests. `dkc-raft` uses it between servers, `dkc-router` uses it to reach
//! the leader of a tablet, and `dkc-server` accepts it. The frame format is defined in [`dkc_cluster::wire`].
//! This crate neither chooses the server for a request nor retries a request. The caller also decides which
//! authenticated nodes are admitted ([`Admit`]).
//!
//! ```text
//! connecting node                                 accepting server
//!
//! Peers     one Link per server                   Listener   handshake and connection limits
//!   |                                                |
//! Link      reconnects with backoff               Admit      the caller's admission check
//!   |                                                |
//! Client    request ids, timeouts, pings          Connection served by the caller
//!   |                                                |
//! Sender, FrameReader  <-------- frames -------->  Sender, FrameReader
//!   |                                                |
//! stream    <--------------- TCP and TLS ------->  stream
//!   ^                                                ^
//!   +------- Tls, kept valid by Certificates --------+
//! ```
//!
//! After the handshake, two nodes of one process can exchange their frames in memory (`in_memory.rs`).
//! A busy connection to a server with many threads gets further connections (`lanes.rs`).
//!
//! Apart from that, `redis_client.rs` connects to the Redis or memcached from which data moves into dkc.
//!
//! The `simulation` feature replaces only the stream layer. Frames, Hello and timeouts stay the same.
//!
//! # Invariants
//!
//! - No frame reaches a caller before the peer's certificate, cluster and ALPN protocol have been checked. A
//!   peer without a certificate can only enrol (`newcomer.rs`) or download the program (`download.rs`).
//! - A connection is closed when the authority of its peer's certificate is no longer trusted (`trust.rs`).
//! - A slave's certificate is accepted only for the `dkc-slave` protocol ([`Alpn::Slave`]).
//! - The frames of a connection arrive in the order in which they were sent.
//! - The receiver of a request is called exactly once, with the reply or with a [`NetError`].
//! - If [`NetError::is_never_sent`] is true, the peer has not executed the request.
//!
//! # Where to start reading
//!
//! 1. [`connection`] shows how frames are queued, batched and read on both sides.
//! 2. [`client`] matches replies to requests and detects a dead peer.
//! 3. [`peers`] keeps the connections to many servers open. Most callers start here.
//! 4. [`listener`] takes an incoming connection from the handshake to admission.
//! 5. [`tls`] and [`identity`] define which certificates are accepted.
//! 6. [`certificates`] renews the node's certificate and signs the certificates of slaves.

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
mod in_memory;
mod incarnations;
mod lane_keeper;
mod lanes;
mod large_frames;
pub mod listener;
mod newcomer;
pub mod own_certificate;
#[cfg(not(feature = "simulation"))]
mod packets;
pub mod peers;
mod private_address;
mod progress;
pub mod quality;
pub mod redis_client;
pub mod remote_control;
mod revocation;
mod script_sources;
#[cfg(not(feature = "simulation"))]
mod socket;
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
mod transfer;
mod trust;

use std::sync::Arc;

pub use client::{Client, PushReceiver, Receive};
pub use connection::{BulkPermit, Connection, FrameReader, NextWrite, Sender, StagedFrame};
pub use connection_slots::ConnectedSlaves;
use dkc_cluster::wire::Refusal;
pub use download::Download;
pub use handshakes::{Eviction, HandshakeSlot, Handshakes, MemberSources};
pub use identity::{Identity, IdentityError, NodeRole, Peer};
pub use in_memory::connect_in_memory;
pub use large_frames::{LARGE_FRAME_BYTES, LargeFrames};
pub use listener::{Admit, Listener};
pub use peers::{ALL_CONNECTED_MAX, Link, LinkState, Peers, is_large};
pub use private_address::is_private;
pub use progress::ExtensionLimits;
pub use quality::LinkMeasurements;
pub(crate) use revocation::is_revocation;
pub use revocation::revocation;
pub use target::Target;
pub use tls::{Alpn, Tls, TlsError};
pub use transfer::Limit;

/// The reason why a request got no reply or a connection is not open. Every affected request gets a clone.
#[derive(Debug, Clone, thiserror::Error)]
pub enum NetError {
    /// The request never left this process, so it was certainly not executed.
    #[error("{0}")]
    NotSent(Arc<str>),
    /// The connection ended before the reply arrived. The request may have been executed.
    #[error("connection lost: {0}")]
    Lost(Arc<str>),
    /// The request timed out. It may have been executed.
    #[error("no reply within {after_ms} ms")]
    NoAnswer { after_ms: u64 },
    /// The peer refused our Hello.
    #[error("refused by the peer: {}", refusal_words(.0))]
    Refused(Refusal),
}

impl NetError {
    pub fn not_sent(reason: impl std::fmt::Display) -> NetError {
        NetError::NotSent(reason.to_string().into())
    }
    /// Returns true if the request certainly never reached the peer.
    pub fn is_never_sent(&self) -> bool {
        matches!(self, NetError::NotSent(_) | NetError::Refused(_))
    }
}

/// Describes a refusal for logs and error messages.
pub fn refusal_words(refusal: &Refusal) -> String {
    match refusal {
        Refusal::ForeignCluster => "the node belongs to another cluster".into(),
        Refusal::Removed => "this node was removed from the cluster".into(),
        Refusal::UnknownNode => "the cluster does not know this node".into(),
        Refusal::WireVersion { ours } => format!("it supports only wire version {ours}"),
        Refusal::Full { connections_max } => {
            format!("its connection limit is reached (connections_max = {connections_max})")
        }
        Refusal::Other(reason) => reason.clone(),
    }
}
