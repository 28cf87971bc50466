//! Signs the leaf of a node and the issuer of a server.

use dkc_base::ids::{ClusterId, HostAddress, Namespace, NodeUuid};
use dkc_cluster::certificate;
use dkc_cluster::certificate::{CertificateRole, ISSUER_DAYS, LEAF_DAYS, Validity};
use dkc_net::certificates::params::{add_uris, leaf_params, params};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, IsCa, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256,
};
use uuid::Uuid;

use super::{Authority, AuthorityError};

/// The TLS files of a node. After they are written to the node, its private keys exist nowhere else.
pub(crate) struct NodeFiles {
    /// The node's private key and leaf certificate.
    pub node_pem: String,
    /// Key and certificate of a server's issuer.
    pub issuer_pem: Option<String>,
    /// The trust anchors of the cluster.
    pub anchors_pem: String,
}

/// The subject of a certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Subject {
    pub cluster_id: ClusterId,
    pub is_server: bool,
    pub node: NodeUuid,
    /// The namespaces that a slave may use.
    pub namespaces: Vec<Namespace>,
    /// The addresses at which applications reach a slave over TLS.
    pub addresses: Vec<HostAddress>,
}

impl Subject {
    fn uri(&self, role: CertificateRole) -> String {
        certificate::holder_uri(self.cluster_id, role, self.node)
    }

    fn uris(&self) -> Vec<String> {
        if self.is_server {
            vec![self.uri(CertificateRole::Server)]
        } else {
            let access = certificate::access_uri(NodeUuid(Uuid::new_v4()));
            let identity = vec![self.uri(CertificateRole::Slave), access];
            [identity, certificate::namespace_uris(&self.namespaces)].concat()
        }
    }
}

impl Authority {
    /// Creates keys and certificates for the subject.
    pub(crate) fn issue(&self, subject: &Subject) -> Result<NodeFiles, AuthorityError> {
        if !certificate::fit_into_certificate(&certificate::namespace_uris(&subject.namespaces)) {
            return Err(AuthorityError::TooManyNamespaces);
        }
        let certificate_error =
            |source| AuthorityError::Certificate { what: subject.uri(CertificateRole::Server), source };
        let issuer_pem = if subject.is_server && self.is_delegating {
            Some(self.issuer(subject).map_err(certificate_error)?)
        } else {
            None
        };
        let node_pem = self.leaf(subject).map_err(certificate_error)?;
        Ok(NodeFiles { node_pem, issuer_pem, anchors_pem: self.anchors_pem.clone() })
    }

    /// Creates the key and certificate of a backup node. It names no namespace, so it allows no write.
    pub(crate) fn issue_for_backup_node(&self, subject: &Subject) -> Result<NodeFiles, AuthorityError> {
        let slave = Subject { is_server: false, namespaces: Vec::new(), addresses: Vec::new(), ..*subject };
        let uris = [slave.uris(), vec![certificate::BACKUP_URI.to_owned()]].concat();
        let node_pem = leaf_params(&uris, &[], validity(LEAF_DAYS, self.until_s))
            .and_then(|params| self.sign_certificate(params))
            .map_err(|source| AuthorityError::Certificate {
                what: slave.uri(CertificateRole::Slave),
                source,
            })?;
        Ok(NodeFiles { node_pem, issuer_pem: None, anchors_pem: self.anchors_pem.clone() })
    }

    fn leaf(&self, subject: &Subject) -> Result<String, rcgen::Error> {
        self.sign_certificate(leaf_params(
            &subject.uris(),
            &subject.addresses,
            validity(LEAF_DAYS, self.until_s),
        )?)
    }

    /// Creates a server's issuer. It can sign only leaves (path length 0), and peers check that it signed
    /// them for the right node.
    fn issuer(&self, subject: &Subject) -> Result<String, rcgen::Error> {
        let mut params = params(validity(ISSUER_DAYS, self.until_s))?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        params.distinguished_name.push(DnType::CommonName, format!("dkc issuer {}", subject.node));
        add_uris(&mut params, &[subject.uri(CertificateRole::Issuer)])?;
        params.use_authority_key_identifier_extension = true;
        self.sign_certificate(params)
    }

    fn sign_certificate(&self, params: CertificateParams) -> Result<String, rcgen::Error> {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let certificate = params.signed_by(&key, &self.issuer)?;
        Ok(key.serialize_pem() + &certificate.pem())
    }
}

/// Returns a validity period of `days` days from now, which ends at `until_s` at the latest.
pub(super) fn validity(days: i64, until_s: i64) -> Validity {
    let full_validity = Validity::days(jiff::Timestamp::now().as_second(), days);
    Validity { until_s: full_validity.until_s.min(until_s), ..full_validity }
}
