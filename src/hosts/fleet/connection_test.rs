//! Tests a pair from its own host, as an application would use it. The shell runs the slave's program
//! there as `dkcd test-connection`, because a pair on loopback cannot be reached from elsewhere.
//!
//! *Invariant:* the password travels on standard input, so it is in no process list and no log.
//!
//! *Invariant:* the test writes no key.

use std::process::ExitCode;
use std::time::Duration;

use bytes::BytesMut;
use dkc_base::ids::{ClusterName, NodeAddress};
use dkc_inventory::scrape_config::authority_file;
use dkc_net::redis_client::{self, ClientTls, Stream};
use dkc_resp::reply::{line, spoken};
use serde::{Deserialize, Serialize};

use super::{Host, Input, STEP_LIMIT, Script};

/// The daemon's argument that runs a test.
pub(crate) const WORD: &str = "test-connection";
const KEY: &str = "dkc-connection-test";
const SCRIPT: &str = r#"exec "$1/dkcd" "$2""#;
/// It exceeds the default `request_deadline_ms`, so that the slave's own error arrives first.
const TIMEOUT: Duration = Duration::from_secs(15);

/// Returns the file on a host from which applications read a cluster's authority. They cannot enter the
/// directory of a node.
pub(crate) fn public_anchors_path(root: &str, cluster: &ClusterName) -> String {
    format!("{}/{}", root.trim_end_matches('/'), authority_file(cluster))
}

/// The settings of the client. Programs of different releases exchange them, so a new field needs a default.
#[derive(Serialize, Deserialize)]
pub(crate) struct ConnectionTest {
    pub address: NodeAddress,
    /// The authority to trust, if the pair uses TLS.
    pub ca_file: Option<String>,
    pub password: Option<String>,
    #[serde(default)]
    pub is_memcached: bool,
}

/// How far a test has come.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "test", content = "reason", rename_all = "snake_case")]
pub(crate) enum TestResult {
    /// A server has answered a read in the pair's namespace.
    Passed,
    /// The pair has a valid certificate and asks for a password, which the test does not have.
    TlsOnly,
    Skipped(String),
    Failed(String),
}

impl ConnectionTest {
    /// Runs the test on a host, with the program of the slave in `dir`.
    pub(crate) async fn run_on(&self, host: &Host, dir: &str) -> TestResult {
        let (request, arguments) = (serde_json::to_vec(self).unwrap_or_default(), [dir, WORD]);
        let script = Script::new("test the connection", SCRIPT, &arguments, STEP_LIMIT + TIMEOUT);
        let what = script.what;
        match host.run(Script { input: Input::Bytes(&request), ..script }).await {
            Ok(output) => serde_json::from_slice(&output.stdout).unwrap_or_else(|_| {
                TestResult::Failed(host.script_error(what, output.status, &output.stderr).to_string())
            }),
            Err(error) => TestResult::Failed(error.to_string()),
        }
    }

    async fn run_here(&self) -> Result<TestResult, String> {
        let trust = |path: &String| {
            let pem = std::fs::read(path).map_err(|error| format!("cannot read {path}: {error}"))?;
            ClientTls::with_trusted(&pem)
        };
        let tls = self.ca_file.as_ref().map(trust).transpose()?;
        let mut stream = redis_client::connect(&self.address, tls).await?;
        if self.is_memcached {
            return self.read_as_memcached(&mut stream).await;
        }
        if let Some(password) = &self.password
            && let Some(refusal) = redis_client::log_in(&mut stream, None, password.as_bytes()).await?
        {
            return Err(format!("the pair refuses the password ({refusal})"));
        }
        let reply = ask(&mut stream, &dkc_resp::command(&[b"EXISTS", KEY.as_bytes()])).await?;
        Ok(judge(&reply, self.ca_file.is_some() && self.password.is_none()))
    }

    async fn read_as_memcached(&self, stream: &mut Box<dyn Stream>) -> Result<TestResult, String> {
        if let Some(password) = &self.password {
            // A pair without a password would store the login as a key, so it must refuse a read first.
            let login = format!("default {password}");
            if !ask(stream, format!("mg {KEY}\r\n").as_bytes()).await?.starts_with("CLIENT_ERROR") {
                return Err("the pair asks for no password".into());
            }
            let reply =
                ask(stream, format!("set login 0 0 {}\r\n{login}\r\n", login.len()).as_bytes()).await?;
            if reply != "STORED" {
                return Err(format!("the pair refuses the password ({reply})"));
            }
        }
        match ask(stream, format!("mg {KEY}\r\n").as_bytes()).await?.as_str() {
            "EN" | "HD" => Ok(TestResult::Passed),
            reply => Err(format!("a read was answered with {reply}")),
        }
    }
}

/// Sends a request, and returns the first line of its reply.
async fn ask(stream: &mut Box<dyn Stream>, request: &[u8]) -> Result<String, String> {
    redis_client::send(stream, request).await?;
    let first_line = |input: &mut BytesMut| Ok(line(input, 0).map(|(reply, _)| spoken(reply)));
    redis_client::next_reply(stream, &mut BytesMut::new(), &first_line).await
}

/// Judges the reply to the read.
fn judge(reply: &str, lacks_password: bool) -> TestResult {
    match (reply.starts_with(':'), lacks_password) {
        (true, false) => TestResult::Passed,
        (true, true) => TestResult::Failed("the pair asks for no password".into()),
        (false, true) if reply.starts_with("-NOAUTH") => TestResult::TlsOnly,
        (false, _) => TestResult::Failed(format!("a read was answered with {reply}")),
    }
}

/// Reads a test from standard input, runs it and prints its result.
pub(crate) fn main() -> ExitCode {
    let run = || -> Result<TestResult, String> {
        // The parser's message could repeat the password.
        let test: ConnectionTest =
            serde_json::from_reader(std::io::stdin()).map_err(|_| "invalid request")?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.map_err(|error| error.to_string())?.block_on(async {
            let result = tokio::time::timeout(TIMEOUT, test.run_here()).await;
            result.unwrap_or_else(|_| Err(format!("no answer within {} s", TIMEOUT.as_secs())))
        })
    };
    let written = serde_json::to_writer(std::io::stdout(), &run().unwrap_or_else(TestResult::Failed));
    if written.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_expected_reply_passes_a_connection_test() {
        assert_eq!(judge(":0", false), TestResult::Passed);
        assert_eq!(judge("-NOAUTH Authentication required.", true), TestResult::TlsOnly);
        for (reply, lacks_password) in
            [(":0", true), ("-NOAUTH", false), ("-TRYAGAIN", false), ("-ERR", true)]
        {
            assert!(matches!(judge(reply, lacks_password), TestResult::Failed(_)), "{reply}");
        }
    }
}
