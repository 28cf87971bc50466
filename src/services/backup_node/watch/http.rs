//! Makes the requests to the webhook and to the heartbeat's address.
//!
//! *Invariant:* an error quotes neither the URL, which is a secret, nor the answer, which may repeat it.

use std::sync::Arc;
use std::time::Duration;

use dkc_base::saved_text;
use ureq::http::Uri;
use ureq::tls::{Certificate, PemItem, RootCerts, TlsConfig, parse_pem};
use ureq::{Agent, Error};

const TIMEOUT: Duration = Duration::from_secs(15);
/// The files in which Debian, Red Hat and SUSE list the authorities that the host trusts.
const HOST_BUNDLES: [&str; 3] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/ca-bundle.pem"];
const INVALID_URL: &str = "its URL is invalid";

/// Posts a JSON body, or makes a GET request if there is none.
pub async fn request(url: &str, body: Option<String>) -> Result<(), String> {
    let uri: Uri = url.parse().map_err(|_| INVALID_URL.to_owned())?;
    let sending = tokio::task::spawn_blocking(move || send(uri, body));
    match sending.await.map_err(|_| "the request was aborted".to_owned())?.map_err(reason)? {
        200..300 => Ok(()),
        status => Err(format!("it answered with HTTP status {status}")),
    }
}

fn send(uri: Uri, body: Option<String>) -> Result<u16, Error> {
    let mut config = Agent::config_builder()
        .http_status_as_error(false)
        // A redirect would drop the body, and a login page would then look like a success.
        .max_redirects(0)
        .max_redirects_will_error(false)
        .timeout_global(Some(TIMEOUT))
        .user_agent(concat!("dkc/", env!("CARGO_PKG_VERSION")));
    if matches!(uri.host(), Some("localhost" | "127.0.0.1" | "[::1]")) {
        config = config.proxy(None);
    }
    if uri.scheme_str() == Some("https")
        && let Some(roots) = HOST_BUNDLES.into_iter().find_map(authorities_in)
    {
        config = config.tls_config(TlsConfig::builder().root_certs(roots).build());
    }
    let agent = config.build().new_agent();
    let response = match body {
        Some(body) => agent.post(uri).header("Content-Type", "application/json").send(body.as_bytes())?,
        None => agent.get(uri).call()?,
    };
    Ok(response.status().as_u16())
}

fn authorities_in(file: &str) -> Option<RootCerts> {
    let text = saved_text::plain(std::fs::read(file).ok()?);
    let certificates = parse_pem(&text).map_while(Result::ok).filter_map(|item| match item {
        PemItem::Certificate(certificate) => Some(certificate),
        _ => None,
    });
    let certificates: Vec<Certificate<'static>> = certificates.collect();
    (!certificates.is_empty()).then(|| RootCerts::Specific(Arc::new(certificates)))
}

fn reason(error: Error) -> String {
    const TLS: &str = "TLS has failed; this host may not trust its certificate";
    match error {
        Error::Io(error) if error.raw_os_error().is_some() => error.to_string(),
        Error::Io(error) if error.kind() == std::io::ErrorKind::InvalidData => TLS.into(),
        Error::Io(error) if error.kind() == std::io::ErrorKind::ConnectionRefused => error.kind().to_string(),
        Error::Tls(_) | Error::Rustls(_) => TLS.into(),
        Error::Timeout(_) => format!("it did not answer within {} s", TIMEOUT.as_secs()),
        Error::BadUri(_) | Error::Http(_) => INVALID_URL.into(),
        Error::Protocol(_) => "its answer is not valid HTTP".into(),
        _ => "its host is unknown, or the connection has failed".into(),
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    /// Returns the result of a request, and the text that a receiver on loopback has got.
    async fn exchange(body: Option<&str>, status: u16) -> (Result<(), String>, String) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://ann:word@{}/secret", listener.local_addr().unwrap());
        let receiver = async {
            let (mut stream, mut text) = (listener.accept().await.unwrap().0, String::new());
            while !text.ends_with(body.unwrap_or("\r\n\r\n")) {
                text.push(stream.read_u8().await.unwrap().into());
            }
            let answer =
                format!("HTTP/1.1 {status} X\r\nLocation: /secret\r\nContent-Length: 6\r\n\r\nsecret");
            stream.write_all(answer.as_bytes()).await.unwrap();
            text.to_lowercase()
        };
        tokio::join!(request(&url, body.map(str::to_owned)), receiver)
    }

    #[tokio::test]
    async fn only_a_successful_status_counts_as_a_delivery_and_no_error_has_the_url() {
        let (result, text) = exchange(Some("{}"), 200).await;
        assert_eq!(result, Ok(()));
        for part in ["post /secret ", "content-type: application/json", "authorization: basic "] {
            assert!(text.contains(part), "{text}");
        }
        for status in [302, 404] {
            let (result, text) = exchange(None, status).await;
            assert_eq!(result, Err(format!("it answered with HTTP status {status}")));
            assert!(text.starts_with("get /secret "), "{text}");
        }
        for url in ["/secret", "a secret"] {
            assert_eq!(request(url, None).await.unwrap_err(), INVALID_URL);
        }
    }
}
