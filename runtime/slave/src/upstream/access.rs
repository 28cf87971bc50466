//! Opens a connection to an upstream, with TLS and a password if they are configured.

use std::sync::Arc;

use bytes::BytesMut;
use dkc_base::ids::NodeAddress;
use dkc_cluster::config::UpstreamAccess;
use dkc_net::tls::{certificates, provider};
use dkc_platform::names;
use dkc_resp::command;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::dialect::{line, spoken};
use crate::stream::Stream;

/// The login fails if the slave has read this many bytes of the reply to `AUTH` without finding a line end.
const ANSWER_MAX_BYTES: usize = 4096;

/// Connects and logs in. `access.sentinel` is set if the server is a Sentinel that gets its primary's
/// password. A refused password is then ignored, because a Sentinel often requires none.
pub async fn open(address: &NodeAddress, access: &UpstreamAccess) -> Result<Box<dyn Stream>, String> {
    let stream = names::connect(address.host.as_str(), address.port)
        .await
        .map_err(|error| format!("cannot connect: {error}"))?;
    stream.set_nodelay(true).map_err(|error| error.to_string())?;
    let mut stream: Box<dyn Stream> = match &access.ca_file {
        None => Box::new(stream),
        Some(path) => {
            let name =
                ServerName::try_from(address.host.as_str().to_owned()).map_err(|error| error.to_string())?;
            let connector = trusting(&read(path).await?).map_err(|why| format!("{path}: {why}"))?;
            Box::new(connector.connect(name, stream).await.map_err(|error| format!("TLS: {error}"))?)
        }
    };
    if let Some(path) = &access.password_file {
        let file = read(path).await?;
        let password =
            file.strip_prefix(b"\xef\xbb\xbf").unwrap_or(&file).split(|byte| b"\r\n".contains(byte)).next();
        let words: Vec<&[u8]> = [Some(&b"AUTH"[..]), access.user.as_deref().map(str::as_bytes), password]
            .into_iter()
            .flatten()
            .collect();
        let answer = first_line(&mut stream, &command(&words)).await.map_err(|error| error.to_string())?;
        // Report only the first word, because a server that does not know `AUTH` echoes the password.
        if answer != "+OK" && access.sentinel.is_none() {
            return Err(format!(
                "it refuses the password of {path} ({})",
                answer.split(' ').next().unwrap_or_default()
            ));
        }
    }
    Ok(stream)
}

async fn read(path: &str) -> Result<Vec<u8>, String> {
    tokio::fs::read(path).await.map_err(|error| format!("cannot read {path}: {error}"))
}

fn trusting(pem: &[u8]) -> Result<tokio_rustls::TlsConnector, String> {
    let mut roots = rustls::RootCertStore::empty();
    roots.add_parsable_certificates(certificates(pem)?);
    let builder = rustls::ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(|error| error.to_string())?;
    Ok(Arc::new(builder.with_root_certificates(roots).with_no_client_auth()).into())
}

async fn first_line(stream: &mut Box<dyn Stream>, sent: &[u8]) -> std::io::Result<String> {
    stream.write_all(sent).await?;
    stream.flush().await?;
    let mut input = BytesMut::new();
    while input.len() < ANSWER_MAX_BYTES && stream.read_buf(&mut input).await? > 0 {
        if let Some((answer, _)) = line(&input, 0) {
            return Ok(spoken(answer));
        }
    }
    Err(std::io::ErrorKind::UnexpectedEof.into())
}
