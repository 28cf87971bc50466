//! Reads an authority's own certificate from PEM.

use std::path::Path;

use x509_parser::extensions::ParsedExtension;
use x509_parser::prelude::X509Certificate;

use super::AuthorityError;

/// The relevant fields of an authority's own certificate.
pub(super) struct AuthorityFields {
    pub name: String,
    pub key_id: String,
    pub until_s: i64,
    pub is_delegating: bool,
}

pub(super) fn authority(path: &Path, pem: &str) -> Result<AuthorityFields, AuthorityError> {
    let unreadable = |reason: String| AuthorityError::Unreadable { path: path.to_owned(), reason };
    let (_, pem) = x509_parser::pem::parse_x509_pem(pem.as_bytes()).map_err(|e| unreadable(e.to_string()))?;
    let certificate = pem.parse_x509().map_err(|e| unreadable(e.to_string()))?;
    let name = certificate.subject().iter_common_name().next().and_then(|name| name.as_str().ok());
    let constraints = certificate.basic_constraints().ok().flatten();
    let depth = constraints.and_then(|constraints| constraints.value.path_len_constraint);
    Ok(AuthorityFields {
        name: name.map(str::to_owned).ok_or_else(|| unreadable("it has no name".into()))?,
        key_id: own_key_id(&certificate),
        until_s: certificate.validity().not_after.timestamp(),
        is_delegating: depth.is_none_or(|depth| depth > 0),
    })
}

/// Returns the public key of the first certificate of a PEM text, as SubjectPublicKeyInfo.
pub(super) fn public_key(pem: &str) -> Option<Vec<u8>> {
    let (_, pem) = x509_parser::pem::parse_x509_pem(pem.as_bytes()).ok()?;
    Some(pem.parse_x509().ok()?.public_key().raw.to_vec())
}

fn own_key_id(certificate: &X509Certificate<'_>) -> String {
    let id = certificate.extensions().iter().find_map(|extension| match extension.parsed_extension() {
        ParsedExtension::SubjectKeyIdentifier(id) => Some(hex::encode(id.0)),
        _ => None,
    });
    id.unwrap_or_default()
}
