//! Renews this node's certificate. It generates a new key, gets it signed and replaces the certificate file.

use std::time::Duration;

use dkc_base::ids::{GroupId, NodeId, RingVersion};
use dkc_cluster::certificate::shown;
use dkc_cluster::config::paths;
use dkc_cluster::wire::{CertifyOutcome, Kind};
use dkc_platform::clock;
use dkc_platform::durable_file::{self, PRIVATE_MODE};
use rcgen::{CertificateParams, KeyPair, PKCS_ECDSA_P256_SHA256};

use super::Certificates;
use super::issuer::{CertificateError, LeafIssuer};
use crate::tls::certificates;
use crate::{Alpn, Client, Peer, Target, TlsError};

/// The timeout of a signing request. The server only has to read one file and sign once.
const SIGNING_TIMEOUT: Duration = Duration::from_secs(5);

/// The party that signs this node's renewed certificate.
pub enum Signer {
    /// This server's own issuer, which is its intermediate CA.
    Own,
    /// Any server that stays in the cluster. The function returns those servers in the order in which to try
    /// them.
    Servers(Box<dyn Fn() -> Vec<Target> + Send + Sync>),
}

impl Signer {
    /// Returns true if the server that signed the current certificate has left or is leaving. Peers refuse
    /// its certificates once it is removed.
    pub(super) fn is_urgent(&self, own: &Peer) -> bool {
        let Signer::Servers(servers) = self else { return false };
        let servers = servers();
        let is_listed = |issuer| servers.iter().any(|server| server.node == Some(issuer));
        !servers.is_empty() && own.issuer.is_some_and(|issuer| !is_listed(issuer))
    }
}

/// A private key that has no certificate yet.
pub struct NewKey(KeyPair);

impl NewKey {
    pub fn generate() -> Result<NewKey, CertificateError> {
        Ok(NewKey(KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?))
    }

    /// Returns a signing request in DER.
    pub fn request(&self) -> Result<Vec<u8>, CertificateError> {
        Ok(CertificateParams::default().serialize_request(&self.0)?.der().to_vec())
    }

    /// Returns the content of a node's certificate file, which is secret.
    pub fn with_chain(&self, chain: &str) -> String {
        self.0.serialize_pem() + chain
    }
}

impl Certificates {
    pub(super) async fn renew(&self, signer: &Signer) -> Result<(), CertificateError> {
        let key = NewKey::generate()?;
        let chain = match signer {
            Signer::Own => self.sign_own(&key)?,
            Signer::Servers(servers) => self.ask_servers(&servers(), &key).await?,
        };
        self.install_key_and_chain(&key, &chain)
    }

    fn sign_own(&self, key: &NewKey) -> Result<String, CertificateError> {
        let issuer = LeafIssuer::open(&self.directory, self.tls.identity())?;
        let Some(own) = self.tls.own() else {
            return Err(CertificateError::Refused("no certificate".into()));
        };
        issuer.renew(&own, None, clock::certificate_now_s(), &key.0)
    }

    async fn ask_servers(&self, servers: &[Target], key: &NewKey) -> Result<String, CertificateError> {
        let request = key.request()?;
        let mut answers = Vec::new();
        for server in servers {
            match self.request_certificate(server, &request).await {
                Ok(chain) => return Ok(chain),
                Err(error) => answers.push(error.to_string()),
            }
        }
        Err(CertificateError::NoServer(answers))
    }

    async fn request_certificate(&self, server: &Target, request: &[u8]) -> Result<String, CertificateError> {
        let hello = self.tls.identity().hello(NodeId(0), RingVersion(0));
        let client = Client::connect(&self.tls, Alpn::Slave, server, &hello).await?;
        let answer = client.request(Kind::Certify, GroupId::META, request, SIGNING_TIMEOUT).await?;
        match CertifyOutcome::decode(&answer.body) {
            Ok(CertifyOutcome::Chain(chain)) => Ok(chain),
            Ok(CertifyOutcome::Refused(reason)) => {
                Err(CertificateError::Refused(format!("{}: {reason}", server.address)))
            }
            Err(error) => Err(CertificateError::Refused(format!("{}: {error}", server.address))),
        }
    }

    /// Installs the key and the chain, unless peers would refuse them or they expire before the current
    /// certificate. An earlier expiry is accepted if the current certificate is not valid yet.
    fn install_key_and_chain(&self, key: &NewKey, chain: &str) -> Result<(), CertificateError> {
        let path = self.directory.join(paths::TLS_CERT);
        let bad = |why: String| TlsError::Content { path: path.clone(), why };
        let renewed = self.tls.check_own(&certificates(chain.as_bytes()).map_err(bad)?)?;
        let now_s = clock::certificate_now_s();
        let expires_earlier =
            |own: Peer| renewed.validity.until_s < own.validity.until_s && !own.validity.is_early(now_s);
        if self.tls.own().is_some_and(expires_earlier) {
            return Err(CertificateError::IssuerEnds);
        }
        let text = key.with_chain(chain);
        durable_file::replace(&path, text.as_bytes(), PRIVATE_MODE)
            .map_err(|source| CertificateError::File { path, source })?;
        self.tls.reload_if_changed()?;
        self.write_public_chain(chain);
        tracing::info!(serial = renewed.serial, until_s = renewed.validity.until_s, "certificate renewed");
        // Remove the separate key file of an earlier release, if there is one.
        let _ = std::fs::remove_file(self.directory.join(paths::TLS_KEY));
        Ok(())
    }

    /// Writes a world-readable copy of the chain without the key, for users who may not read keys. Nothing
    /// depends on the copy, so a failure is only logged.
    fn write_public_chain(&self, chain: &str) {
        let path = self.directory.join(paths::TLS_CERT_SHOWN);
        if let Err(error) = durable_file::replace_public(&path, shown(chain).as_bytes()) {
            tracing::warn!(%error, path = %path.display(), "certificate not shown");
        }
    }
}
