//! Reads the certificates that nodes have, from PEM.

use dkc_base::ordering::Gather;
use dkc_cluster::certificate;
use dkc_cluster::certificate::CertificateRole;
use dkc_inventory::observed::CertificateView;
use dkc_net::identity::{addresses, uris};
use sha2::{Digest, Sha256};
use x509_parser::extensions::ParsedExtension;
use x509_parser::pem::Pem;
use x509_parser::prelude::X509Certificate;

/// Returns the whole days until the first certificate of a PEM text expires. The result is negative after
/// expiry.
pub(crate) fn days_left(pem: &str) -> Option<i64> {
    let (_, pem) = x509_parser::pem::parse_x509_pem(pem.as_bytes()).ok()?;
    days_until(pem.parse_x509().ok()?.validity().not_after.timestamp())
}

/// Returns the whole days until a time that is given in seconds since the Unix epoch.
pub(crate) fn days_until(end_s: i64) -> Option<i64> {
    Some(end_s.checked_mul(1000)?.checked_sub(jiff::Timestamp::now().as_millisecond())? / 86_400_000)
}

/// Summarises a node's certificate chain: its leaf, and the server's issuer if one signed the leaf.
pub(crate) fn view(chain_pem: &str) -> Option<CertificateView> {
    let chain: Vec<Pem> = Pem::iter_from_buffer(chain_pem.as_bytes()).collect::<Result<_, _>>().ok()?;
    let (first, last) = (chain.first()?, chain.last()?);
    let (leaf, top) = (first.parse_x509().ok()?, last.parse_x509().ok()?);
    let issuer = uris(&top).filter_map(certificate::holder_of_uri).find_map(|(_, role, node)| match role {
        CertificateRole::Issuer => Some(node),
        _ => None,
    });
    let namespaces = certificate::namespaces_of_uris(uris(&leaf)).ok()?;
    let access = certificate::access_of_uris(uris(&leaf)).or_else(|| {
        let (_, _, slave) = uris(&leaf).find_map(certificate::holder_of_uri)?;
        Some(certificate::unnamed_access(slave, namespaces.as_ref()?))
    });
    Some(CertificateView {
        serial: hex::encode(leaf.raw_serial()),
        fingerprint: hex::encode(Sha256::digest(&first.contents)),
        issuer,
        authority: authority_key_id(&top),
        from_s: leaf.validity().not_before.timestamp(),
        until_s: leaf.validity().not_after.timestamp(),
        access,
        namespaces: namespaces.map(|namespaces| namespaces.into_iter().gather()),
        addresses: addresses(&leaf).gather(),
    })
}

fn authority_key_id(certificate: &X509Certificate<'_>) -> String {
    let id = certificate.extensions().iter().find_map(|extension| match extension.parsed_extension() {
        ParsedExtension::AuthorityKeyIdentifier(id) => id.key_identifier.as_ref().map(|id| hex::encode(id.0)),
        _ => None,
    });
    id.unwrap_or_default()
}
