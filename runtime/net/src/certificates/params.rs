//! Builds the certificate parameters that the shell's certificate authority and the servers' issuers share.

use dkc_base::ids::HostAddress;
use dkc_cluster::certificate::{SERVER_NAME, Validity};
use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, IsCa, KeyUsagePurpose, SanType};
use time::OffsetDateTime;

/// Returns parameters that contain only the validity period.
pub fn params(validity: Validity) -> Result<CertificateParams, rcgen::Error> {
    let mut params = CertificateParams::new(Vec::new())?;
    let time = |at_s| OffsetDateTime::from_unix_timestamp(at_s).map_err(|_| rcgen::Error::Time);
    (params.not_before, params.not_after) = (time(validity.from_s)?, time(validity.until_s)?);
    params.distinguished_name = rcgen::DistinguishedName::new();
    Ok(params)
}

/// Adds the URIs as subject alternative names.
pub fn add_uris(params: &mut CertificateParams, uris: &[String]) -> Result<(), rcgen::Error> {
    for uri in uris {
        params.subject_alt_names.push(SanType::URI(uri.as_str().try_into()?));
    }
    Ok(())
}

/// Returns the parameters of a node's certificate, which cannot sign other certificates. `addresses` are the
/// addresses at which applications reach a slave.
pub fn leaf_params(
    uris: &[String],
    addresses: &[HostAddress],
    validity: Validity,
) -> Result<CertificateParams, rcgen::Error> {
    let mut params = params(validity)?;
    params.is_ca = IsCa::ExplicitNoCa;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    params.subject_alt_names = vec![SanType::DnsName(SERVER_NAME.try_into()?)];
    add_uris(&mut params, uris)?;
    for address in addresses {
        params.subject_alt_names.push(match address.ip() {
            Some(ip) => SanType::IpAddress(ip),
            None => SanType::DnsName(address.as_str().try_into()?),
        });
    }
    params.use_authority_key_identifier_extension = true;
    Ok(params)
}
