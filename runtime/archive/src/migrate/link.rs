//! Opens a blocking connection to a server of the source, with TLS and a login if they are configured.

use std::io::{self, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use dkc_base::ids::NodeAddress;
use dkc_resp::reply::{ServerReply, parse};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};

use super::interface::{MigrateError, Options};

const CONNECT_MAX: Duration = Duration::from_secs(5);
/// A server that sends nothing for this long counts as gone. It is the default of Redis's `repl-timeout`.
pub const SILENCE_MAX: Duration = Duration::from_secs(60);
pub const READ_BYTES: usize = 64 * 1024;
/// The places at which Linux distributions keep their CA certificates.
const SYSTEM_CA_FILES: [&str; 3] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/cert.pem"];
/// The errors of a server that is starting, busy or changing its role.
const TEMPORARY_ERRORS: [&str; 9] =
    ["LOADING", "BUSY", "MOVED", "ASK", "TRYAGAIN", "CLUSTERDOWN", "MASTERDOWN", "NOMASTERLINK", "EXECABORT"];

pub trait Stream: Read + Write + Send {}
impl<S: Read + Write + Send> Stream for S {}

pub struct Link {
    pub address: NodeAddress,
    pub stream: Box<dyn Stream>,
    /// The socket under `stream`, for setting timeouts.
    pub socket: TcpStream,
    input: BytesMut,
    buffer: Vec<u8>,
}

/// Classifies an error reply.
pub fn refusal(address: &NodeAddress, why: &str) -> MigrateError {
    let text = format!("{address} answered: {why}");
    match why.split(' ').next().unwrap_or_default() {
        word if TEMPORARY_ERRORS.contains(&word) => MigrateError::Temporary(text),
        "NOAUTH" => {
            MigrateError::Refused(format!("{address} needs a password; give it with --password-file"))
        }
        _ => MigrateError::Refused(text),
    }
}

impl Link {
    /// Connects without logging in.
    pub fn connect(address: &NodeAddress, options: &Options) -> Result<Link, MigrateError> {
        let failed = |error| MigrateError::Temporary(format!("cannot connect to {address}: {error}"));
        let socket = connect(address).map_err(failed)?;
        let plain = socket.try_clone().map_err(failed)?;
        let stream: Box<dyn Stream> = if options.url.has_tls {
            let mut tls = tls(address, options.ca_file.as_deref()).map_err(MigrateError::Refused)?;
            // A Redis without TLS never answers the handshake.
            socket.set_read_timeout(Some(CONNECT_MAX)).map_err(failed)?;
            tls.complete_io(&mut &socket).map_err(|error| match error.kind() {
                io::ErrorKind::WouldBlock => {
                    failed(io::Error::other("no answer to TLS; if the port has no TLS, use redis://"))
                }
                _ => failed(error),
            })?;
            socket.set_read_timeout(Some(SILENCE_MAX)).map_err(failed)?;
            Box::new(rustls::StreamOwned::new(tls, plain))
        } else {
            Box::new(plain)
        };
        Ok(Link {
            address: address.clone(),
            stream,
            socket,
            input: BytesMut::new(),
            buffer: vec![0; READ_BYTES],
        })
    }

    /// Connects and logs in.
    pub fn open(address: &NodeAddress, options: &Options) -> Result<Link, MigrateError> {
        let mut link = Link::connect(address, options)?;
        if let Some(password) = &options.url.password {
            link.log_in(options.url.user.as_deref(), password)?;
        }
        Ok(link)
    }

    pub fn log_in(&mut self, user: Option<&str>, password: &str) -> Result<(), MigrateError> {
        let words: Vec<&[u8]> =
            [Some("AUTH"), user, Some(password)].into_iter().flatten().map(str::as_bytes).collect();
        // Show only the first word, because a server that does not know `AUTH` repeats the password.
        match self.ask(&words)? {
            ServerReply::Error(why) => Err(MigrateError::Refused(format!(
                "{} refuses the password ({})",
                self.address,
                why.split(' ').next().unwrap_or_default()
            ))),
            _ => Ok(()),
        }
    }

    fn failed(&self, why: impl std::fmt::Display) -> MigrateError {
        MigrateError::Temporary(format!("the connection to {} has failed: {why}", self.address))
    }

    pub fn send(&mut self, bytes: &[u8]) -> Result<(), MigrateError> {
        self.stream.write_all(bytes).and_then(|()| self.stream.flush()).map_err(|error| self.failed(error))
    }

    /// Reads the next reply, which may be an error reply.
    pub fn reply(&mut self) -> Result<ServerReply, MigrateError> {
        loop {
            let parsed = parse(&self.input, 0);
            let parsed = parsed
                .map_err(|why| MigrateError::Refused(format!("{} is no Redis: {why}", self.address)))?;
            if let Some((reply, end)) = parsed {
                self.input.advance(end);
                return Ok(reply);
            }
            match self.stream.read(&mut self.buffer) {
                Ok(0) => return Err(self.failed("the server has closed it")),
                Ok(count) => self.input.extend_from_slice(&self.buffer[..count]),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    return Err(self.failed("no answer"));
                }
                Err(error) => return Err(self.failed(error)),
            }
        }
    }

    /// Reads the next reply, and fails if it is an error reply.
    pub fn good_reply(&mut self) -> Result<ServerReply, MigrateError> {
        match self.reply()? {
            ServerReply::Error(why) => Err(refusal(&self.address, &why)),
            reply => Ok(reply),
        }
    }

    pub fn ask(&mut self, words: &[&[u8]]) -> Result<ServerReply, MigrateError> {
        self.send(&dkc_resp::command(words))?;
        self.reply()
    }

    /// Like [`Link::ask`], but fails on an error reply.
    pub fn require(&mut self, words: &[&[u8]]) -> Result<ServerReply, MigrateError> {
        self.send(&dkc_resp::command(words))?;
        self.good_reply()
    }
}

fn connect(address: &NodeAddress) -> io::Result<TcpStream> {
    let mut connected = Err(io::ErrorKind::NotFound.into());
    for candidate in (address.host.as_str(), address.port).to_socket_addrs()? {
        connected = connected.or_else(|_| TcpStream::connect_timeout(&candidate, CONNECT_MAX));
    }
    let socket = connected?;
    socket.set_nodelay(true)?;
    socket.set_read_timeout(Some(SILENCE_MAX))?;
    socket.set_write_timeout(Some(SILENCE_MAX))?;
    Ok(socket)
}

fn tls(address: &NodeAddress, ca_file: Option<&Path>) -> Result<rustls::ClientConnection, String> {
    let of_system = || SYSTEM_CA_FILES.iter().map(PathBuf::from).find(|path| path.exists());
    let path = ca_file.map(Path::to_owned).or_else(of_system);
    let path = path.ok_or("this machine has no CA certificates; name a file with --ca-file")?;
    let certificates = CertificateDer::pem_file_iter(&path);
    let certificates = certificates.map_err(|error| format!("cannot read {}: {error}", path.display()))?;
    let mut roots = rustls::RootCertStore::empty();
    if roots.add_parsable_certificates(certificates.flatten()).0 == 0 {
        return Err(format!("{} has no certificate in PEM format", path.display()));
    }
    let builder =
        rustls::ClientConfig::builder_with_provider(rustls::crypto::ring::default_provider().into());
    let builder = builder.with_safe_default_protocol_versions().map_err(|error| error.to_string())?;
    let name = ServerName::try_from(address.host.as_str().to_owned()).map_err(|error| error.to_string())?;
    let config = Arc::new(builder.with_root_certificates(roots).with_no_client_auth());
    rustls::ClientConnection::new(config, name).map_err(|error| error.to_string())
}
