//! Keeps the certificates of a running node valid.
//!
//! It reloads changed files and renews the node's own certificate before it expires. A server signs with its
//! own issuer (an intermediate CA), and a slave asks any server to sign. A renewal keeps the open
//! connections.
//!
//! *Invariant:* a renewed certificate replaces the current one only if every node that trusts this node's CA
//! would accept it.
//!
//! *Invariant:* the key and the chain share one file, which is replaced atomically and synced. A crash cannot
//! leave a key without its certificate.

mod issuer;
pub mod params;
mod renewal;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use dkc_base::ids::{Namespace, NodeUuid};
use dkc_cluster::certificate::{BACKUP_URI, LEAF_DAYS, REQUEST_MAX_BYTES, Validity};
use dkc_cluster::control::CertificateStatus;
use dkc_cluster::wire::CertifyOutcome;
use dkc_platform::retry::Retry;
use dkc_platform::{clock, worker};
pub use issuer::CertificateError;
use issuer::LeafIssuer;
use parking_lot::Mutex;
use rcgen::{CertificateSigningRequestParams, PublicKey, PublicKeyData};
pub use renewal::{NewKey, Signer};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use sha2::{Digest, Sha256};
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::tls::certificates;
use crate::{Connection, Identity, NodeRole, Peer, Tls, TlsError};

/// The longest interval between two checks for changed files. Certificates with a normal lifetime use it.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How often a slave checks whether the server that signed its certificate is leaving. It is also the
/// shortest interval between file checks, which applies to the short-lived certificates of tests.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(250);
/// The longest pause between two renewal attempts, in seconds. The pause is a hundredth of the certificate's
/// lifetime, up to this value.
const RENEWAL_PAUSE_MAX_S: i64 = 600;
const OTHER_AUTHORITY: &str = "the slave's certificate and this server's issuer belong to different \
                               authorities; finish `tls rotate --ca`, or let the slave join again";

/// A machine's request for its first certificate, together with this server's issuer (intermediate CA), which
/// can sign it.
pub struct FirstCertificateRequest {
    /// The new slave's UUID. It is derived from the public key, so the machine cannot choose it and a retry
    /// yields the same slave.
    pub node: NodeUuid,
    key: PublicKey,
    issuer: LeafIssuer,
}

/// Returns the public key of a signing request. The request's signature proves that the sender has the
/// private key.
fn key_of(request: &[u8]) -> Result<PublicKey, CertificateError> {
    if request.len() > REQUEST_MAX_BYTES {
        return Err(CertificateError::LongRequest(request.len()));
    }
    Ok(CertificateSigningRequestParams::from_der(&request.into())?.public_key)
}

fn identity_of(key: &PublicKey) -> NodeUuid {
    let digest = Sha256::digest(key.der_bytes());
    let first = std::array::from_fn(|at| digest[at]);
    NodeUuid(uuid::Builder::from_custom_bytes(first).into_uuid())
}

fn logged_outcome(peer: &Peer, signed: Result<String, CertificateError>) -> CertifyOutcome {
    match signed {
        Ok(chain) => {
            tracing::info!(%peer, "slave certificate renewed");
            CertifyOutcome::Chain(chain)
        }
        Err(error) => {
            tracing::warn!(%peer, %error, "slave certificate not renewed");
            CertifyOutcome::Refused(error.to_string())
        }
    }
}

/// Returns when the first certificate of a PEM chain expires, in seconds since the Unix epoch.
pub fn chain_until_s(chain: &str) -> Option<i64> {
    let leaf = CertificateDer::from_pem_slice(chain.as_bytes()).ok()?;
    let (_, leaf) = X509Certificate::from_der(&leaf).ok()?;
    Some(leaf.validity().not_after.timestamp())
}

/// Reloads and renews this node's certificate. On a server, it also signs the certificates of slaves.
pub struct Certificates {
    directory: PathBuf,
    tls: Arc<Tls>,
    /// The reason why the most recent renewal failed, or `None` if it succeeded.
    problem: Mutex<Option<String>>,
}

impl Certificates {
    pub fn new(tls: Arc<Tls>, directory: PathBuf) -> Arc<Certificates> {
        Arc::new(Certificates { directory, tls, problem: Mutex::default() })
    }

    /// Reloads the files and returns true if they have changed.
    pub fn reload(&self) -> Result<bool, TlsError> {
        let is_changed = self.tls.reload_if_changed()?;
        if is_changed {
            tracing::info!("certificates reloaded");
            // The failure concerned the previous certificate. The next renewal finds a remaining cause.
            *self.problem.lock() = None;
        }
        Ok(is_changed)
    }

    /// Describes the certificate in use. Returns `None` in a simulation.
    pub fn status(&self) -> Option<CertificateStatus> {
        let own = self.tls.own()?;
        Some(CertificateStatus {
            serial: own.serial,
            issuer: own.issuer,
            from_s: own.validity.from_s,
            until_s: own.validity.until_s,
            namespaces: own.namespaces.iter().flat_map(|named| named.iter().cloned()).collect(),
            trouble: self.problem.lock().clone(),
        })
    }

    /// Returns the TLS state that holds the current certificate.
    pub fn tls(&self) -> &Arc<Tls> {
        &self.tls
    }

    /// Signs a slave's renewal request. The new certificate copies the identity, namespaces and addresses
    /// from the slave's current certificate. Only the public key comes from the request.
    ///
    /// It refuses if the slave's certificate and this server's issuer have different
    /// authorities. Otherwise a stolen certificate of the old authority could be renewed under the new one
    /// during a rotation. A backup node keeps its grant.
    pub fn certify(&self, connection: &Connection, request: &[u8]) -> CertifyOutcome {
        let grant = connection.is_of_backup_node().then_some(BACKUP_URI);
        let signed = self.sign_for_slave(&connection.peer, grant, request).and_then(|chain| {
            let renewed = certificates(chain.as_bytes()).map_err(CertificateError::Refused)?;
            if self.tls.have_one_authority(connection.sender.peer_chain(), &renewed) {
                Ok(chain)
            } else {
                Err(CertificateError::Refused(OTHER_AUTHORITY.into()))
            }
        });
        logged_outcome(&connection.peer, signed)
    }

    /// Parses the signing request of a machine without a certificate. Fails if the request is invalid or this
    /// server has no usable issuer.
    pub fn newcomer(&self, request: &[u8]) -> Result<FirstCertificateRequest, CertificateError> {
        let key = key_of(request)?;
        let issuer = LeafIssuer::open(&self.directory, self.tls.identity())?;
        Ok(FirstCertificateRequest { node: identity_of(&key), key, issuer })
    }

    /// Signs the first certificate of a slave and returns the chain in PEM. `access` is an id by which the
    /// certificate and its renewals can be revoked.
    pub fn enrol(
        &self,
        first_request: &FirstCertificateRequest,
        namespaces: &[Namespace],
        access: Option<dkc_base::ids::NodeUuid>,
    ) -> Result<String, CertificateError> {
        let now_s = clock::certificate_now_s();
        let identity = Identity {
            cluster: self.tls.identity().cluster,
            role: NodeRole::Slave,
            node: first_request.node,
        };
        let first = Peer {
            identity,
            issuer: None,
            namespaces: Some(namespaces.to_vec().into()),
            access,
            addresses: Arc::default(),
            validity: Validity::days(now_s, LEAF_DAYS),
            serial: String::new(),
        };
        first_request.issuer.renew(&first, None, now_s, &first_request.key)
    }

    fn sign_for_slave(
        &self,
        peer: &Peer,
        grant: Option<&str>,
        request: &[u8],
    ) -> Result<String, CertificateError> {
        if peer.identity.role != NodeRole::Slave {
            return Err(CertificateError::NotASlave(peer.identity));
        }
        if peer.namespaces.is_none() {
            return Err(CertificateError::NoNamespaces);
        }
        let key = key_of(request)?;
        let issuer = LeafIssuer::open(&self.directory, self.tls.identity())?;
        issuer.renew(peer, grant, clock::certificate_now_s(), &key)
    }

    /// Reloads the TLS files when they change, and renews the certificate when it is due or its signing
    /// server is leaving. Runs until the future is dropped.
    pub async fn keep(self: Arc<Self>, signer: Signer) {
        let (mut not_before_s, mut checked_at_s) = (i64::MIN, i64::MIN);
        let mut file_problem = String::new();
        while let Some(own) = self.tls.own() {
            match self.reload().inspect_err(|error| worker::record_error(error)) {
                Ok(_) => file_problem.clear(),
                Err(error) if error.to_string() != file_problem => {
                    file_problem = error.to_string();
                    tracing::warn!(%error, "certificates not reloaded; keeping the ones in use");
                }
                Err(_) => {}
            }
            let now_s = clock::certificate_now_s();
            if now_s < checked_at_s {
                // The clock has gone back, so the retry time that was computed from it is meaningless.
                not_before_s = i64::MIN;
            }
            checked_at_s = now_s;
            // Also renew a certificate that is not yet valid. It was signed while a clock was ahead, and all
            // peers refuse it.
            let is_due_by_time = now_s >= own.validity.renew_at_s() || own.validity.is_early(now_s);
            let is_due = is_due_by_time && now_s >= not_before_s;
            let is_urgent = signer.is_urgent(&own);
            if is_due || is_urgent {
                let renewed = self.renew(&signer).await;
                not_before_s = now_s + (own.validity.lifetime_s() / 100).clamp(1, RENEWAL_PAUSE_MAX_S);
                self.store_renewal_result(renewed.err().map(|error| error.to_string()));
            }
            let share = Duration::from_secs(own.validity.lifetime_s().max(0) as u64) / 40;
            let pause = share.clamp(POLL_INTERVAL_MIN, POLL_INTERVAL);
            // Wake early if the server that signed the certificate starts to leave. It can be removed within
            // a second, and peers then refuse the certificate. If this round has already tried to renew for
            // that reason, wait for the full interval.
            let can_wait = || is_urgent || !self.tls.own().is_some_and(|own| signer.is_urgent(&own));
            worker::idle(Retry::within(pause, POLL_INTERVAL_MIN).until(|| !can_wait())).await;
        }
    }

    /// Stores the result of a renewal. A failure is logged only when its reason changes.
    fn store_renewal_result(&self, problem: Option<String>) {
        problem.iter().for_each(worker::record_error);
        let mut known = self.problem.lock();
        if let Some(error) = &problem
            && *known != problem
        {
            tracing::warn!(error, "certificate not renewed; will retry");
        }
        *known = problem;
    }
}
