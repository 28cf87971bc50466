//! Makes the requests to the webhook and to the heartbeat's address.
//!
//! *Invariant:* an error quotes neither the URL, which is a secret, nor the answer, which may repeat it.

use std::io::Read;
use std::sync::Arc;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use dkc_base::saved_text;
use percent_encoding::percent_decode_str;
use ureq::http::{Request, Uri};
use ureq::tls::{Certificate, PemItem, RootCerts, parse_pem};
use ureq::{Agent, Error, Proxy};

/// The longest `Retry-After` that is honoured.
const PAUSE_MAX: Duration = Duration::from_secs(3600);
const TIMEOUT: Duration = Duration::from_secs(15);
/// The files in which Debian, Red Hat and SUSE list the authorities that the host trusts.
const HOST_BUNDLES: [&str; 3] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/ca-bundle.pem"];
const INVALID_URL: &str = "its URL is invalid";
/// healthchecks.io gives these answers with status 200 when it ignores a request.
const IGNORED: [(&str, &str); 2] =
    [("OK (not found)", "it knows no such check"), ("OK (rate limited)", "it limits the rate of requests")];
const ANSWER_MAX_BYTES: u64 = 64;

#[derive(Debug, PartialEq, derive_more::Display)]
pub(crate) enum RequestError {
    #[display("it answered with HTTP status {_0}")]
    Status(u16),
    /// The answer has a `Retry-After`.
    #[display("it answered with HTTP status {_0}")]
    Throttled(u16, Duration),
    Other(String),
}

impl RequestError {
    /// Whether the receiver may object to the body, so that repeating it cannot help.
    pub(crate) fn is_refusal(&self) -> bool {
        matches!(self, RequestError::Status(status @ 400..500) if ![408, 429].contains(status))
    }
}

/// Posts a JSON body, or makes a GET request if there is none.
pub(crate) async fn request(
    url: &str,
    proxy: Option<&str>,
    body: Option<String>,
) -> Result<(), RequestError> {
    let other = |reason: &str| RequestError::Other(reason.into());
    let uri: Uri = url.parse().map_err(|_| other(INVALID_URL))?;
    let proxy = proxy.map(Proxy::new).transpose().map_err(|_| other("the URL of the proxy is invalid"))?;
    let sending = tokio::task::spawn_blocking(move || send(uri, proxy, body));
    let sent = sending.await.map_err(|_| other("the request was aborted"))?;
    let (status, pause, answer) = sent.map_err(|error| other(&reason(error)))?;
    match (status, IGNORED.iter().find(|(text, _)| answer.trim() == *text)) {
        (200..300, None) => Ok(()),
        (200..300, Some((_, reason))) => Err(other(reason)),
        _ => Err(pause.map_or(RequestError::Status(status), |pause| RequestError::Throttled(status, pause))),
    }
}

/// Returns the header for a URL's `USER:PASSWORD@`. ureq would send its escapes undecoded.
fn authorization(uri: &Uri) -> Option<String> {
    let (login, _) = uri.authority()?.as_str().rsplit_once('@')?;
    let (user, password) = login.split_once(':').unwrap_or((login, ""));
    let decoded = Vec::from_iter(percent_decode_str(&format!("{user}:{password}")));
    Some(format!("Basic {}", BASE64_STANDARD.encode(decoded)))
}

/// Returns the status, the pause that the receiver asks for, and the start of the answer.
fn send(
    uri: Uri,
    proxy: Option<Proxy>,
    body: Option<String>,
) -> Result<(u16, Option<Duration>, String), Error> {
    let mut config = Agent::config_builder()
        .http_status_as_error(false)
        // A redirect would drop the body, and a login page would then look like a success.
        .max_redirects(0)
        .max_redirects_will_error(false)
        .timeout_global(Some(TIMEOUT))
        .user_agent(concat!("dkc/", env!("CARGO_PKG_VERSION")));
    if matches!(uri.host(), Some("localhost" | "127.0.0.1" | "[::1]")) {
        config = config.proxy(None);
    } else if proxy.is_some() {
        config = config.proxy(proxy);
    }
    // A request to an `http` address needs TLS too if the proxy uses it.
    let is_https = uri.scheme_str() == Some("https");
    let roots = if is_https { HOST_BUNDLES.into_iter().find_map(authorities_in) } else { None };
    config = config.tls_config(dkc_archive::store::https_config(roots.unwrap_or(RootCerts::WebPki)));
    let (agent, mut request) = (config.build().new_agent(), Request::builder());
    if let Some(value) = authorization(&uri) {
        request = request.header("Authorization", value);
    }
    let request = request.uri(uri);
    let response = match body {
        Some(body) => {
            agent.run(request.method("POST").header("Content-Type", "application/json").body(body)?)?
        }
        None => agent.run(request.body(())?)?,
    };
    let (status, mut answer) = (response.status().as_u16(), String::new());
    let retry_after = response.headers().get("retry-after").filter(|_| matches!(status, 429 | 503));
    let pause = retry_after.and_then(|value| pause_in(value.to_str().ok()?, jiff::Timestamp::now()));
    // The status decides even if the rest of the answer is broken.
    let _ = response.into_body().into_reader().take(ANSWER_MAX_BYTES).read_to_string(&mut answer);
    Ok((status, pause, answer))
}

/// Reads a `Retry-After`, which has seconds or a date.
fn pause_in(value: &str, now: jiff::Timestamp) -> Option<Duration> {
    let pause = match value.trim().parse() {
        Ok(seconds) => Duration::try_from_secs_f64(seconds).ok()?,
        Err(_) => jiff::fmt::rfc2822::parse(value).ok()?.timestamp().duration_since(now).try_into().ok()?,
    };
    Some(pause.min(PAUSE_MAX))
}

fn authorities_in(file: &str) -> Option<RootCerts> {
    let text = saved_text::decode_lossy(&std::fs::read(file).ok()?);
    let certificates = parse_pem(text.as_bytes()).map_while(Result::ok).filter_map(|item| match item {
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
        Error::ConnectProxyFailed(_) => "the proxy has refused the connection".into(),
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
    async fn exchange(body: Option<&str>, status: u16, answer: &str) -> (Result<(), String>, String) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://ann:p%40ss@{}/secret", listener.local_addr().unwrap());
        let receiver = async {
            let (mut stream, mut text) = (listener.accept().await.unwrap().0, String::new());
            while !text.ends_with(body.unwrap_or("\r\n\r\n")) {
                text.push(stream.read_u8().await.unwrap().into());
            }
            let length = answer.len();
            let answer = format!(
                "HTTP/1.1 {status} X\r\nLocation: /secret\r\nRetry-After: 90\r\nContent-Length: {length}\r\n\r\n{answer}"
            );
            stream.write_all(answer.as_bytes()).await.unwrap();
            text.to_lowercase()
        };
        let (result, text) = tokio::join!(request(&url, None, body.map(str::to_owned)), receiver);
        if status == 429 {
            assert_eq!(result, Err(RequestError::Throttled(429, Duration::from_secs(90))));
        }
        (result.map_err(|error| error.to_string()), text)
    }

    #[tokio::test]
    async fn a_plain_request_begins_a_handshake_with_a_proxy_that_uses_tls() {
        const TLS_HANDSHAKE: u8 = 22;
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("https://{}", listener.local_addr().unwrap());
        let proxy = async { listener.accept().await.unwrap().0.read_u8().await.ok() };
        let (_, first_byte) = tokio::join!(request("http://127.0.0.2:1/", Some(&url), None), proxy);
        assert_eq!(first_byte, Some(TLS_HANDSHAKE));
    }

    #[test]
    fn retry_after_has_seconds_or_a_date() {
        let now = "2027-01-05T12:00:00Z".parse().unwrap();
        let pauses = ["90", "Tue, 05 Jan 2027 12:01:30 GMT", "soon"].map(|value| pause_in(value, now));
        assert_eq!(pauses, [Some(90), Some(90), None].map(|seconds| seconds.map(Duration::from_secs)));
    }

    #[tokio::test]
    async fn only_a_successful_status_counts_as_a_delivery_and_no_error_has_the_url() {
        let (result, text) = exchange(Some("{}"), 200, "secret").await;
        assert_eq!(result, Ok(()));
        let login = format!("authorization: basic {}\r", BASE64_STANDARD.encode("ann:p@ss").to_lowercase());
        for part in ["post /secret ", "content-type: application/json", &login] {
            assert!(text.contains(part), "{text}");
        }
        assert_eq!(text.matches("authorization").count(), 1);
        assert_eq!(exchange(None, 200, "OK (not found)").await.0.unwrap_err(), "it knows no such check");
        for status in [302, 404, 429] {
            let (result, text) = exchange(None, status, "secret").await;
            assert_eq!(result, Err(format!("it answered with HTTP status {status}")));
            assert!(text.starts_with("get /secret "), "{text}");
        }
        for url in ["/secret", "a secret"] {
            assert_eq!(request(url, None, None).await.unwrap_err().to_string(), INVALID_URL);
        }
    }
}
