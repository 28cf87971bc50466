//! Implements the client side of enrolment, for a machine that has only a join token.
//!
//! The client receives the cluster's CA certificates from the server and compares them with the digests in
//! the token. It sends the token's secret only if the server's certificate chain leads to a matching CA. The
//! server side is in `newcomer.rs`.
//!
//! *Invariant:* the secret is sent only after the server's chain, cluster and role have been checked.

use std::sync::Arc;
use std::time::Duration;

use dkc_base::ids::{GroupId, NodeAddress};
use dkc_cluster::token::JoinToken;
use dkc_cluster::wire::{EnrolAnswer, EnrolRequest, Enrolment, Frame, Kind, WIRE_VERSION_UNNEGOTIATED};
use dkc_platform::names;
use rustls::ClientConfig;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use sha2::{Digest, Sha256};
use tokio_rustls::TlsConnector;

use crate::connection::FrameReader;
use crate::identity::{NodeRole, Peer};
use crate::tls::explain;
use crate::{connection, tls};

/// The timeout of the whole exchange with one server. It includes the time that the meta group needs to
/// commit the enrolment.
const ENROL_TIMEOUT: Duration = Duration::from_secs(8);

#[derive(Debug, thiserror::Error)]
pub enum EnrolError {
    #[error("{address}: {why}")]
    Connection { address: NodeAddress, why: String },
    #[error("{address}: not the cluster of this token ({why}); the token was not sent")]
    OtherCluster { address: NodeAddress, why: String },
    #[error(
        "{address}: its certificate is not valid by this machine's clock, which may be wrong ({why}); the token was not sent"
    )]
    Clock { address: NodeAddress, why: String },
    #[error("{address}: refused: {why}")]
    Refused { address: NodeAddress, why: String },
    #[error("{address}: not now: {why}")]
    NotNow { address: NodeAddress, why: String },
}

impl EnrolError {
    /// Returns true if a retry would not help.
    pub fn is_final(&self) -> bool {
        matches!(self, EnrolError::OtherCluster { .. } | EnrolError::Refused { .. })
    }
}

/// The result of a successful enrolment: the cluster's CA certificates in PEM, and the server's reply.
#[derive(Debug)]
pub struct EnrolmentGrant {
    pub anchors_pem: Vec<u8>,
    pub enrolment: Enrolment,
}

/// Asks one server for a slave certificate. `request` is a certificate signing request in DER.
pub async fn enrol(
    token: &JoinToken,
    address: &NodeAddress,
    request: &[u8],
) -> Result<EnrolmentGrant, EnrolError> {
    let enrolling = enrol_at(token, address, request);
    tokio::time::timeout(ENROL_TIMEOUT, enrolling).await.unwrap_or_else(|_| {
        let why = format!("no reply within {} s", ENROL_TIMEOUT.as_secs());
        Err(EnrolError::Connection { address: address.clone(), why })
    })
}

async fn enrol_at(
    token: &JoinToken,
    address: &NodeAddress,
    request: &[u8],
) -> Result<EnrolmentGrant, EnrolError> {
    let broken = |why: String| EnrolError::Connection { address: address.clone(), why };
    let stream = names::connect(address.host.as_str(), address.port).await;
    let stream = stream.map_err(|error| broken(error.to_string()))?;
    let config = client_config().map_err(|error| broken(error.to_string()))?;
    let connecting =
        TlsConnector::from(config).connect(tls::server_name(), tokio::io::BufReader::new(stream));
    let stream = connecting.await.map_err(|error| broken(explain(&error)))?;
    let chain = stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
    let (mut frames, sender) = connection::open(stream.into(), WIRE_VERSION_UNNEGOTIATED);
    let anchors = expect_frame(&mut frames, Kind::AnchorsAre).await.map_err(broken)?.body;
    check_server(token, address, &anchors, &chain)?;
    let enrol_request = EnrolRequest {
        cluster: token.cluster,
        token: token.id,
        secret: token.secret.clone(),
        request: request.to_vec(),
    };
    let sent = sender.send(Kind::Enrol, 1, GroupId::META, &enrol_request.encode());
    sent.map_err(|error| broken(error.to_string()))?;
    frames.allow_large_frames();
    let answer = expect_frame(&mut frames, Kind::EnrolAnswer).await.map_err(broken)?;
    sender.close("enrolment has ended");
    match EnrolAnswer::decode(&answer.body).map_err(|error| broken(error.to_string()))? {
        EnrolAnswer::Enrolled(enrolment) => {
            Ok(EnrolmentGrant { anchors_pem: anchors.to_vec(), enrolment: *enrolment })
        }
        EnrolAnswer::Refused(why) => Err(EnrolError::Refused { address: address.clone(), why }),
        EnrolAnswer::NotNow(why) => Err(EnrolError::NotNow { address: address.clone(), why }),
    }
}

async fn expect_frame(frames: &mut FrameReader, wanted: Kind) -> Result<Frame, String> {
    let frame = frames.next_frame().await.map_err(|error| error.to_string())?;
    if frame.kind == wanted { Ok(frame) } else { Err(format!("unexpected reply: {:?}", frame.kind)) }
}

/// Checks that the chain leads to a CA that the token pins, and that it identifies a server of the token's
/// cluster.
fn check_server(
    token: &JoinToken,
    address: &NodeAddress,
    anchors_pem: &[u8],
    chain: &[CertificateDer<'_>],
) -> Result<(), EnrolError> {
    let other = |why: String| EnrolError::OtherCluster { address: address.clone(), why };
    let mut anchors = tls::certificates(anchors_pem).map_err(other)?;
    anchors.retain(|anchor| token.authorities.iter().any(|digest| digest[..] == Sha256::digest(anchor)[..]));
    if anchors.is_empty() {
        return Err(other("its CA is not the one that the token names".into()));
    }
    tls::verify_chain(anchors, chain).map_err(|error| {
        let is_of_time = tls::is_validity_error(&error);
        let why = explain(&std::io::Error::other(error));
        if is_of_time { EnrolError::Clock { address: address.clone(), why } } else { other(why) }
    })?;
    let server = Peer::of_chain(chain).map_err(|error| other(error.to_string()))?.identity;
    if server.cluster != token.cluster || server.role != NodeRole::Server {
        return Err(other(format!("it is {server}")));
    }
    Ok(())
}

fn client_config() -> Result<Arc<ClientConfig>, rustls::Error> {
    let mut config = ClientConfig::builder_with_provider(tls::provider())
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(DeferredVerifier))
        .with_no_client_auth();
    config.alpn_protocols = vec![tls::ENROL_ALPN.into()];
    config.resumption = rustls::client::Resumption::disabled();
    Ok(Arc::new(config))
}

/// A verifier that accepts any chain, because the CA is unknown until the server has sent it. `check_server`
/// verifies the chain before any frame is sent. This verifier still checks that the server has the private
/// key.
#[derive(Debug)]
struct DeferredVerifier;

impl ServerCertVerifier for DeferredVerifier {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &rustls::DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(rustls::Error::General("TLS 1.2 is not spoken".into()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &rustls::DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = tls::provider().signature_verification_algorithms;
        rustls::crypto::verify_tls13_signature(message, certificate, signed, &algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<rustls::SignatureScheme> {
        tls::provider().signature_verification_algorithms.supported_schemes()
    }
}
