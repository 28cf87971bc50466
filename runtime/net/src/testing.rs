//! Provides test helpers for this crate and others. It creates a cluster's CA and the TLS files of its nodes
//! in a temporary directory, in the same form as the shell does.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use dkc_base::ids::{ClusterId, NodeId, NodeUuid, RingVersion};
use dkc_cluster::config::paths;
use dkc_cluster::wire::{Hello, Refusal};
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair, SanType};
use tempfile::TempDir;
use time::OffsetDateTime;
use uuid::Uuid;

use crate::tls::{Alpn, Tls};
use crate::{Admit, Identity, NodeRole, Peer, Target};

/// The first IP address for `free_address`. Other tests use only addresses below it.
const FIRST_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 128, 0, 0);
/// The number of addresses up to, but not including, the broadcast address 127.255.255.255.
const ADDRESSES: u32 = (1 << 23) - 1;
/// The size of each process's block of addresses. A process that needs more continues into the next block.
const ADDRESSES_PER_PROCESS: u32 = 256;

/// Returns a free port on a loopback IP address that is reserved for the caller.
///
/// A free port alone is not enough, because another test could take it before the caller binds it. So each
/// call uses a new IP address, from a block that the process id selects.
pub fn free_address() -> SocketAddr {
    static CALLS: AtomicU32 = AtomicU32::new(0);
    let block = std::process::id().wrapping_mul(ADDRESSES_PER_PROCESS);
    let offset = block.wrapping_add(CALLS.fetch_add(1, Ordering::Relaxed)) % ADDRESSES;
    let ip = Ipv4Addr::from(u32::from(FIRST_ADDRESS) + offset);
    TcpListener::bind((ip, 0)).unwrap().local_addr().unwrap()
}

pub struct Authority {
    pub cluster: ClusterId,
    pub ca_pem: String,
    issuer: Issuer<'static, KeyPair>,
    root: TempDir,
}

impl Default for Authority {
    fn default() -> Authority {
        Authority::new()
    }
}

impl Authority {
    pub fn new() -> Authority {
        Authority::of(ClusterId(Uuid::new_v4()))
    }

    pub fn of(cluster: ClusterId) -> Authority {
        let key = KeyPair::generate().unwrap();
        let mut parameters = CertificateParams::default();
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let ca_pem = parameters.self_signed(&key).unwrap().pem();
        Authority { cluster, ca_pem, issuer: Issuer::new(parameters, key), root: TempDir::new().unwrap() }
    }

    pub fn identity(&self, role: NodeRole) -> Identity {
        Identity { cluster: self.cluster, role, node: NodeUuid(Uuid::new_v4()) }
    }

    /// Creates a node directory with a certificate that expires in one day.
    pub fn node(&self, identity: Identity) -> PathBuf {
        self.node_until(identity, OffsetDateTime::now_utc() + Duration::from_secs(86_400))
    }

    pub(crate) fn node_until(&self, identity: Identity, not_after: OffsetDateTime) -> PathBuf {
        let directory = self.root.path().join(Uuid::new_v4().to_string());
        std::fs::create_dir_all(directory.join(paths::TLS_DIR)).unwrap();
        self.write(&directory, identity, not_after);
        directory
    }

    pub fn write(&self, directory: &Path, identity: Identity, not_after: OffsetDateTime) {
        let mut parameters = CertificateParams::new(vec!["dkc".to_owned()]).unwrap();
        parameters.subject_alt_names.push(SanType::URI(identity.to_string().try_into().unwrap()));
        parameters.not_before = not_after - Duration::from_secs(10 * 86_400);
        parameters.not_after = not_after;
        let key = KeyPair::generate().unwrap();
        let leaf = parameters.signed_by(&key, &self.issuer).unwrap();
        std::fs::write(directory.join(paths::TLS_CA), &self.ca_pem).unwrap();
        std::fs::write(directory.join(paths::TLS_CERT), leaf.pem()).unwrap();
        std::fs::write(directory.join(paths::TLS_KEY), key.serialize_pem()).unwrap();
    }

    /// Creates a node directory whose leaf is signed by the last of the intermediates. They are given as
    /// URIs, starting below the CA.
    #[cfg(test)]
    pub(crate) fn chained(&self, identity: Identity, intermediates: &[String]) -> PathBuf {
        let directory = self.node(identity);
        let mut chain: Vec<String> = Vec::new();
        let mut last: Option<Issuer<'static, KeyPair>> = None;
        for uri in intermediates {
            let mut parameters = CertificateParams::default();
            parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            parameters.distinguished_name.push(rcgen::DnType::CommonName, uri.as_str());
            parameters.subject_alt_names.push(SanType::URI(uri.as_str().try_into().unwrap()));
            let key = KeyPair::generate().unwrap();
            let signed = parameters.signed_by(&key, last.as_ref().unwrap_or(&self.issuer)).unwrap();
            chain.insert(0, signed.pem());
            last = Some(Issuer::new(parameters, key));
        }
        let mut parameters = CertificateParams::new(vec!["dkc".to_owned()]).unwrap();
        parameters.subject_alt_names.push(SanType::URI(identity.to_string().try_into().unwrap()));
        let key = KeyPair::generate().unwrap();
        let leaf = parameters.signed_by(&key, last.as_ref().unwrap_or(&self.issuer)).unwrap();
        let text = key.serialize_pem() + &leaf.pem() + &chain.concat();
        std::fs::write(directory.join(paths::TLS_CERT), text).unwrap();
        std::fs::remove_file(directory.join(paths::TLS_KEY)).unwrap();
        directory
    }

    pub fn tls(&self, role: NodeRole) -> Arc<Tls> {
        let identity = self.identity(role);
        Tls::load(&self.node(identity), identity).unwrap()
    }

    /// Creates the TLS state of a new node that offers the given wire versions.
    #[cfg(test)]
    pub(crate) fn tls_speaking(&self, wire: dkc_cluster::versions::VersionRange, role: NodeRole) -> Arc<Tls> {
        let identity = self.identity(role);
        Tls::load_with_versions(wire, &self.node(identity), identity).unwrap()
    }
}

pub fn hello_of(identity: Identity) -> Hello {
    Hello {
        cluster: identity.cluster,
        node: identity.node,
        node_id: NodeId(0),
        ring_version: RingVersion(0),
        release: "test".into(),
    }
}

/// Admits every peer with a valid certificate.
pub struct AdmitAll(pub Identity);
impl Admit for AdmitAll {
    fn admit(&self, _: &Peer, _: Alpn, _: &Hello) -> Result<Hello, Refusal> {
        Ok(hello_of(self.0))
    }
}

pub fn target(address: std::net::SocketAddr) -> Target {
    Target { address: address.to_string().parse().unwrap(), node: None }
}
