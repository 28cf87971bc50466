//! Sends signed requests to an S3 server, with retries and timeouts. Every request here is safe to repeat.
//! Each attempt is signed again, because the keys may have been renewed.

use std::io::{self, Read as _};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use md5::{Digest as _, Md5};
use rusty_s3::{Bucket, Credentials, S3Action};
use ureq::http::Response;
use ureq::tls::{Certificate, PemItem, RootCerts, TlsConfig, parse_pem};
use ureq::typestate::WithBody;
use ureq::{Agent, Body, RequestBuilder};

use super::access::{Access, Keys};
use super::retry::{Backoff, Failure, FailureKind, REFUSAL_CODES, RetryPolicy};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout of a single read or write. A whole part may take any time, as long as bytes keep flowing.
const IO_TIMEOUT: Duration = Duration::from_secs(60);
/// Validity of a signed URL. The URL is used at once, but the clocks may differ.
const SIGNED_URL_VALIDITY: Duration = Duration::from_secs(3600);
/// Maximum number of attempts while the server has never responded. The address is probably wrong, so fail
/// early.
const FIRST_CONTACT_ATTEMPTS: u32 = 5;
/// Maximum number of attempts to abort an upload. An abort follows a failure, whose message should not be
/// delayed.
const ABORT_ATTEMPTS: u32 = 2;
/// Maximum size of a response that is read into memory, such as an error or a page of a listing.
const ANSWER_MAX_BYTES: u64 = 8 * 1024 * 1024;
/// The XML namespace of S3's responses. Google Cloud Storage uses the other one, with or without a final
/// slash.
const NAMESPACE: &str = "http://s3.amazonaws.com/doc/2006-03-01/";
const ALTERNATE_XML_NAMESPACE: &str = "http://doc.s3.amazonaws.com/2006-03-01";
/// The metadata header that holds `Upload::marker`.
const MARKER_HEADER: &str = "x-amz-meta-dkc-upload";
/// The header with which a request creates an object, but replaces none.
const IF_ABSENT: Header = ("if-none-match", "*");

type Header = (&'static str, &'static str);

pub(crate) struct S3Client {
    agent: Agent,
    bucket: Bucket,
    keys: Keys,
    pub retry: RetryPolicy,
    has_responded: AtomicBool,
    /// The bucket has accepted an object only with [`IF_ABSENT`].
    needs_condition: AtomicBool,
}

/// A multipart upload in progress.
pub(crate) struct Upload {
    id: String,
    /// A random value in the object's metadata. It distinguishes the result of this upload from an older
    /// object of the same name, which the size and the ETag cannot do on every server.
    marker: String,
    /// The ETag of each part that the server has accepted.
    pub etags: Vec<String>,
}

impl S3Client {
    pub(crate) fn new(access: &Access, bucket: &str) -> Result<S3Client, String> {
        let (bucket, agent) = (access.bucket(bucket)?, http_agent(access)?);
        // Fetch the keys now, so that a failing `credential_process` is reported as an access error.
        access.keys.current()?;
        let (has_responded, needs_condition) = Default::default();
        Ok(S3Client {
            agent,
            bucket,
            keys: access.keys.clone(),
            retry: access.retry,
            has_responded,
            needs_condition,
        })
    }

    /// Returns one page of the names directly below a prefix, as XML.
    pub(crate) fn list(&self, prefix: &str, token: Option<&str>) -> Result<String, Failure> {
        self.with_retries(self.retry, |keys| {
            let mut list = self.bucket.list_objects_v2(Some(keys));
            list.with_prefix(prefix);
            list.with_delimiter("/");
            if let Some(token) = token {
                list.with_continuation_token(token);
            }
            xml_body(self.check_response(self.agent.get(signed_url(&list)).call())?, "ListBucketResult")
        })
    }

    /// Requests an object from `from_byte` on. The caller reads the body, and calls this again if the
    /// connection breaks.
    pub(crate) fn get(&self, key: &str, from_byte: u64) -> Result<Response<Body>, Failure> {
        self.with_retries(self.retry, |keys| {
            let request = self.agent.get(signed_url(&self.bucket.get_object(Some(keys), key)));
            let request =
                if from_byte > 0 { request.header("range", format!("bytes={from_byte}-")) } else { request };
            self.check_response(request.call())
        })
    }

    pub(crate) fn put(&self, key: &str, bytes: &[u8]) -> Result<(), Failure> {
        let is_stored = || {
            let mut stored = Vec::new();
            let read = |it: Response<Body>| {
                it.into_body().into_reader().take(bytes.len() as u64 + 1).read_to_end(&mut stored)
            };
            self.get(key, 0).map(read).is_ok_and(|read| read.is_ok()) && stored == bytes
        };
        self.write_object(is_stored, |keys, condition| {
            self.send(self.bucket.put_object(Some(keys), key), condition, bytes).map(drop)
        })
    }

    /// Sends the request that makes an object visible. Amazon's policy against overwriting denies it unless
    /// it has [`IF_ABSENT`], which some other servers refuse. So only a denial is repeated with that header.
    /// `is_stored` recognises the object of an attempt whose response was lost.
    fn write_object(
        &self,
        is_stored: impl Fn() -> bool,
        attempt: impl Fn(&Credentials, Option<Header>) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let send = |condition| self.with_retries(self.retry, |keys| attempt(keys, condition));
        let denial = match (!self.needs_condition.load(Ordering::Relaxed)).then(|| send(None)) {
            None => None,
            Some(Err(failure)) if failure.code == "AccessDenied" => Some(failure),
            // A lock refuses the repetition of an attempt whose response was lost.
            Some(Err(failure)) if REFUSAL_CODES.contains(&failure.code.as_str()) && is_stored() => {
                return Ok(());
            }
            Some(outcome) => return outcome,
        };
        match send(Some(IF_ABSENT)) {
            Err(failure) if failure.code != "PreconditionFailed" => {
                let is_unrelated = failure.code == "NoSuchUpload" || failure.kind != FailureKind::Permanent;
                return match denial.filter(|_| !is_unrelated) {
                    Some(_) if is_stored() => Ok(()),
                    denial => Err(denial.unwrap_or(failure)),
                };
            }
            Err(_) if !is_stored() => return denial.map_or_else(|| send(None), Err),
            _ => self.needs_condition.store(true, Ordering::Relaxed),
        }
        Ok(())
    }

    pub(crate) fn delete(&self, key: &str) -> Result<(), Failure> {
        self.with_retries(self.retry, |keys| {
            let delete = self.bucket.delete_object(Some(keys), key);
            match self.check_response(self.agent.delete(signed_url(&delete)).call()) {
                // Unlike S3, Google Cloud Storage reports an object that is already gone.
                Err(failure) if failure.code == "NoSuchKey" => Ok(()),
                outcome => outcome.map(drop),
            }
        })
    }

    pub(crate) fn begin_upload(&self, key: &str) -> io::Result<Upload> {
        let marker = uuid::Uuid::new_v4().simple().to_string();
        let text = self.with_retries(self.retry, |keys| {
            let mut create = self.bucket.create_multipart_upload(Some(keys), key);
            create.headers_mut().insert(MARKER_HEADER, marker.as_str());
            let sent = self.agent.post(signed_url(&create)).header(MARKER_HEADER, &marker).send(&[][..]);
            xml_body(self.check_response(sent)?, "UploadId")
        })?;
        let id =
            xml_element(&text, "UploadId").ok_or_else(|| unexpected_response("an upload without an id"))?;
        Ok(Upload { id: id.into(), marker, etags: Vec::new() })
    }

    pub(crate) fn put_part(&self, key: &str, upload: &mut Upload, bytes: &[u8]) -> io::Result<()> {
        let number = upload.etags.len() as u16 + 1;
        let response = self.with_retries(self.retry, |keys| {
            self.send(self.bucket.upload_part(Some(keys), key, number, &upload.id), None, bytes)
        })?;
        let etag = header(&response, "etag").ok_or_else(|| unexpected_response("a part without an etag"))?;
        upload.etags.push(etag.into());
        Ok(())
    }

    pub(crate) fn complete_upload(&self, key: &str, upload: &Upload) -> Result<(), Failure> {
        let completed = self.write_object(
            || self.is_stored(key, upload),
            |keys, condition| {
                let etags = upload.etags.iter().map(String::as_str);
                let mut complete = self.bucket.complete_multipart_upload(Some(keys), key, &upload.id, etags);
                let request = signed_request(&mut complete, condition, |url| self.agent.post(url));
                let body = complete.body().map_err(|error| Failure::new(FailureKind::Permanent, error))?;
                let sent = request.send(body.as_bytes());
                xml_body(self.check_response(sent)?, "ETag").map(drop)
            },
        );
        match completed {
            // An earlier attempt may have succeeded although its response was lost.
            Err(failure) if failure.code == "NoSuchUpload" && self.is_stored(key, upload) => Ok(()),
            completed => completed,
        }
    }

    fn is_stored(&self, key: &str, upload: &Upload) -> bool {
        let head = self.with_retries(self.retry, |keys| {
            self.check_response(self.agent.head(signed_url(&self.bucket.head_object(Some(keys), key))).call())
        });
        head.is_ok_and(|response| header(&response, MARKER_HEADER) == Some(&upload.marker))
    }

    pub(crate) fn abort_upload(&self, key: &str, upload: &Upload) -> Result<(), Failure> {
        self.with_retries(self.retry.at_most(ABORT_ATTEMPTS), |keys| {
            let abort = self.bucket.abort_multipart_upload(Some(keys), key, &upload.id);
            self.check_response(self.agent.delete(signed_url(&abort)).call()).map(drop)
        })
    }

    /// Sends a PUT with its MD5, which a bucket with object lock requires.
    fn send<'a>(
        &self,
        mut action: impl S3Action<'a>,
        condition: Option<Header>,
        bytes: &[u8],
    ) -> Result<Response<Body>, Failure> {
        let digest = BASE64_STANDARD.encode(Md5::digest(bytes));
        action.headers_mut().insert("content-md5", digest.clone());
        let request = signed_request(&mut action, condition, |url| self.agent.put(url));
        self.check_response(request.header("content-md5", &digest).send(bytes))
    }

    fn with_retries<T>(
        &self,
        policy: RetryPolicy,
        attempt: impl Fn(&Credentials) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let mut backoff = Backoff::default();
        loop {
            let keys = self.keys.current().map_err(|reason| Failure::new(FailureKind::Permanent, reason))?;
            match attempt(&keys) {
                Ok(result) => return Ok(result),
                Err(failure) if self.has_responded.load(Ordering::Relaxed) => {
                    backoff.wait(policy, failure)?
                }
                Err(failure) => backoff.wait(policy.at_most(FIRST_CONTACT_ATTEMPTS), failure)?,
            }
        }
    }

    /// Turns a network error, or a response with an error status, into a failure.
    fn check_response(&self, sent: Result<Response<Body>, ureq::Error>) -> Result<Response<Body>, Failure> {
        use ureq::Error::{ConnectProxyFailed, ConnectionFailed, HostNotFound, Io, Protocol, Timeout};
        let mut response = sent.map_err(|error| match error {
            ConnectProxyFailed(_) | ConnectionFailed | HostNotFound | Io(_) | Protocol(_) | Timeout(_) => {
                Failure::new(FailureKind::Transient, error)
            }
            _ => Failure::new(FailureKind::Permanent, error),
        })?;
        self.has_responded.store(true, Ordering::Relaxed);
        if response.status().is_success() {
            return Ok(response);
        }
        let text = body_text(&mut response)?;
        Err(error_response(&response, &text))
    }
}

fn signed_url<'a>(action: &impl S3Action<'a>) -> String {
    action.sign(SIGNED_URL_VALIDITY).into()
}

/// Starts a request whose signature covers the optional header.
fn signed_request<'a>(
    action: &mut impl S3Action<'a>,
    header: Option<Header>,
    start: impl FnOnce(String) -> RequestBuilder<WithBody>,
) -> RequestBuilder<WithBody> {
    let Some((name, value)) = header else { return start(signed_url(action)) };
    action.headers_mut().insert(name, value);
    start(signed_url(action)).header(name, value)
}

fn http_agent(access: &Access) -> Result<Agent, String> {
    let config = Agent::config_builder()
        .http_status_as_error(false)
        // A redirect means that the bucket is in another region, where this signature would be invalid.
        .max_redirects(0)
        .max_redirects_will_error(false)
        .timeout_connect(Some(CONNECT_TIMEOUT))
        .timeout_per_read(Some(IO_TIMEOUT))
        .timeout_per_write(Some(IO_TIMEOUT))
        .user_agent(concat!("dkc/", env!("CARGO_PKG_VERSION")));
    let roots = match &access.ca_bundle {
        None => RootCerts::WebPki,
        Some(path) => {
            let unusable =
                |reason: String| format!("AWS_CA_BUNDLE or ca_bundle {}: {reason}", path.display());
            let text = std::fs::read(path).map_err(|error| unusable(error.to_string()))?;
            let text = dkc_base::saved_text::decode_lossy(&text);
            let items: Result<Vec<_>, _> = parse_pem(text.as_bytes()).collect();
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
            RootCerts::Specific(Arc::new(certificates))
        }
    };
    Ok(config.tls_config(https_config(roots)).build().new_agent())
}

/// Returns the settings that every HTTP client needs to reach an `https` address.
pub fn https_config(roots: RootCerts) -> TlsConfig {
    TlsConfig::builder()
        .unversioned_rustls_crypto_provider(dkc_net::tls::provider())
        .root_certs(roots)
        .build()
}

pub(crate) fn header<'r>(response: &'r Response<Body>, name: &str) -> Option<&'r str> {
    response.headers().get(name)?.to_str().ok()
}

fn body_text(response: &mut Response<Body>) -> Result<String, Failure> {
    let mut bytes = Vec::new();
    match response.body_mut().as_reader().take(ANSWER_MAX_BYTES).read_to_end(&mut bytes) {
        Ok(_) => Ok(String::from_utf8_lossy(&bytes).into_owned()),
        Err(error) => {
            let message = format!("the response with status {} broke off: {error}", response.status());
            Err(Failure::new(FailureKind::Transient, message))
        }
    }
}

/// Returns the XML body of a successful response. S3 may send the status before it has done the work, so the
/// body can still be an error, or end before the `expected` element.
fn xml_body(mut response: Response<Body>, expected: &str) -> Result<String, Failure> {
    let text = body_text(&mut response)?;
    if text.contains("</Error>") {
        Err(error_response(&response, &text))
    } else if text.contains(&format!("</{expected}>")) {
        Ok(text
            .replace(&format!("{ALTERNATE_XML_NAMESPACE}/"), NAMESPACE)
            .replace(ALTERNATE_XML_NAMESPACE, NAMESPACE))
    } else {
        Err(Failure::new(FailureKind::Transient, unexpected_response(format!("it has no {expected}"))))
    }
}

fn error_response(response: &Response<Body>, text: &str) -> Failure {
    let (status, code) = (response.status(), xml_element(text, "Code").unwrap_or_default());
    let message = match (code, xml_element(text, "Message")) {
        ("", _) => format!("the server says {status}"),
        (code, None) => format!("the server says {code} (status {status})"),
        (code, Some(message)) => format!("the server says {code}: {message} (status {status})"),
    };
    let retry_after = header(response, "retry-after").and_then(|seconds| seconds.parse().ok());
    Failure {
        kind: FailureKind::of_response(status.as_u16(), code),
        code: code.into(),
        message,
        retry_after: retry_after.map(Duration::from_secs),
    }
}

/// Returns the text of an XML element that has no attributes. A strict parser would fail on servers that omit
/// the namespace.
fn xml_element<'t>(text: &'t str, name: &str) -> Option<&'t str> {
    let (_, rest) = text.split_once(&format!("<{name}>"))?;
    rest.split_once(&format!("</{name}>")).map(|(inner, _)| inner)
}

/// Creates the error for a response that does not follow the S3 API.
pub(crate) fn unexpected_response(error: impl std::fmt::Display) -> io::Error {
    io::Error::other(format!("unexpected answer: {error}"))
}
