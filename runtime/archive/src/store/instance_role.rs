//! Fetches the keys of an EC2 instance's role from version 2 of its metadata service.
//!
//! *Invariant:* the service is asked only if the operator has chosen it, and never through a proxy.

use std::time::{Duration, SystemTime};

use dkc_inventory::calendar;
use rusty_s3::Credentials;
use serde::Deserialize;
use ureq::Agent;
use ureq::tls::RootCerts;

/// The variable with the service's URL. Setting it selects the role, unless there are other keys.
pub const INSTANCE_ROLE_VARIABLE: &str = "AWS_EC2_METADATA_SERVICE_ENDPOINT";
/// The service's URL on Amazon EC2.
pub const INSTANCE_ROLE_URL: &str = "http://169.254.169.254";
const TIMEOUT: Duration = Duration::from_secs(5);
const ANSWER_MAX_BYTES: u64 = 64 * 1024;

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct RoleKeys {
    access_key_id: String,
    secret_access_key: String,
    token: String,
    expiration: String,
}

/// Returns the keys to sign with at `now`.
pub(super) fn credentials(url: &str, now: SystemTime) -> Result<Credentials, String> {
    let fetch =
        || fetch(url.trim_end_matches('/')).map_err(|reason| format!("the instance role at {url} {reason}"));
    super::credential_process::cached(url, now, &fetch)
}

fn fetch(url: &str) -> Result<(Credentials, SystemTime), String> {
    let agent = Agent::config_builder()
        .tls_config(super::https_config(RootCerts::WebPki))
        .proxy(None)
        .max_redirects(0)
        .timeout_global(Some(TIMEOUT))
        .build()
        .new_agent();
    let text = |sent: Result<ureq::http::Response<ureq::Body>, ureq::Error>| {
        let read = sent
            .and_then(|mut answer| answer.body_mut().with_config().limit(ANSWER_MAX_BYTES).read_to_string());
        read.map_err(|error| match error {
            ureq::Error::StatusCode(404) => "does not exist".to_owned(),
            error => format!("is unavailable: {error}"),
        })
    };
    let request = agent.put(format!("{url}/latest/api/token"));
    let token = text(request.header("x-aws-ec2-metadata-token-ttl-seconds", "60").send_empty())?;
    let get = |role: &str| {
        let request = agent.get(format!("{url}/latest/meta-data/iam/security-credentials/{role}"));
        text(request.header("x-aws-ec2-metadata-token", token.trim()).call())
    };
    let roles = get("")?;
    let role = roles.split_whitespace().next().ok_or("does not exist")?;
    // The parser's error may quote a secret.
    let keys: RoleKeys = serde_json::from_str(&get(role)?).map_err(|_| "has no valid keys")?;
    let expires_ms = calendar::parse(&keys.expiration).ok_or("has no valid expiry")?;
    Ok((
        Credentials::new_with_token(keys.access_key_id, keys.secret_access_key, keys.token),
        SystemTime::UNIX_EPOCH + Duration::from_millis(expires_ms),
    ))
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader, Write as _};
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn keys_need_a_session_token_and_are_renewed_before_they_expire() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}/", listener.local_addr().unwrap());
        std::thread::spawn(move || {
            for (number, stream) in listener.incoming().take(6).enumerate() {
                let mut stream = stream.unwrap();
                let lines = BufReader::new(&stream).lines().map(Result::unwrap);
                let head = Vec::from_iter(lines.take_while(|line| !line.is_empty())).join("\n");
                let has_token = head.contains("x-aws-ec2-metadata-token: T");
                let body = match Vec::from_iter(head.split(' '))[..2] {
                    ["PUT", "/latest/api/token"] if head.contains("-ttl-seconds: ") => "T".to_owned(),
                    ["GET", "/latest/meta-data/iam/security-credentials/"] if has_token => {
                        "backups\n".to_owned()
                    }
                    ["GET", "/latest/meta-data/iam/security-credentials/backups"] if has_token => format!(
                        r#"{{"Code":"Success","AccessKeyId":"K{number}","SecretAccessKey":"S","Token":"X",
                            "Expiration":"1970-01-01T0{number}:00:00Z"}}"#
                    ),
                    _ => panic!("{head}"),
                };
                write!(
                    stream,
                    "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}",
                    body.len()
                )
                .unwrap();
            }
        });
        let key = |minutes: u64| {
            credentials(&url, SystemTime::UNIX_EPOCH + Duration::from_secs(60 * minutes))
                .map(|keys| keys.key().to_owned())
        };
        assert_eq!([0, 114, 116, 299].map(|minutes| key(minutes).unwrap()), ["K2", "K2", "K5", "K5"]);
        assert!(key(301).unwrap_err().contains("is unavailable"));
    }
}
