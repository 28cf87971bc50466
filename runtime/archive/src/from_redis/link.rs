//! Gives the migration a blocking connection to a server of the source, on top of [`dkc_net::redis_client`].

use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use dkc_base::ids::NodeAddress;
use dkc_net::redis_client::{self, ClientTls, Stream};
use dkc_platform::secrets;
use dkc_resp::reply::{ServerReply, parse};
use tokio::runtime::{Builder, Runtime};

use super::interface::{MigrateError, Options};

/// The time for a connection with its TLS handshake, and for each answer of a Sentinel or another peer.
pub(crate) const CONNECT_MAX: Duration = Duration::from_secs(10);
/// A server that sends nothing for this long counts as gone. It is the default of Redis's `repl-timeout`.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(60);
pub(crate) const READ_BYTES: usize = 64 * 1024;
/// The places at which Linux distributions keep their CA certificates.
const SYSTEM_CA_FILES: [&str; 3] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/cert.pem"];
/// The errors of a server that is starting, busy or changing its role.
const TEMPORARY_ERRORS: [&str; 9] =
    ["LOADING", "BUSY", "MOVED", "ASK", "TRYAGAIN", "CLUSTERDOWN", "MASTERDOWN", "NOMASTERLINK", "EXECABORT"];
/// The ACL rules that allow all commands of a migration.
const PERMISSIONS: &str =
    "~* +ping +info +select +scan +dump +pttl +pexpiretime +multi +exec +role +replconf +psync";

/// Drives the sockets of all links. The caller's runtime may be busy or absent.
static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| {
    Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a thread can be started")
});

/// Runs a future on this thread. Returns `None` if it takes longer than `time`.
fn block_with_timeout<T>(time: Duration, work: impl Future<Output = T>) -> Option<T> {
    RUNTIME.block_on(async { tokio::time::timeout(time, work).await.ok() })
}

pub(crate) struct Link {
    pub address: NodeAddress,
    /// The longest time for which the server may be silent.
    pub timeout: Duration,
    stream: Box<dyn Stream>,
    input: BytesMut,
    /// Explains a failure before the first reply. With TLS 1.3, a client learns only then that the server has
    /// refused its certificate.
    hint: &'static str,
}

/// Classifies an error reply.
pub(crate) fn refusal(address: &NodeAddress, reason: &str) -> MigrateError {
    let text = format!("{address} answered: {reason}");
    match reason.split(' ').next().unwrap_or_default() {
        word if TEMPORARY_ERRORS.contains(&word) => MigrateError::Temporary(text),
        "NOAUTH" => {
            MigrateError::Refused(format!("{address} needs a password; give it with --password-file"))
        }
        "NOPERM" => MigrateError::Refused(format!("{text}. The user needs these ACL rules: {PERMISSIONS}")),
        _ => MigrateError::Refused(text),
    }
}

impl Link {
    /// Connects without logging in.
    pub(crate) fn connect(address: &NodeAddress, options: &Options) -> Result<Link, MigrateError> {
        let tls =
            options.url.has_tls.then(|| client_tls(options)).transpose().map_err(MigrateError::Refused)?;
        let (silence, hint) = match (&tls, &options.client_certificate) {
            (None, _) => ("no answer", "; if the port uses TLS, use rediss://"),
            (Some(_), certificate) => (
                // A Redis without TLS never answers the handshake.
                "no answer to TLS; if the port has no TLS, use redis://",
                match certificate {
                    Some(_) => "; check that the server trusts the certificate in --cert-file",
                    None => "; if the server wants a client certificate, add --cert-file and --key-file",
                },
            ),
        };
        let stream = block_with_timeout(CONNECT_MAX, redis_client::connect(address, tls))
            .unwrap_or_else(|| Err(silence.into()))
            .map_err(|reason| {
                let reason = reason.trim_start_matches("cannot connect: ");
                let hint = if reason.contains("alert") { hint } else { "" };
                MigrateError::Temporary(format!("cannot connect to {address}: {reason}{hint}"))
            })?;
        Ok(Link { address: address.clone(), timeout: SILENCE_MAX, stream, input: BytesMut::new(), hint })
    }

    /// Connects and logs in.
    pub(crate) fn open(address: &NodeAddress, options: &Options) -> Result<Link, MigrateError> {
        let mut link = Link::connect(address, options)?;
        if let Some(password) = &options.url.password {
            link.log_in(options.url.user.as_deref(), password)?;
        }
        Ok(link)
    }

    pub(crate) fn log_in(&mut self, user: Option<&str>, password: &str) -> Result<(), MigrateError> {
        let outcome = block_with_timeout(
            self.timeout,
            redis_client::log_in(&mut self.stream, user, password.as_bytes()),
        );
        match self.check_outcome(outcome)? {
            Some(word) => {
                Err(MigrateError::Refused(format!("{} refuses the password ({word})", self.address)))
            }
            None => Ok(()),
        }
    }

    /// Turns a timeout or a failure of the connection into an error.
    fn check_outcome<T>(&self, outcome: Option<Result<T, String>>) -> Result<T, MigrateError> {
        outcome.unwrap_or_else(|| Err("no answer".into())).map_err(|reason| {
            MigrateError::Temporary(format!(
                "the connection to {} has failed: {reason}{}",
                self.address, self.hint
            ))
        })
    }

    pub(crate) fn send(&mut self, bytes: &[u8]) -> Result<(), MigrateError> {
        let outcome = block_with_timeout(self.timeout, redis_client::send(&mut self.stream, bytes));
        self.check_outcome(outcome)
    }

    /// Returns the bytes that arrive within `time`, which may be none.
    pub(crate) fn receive(&mut self, time: Duration) -> Result<BytesMut, String> {
        let all = |input: &mut BytesMut| Ok((!input.is_empty()).then(|| input.split()));
        self.input.reserve(READ_BYTES);
        block_with_timeout(time, redis_client::next_reply(&mut self.stream, &mut self.input, &all))
            .unwrap_or_else(|| Ok(BytesMut::new()))
    }

    /// Reads the next reply, which may be an error reply.
    pub(crate) fn reply(&mut self) -> Result<ServerReply, MigrateError> {
        let take = |input: &mut BytesMut| Ok(parse(input, 0).transpose());
        let parsed = loop {
            let before = self.input.len();
            let reading = redis_client::next_reply(&mut self.stream, &mut self.input, &take);
            let outcome = block_with_timeout(self.timeout, reading);
            // A large value may take longer, as long as its bytes keep arriving.
            if outcome.is_some() || self.input.len() == before {
                break self.check_outcome(outcome)?;
            }
        };
        let (reply, end) = parsed
            .map_err(|reason| MigrateError::Refused(format!("{} is no Redis: {reason}", self.address)))?;
        self.input.advance(end);
        self.hint = "";
        Ok(reply)
    }

    /// Reads the next reply, and fails if it is an error reply.
    pub(crate) fn ok_reply(&mut self) -> Result<ServerReply, MigrateError> {
        match self.reply()? {
            ServerReply::Error(reason) => Err(refusal(&self.address, &reason)),
            reply => Ok(reply),
        }
    }

    pub(crate) fn request(&mut self, args: &[&[u8]]) -> Result<ServerReply, MigrateError> {
        self.send(&dkc_resp::command(args))?;
        self.reply()
    }

    /// Like [`Link::request`], but fails on an error reply.
    pub(crate) fn require(&mut self, args: &[&[u8]]) -> Result<ServerReply, MigrateError> {
        self.send(&dkc_resp::command(args))?;
        self.ok_reply()
    }
}

fn client_tls(options: &Options) -> Result<ClientTls, String> {
    let read = |path: &Path| {
        let text = std::fs::read(path).map(|bytes| dkc_base::saved_text::decode_lossy(&bytes).into_bytes());
        text.map_err(|error| format!("cannot read {}: {error}", secrets::file_name(path)))
    };
    let of_system = || SYSTEM_CA_FILES.iter().map(PathBuf::from).find(|path| path.exists());
    let path = options.ca_file.clone().or_else(of_system);
    let path = path.ok_or("this machine has no CA certificates; name a file with --ca-file")?;
    let tls =
        ClientTls::with_trusted(&read(&path)?).map_err(|reason| format!("{}: {reason}", path.display()))?;
    let Some((chain, key)) = &options.client_certificate else { return Ok(tls) };
    tls.with_client_certificate(&read(chain)?, &read(key)?).map_err(|reason| {
        if chain == key {
            format!(
                "cannot use --cert-file {}: {reason}; if its key is in another file, add --key-file",
                chain.display()
            )
        } else {
            format!("cannot use --cert-file {} with --key-file: {reason}", chain.display())
        }
    })
}
