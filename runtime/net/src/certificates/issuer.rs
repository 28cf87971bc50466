//! Signs leaf certificates with a server's issuer.
//!
//! An issuer is an intermediate CA below the cluster's CA. Each server has its own, and its key never leaves
//! the server.
//!
//! A single signing key in the meta group would have two drawbacks. It would be in every log and snapshot, so
//! one stolen disk could forge any identity. Renewal would also need a quorum, which a cluster with expired
//! certificates cannot form.

use std::path::{Path, PathBuf};

use dkc_cluster::certificate;
use dkc_cluster::certificate::CertificateRole;
use dkc_cluster::config::paths;
use dkc_platform::durable_file::if_exists;
use rcgen::{Issuer, KeyPair, PublicKeyData};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use x509_parser::prelude::{FromDer, X509Certificate};

use super::params::leaf_params;
use crate::identity::uris;
use crate::{Identity, NetError, Peer, TlsError};

#[derive(Debug, thiserror::Error)]
pub enum CertificateError {
    #[error("this server has no issuer ({path}); `dkc deploy` installs one, or `dkc tls rotate --ca` if an earlier release created the cluster's CA", path = .0.display())]
    NoIssuer(PathBuf),
    #[error("{path}: {why}", path = .path.display())]
    BadIssuer { path: PathBuf, why: String },
    #[error("the issuer of this server expires too soon to sign with; run `dkc deploy`")]
    IssuerEnds,
    #[error("a server signs certificates of slaves only, not of {0}")]
    NotASlave(Identity),
    #[error(
        "the slave's certificate names no namespaces, because an earlier release issued it; deploy the slave"
    )]
    NoNamespaces,
    #[error("a signing request of {0} bytes")]
    LongRequest(usize),
    #[error("{path}: {source}", path = .path.display())]
    File { path: PathBuf, source: std::io::Error },
    #[error("certificate: {0}")]
    Certificate(#[from] rcgen::Error),
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error("no server signed: {}", .0.join("; "))]
    NoServer(Vec<String>),
    #[error(transparent)]
    Net(#[from] NetError),
    #[error("{0}")]
    Refused(String),
}

pub(super) struct LeafIssuer {
    issuer: Issuer<'static, KeyPair>,
    certificate_pem: String,
    until_s: i64,
}

impl LeafIssuer {
    /// Reads `tls/issuer.pem` and checks that it belongs to `server`.
    pub(crate) fn open(directory: &Path, server: Identity) -> Result<LeafIssuer, CertificateError> {
        let path = directory.join(paths::TLS_ISSUER);
        let text = if_exists(std::fs::read_to_string(&path))
            .map_err(|source| CertificateError::File { path: path.clone(), source })?;
        let Some(text) = text else { return Err(CertificateError::NoIssuer(path)) };
        LeafIssuer::read(&text, server).map_err(|why| CertificateError::BadIssuer { path, why })
    }

    fn read(text: &str, server: Identity) -> Result<LeafIssuer, String> {
        let certificate_pem = certificate_part(text).ok_or("no certificate in it")?;
        let der = CertificateDer::from_pem_slice(certificate_pem.as_bytes()).map_err(|e| e.to_string())?;
        let (_, parsed) = X509Certificate::from_der(&der).map_err(|error| error.to_string())?;
        let uri = certificate::holder_uri(server.cluster, CertificateRole::Issuer, server.node);
        if !uris(&parsed).any(|found| found == uri) {
            return Err(format!("it belongs to another server ({uri})"));
        }
        let until_s = parsed.validity().not_after.timestamp();
        let key = KeyPair::from_pem(text).map_err(|error| format!("no private key: {error}"))?;
        if key.public_key_raw() != parsed.public_key().subject_public_key.data.as_ref() {
            return Err("key and certificate do not match".into());
        }
        let issuer = Issuer::from_ca_cert_der(&der, key).map_err(|error| error.to_string())?;
        Ok(LeafIssuer { issuer, certificate_pem: certificate_pem.to_owned(), until_s })
    }

    /// Signs a certificate for `key` with the same contents as `before` and a new validity period. Returns
    /// the chain in PEM. Fails if this issuer has expired, or if the new certificate would expire before
    /// `before`. The latter is allowed if `before` is not valid yet. `grant` is a further URI of `before`.
    pub(crate) fn renew(
        &self,
        before: &Peer,
        grant: Option<&str>,
        now_s: i64,
        key: &impl PublicKeyData,
    ) -> Result<String, CertificateError> {
        let validity = before.validity.renewed(now_s, self.until_s);
        let expires_earlier = validity.until_s < before.validity.until_s && !before.validity.is_early(now_s);
        if expires_earlier || validity.until_s <= now_s {
            return Err(CertificateError::IssuerEnds);
        }
        let mut uris = uris_of(before);
        uris.extend(grant.map(str::to_owned));
        let leaf = leaf_params(&uris, &before.addresses, validity)?.signed_by(key, &self.issuer)?;
        Ok(leaf.pem() + &self.certificate_pem)
    }
}

fn uris_of(subject: &Peer) -> Vec<String> {
    let namespaces = subject.namespaces.as_deref().map(certificate::namespace_uris).unwrap_or_default();
    let access = subject.access.map(certificate::access_uri);
    std::iter::once(subject.identity.to_string()).chain(namespaces).chain(access).collect()
}

/// Returns the first certificate in a PEM text, including its BEGIN and END lines.
fn certificate_part(text: &str) -> Option<&str> {
    const END: &str = "-----END CERTIFICATE-----";
    let from = text.find("-----BEGIN CERTIFICATE-----")?;
    let length = text[from..].find(END)? + END.len();
    let rest = &text[from + length..];
    let line_end = rest.len() - rest.trim_start_matches(['\r', '\n']).len();
    Some(&text[from..from + length + line_end])
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use dkc_base::ids::{ClusterId, NodeUuid};
    use dkc_cluster::certificate::Validity;
    use rcgen::{BasicConstraints, IsCa};
    use uuid::Uuid;

    use super::super::params::{add_uris, params};
    use super::*;
    use crate::NodeRole;

    #[test]
    fn a_renewed_certificate_keeps_the_identity_of_the_old_one() {
        let (cluster, node, now_s) =
            (ClusterId(Uuid::from_u128(1)), NodeUuid(Uuid::from_u128(2)), 1_900_000_000);
        let server = Identity { cluster, role: NodeRole::Server, node };
        let mut own = params(Validity::days(now_s, 1000)).unwrap();
        own.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        add_uris(&mut own, &[certificate::holder_uri(cluster, CertificateRole::Issuer, node)]).unwrap();
        let key = KeyPair::generate().unwrap();
        let text = key.serialize_pem() + &own.self_signed(&key).unwrap().pem();
        let issuer = LeafIssuer::read(&text, server).unwrap();
        let before = Peer {
            identity: Identity { role: NodeRole::Slave, node: NodeUuid(Uuid::from_u128(3)), ..server },
            issuer: None,
            namespaces: Some(Vec::from(["default", "sessions"].map(|name| name.parse().unwrap())).into()),
            access: Some(NodeUuid(Uuid::from_u128(4))),
            addresses: Arc::from(
                ["10.0.0.5", "fd00::5", "app.example"].map(|address| address.parse().unwrap()),
            ),
            validity: Validity::days(now_s - 60 * 86_400, 90),
            serial: String::new(),
        };
        let chain = issuer.renew(&before, None, now_s, &KeyPair::generate().unwrap()).unwrap();
        let renewed = Peer::of_chain(&crate::tls::certificates(chain.as_bytes()).unwrap()).unwrap();
        assert_eq!((renewed.identity, renewed.issuer), (before.identity, Some(node)));
        assert_eq!((renewed.namespaces, renewed.addresses), (before.namespaces, before.addresses));
        assert_eq!(renewed.access, before.access);
        assert!(renewed.validity.until_s > before.validity.until_s);
    }
}
