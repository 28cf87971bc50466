//! Reads a node's identity, issuer and permissions from its certificate chain.
//!
//! The TLS handshake must already have verified that the chain leads to a trusted CA. An *issuer* is the
//! intermediate CA that each server has for signing certificates.
//!
//! *Invariant:* a chain is either a leaf alone, or a leaf and one issuer. An issuer can vouch for its own
//! server and for slaves, but never for another server.

use std::net::IpAddr;
use std::str::FromStr;
use std::sync::Arc;

use dkc_base::ids::{ClusterId, HostAddress, Namespace, NodeId, NodeUuid, RingVersion};
use dkc_base::ordering::Order;
use dkc_cluster::certificate;
use dkc_cluster::certificate::{CHAIN_MAX, CertificateRole, SERVER_NAME, Validity};
use dkc_cluster::wire::Hello;
use rustls::pki_types::CertificateDer;
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, derive_more::Display)]
#[display(rename_all = "lowercase")]
pub enum NodeRole {
    Server,
    Slave,
}
/// The identity in a certificate: `dkc://<cluster id>/<server|slave>/<node uuid>`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, derive_more::Display)]
#[display("dkc://{cluster}/{role}/{node}")]
pub struct Identity {
    pub cluster: ClusterId,
    pub role: NodeRole,
    pub node: NodeUuid,
}
impl Identity {
    /// Returns the `Hello` with which this node opens a connection. Only a server has a `node_id` above 0.
    pub fn hello(self, node_id: NodeId, ring_version: RingVersion) -> Hello {
        let release = env!("CARGO_PKG_VERSION").into();
        Hello { cluster: self.cluster, node: self.node, node_id, ring_version, release }
    }
}
impl FromStr for Identity {
    type Err = IdentityError;
    fn from_str(uri: &str) -> Result<Self, IdentityError> {
        let bad = || IdentityError::BadUri { uri: uri.chars().take(200).collect() };
        let (cluster, holder, node) = certificate::holder_of_uri(uri).ok_or_else(bad)?;
        let role = match holder {
            CertificateRole::Server => NodeRole::Server,
            CertificateRole::Slave => NodeRole::Slave,
            CertificateRole::Issuer => return Err(bad()),
        };
        Ok(Identity { cluster, role, node })
    }
}

#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    #[error("'{uri}' is not dkc://<cluster id>/<server|slave>/<node uuid>")]
    BadUri { uri: String },
    #[error("the certificate has no dkc:// URI")]
    NoUri,
    #[error("the certificate names an invalid namespace: {0}")]
    BadNamespace(dkc_base::ids::BadWord),
    #[error("a chain of {0} certificates; at most a leaf and its issuer are allowed")]
    LongChain(usize),
    #[error("the second certificate of the chain is not an issuer of cluster {0}")]
    NoIssuer(ClusterId),
    #[error("the certificate of server {node} is signed by the issuer of server {issuer}")]
    IssuerOfAnother { node: NodeUuid, issuer: NodeUuid },
}

/// The verified contents of the peer's certificate.
#[derive(Debug, Clone, derive_more::Display)]
#[display("{identity}")]
pub struct Peer {
    pub identity: Identity,
    /// The server whose issuer (its intermediate CA) signed the certificate, or `None` if the cluster's CA
    /// signed it directly.
    pub issuer: Option<NodeUuid>,
    /// The namespaces that a slave may use. `None` allows all namespaces. It applies to servers, and to
    /// slaves whose certificate was issued by an earlier release.
    pub namespaces: Option<Granted>,
    /// The id that `dkc deploy` assigned when it granted these namespaces, if the certificate contains one.
    pub access: Option<NodeUuid>,
    /// The addresses at which applications reach a slave over TLS.
    pub addresses: Arc<[HostAddress]>,
    /// The validity period of the leaf certificate.
    pub validity: Validity,
    /// The serial number of the leaf certificate, in hexadecimal.
    pub serial: String,
}

impl Peer {
    /// Reads a chain whose signatures have been checked. Fails if the chain is too long, or if its issuer may
    /// not vouch for the leaf.
    pub(crate) fn of_chain(chain: &[CertificateDer<'_>]) -> Result<Peer, IdentityError> {
        let leaf = chain.first().ok_or(IdentityError::NoUri)?;
        if chain.len() > CHAIN_MAX {
            return Err(IdentityError::LongChain(chain.len()));
        }
        let (_, leaf) = X509Certificate::from_der(leaf).map_err(|_| IdentityError::NoUri)?;
        let identity: Identity = holder_uri(&leaf).ok_or(IdentityError::NoUri)?.parse()?;
        let issuer = chain.get(1).map(|issuer| issuer_of(issuer, identity)).transpose()?;
        let time = leaf.validity();
        Ok(Peer {
            identity,
            issuer,
            namespaces: namespaces(&leaf)?,
            access: certificate::access_of_uris(uris(&leaf)),
            addresses: addresses(&leaf).collect(),
            validity: Validity { from_s: time.not_before.timestamp(), until_s: time.not_after.timestamp() },
            serial: hex::encode(leaf.raw_serial()),
        })
    }

    /// Creates a peer from an identity without a certificate, for tests and simulations.
    #[cfg(any(test, feature = "simulation"))]
    pub(crate) fn unproved(identity: Identity) -> Peer {
        let validity = Validity { from_s: 0, until_s: i64::MAX };
        Peer {
            identity,
            issuer: None,
            namespaces: None,
            access: None,
            addresses: Arc::default(),
            validity,
            serial: String::new(),
        }
    }

    /// Returns the id of the slave's grant of namespaces. Servers use it to refuse certificates that were
    /// issued before a namespace was withdrawn. If the certificate has no id, it is derived from the
    /// namespaces.
    pub fn access(&self) -> Option<NodeUuid> {
        let namespaces = self.namespaces.as_ref()?;
        Some(self.access.unwrap_or_else(|| certificate::unnamed_access(self.identity.node, namespaces)))
    }

    pub fn may_use(&self, namespace: &Namespace) -> bool {
        let has =
            |all: &Granted| all.sorted.binary_search_by_key(&namespace.owner(), Namespace::as_str).is_ok();
        self.namespaces.as_ref().is_none_or(has)
    }
}

/// The namespaces of a certificate, in its order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Granted {
    listed: Arc<[Namespace]>,
    /// Every request looks up its namespace, and a slave with 500 applications has 8,000.
    sorted: Arc<[Namespace]>,
}

impl From<Vec<Namespace>> for Granted {
    fn from(listed: Vec<Namespace>) -> Granted {
        let mut sorted = listed.clone();
        sorted.order_by(|one, other| one.as_str().cmp(other.as_str()));
        Granted { listed: listed.into(), sorted: sorted.into() }
    }
}

impl std::ops::Deref for Granted {
    type Target = [Namespace];

    fn deref(&self) -> &[Namespace] {
        &self.listed
    }
}

/// Returns whether the leaf of a verified chain has the grant of a backup node.
pub(crate) fn grants_backups(chain: &[CertificateDer<'_>]) -> bool {
    let leaf = chain.first().and_then(|leaf| X509Certificate::from_der(leaf).ok());
    leaf.is_some_and(|(_, leaf)| uris(&leaf).any(|uri| uri == certificate::BACKUP_URI))
}

/// Returns the server that owns the `issuer` certificate, after checking that it may vouch for `leaf`.
fn issuer_of(issuer: &CertificateDer<'_>, leaf: Identity) -> Result<NodeUuid, IdentityError> {
    let none = || IdentityError::NoIssuer(leaf.cluster);
    let (_, issuer) = X509Certificate::from_der(issuer).map_err(|_| none())?;
    let named = holder_uri(&issuer).and_then(certificate::holder_of_uri);
    let Some((cluster, CertificateRole::Issuer, node)) = named else { return Err(none()) };
    if cluster != leaf.cluster {
        return Err(none());
    }
    if leaf.role == NodeRole::Server && leaf.node != node {
        return Err(IdentityError::IssuerOfAnother { node: leaf.node, issuer: node });
    }
    Ok(node)
}

/// Returns the `dkc://` URI of a certificate, or `None` unless there is exactly one.
fn holder_uri<'a>(certificate: &'a X509Certificate<'_>) -> Option<&'a str> {
    let mut uris = uris(certificate).filter(|uri| uri.starts_with("dkc://"));
    match (uris.next(), uris.next()) {
        (Some(uri), None) => Some(uri),
        _ => None,
    }
}

fn namespaces(leaf: &X509Certificate<'_>) -> Result<Option<Granted>, IdentityError> {
    let bound = certificate::namespaces_of_uris(uris(leaf)).map_err(IdentityError::BadNamespace)?;
    Ok(bound.map(Vec::into))
}

/// Returns all URIs among the subject alternative names of a certificate.
pub fn uris<'a>(certificate: &'a X509Certificate<'_>) -> impl Iterator<Item = &'a str> {
    let names = certificate.subject_alternative_name().ok().flatten();
    names.into_iter().flat_map(|names| &names.value.general_names).filter_map(|name| match name {
        GeneralName::URI(uri) => Some(*uri),
        _ => None,
    })
}

/// Returns the DNS names and IP addresses of a certificate, except the fixed name that all nodes share.
pub fn addresses(certificate: &X509Certificate<'_>) -> impl Iterator<Item = HostAddress> {
    let names = certificate.subject_alternative_name().ok().flatten();
    let names = names.into_iter().flat_map(|names| &names.value.general_names);
    names.filter_map(|name| match name {
        GeneralName::DNSName(name) if *name != SERVER_NAME => name.parse().ok(),
        GeneralName::IPAddress(bytes) => ip(bytes)?.to_string().parse().ok(),
        _ => None,
    })
}

fn ip(bytes: &[u8]) -> Option<IpAddr> {
    <[u8; 4]>::try_from(bytes)
        .map(IpAddr::from)
        .or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from))
        .ok()
}
