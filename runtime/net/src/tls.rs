//! Configures TLS and authenticates peers.
//!
//! The certificates are read from the node's directory. [`crate::certificates`] reloads them, and every
//! handshake uses the newest ones. Plaintext, TLS 1.2 and identities in common names are deliberately
//! unsupported. So is session resumption, because a resumed session would outlive a removed trust anchor.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use dkc_base::ids::ClusterId;
use dkc_cluster::certificate::SERVER_NAME;
use dkc_cluster::config::paths;
use dkc_cluster::token::Secret;
use dkc_cluster::versions::VersionRange;
use dkc_cluster::wire::{WIRE_VERSION, WIRE_VERSION_OLDEST, WIRE_VERSION_UNNEGOTIATED};
use dkc_platform::clock;
use parking_lot::RwLock;
use rustls::client::danger::ServerCertVerifier as _;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, TrustAnchor, UnixTime};
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use sha2::{Digest, Sha256};
use tokio::sync::watch;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::identity::{Identity, IdentityError, NodeRole, Peer};

/// The maximum number of trusted CAs: the current CA and, during a rotation, its successor.
pub(crate) const TRUST_ANCHORS_MAX: usize = 2;

/// The wire versions that this program supports. Each connection negotiates one, so that nodes of different
/// releases can communicate.
const SUPPORTED_WIRE_VERSIONS: VersionRange =
    VersionRange::new(WIRE_VERSION_OLDEST as u32, WIRE_VERSION as u32);

/// The environment variable that overrides the newest wire version of a node. Tests use it to imitate an
/// earlier release. Only builds with debug assertions read it.
pub const TEST_WIRE_NEWEST: &str = "DKCD_TEST_WIRE_NEWEST";

/// Returns the wire versions that this process offers.
fn offered_versions() -> VersionRange {
    let overridden = if cfg!(debug_assertions) { std::env::var(TEST_WIRE_NEWEST).ok() } else { None };
    let newest = overridden.and_then(|newest| newest.parse().ok()).unwrap_or(SUPPORTED_WIRE_VERSIONS.newest);
    VersionRange { newest, ..SUPPORTED_WIRE_VERSIONS }
}

/// The purpose of a connection. The handshake negotiates it through ALPN together with the wire version, so
/// both are checked before the first frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Alpn {
    Peer,
    Snapshot,
    Slave,
}
impl Alpn {
    pub const ALL: [Alpn; 3] = [Alpn::Peer, Alpn::Snapshot, Alpn::Slave];
    pub fn as_str(self) -> &'static str {
        match self {
            Alpn::Peer => "dkc-peer",
            Alpn::Snapshot => "dkc-snapshot",
            Alpn::Slave => "dkc-slave",
        }
    }
    /// Returns the ALPN names for this purpose, such as `dkc-peer/2`. The newest version comes first, so the
    /// accepting side prefers it.
    fn names(self, wire: VersionRange) -> impl Iterator<Item = Vec<u8>> {
        let name = move |version| format!("{}/{version}", self.as_str()).into_bytes();
        (wire.oldest..=wire.newest).rev().map(name)
    }
    /// Parses an ALPN name into its purpose and wire version.
    fn parse(name: &[u8]) -> Option<(Alpn, u32)> {
        let (purpose, version) = std::str::from_utf8(name).ok()?.rsplit_once('/')?;
        let alpn = Alpn::ALL.into_iter().find(|alpn| alpn.as_str() == purpose)?;
        Some((alpn, version.parse().ok()?))
    }
    /// Returns the role that the connecting node must have.
    pub(super) fn role(self) -> NodeRole {
        match self {
            Alpn::Peer | Alpn::Snapshot => NodeRole::Server,
            Alpn::Slave => NodeRole::Slave,
        }
    }
}

/// The ALPN name for enrolment, which needs no certificate. Such a connection serves no other purpose.
pub(super) const ENROL_ALPN: &str = "dkc-enrol/1";

/// The ALPN name for downloading the program, which needs no certificate.
pub(super) const DOWNLOAD_ALPN: &str = "http/1.1";

/// The kind of client: a node, an enrolling machine, or a machine that downloads the program. The client's
/// ALPN names show the kind before the handshake, and the kind selects the TLS configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ClientKind {
    Node,
    Enrolling,
    Downloader,
}

/// The kind of client after the handshake, with its identity if it has a certificate.
pub(crate) enum Caller {
    Node(Peer, Alpn),
    /// A client without a certificate, which may only enrol.
    Enrolling,
    /// A client without a certificate, which may only download the program.
    Downloader,
}

#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error("cannot read {path}: {source}", path = .path.display())]
    File { path: PathBuf, source: std::io::Error },
    #[error("{path} is invalid: {why}", path = .path.display())]
    Content { path: PathBuf, why: String },
    #[error("the certificate in {path} is for {found}, this node is {wanted}", path = .path.display())]
    NotOurs { path: PathBuf, found: Identity, wanted: Identity },
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error("Hello names another node than the certificate: {0}")]
    OtherInHello(dkc_base::ids::NodeUuid),
    #[error("the peer belongs to cluster {found}, this node to cluster {wanted}")]
    ForeignCluster { found: ClusterId, wanted: ClusterId },
    #[error("the peer is a {found}; {} is for a {wanted} only", .alpn.as_str())]
    WrongRole { alpn: Alpn, found: NodeRole, wanted: NodeRole },
    #[error("no common protocol: the peer named none of dkc's (ALPN)")]
    NoProtocol,
    #[error("no common wire version: the peer speaks {theirs}, this program {ours}")]
    WireVersion { theirs: String, ours: VersionRange },
    #[error("{0}")]
    Handshake(String),
    #[error("the handshake took longer than {0} ms")]
    Slow(u64),
}

/// The raw contents of the node's TLS files.
#[derive(PartialEq, Eq)]
struct Files {
    anchors: Vec<u8>,
    /// The private key and the certificate chain.
    node: Vec<u8>,
    /// The separate key file that earlier releases wrote. It is read only if `node` contains no key.
    key: Option<Vec<u8>>,
}

/// The authorities that a node trusts. In a simulation there are none.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct Trust {
    anchors: Vec<TrustAnchor<'static>>,
    /// The authority of this node's own certificate.
    pub own: Option<TrustAnchor<'static>>,
}

impl Trust {
    fn new(roots: &RootCertStore, own_chain: &[CertificateDer<'_>]) -> Trust {
        let trust = Trust { anchors: roots.roots.clone(), own: None };
        let own = trust.authority_of(own_chain).cloned();
        Trust { own, ..trust }
    }

    /// Returns the trusted authority to which the chain leads. It ignores whether the chain has expired.
    pub(crate) fn authority_of(&self, chain: &[CertificateDer<'_>]) -> Option<&TrustAnchor<'static>> {
        let at_s = Peer::of_chain(chain).ok()?.validity.from_s;
        self.anchors.iter().find(|anchor| {
            let single_root = Arc::new(RootCertStore { roots: vec![TrustAnchor::clone(anchor)] });
            verify(&single_root, chain, at_s).is_ok()
        })
    }
}

/// The TLS configurations that were built from one version of the files.
struct LoadedTls {
    files: Files,
    roots: Arc<RootCertStore>,
    trust: Trust,
    /// The identity, permissions and validity in this node's own certificate.
    own: Peer,
    server: Arc<ServerConfig>,
    /// The configuration for peers that enrol.
    enrolment: Arc<ServerConfig>,
    /// The configuration for peers that download the program.
    downloaders: Arc<ServerConfig>,
    /// The configuration for applications that connect to a slave.
    applications: Arc<ServerConfig>,
    /// The configurations for outgoing connections, in the order of [`Alpn::ALL`].
    clients: [Arc<ClientConfig>; 3],
}

/// This node's identity and TLS configurations. A reload replaces the configurations for all users of the
/// value.
pub struct Tls {
    directory: PathBuf,
    identity: Identity,
    wire: VersionRange,
    /// The current configurations. It is `None` only in a simulation, where nothing is encrypted.
    loaded: RwLock<Option<Arc<LoadedTls>>>,
    /// Announces the changes of [`LoadedTls::trust`] to the open connections.
    trust: watch::Sender<Trust>,
}

impl Tls {
    fn new(directory: &Path, identity: Identity, wire: VersionRange, loaded: Option<LoadedTls>) -> Arc<Tls> {
        let trust = loaded.as_ref().map(|loaded| loaded.trust.clone()).unwrap_or_default();
        Arc::new(Tls {
            directory: directory.to_owned(),
            identity,
            wire,
            loaded: RwLock::new(loaded.map(Arc::new)),
            trust: watch::Sender::new(trust),
        })
    }

    /// Reads `tls/` in the node's directory, and checks that the certificate belongs to `identity`.
    pub fn load(directory: &Path, identity: Identity) -> Result<Arc<Tls>, TlsError> {
        Tls::load_with_versions(offered_versions(), directory, identity)
    }

    /// Like [`Tls::load`], but offers the given wire versions.
    pub(super) fn load_with_versions(
        wire: VersionRange,
        directory: &Path,
        identity: Identity,
    ) -> Result<Arc<Tls>, TlsError> {
        let loaded = load(wire, directory, identity, read_files(directory)?)?;
        Ok(Tls::new(directory, identity, wire, Some(loaded)))
    }

    /// Creates the value from certificates in memory, which are never reloaded. Both are in PEM, and `node`
    /// has the key and the chain.
    pub fn of_pem(identity: Identity, anchors: Vec<u8>, node: Vec<u8>) -> Result<Arc<Tls>, TlsError> {
        let (directory, wire) = (PathBuf::new(), offered_versions());
        let loaded = load(wire, &directory, identity, Files { anchors, node, key: None })?;
        Ok(Tls::new(&directory, identity, wire, Some(loaded)))
    }

    /// Loads the files without checking the node's own chain, so that tests can present an invalid one.
    #[cfg(test)]
    pub(super) fn load_unchecked(directory: &Path, identity: Identity) -> Result<Arc<Tls>, TlsError> {
        let files = read_files(directory)?;
        let loaded = build_configs(SUPPORTED_WIRE_VERSIONS, directory, Peer::unproved(identity), files)?;
        Ok(Tls::new(directory, identity, SUPPORTED_WIRE_VERSIONS, Some(loaded)))
    }

    /// Creates the value for a simulated node, which claims its identity and encrypts nothing.
    #[cfg(feature = "simulation")]
    pub fn without_certificates(identity: Identity) -> Arc<Tls> {
        Tls::new(Path::new(""), identity, SUPPORTED_WIRE_VERSIONS, None)
    }

    pub fn identity(&self) -> Identity {
        self.identity
    }

    /// Reloads the TLS files and returns true if they have changed. If the new files are invalid, it fails
    /// and the old ones stay in use. Open connections are kept unless an authority has changed (`trust.rs`).
    pub fn reload_if_changed(&self) -> Result<bool, TlsError> {
        let files = read_files(&self.directory)?;
        if files == self.current().files {
            return Ok(false);
        }
        let loaded = load(self.wire, &self.directory, self.identity, files)?;
        let trust = loaded.trust.clone();
        // Announce the change under the lock, so that concurrent reloads announce in the order of their
        // writes, and a handshake that follows the announcement uses the new files.
        let mut current = self.loaded.write();
        *current = Some(Arc::new(loaded));
        if *self.trust.borrow() != trust {
            self.trust.send_replace(trust);
        }
        Ok(true)
    }

    pub(crate) fn watch_trust(&self) -> watch::Receiver<Trust> {
        self.trust.subscribe()
    }

    /// Returns true if both chains lead to the same trusted authority.
    pub(crate) fn have_one_authority(
        &self,
        one: &[CertificateDer<'_>],
        other: &[CertificateDer<'_>],
    ) -> bool {
        let current = self.current();
        let authority = current.trust.authority_of(one);
        authority.is_some() && authority == current.trust.authority_of(other)
    }

    /// Returns the identity, permissions and validity in this node's own certificate, or `None` in a
    /// simulation.
    pub fn own(&self) -> Option<Peer> {
        let loaded = self.loaded.read();
        loaded.as_ref().map(|loaded| loaded.own.clone())
    }

    /// Checks that peers with the same trust anchors would now accept `chain` as this node's certificate.
    pub fn check_own(&self, chain: &[CertificateDer<'_>]) -> Result<Peer, TlsError> {
        let own = Peer::of_chain(chain)?;
        let path = self.directory.join(paths::TLS_CERT);
        if own.identity != self.identity {
            return Err(TlsError::NotOurs { path, found: own.identity, wanted: self.identity });
        }
        verify(&self.current().roots, chain, clock::certificate_now_s())
            .map_err(|error| TlsError::Content { path, why: error.to_string() })?;
        Ok(own)
    }

    fn current(&self) -> Arc<LoadedTls> {
        let loaded = self.loaded.read().clone();
        loaded.expect("a node reads its certificates before it opens a connection")
    }

    pub(crate) fn server_config(&self, opener: ClientKind) -> Arc<ServerConfig> {
        let current = self.current();
        match opener {
            ClientKind::Node => current.server.clone(),
            ClientKind::Enrolling => current.enrolment.clone(),
            ClientKind::Downloader => current.downloaders.clone(),
        }
    }

    /// Returns the TLS acceptor for the applications that connect to a slave. It asks for no client
    /// certificate, because applications authenticate with a password.
    pub fn acceptor(&self) -> TlsAcceptor {
        TlsAcceptor::from(self.current().applications.clone())
    }

    /// Returns the CA certificates that this node trusts, in PEM.
    pub fn anchors(&self) -> Vec<u8> {
        self.current().files.anchors.clone()
    }

    pub(crate) fn connector(&self, alpn: Alpn) -> TlsConnector {
        TlsConnector::from(self.current().clients[alpn as usize].clone())
    }

    /// Checks an accepted connection after its handshake. Returns the peer and the purpose of the connection.
    pub(crate) fn check_accepted(&self, tls: &rustls::ServerConnection) -> Result<(Peer, Alpn), TlsError> {
        let (alpn, _) = self.negotiated(tls.alpn_protocol())?;
        let peer = self.check_peer(tls.peer_certificates(), alpn, alpn.role())?;
        Ok((peer, alpn))
    }

    /// Returns the wire version of an accepted connection.
    pub fn wire_version(&self, tls: &rustls::ServerConnection) -> u8 {
        self.negotiated(tls.alpn_protocol()).map_or(WIRE_VERSION_UNNEGOTIATED, |(_, wire)| wire)
    }

    fn negotiated(&self, name: Option<&[u8]>) -> Result<(Alpn, u8), TlsError> {
        let (alpn, version) = name.and_then(Alpn::parse).ok_or(TlsError::NoProtocol)?;
        let wire = u8::try_from(version).ok().filter(|_| self.wire.contains(version));
        Ok((alpn, wire.ok_or(TlsError::NoProtocol)?))
    }

    /// Checks before the handshake that a client's ALPN names include a wire version that this program
    /// supports. A client that names no dkc protocol at all passes this check.
    pub(crate) fn check_names(&self, names: &[&[u8]]) -> Result<(), TlsError> {
        let named: Vec<(Alpn, u32)> = names.iter().filter_map(|name| Alpn::parse(name)).collect();
        // A client that offers no dkc protocol gets its refusal after the handshake.
        if named.is_empty() || named.iter().any(|(_, version)| self.wire.contains(*version)) {
            return Ok(());
        }
        let peer_versions: Vec<String> = named.iter().map(|(_, version)| version.to_string()).collect();
        Err(TlsError::WireVersion { theirs: peer_versions.join(", "), ours: self.wire })
    }

    /// Checks an outgoing connection after its handshake. Returns the peer's identity and the wire version.
    /// The peer must be a server, because only servers accept connections.
    pub(crate) fn check_outgoing(
        &self,
        tls: &rustls::ClientConnection,
        alpn: Alpn,
    ) -> Result<(Identity, u8), TlsError> {
        let (named, wire) = self.negotiated(tls.alpn_protocol())?;
        if named != alpn {
            return Err(TlsError::NoProtocol);
        }
        Ok((self.check_peer(tls.peer_certificates(), alpn, NodeRole::Server)?.identity, wire))
    }

    fn check_peer(
        &self,
        chain: Option<&[CertificateDer<'_>]>,
        alpn: Alpn,
        wanted: NodeRole,
    ) -> Result<Peer, TlsError> {
        let peer = Peer::of_chain(chain.unwrap_or_default())?;
        self.check_identity(peer.identity, alpn, wanted)?;
        Ok(peer)
    }

    /// Checks that the peer belongs to this cluster and has the `wanted` role.
    pub(super) fn check_identity(
        &self,
        identity: Identity,
        alpn: Alpn,
        wanted: NodeRole,
    ) -> Result<Identity, TlsError> {
        if identity.cluster != self.identity.cluster {
            let wanted = self.identity.cluster;
            return Err(TlsError::ForeignCluster { found: identity.cluster, wanted });
        }
        if identity.role != wanted {
            return Err(TlsError::WrongRole { alpn, found: identity.role, wanted });
        }
        Ok(identity)
    }
}

fn read_files(directory: &Path) -> Result<Files, TlsError> {
    let read = |name: &str| {
        let path = directory.join(name);
        std::fs::read(&path).map_err(|source| TlsError::File { path, source })
    };
    let (anchors, node) = (read(paths::TLS_CA)?, read(paths::TLS_CERT)?);
    let has_key = PrivateKeyDer::from_pem_slice(&node).is_ok();
    let key = if has_key { None } else { Some(read(paths::TLS_KEY)?) };
    Ok(Files { anchors, node, key })
}

fn load(
    wire: VersionRange,
    directory: &Path,
    identity: Identity,
    files: Files,
) -> Result<LoadedTls, TlsError> {
    let content = |why: String| TlsError::Content { path: directory.join(paths::TLS_CERT), why };
    let chain = certificates(&files.node).map_err(content)?;
    let own = Peer::of_chain(&chain).map_err(|error| content(error.to_string()))?;
    if own.identity != identity {
        let path = directory.join(paths::TLS_CERT);
        return Err(TlsError::NotOurs { path, found: own.identity, wanted: identity });
    }
    let validity = own.validity;
    let loaded = build_configs(wire, directory, own, files)?;
    // Verify the chain as of the start of its validity period, so that a node can start with an expired
    // certificate. A server then renews it with its own issuer.
    let leads = verify(&loaded.roots, &chain, validity.from_s.max(0));
    leads.map_err(|error| content(format!("no CA in {} has signed it ({error})", paths::TLS_CA)))?;
    Ok(loaded)
}

/// Verifies that the chain leads to one of `roots` and is valid at the Unix time `at_s`.
fn verify(roots: &Arc<RootCertStore>, chain: &[CertificateDer<'_>], at_s: i64) -> Result<(), rustls::Error> {
    let verifier = rustls::client::WebPkiServerVerifier::builder_with_provider(roots.clone(), provider())
        .build()
        .map_err(|error| rustls::Error::General(error.to_string()))?;
    let at = UnixTime::since_unix_epoch(Duration::from_secs(at_s.max(0) as u64));
    verifier.verify_server_cert(&chain[0], &chain[1..], &server_name(), &[], at).map(|_| ())
}

/// Verifies that the chain leads to one of `anchors` and is valid now.
#[cfg(not(feature = "simulation"))]
pub(super) fn verify_chain(
    anchors: Vec<CertificateDer<'static>>,
    chain: &[CertificateDer<'_>],
) -> Result<(), rustls::Error> {
    let mut roots = RootCertStore::empty();
    for anchor in anchors {
        roots.add(anchor)?;
    }
    if chain.is_empty() {
        return Err(rustls::Error::NoCertificatesPresented);
    }
    verify(&Arc::new(roots), chain, clock::certificate_now_s())
}

/// Returns true if the error says that a certificate is expired or not yet valid.
#[cfg(not(feature = "simulation"))]
pub(super) fn is_validity_error(error: &rustls::Error) -> bool {
    use rustls::CertificateError as Bad;
    matches!(
        error,
        rustls::Error::InvalidCertificate(
            Bad::Expired | Bad::ExpiredContext { .. } | Bad::NotValidYet | Bad::NotValidYetContext { .. }
        )
    )
}

fn build_configs(
    wire: VersionRange,
    directory: &Path,
    own: Peer,
    files: Files,
) -> Result<LoadedTls, TlsError> {
    let content = |name: &str, why: String| TlsError::Content { path: directory.join(name), why };
    let roots = Arc::new(parse_roots(&files.anchors).map_err(|why| content(paths::TLS_CA, why))?);
    let chain = certificates(&files.node).map_err(|why| content(paths::TLS_CERT, why))?;
    let (key_file, key) = match &files.key {
        None => (paths::TLS_CERT, &files.node),
        Some(key) => (paths::TLS_KEY, key),
    };
    let key = PrivateKeyDer::from_pem_slice(key)
        .map_err(|error| content(key_file, format!("no private key in PEM: {error}")))?;
    let bad_pair = |error: rustls::Error| content(key_file, error.to_string());
    let mut server = server_config(&roots, chain.clone(), key.clone_key()).map_err(bad_pair)?;
    server.alpn_protocols = Alpn::ALL.into_iter().flat_map(|alpn| alpn.names(wire)).collect();
    let anonymous = |alpn| anonymous_config(alpn, chain.clone(), key.clone_key()).map_err(bad_pair);
    let enrolment = Arc::new(anonymous(Some(ENROL_ALPN))?);
    let downloaders = Arc::new(anonymous(Some(DOWNLOAD_ALPN))?);
    let applications = Arc::new(anonymous(None)?);
    let trust = Trust::new(&roots, &chain);
    let client = client_config(&roots, chain, key).map_err(bad_pair)?;
    let clients = Alpn::ALL.map(|alpn| {
        let mut client = client.clone();
        client.alpn_protocols = alpn.names(wire).collect();
        Arc::new(client)
    });
    let server = Arc::new(server);
    Ok(LoadedTls { files, roots, trust, own, server, enrolment, downloaders, applications, clients })
}

fn parse_roots(pem: &[u8]) -> Result<RootCertStore, String> {
    let anchors = certificates(pem)?;
    if anchors.len() > TRUST_ANCHORS_MAX {
        return Err(format!("{} certificates, at most {TRUST_ANCHORS_MAX} are allowed", anchors.len()));
    }
    let mut roots = RootCertStore::empty();
    for anchor in anchors {
        roots.add(anchor).map_err(|error| error.to_string())?;
    }
    Ok(roots)
}

/// Parses all certificates in a PEM text. Fails if there is none.
pub fn certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    match all {
        Ok(all) if all.is_empty() => Err("no certificate in PEM".into()),
        Ok(all) => Ok(all),
        Err(error) => Err(error.to_string()),
    }
}

/// Returns the SHA-256 digest of each certificate in a PEM text. Tokens identify CAs by these digests.
pub fn fingerprints(pem: &[u8]) -> Result<Vec<[u8; 32]>, String> {
    Ok(certificates(pem)?.iter().map(|certificate| Sha256::digest(certificate).into()).collect())
}

/// Generates a secret from the operating system's random numbers.
pub fn new_secret() -> Result<Secret, String> {
    let mut bytes = [0; 32];
    let filled = provider().secure_random.fill(&mut bytes);
    filled.map_err(|_| "the system's random source failed".to_owned())?;
    Ok(Secret(bytes))
}

#[expect(deprecated, reason = "ring has no post-quantum key exchange, but aws-lc is a far larger C build")]
pub fn provider() -> Arc<rustls::crypto::CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// Supplies rustls with the time against which certificates are checked.
#[derive(Debug)]
struct CertificateClock;
impl rustls::time_provider::TimeProvider for CertificateClock {
    fn current_time(&self) -> Option<UnixTime> {
        let now_s = u64::try_from(clock::certificate_now_s()).ok()?;
        Some(UnixTime::since_unix_epoch(Duration::from_secs(now_s)))
    }
}

/// Returns the fixed DNS name that every node's certificate contains.
pub(super) fn server_name() -> rustls::pki_types::ServerName<'static> {
    SERVER_NAME.try_into().expect("the name is a valid DNS name")
}

fn server_config(
    roots: &Arc<RootCertStore>,
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<ServerConfig, rustls::Error> {
    let verifier = rustls::server::WebPkiClientVerifier::builder_with_provider(roots.clone(), provider())
        .build()
        .map_err(|error| rustls::Error::General(error.to_string()))?;
    let mut config = ServerConfig::builder_with_details(provider(), Arc::new(CertificateClock))
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_client_cert_verifier(verifier)
        .with_single_cert(chain, key)?;
    config.session_storage = Arc::new(rustls::server::NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(config)
}

/// Builds a server configuration that asks for no client certificate and supports at most one ALPN name. The
/// configuration for applications has none.
pub(crate) fn anonymous_config(
    alpn: Option<&str>,
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<ServerConfig, rustls::Error> {
    let mut config = ServerConfig::builder_with_details(provider(), Arc::new(CertificateClock))
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_no_client_auth()
        .with_single_cert(chain, key)?;
    config.alpn_protocols = alpn.into_iter().map(Into::into).collect();
    config.session_storage = Arc::new(rustls::server::NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(config)
}

fn client_config(
    roots: &Arc<RootCertStore>,
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<ClientConfig, rustls::Error> {
    let mut config = ClientConfig::builder_with_details(provider(), Arc::new(CertificateClock))
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_root_certificates(roots.clone())
        .with_client_auth_cert(chain, key)?;
    config.resumption = rustls::client::Resumption::disabled();
    Ok(config)
}

/// Explains a TLS error by saying which side refused and why. The error can come from the handshake or from
/// the first read, because TLS 1.3 reports a rejected client certificate only then.
pub(crate) fn explain(error: &std::io::Error) -> String {
    use rustls::{AlertDescription as Alert, CertificateError as Bad, Error};
    let Some(tls) = error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) else {
        return error.to_string();
    };
    match tls {
        Error::InvalidCertificate(Bad::UnknownIssuer | Bad::BadSignature) => {
            "the peer's certificate is not signed by a CA that this node trusts".into()
        }
        Error::InvalidCertificate(Bad::Expired | Bad::ExpiredContext { .. }) => {
            "the peer's certificate has expired (or the clock of this host is wrong)".into()
        }
        Error::InvalidCertificate(Bad::NotValidYet | Bad::NotValidYetContext { .. }) => {
            "the peer's certificate is not valid yet (or the clock of this host is wrong)".into()
        }
        Error::AlertReceived(Alert::UnknownCA | Alert::DecryptError | Alert::BadCertificate) => {
            format!("the peer does not trust the CA of this node's certificate ({tls})")
        }
        Error::AlertReceived(Alert::CertificateExpired) => {
            "the peer says that this node's certificate has expired".into()
        }
        Error::AlertReceived(Alert::NoApplicationProtocol) => {
            "the peer speaks none of this program's wire versions: upgrade to a release in between first"
                .into()
        }
        Error::NoCertificatesPresented | Error::AlertReceived(Alert::CertificateRequired) => {
            "a certificate is required and none was presented".into()
        }
        Error::InvalidMessage(_) => format!("not a TLS 1.3 connection ({tls})"),
        other => other.to_string(),
    }
}
