//! Implements the client of a daemon's control socket. Each request and each reply is one line of JSON.
//! [`super::ssh`] and [`super::local`] open the connection.

mod writes;

use std::sync::Arc;
use std::time::Duration;

use dkc_base::ids::HostAddress;
use dkc_cluster::control::{ControlReply, ControlRequest, NodeStatus};
use tokio::io::BufReader;
use tokio::net::UnixStream;

use super::HostError;
use super::control_line::{decode, encode, exchange, no_daemon};
use super::local::LocalHost;
use super::ssh::SshHost;
use crate::errors::changes::{self, Change};

/// A page of a backup has megabytes, and each read of the socket runs unoptimised code.
const READ_BUFFER_BYTES: usize = 64 * 1024;

pub struct ControlClient {
    host: HostAddress,
    dir: String,
    transport: Transport,
}

enum Transport {
    Stream(BufReader<UnixStream>),
    /// Runs `dkcd ctl` on the host for each request, because sshd forbids forwarding.
    Program(Arc<SshHost>),
}

impl ControlClient {
    /// Connects to the daemon in `dir` on a remote host, through a forwarded socket if sshd allows that.
    pub(crate) async fn over_ssh(host: &Arc<SshHost>, dir: &str) -> Result<Self, HostError> {
        let transport = match host.control_stream(dir).await? {
            Some(stream) => Transport::Stream(BufReader::with_capacity(READ_BUFFER_BYTES, stream)),
            None => Transport::Program(host.clone()),
        };
        Ok(ControlClient { host: host.address.clone(), dir: dir.into(), transport })
    }

    /// Connects to the daemon in `dir` on this machine.
    pub async fn local(host: &LocalHost, dir: &str) -> Result<Self, HostError> {
        match host.control_stream(dir).await {
            Ok(stream) => Ok(Self::on_stream(host.address.clone(), dir, stream)),
            Err(error) => Err(no_daemon(&host.address, dir, &error.to_string())),
        }
    }

    fn on_stream(host: HostAddress, dir: &str, stream: UnixStream) -> Self {
        let transport = Transport::Stream(BufReader::with_capacity(READ_BUFFER_BYTES, stream));
        ControlClient { host, dir: dir.into(), transport }
    }

    /// Sends a request and waits for the reply. Do not reuse the client after an error.
    pub async fn ask(
        &mut self,
        request: &ControlRequest,
        limit: Duration,
    ) -> Result<ControlReply, HostError> {
        self.ask_while(request, limit, || ()).await
    }

    /// Like [`Self::ask`], and calls `meanwhile` while the daemon works. It is not called if the request
    /// cannot be sent, or if sshd forbids forwarding.
    pub(crate) async fn ask_while(
        &mut self,
        request: &ControlRequest,
        limit: Duration,
        meanwhile: impl FnOnce(),
    ) -> Result<ControlReply, HostError> {
        let line = encode(request).map_err(|reason| self.error(&reason))?;
        let is_write = writes::is_write(request);
        if is_write {
            changes::note(Change::Write);
        }
        let answer = self.exchange(&line, limit, meanwhile).await?;
        let reply = decode(&answer).map_err(|reason| self.error(&reason))?;
        if is_write && writes::had_no_effect(request, &reply) {
            changes::retract(Change::Write);
        }
        Ok(reply)
    }

    async fn exchange(
        &mut self,
        line: &str,
        limit: Duration,
        meanwhile: impl FnOnce(),
    ) -> Result<String, HostError> {
        match &mut self.transport {
            Transport::Program(host) => host.ask_there(&self.dir, line, limit).await,
            Transport::Stream(stream) => {
                exchange(stream, line, limit, meanwhile).await.map_err(|reason| self.error(&reason))
            }
        }
    }

    /// Returns the daemon's status, or `None` if it gives none within `limit`.
    pub(crate) async fn status(&mut self, is_brief: bool, limit: Duration) -> Option<Box<NodeStatus>> {
        match self.ask(&ControlRequest::Status { is_brief }, limit).await.ok()? {
            ControlReply::Status(status) => Some(status),
            _ => None,
        }
    }

    fn error(&self, reason: &str) -> HostError {
        no_daemon(&self.host, &self.dir, reason)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncBufReadExt, AsyncWriteExt};

    use super::*;

    async fn check(answer: &'static str) -> Result<ControlReply, String> {
        let (client_end, server_end) = UnixStream::pair().unwrap();
        let daemon = tokio::spawn(async move {
            let mut server_end = BufReader::new(server_end);
            let mut line = String::new();
            server_end.read_line(&mut line).await.unwrap();
            server_end.get_mut().write_all(answer.as_bytes()).await.unwrap();
            line
        });
        let mut client = ControlClient::on_stream("h".parse().unwrap(), "/d", client_end);
        let reply = client.ask(&ControlRequest::Found, Duration::from_secs(5)).await;
        assert_eq!(daemon.await.unwrap(), "{\"do\":\"found\"}\n");
        reply.map_err(|error| error.to_string())
    }

    #[tokio::test]
    async fn a_request_and_its_reply_are_one_line_each() {
        assert_eq!(check("\"ok\"\n").await, Ok(ControlReply::Ok));
        let error = check("{]\n").await.unwrap_err();
        assert!(error.starts_with("the daemon in /d on h does not answer: invalid reply"), "{error}");
        assert_eq!(check("").await.unwrap_err(), "the daemon in /d on h does not answer: connection closed");
    }

    #[tokio::test]
    async fn a_write_without_a_reply_counts_as_a_change() {
        let connect = async |answer| {
            let _ = check(answer).await;
            changes::recorded()
        };
        assert_eq!(changes::track_changes(connect("")).await, [Change::Write]);
        let refusal = "{\"error\":{\"message\":\"no\",\"is_outcome_unknown\":false}}\n";
        assert_eq!(changes::track_changes(connect(refusal)).await, []);
    }
}
