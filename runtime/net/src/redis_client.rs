//! Connects to a Redis, Valkey or memcached from which data moves into dkc. A slave uses it for its upstream,
//! and `data migrate` for its source. [`dkc_resp::topology`] parses the addresses and chooses the primaries.
//!
//! The functions have no timeouts, because the two callers need very different ones.
//!
//! *Invariant:* no error contains a password.

use std::sync::Arc;

use bytes::{Buf, BytesMut};
use dkc_base::ids::NodeAddress;
use dkc_platform::names;
use dkc_resp::reply::{line, spoken};
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{CertificateError, DigitallySignedStruct, SignatureScheme};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio_rustls::TlsConnector;

use crate::tls::{certificates, provider};

const READ_BYTES: usize = 16 * 1024;
/// The login fails if this many bytes of the reply to `AUTH` have no line end.
const LOGIN_REPLY_MAX_BYTES: usize = 4096;

/// A connection with or without TLS.
pub trait Stream: AsyncRead + AsyncWrite + Unpin + Send + Sync {}
impl<S: AsyncRead + AsyncWrite + Unpin + Send + Sync> Stream for S {}

/// The TLS settings of a client.
pub struct ClientTls(rustls::ClientConfig);

impl ClientTls {
    /// Trusts the certificates in this PEM text. Each is a CA, or the server's own certificate.
    pub fn with_trusted(pem: &[u8]) -> Result<ClientTls, String> {
        let (listed, mut roots) = (certificates(pem)?, rustls::RootCertStore::empty());
        roots.add_parsable_certificates(listed.iter().cloned());
        let issuers = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider())
            .build()
            .map_err(|error| error.to_string())?;
        let builder = rustls::ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .map_err(|error| error.to_string())?;
        let verifier = Arc::new(Verifier { listed, issuers });
        Ok(ClientTls(builder.dangerous().with_custom_certificate_verifier(verifier).with_no_client_auth()))
    }

    /// Presents a client certificate. Both arguments are PEM texts.
    pub fn with_client_certificate(mut self, chain: &[u8], key: &[u8]) -> Result<ClientTls, String> {
        let key = PrivateKeyDer::from_pem_slice(key).map_err(|_| "no unencrypted private key in PEM")?;
        let key = provider().key_provider.load_private_key(key).map_err(|error| error.to_string())?;
        let certified = CertifiedKey::new(certificates(chain)?, key);
        // Ignore other errors. Redis accepts certificates of X.509 version 1, which rustls cannot parse.
        if certified.keys_match() == Err(rustls::InconsistentKeys::KeyMismatch.into()) {
            return Err("the key does not belong to the certificate".into());
        }
        self.0.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(certified));
        Ok(self)
    }
}

/// Accepts a certificate that a listed CA has issued, or that is listed itself. rustls alone refuses most
/// self-signed certificates, because `openssl req -x509` marks them as CAs.
#[derive(Debug)]
struct Verifier {
    listed: Vec<CertificateDer<'static>>,
    issuers: Arc<WebPkiServerVerifier>,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        presented: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if !self.listed.iter().any(|listed| listed[..] == presented[..]) {
            return self.issuers.verify_server_cert(presented, intermediates, name, ocsp, now);
        }
        let (_, parsed) =
            x509_parser::parse_x509_certificate(presented).map_err(|_| CertificateError::BadEncoding)?;
        let (validity, now_s) = (parsed.validity(), now.as_secs() as i64);
        if now_s < validity.not_before.timestamp() {
            return Err(CertificateError::NotValidYet.into());
        } else if now_s > validity.not_after.timestamp() {
            return Err(CertificateError::Expired.into());
        }
        // A listed certificate without host names still identifies its server.
        if !matches!(parsed.subject_alternative_name(), Ok(None)) {
            let certificate = rustls::server::ParsedCertificate::try_from(presented)?;
            rustls::client::verify_server_name(&certificate, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.issuers.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.issuers.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.issuers.supported_verify_schemes()
    }
}

/// Opens a connection, and completes the TLS handshake if there is one.
pub async fn connect(address: &NodeAddress, tls: Option<ClientTls>) -> Result<Box<dyn Stream>, String> {
    let stream = names::connect(address.host.as_str(), address.port)
        .await
        .map_err(|error| format!("cannot connect: {error}"))?;
    stream.set_nodelay(true).map_err(|error| error.to_string())?;
    let Some(ClientTls(config)) = tls else { return Ok(Box::new(stream)) };
    let name = ServerName::try_from(address.host.as_str().to_owned()).map_err(|error| error.to_string())?;
    let connecting = TlsConnector::from(Arc::new(config)).connect(name, stream);
    Ok(Box::new(connecting.await.map_err(|error| format!("TLS: {error}"))?))
}

pub async fn send(stream: &mut (impl AsyncWrite + Unpin), mut bytes: impl Buf) -> Result<(), String> {
    let written = stream.write_all_buf(&mut bytes).await;
    written.and(stream.flush().await).map_err(|error| error.to_string())
}

/// Reads until `take` can remove a whole reply from `input`. If the future is dropped, `input` keeps all
/// bytes that have arrived.
pub async fn next_reply<T>(
    stream: &mut (impl AsyncRead + Unpin),
    input: &mut BytesMut,
    take: &impl Fn(&mut BytesMut) -> Result<Option<T>, String>,
) -> Result<T, String> {
    loop {
        if let Some(reply) = take(input)? {
            return Ok(reply);
        }
        input.reserve(READ_BYTES);
        if stream.read_buf(input).await.map_err(|error| error.to_string())? == 0 {
            return Err("it closed the connection".to_owned());
        }
    }
}

/// Sends `AUTH`. Returns `None` if the server accepts it, and otherwise the first word of its refusal. The
/// rest is dropped, because a server that does not know `AUTH` repeats the password.
pub async fn log_in(
    stream: &mut Box<dyn Stream>,
    user: Option<&str>,
    password: &[u8],
) -> Result<Option<String>, String> {
    let args: Vec<&[u8]> =
        [Some(&b"AUTH"[..]), user.map(str::as_bytes), Some(password)].into_iter().flatten().collect();
    send(stream, dkc_resp::command(&args)).await?;
    let first_word = |input: &mut BytesMut| match line(input, 0) {
        Some((reply, _)) => Ok(reply.split(|byte| *byte == b' ').next().map(spoken)),
        None if input.len() >= LOGIN_REPLY_MAX_BYTES => Err("its reply to AUTH is too long".to_owned()),
        None => Ok(None),
    };
    let word = next_reply(stream, &mut BytesMut::new(), &first_word).await?;
    Ok((word != "+OK").then(|| word.trim_start_matches('-').to_owned()))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_listed_certificate_is_trusted_only_for_its_names_and_its_period() {
        let self_signed = |names: &[&str]| {
            let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
            let mut parameters = rcgen::CertificateParams::new(names).unwrap();
            parameters.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
            parameters.not_after = rcgen::date_time_ymd(2000, 1, 1);
            parameters.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap().der().clone()
        };
        let (named, nameless, unlisted) = (self_signed(&["old"]), self_signed(&[]), self_signed(&["old"]));
        let (listed, mut roots) = (vec![named.clone(), nameless.clone()], rustls::RootCertStore::empty());
        roots.add_parsable_certificates(listed.clone());
        let issuers = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider());
        let verifier = Verifier { listed, issuers: issuers.build().unwrap() };
        let accepts = |certificate: &CertificateDer<'_>, name: &'static str, year: u64| {
            let now = UnixTime::since_unix_epoch(Duration::from_secs((year - 1970) * 365 * 86_400));
            verifier.verify_server_cert(certificate, &[], &name.try_into().unwrap(), &[], now).is_ok()
        };
        assert!(accepts(&named, "old", 1990) && accepts(&nameless, "any", 1990));
        assert!(!accepts(&named, "other", 1990) && !accepts(&unlisted, "old", 1990));
        assert!(!accepts(&named, "old", 1971) && !accepts(&named, "old", 2010));
    }
}
