//! Has the parts that `serve` and `sidecar` share: their listeners, running a node, and the readiness check.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use dkc_base::ids::Namespace;
use dkc_cluster::config::{NodeConfig, Pair, Protocol, paths};
use dkc_cluster::control::{ControlReply, ControlRequest, RoleStatus, SlaveStatus};
use dkc_platform::{durable_file, fatal};
use dkc_server::StartError;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::cli::Failure;

/// This file exists in the slave's directory while it waits for its applications to disconnect.
pub(crate) const DRAINING: &str = "run/draining";
pub(crate) const REDIS_PORT: u16 = 6379;
const MEMCACHED_PORT: u16 = 11_211;
const CONFIG_MODE: u32 = 0o640;
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// A TCP port, or `off`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Port(pub Option<u16>);

fn port(word: &str) -> Result<Port, String> {
    match word.trim().parse() {
        Ok(port @ 1..) => Ok(Port(Some(port))),
        _ if word.trim().eq_ignore_ascii_case("off") => Ok(Port(None)),
        _ => Err("expected a port from 1 to 65535, or off".into()),
    }
}

/// The options of both commands.
//
// Kubernetes sets variables such as `DKC_REDIS_PORT` for its services, so these end with `_LISTEN`.
#[derive(Debug, clap::Args)]
pub(crate) struct CommonArguments {
    /// Port for the Redis protocol, or off (default: 6379)
    #[arg(long, value_name = "PORT", env = "DKC_REDIS_LISTEN", value_parser = port)]
    pub redis: Option<Port>,
    /// Port for the memcached protocol, or off (default: 11211; off for a sidecar with a Redis port)
    #[arg(long, value_name = "PORT", env = "DKC_MEMCACHED_LISTEN", value_parser = port)]
    pub memcached: Option<Port>,
    /// Start nothing. Exit with 0 if the process in this directory is ready, and otherwise with 1
    #[arg(long)]
    pub check: bool,
}

impl CommonArguments {
    /// Returns the pairs for the chosen ports, with the namespace for Redis and the one for memcached.
    pub(crate) fn pairs(&self, ip: IpAddr, [redis, memcached]: [Namespace; 2]) -> Result<Vec<Pair>, Failure> {
        let wanted = [
            (self.redis.unwrap_or(Port(Some(REDIS_PORT))), Protocol::Redis, redis),
            (self.memcached.unwrap_or(Port(Some(MEMCACHED_PORT))), Protocol::Memcache, memcached),
        ];
        let pair = |(Port(port), protocol, namespace)| {
            Some(Pair::new(SocketAddr::new(ip, port?).to_string(), protocol, namespace))
        };
        let pairs: Vec<Pair> = wanted.into_iter().filter_map(pair).collect();
        if pairs.is_empty() { Err(invalid("--redis and --memcached are both off")) } else { Ok(pairs) }
    }
}

pub(crate) fn invalid(message: impl std::fmt::Display) -> Failure {
    Failure { message: message.to_string(), status: fatal::EXIT_CONFIG }
}

/// Returns a function for `map_err` that describes a failed write.
pub(crate) fn unwritable(path: &Path) -> impl FnOnce(std::io::Error) -> Failure {
    let path = path.display().to_string();
    move |error| Failure {
        message: format!(
            "cannot write {path}: {error}; --dir must be on a volume that this user may write to"
        ),
        status: fatal::EXIT_DISK,
    }
}

pub(crate) fn write_config(directory: &Path, file: &NodeConfig) -> Result<(), Failure> {
    let (path, text) =
        (directory.join(paths::CONFIG), format!("# Rewritten at every start.\n{}", file.to_yaml()));
    durable_file::replace(&path, text.as_bytes(), CONFIG_MODE).map_err(unwritable(&path))
}

/// Sends a request to the node in this directory. Returns `None` if it does not answer.
pub(crate) fn send_request(
    directory: &Path,
    request: &ControlRequest,
    timeout: Duration,
) -> Option<ControlReply> {
    let line = request.to_json().ok()?;
    let reply = dkc_node::control::ask(&directory.join(paths::CONTROL_SOCKET), &line, timeout).ok()?;
    ControlReply::from_json(&reply).ok()
}

/// Returns the status of a slave, and whether it has a ring map.
pub(crate) fn slave_status(directory: &Path) -> Option<(SlaveStatus, bool)> {
    let ControlReply::Status(status) = send_request(directory, &ControlRequest::STATUS, STATUS_TIMEOUT)?
    else {
        return None;
    };
    let RoleStatus::Slave(slave) = status.role else { return None };
    Some((slave, status.ring_version.0 > 0))
}

/// Implements `--check` for the slave in this directory.
pub(crate) fn check(directory: &Path) -> Result<(), Failure> {
    let reason = match slave_status(directory) {
        None => format!("nothing is serving in {}", directory.display()),
        Some(_) if directory.join(DRAINING).exists() => "it is stopping".into(),
        Some((slave, true)) if slave.servers.iter().any(|server| server.is_connected) => return Ok(()),
        Some(_) => "it reaches no server".into(),
    };
    Err(Failure::new(format!("not ready: {reason}")))
}

/// Runs a command as the whole program. With `--check`, it only checks the slave in `slave_dir`.
pub(crate) fn main(
    common: &CommonArguments,
    slave_dir: &Path,
    command: impl FnOnce() -> Result<(), Failure>,
) -> ExitCode {
    dkc_platform::crash::report_panics();
    let outcome = if common.check { check(slave_dir) } else { command() };
    outcome.map_or_else(Failure::report, |()| ExitCode::SUCCESS)
}

/// A node that runs in this process.
pub(crate) struct RunningNode {
    stop: watch::Sender<bool>,
    task: JoinHandle<Result<(), StartError>>,
}

impl RunningNode {
    pub(crate) fn start(directory: &Path, config: NodeConfig) -> RunningNode {
        let (stop, stopped) = watch::channel(false);
        RunningNode {
            stop,
            task: tokio::spawn(crate::start::run_until(directory.to_owned(), config, stopped)),
        }
    }

    /// Waits for `work`. Fails if the node ends first.
    pub(crate) async fn run_while_alive<T>(&mut self, work: impl Future<Output = T>) -> Result<T, Failure> {
        tokio::select! {
            done = work => Ok(done),
            ended = &mut self.task => Err(match ended {
                Ok(Err(error)) => error.into(),
                _ => Failure { message: "the node has ended unexpectedly".into(), status: fatal::EXIT_BUG },
            }),
        }
    }

    pub(crate) async fn stop(self) -> Result<(), Failure> {
        self.stop.send_replace(true);
        let ended = self.task.await;
        Ok(ended.map_err(|error| Failure { message: error.to_string(), status: fatal::EXIT_BUG })??)
    }
}
