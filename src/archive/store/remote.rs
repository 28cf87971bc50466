//! Requests to an S3 server: signed, repeated where a repetition may help, and bounded in time. Every request
//! here may be repeated: it leaves the same object behind.

use std::io::{self, Read as _};
use std::sync::Arc;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use md5::{Digest as _, Md5};
use rusty_s3::{Bucket, Credentials, S3Action, UrlStyle};
use ureq::http::Response;
use ureq::tls::{Certificate, PemItem, RootCerts, TlsConfig, parse_pem};
use ureq::{Agent, Body};

use super::access::Access;

const CONNECT_LIMIT: Duration = Duration::from_secs(10);
/// Without a byte; a whole part may take as long as the line needs.
const SILENCE_LIMIT: Duration = Duration::from_secs(60);
/// A signed URL is used at once, but clocks differ.
const SIGNATURE_LIMIT: Duration = Duration::from_secs(3600);
pub const ATTEMPTS_MAX: u32 = 5;
/// Before the second attempt; doubles.
const FIRST_PAUSE: Duration = Duration::from_millis(200);
/// Of answers that are read as a whole: lists of a thousand names, errors.
const ANSWER_MAX_BYTES: u64 = 8 * 1024 * 1024;
const AMAZON: &str = "amazonaws.com";
/// The namespace of S3's answers, and how some servers spell it.
const NAMESPACE: &str = "http://s3.amazonaws.com/doc/2006-03-01/";
const NAMESPACE_OF_OTHERS: &str = "http://doc.s3.amazonaws.com/2006-03-01/";

pub struct Remote {
    agent: Agent,
    pub bucket: Bucket,
    pub credentials: Credentials,
}

impl Remote {
    pub fn new(access: &Access, bucket: &str) -> Result<Remote, String> {
        let amazon = || format!("https://s3.{}.{AMAZON}", access.region);
        let endpoint = access.endpoint.clone().unwrap_or_else(amazon);
        let url =
            endpoint.parse().map_err(|error| format!("AWS_ENDPOINT_URL {endpoint} is no URL: {error}"))?;
        // A certificate for *.amazonaws.com has no second level, and a server of one's own often has no such
        // names.
        let style = if access.endpoint.is_none() && !bucket.contains('.') {
            UrlStyle::VirtualHost
        } else {
            UrlStyle::Path
        };
        let bucket = Bucket::new(url, style, bucket.to_owned(), access.region.clone())
            .map_err(|error| format!("AWS_ENDPOINT_URL {endpoint}: {error}"))?;
        Ok(Remote { agent: agent(access)?, bucket, credentials: access.credentials.clone() })
    }

    pub fn get<'a>(&self, action: &impl S3Action<'a>, from_byte: u64) -> io::Result<Response<Body>> {
        self.repeat(|| {
            let request = self.agent.get(action.sign(SIGNATURE_LIMIT).as_str());
            let request =
                if from_byte > 0 { request.header("range", format!("bytes={from_byte}-")) } else { request };
            request.call()
        })
    }

    /// A bucket with object lock takes nothing without its MD5.
    pub fn put<'a>(&self, mut action: impl S3Action<'a>, bytes: &[u8]) -> io::Result<Response<Body>> {
        let digest = BASE64_STANDARD.encode(Md5::digest(bytes));
        action.headers_mut().insert("content-md5", digest.clone());
        self.repeat(|| {
            self.agent.put(action.sign(SIGNATURE_LIMIT).as_str()).header("content-md5", &digest).send(bytes)
        })
    }

    pub fn post<'a>(&self, action: &impl S3Action<'a>, bytes: &[u8]) -> io::Result<Response<Body>> {
        self.repeat(|| self.agent.post(action.sign(SIGNATURE_LIMIT).as_str()).send(bytes))
    }

    pub fn delete<'a>(&self, action: &impl S3Action<'a>) -> io::Result<Response<Body>> {
        self.repeat(|| self.agent.delete(action.sign(SIGNATURE_LIMIT).as_str()).call())
    }

    fn repeat(
        &self,
        mut ask: impl FnMut() -> Result<Response<Body>, ureq::Error>,
    ) -> io::Result<Response<Body>> {
        let mut pause = FIRST_PAUSE;
        for attempt in 1.. {
            let answer = ask();
            let may_help = match &answer {
                Ok(answer) => answer.status().is_server_error() || answer.status().as_u16() == 429,
                Err(error) => is_passing(error),
            };
            if !may_help || attempt == ATTEMPTS_MAX {
                return answer.map_err(|error| io::Error::other(error.to_string()));
            }
            std::thread::sleep(pause);
            pause *= 2;
        }
        unreachable!("the last attempt returns")
    }
}

fn is_passing(error: &ureq::Error) -> bool {
    use ureq::Error::{ConnectionFailed, HostNotFound, Io, Protocol, Timeout};
    matches!(error, ConnectionFailed | HostNotFound | Io(_) | Protocol(_) | Timeout(_))
}

fn agent(access: &Access) -> Result<Agent, String> {
    let config = Agent::config_builder()
        .http_status_as_error(false)
        // A bucket of another region: following would send the request there without the region's signature.
        .max_redirects(0)
        .max_redirects_will_error(false)
        .timeout_connect(Some(CONNECT_LIMIT))
        .timeout_per_read(Some(SILENCE_LIMIT))
        .timeout_per_write(Some(SILENCE_LIMIT))
        .user_agent(concat!("dkc/", env!("CARGO_PKG_VERSION")));
    let config = match &access.ca_bundle {
        None => config,
        Some(path) => {
            let unusable = |why: String| format!("AWS_CA_BUNDLE {}: {why}", path.display());
            let text = std::fs::read(path).map_err(|error| unusable(error.to_string()))?;
            let items: Result<Vec<_>, _> = parse_pem(&text).collect();
            let items = items.map_err(|error| unusable(error.to_string()))?;
            let certificates: Vec<Certificate<'static>> = items
                .into_iter()
                .filter_map(|item| match item {
                    PemItem::Certificate(certificate) => Some(certificate),
                    _ => None,
                })
                .collect();
            if certificates.is_empty() {
                return Err(unusable("it has no certificate".into()));
            }
            let tls = TlsConfig::builder().root_certs(RootCerts::Specific(Arc::new(certificates)));
            config.tls_config(tls.build())
        }
    };
    Ok(config.build().new_agent())
}

/// The whole text of a good answer.
pub fn text_of(answer: Response<Body>) -> io::Result<String> {
    let mut answer = good(answer)?;
    let mut text = String::new();
    answer.body_mut().as_reader().take(ANSWER_MAX_BYTES).read_to_string(&mut text)?;
    Ok(text.replace(NAMESPACE_OF_OTHERS, NAMESPACE))
}

/// What S3 says is wrong, as an error.
pub fn good(answer: Response<Body>) -> io::Result<Response<Body>> {
    if answer.status().is_success() { Ok(answer) } else { Err(refusal(answer).1) }
}

/// S3's own code of an error, and the error.
pub fn refusal(mut answer: Response<Body>) -> (String, io::Error) {
    let status = answer.status();
    let mut text = String::new();
    let read = answer.body_mut().as_reader().take(ANSWER_MAX_BYTES).read_to_string(&mut text);
    let code = element(&text, "Code").unwrap_or_default().to_owned();
    let words = match (read, code.as_str(), element(&text, "Message")) {
        (Ok(_), code, Some(message)) if !code.is_empty() => {
            format!("the server says {code}: {message} (status {status})")
        }
        _ => format!("the server says {status}"),
    };
    (code, io::Error::other(words))
}

/// The text of an element without attributes; not every server gives its answers the namespace that a strict
/// reader wants.
pub fn element<'t>(text: &'t str, name: &str) -> Option<&'t str> {
    let (_, rest) = text.split_once(&format!("<{name}>"))?;
    rest.split_once(&format!("</{name}>")).map(|(inner, _)| inner)
}

/// An answer that is not what S3 says it is.
pub fn unexpected(error: impl std::fmt::Display) -> io::Error {
    io::Error::other(format!("unexpected answer: {error}"))
}
