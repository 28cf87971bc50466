//! `dkc sidecar` runs a slave beside one application, such as in a Kubernetes pod.

use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use dkc_base::ids::Namespace;
use dkc_cluster::certificate::LEAF_DAYS;
use dkc_cluster::config::{NodeConfig, Protocol, Role, THREADS_MAX, paths};
use dkc_node::directory_lock::DirectoryLock;
use dkc_node::slave_error::SlaveError;
use dkc_node::{config, logging};
use dkc_platform::retry::Retry;
use dkc_platform::{confine, durable_file};
use dkc_server::StartError;

use super::node::{self, CommonArguments, DRAINING, Port, RunningNode, invalid, unwritable};
use super::signals::Signals;
use crate::cli::{Failure, join_now, run_on_threads};
use crate::join::{WantedPair, read_token};

/// It differs from the directories of `serve`, which may have run on the same volume.
const SLAVE_DIR: &str = "sidecar";
/// The file in the slave's directory that has the token's id and the namespace with which it joined.
const JOIN_RECORD_FILE: &str = "joined-with";
const RECORD_MODE: u32 = 0o600;
/// The drain ends after this time without clients. Some applications connect for each request.
const QUIET_TIME: Duration = Duration::from_secs(2);
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Run a slave in the foreground, beside an application in a container
///
/// The slave joins the cluster with a token, and listens on 127.0.0.1. We recommend a token from `token issue
/// --reusable-for`, which any number of sidecars can share. After SIGTERM, the slave keeps serving until the
/// application has closed its connections.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "EXAMPLES\n  sidecar --dir /data --token-file /run/secrets/dkc/token\n  sidecar --dir /data --check"
)]
pub struct SidecarArguments {
    /// Directory for all files; it is created if necessary
    #[arg(long, value_name = "DIR", env = "DKC_DIR")]
    dir: PathBuf,
    #[command(flatten)]
    common: CommonArguments,
    /// File with the token. A slave that is already in the directory stays, unless it has joined with another
    /// one
    #[arg(long, value_name = "FILE", env = "DKC_TOKEN_FILE", hide_env_values = true)]
    #[arg(default_value = "/run/secrets/dkc/token")]
    token_file: PathBuf,
    /// Namespace for the application (default: the token's first)
    #[arg(long, value_name = "NS", env = "DKC_NAMESPACE")]
    namespace: Option<Namespace>,
    /// After SIGTERM, wait at most this long for the application to close its connections
    #[arg(long, value_name = "SECONDS", env = "DKC_DRAIN_SECONDS", default_value_t = 20)]
    drain_seconds: u32,
    /// Number of threads for requests (default: the variable DKC_WORKER_THREADS, or half of the cores)
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..=THREADS_MAX as i64))]
    worker_threads: Option<u16>,
}

/// Runs `dkc sidecar` to its end.
pub fn sidecar(mut arguments: SidecarArguments) -> ExitCode {
    // Both ports serve one namespace, so memcached's `flush_all` would erase the Redis keys.
    if !matches!(arguments.common.redis, Some(Port(None))) {
        arguments.common.memcached.get_or_insert(Port(None));
    }
    node::main(&arguments.common, &arguments.dir.join(SLAVE_DIR), || run(&arguments))
}

fn run(arguments: &SidecarArguments) -> Result<(), Failure> {
    // The filter must be installed before the first thread starts.
    confine::begin();
    let signals = Signals::listen()?;
    let (common, directory) = (&arguments.common, arguments.dir.join(SLAVE_DIR));
    let pairs = |namespace: &Namespace| {
        common.pairs(Ipv4Addr::LOCALHOST.into(), [namespace.clone(), namespace.clone()])
    };
    // Check the options before they cost a use of the token.
    pairs(&Namespace::default())?;
    fs::create_dir_all(&arguments.dir).map_err(unwritable(&arguments.dir))?;
    let wanted = WantedPair {
        listen: None,
        protocol: Protocol::Redis,
        namespace: arguments.namespace.clone(),
        socket_group: None,
    };
    join(&directory, &arguments.token_file, &wanted)?;
    let mut config = config::read(&directory)?;
    let Role::Slave(role) = &mut config.role else {
        return Err(StartError::from(SlaveError::NotASlave).into());
    };
    let joined_for = role.pairs.first().map(|pair| pair.namespace.clone());
    role.pairs = pairs(&wanted.namespace.or(joined_for).unwrap_or_default())?;
    let config = NodeConfig::parse(&config.to_yaml(), paths::CONFIG).map_err(invalid)?;
    node::write_config(&directory, &config)?;
    // The file is left over if the previous process was stopped.
    let _ = fs::remove_file(directory.join(DRAINING));
    logging::begin(&config.parameters);
    // If the first attempt has failed, this one logs the reason.
    confine::begin();
    signals.defer();
    let (role, drain_max) = (config.role.clone(), Duration::from_secs(arguments.drain_seconds.into()));
    run_on_threads(&role, arguments.worker_threads.map(usize::from), async {
        let mut slave = RunningNode::start(&directory, config);
        slave.run_while_alive(wait_and_drain(&directory, &signals, drain_max)).await?;
        slave.stop().await
    })?
}

/// Joins the cluster, unless the directory has a slave that can stay. The old slave is removed only after the
/// new one has joined.
fn join(directory: &Path, token_file: &Path, wanted: &WantedPair) -> Result<(), Failure> {
    // Standard input can be read only once, and a slave that has joined needs no token.
    let token = token_file.is_file().then(|| read_token(token_file)).transpose()?;
    let Some(token) = token else { return join_now(directory, token_file, wanted) };
    let joined_with = format!("{} {}", token.id, wanted.namespace.as_ref().map_or("", Namespace::as_str));
    let lifetime = Duration::from_secs(LEAF_DAYS as u64 * 24 * 3600);
    let renewed = fs::metadata(directory.join(paths::TLS_CERT)).and_then(|file| file.modified());
    let has_expired = renewed.is_ok_and(|time| time.elapsed().is_ok_and(|age| age > lifetime));
    let (record, old) = (directory.join(JOIN_RECORD_FILE), directory.with_extension("old"));
    if has_expired || fs::read_to_string(&record).is_ok_and(|before| before != joined_with) {
        let _lock = DirectoryLock::take(&directory.join(paths::DAEMON_LOCK)).map_err(StartError::from)?;
        let new = directory.with_extension("new");
        // An interrupted start may have left it, with another token.
        let _ = fs::remove_dir_all(&new);
        join_now(&new, token_file, wanted)?;
        // Move the old slave aside in one step. A half-removed directory would block every later start.
        let _ = fs::remove_dir_all(&old);
        fs::rename(directory, &old)
            .and_then(|()| fs::rename(&new, directory))
            .map_err(unwritable(directory))?;
    }
    let _ = fs::remove_dir_all(&old);
    join_now(directory, token_file, wanted)?;
    durable_file::replace(&record, joined_with.as_bytes(), RECORD_MODE).map_err(unwritable(&record))
}

/// Waits for a signal, and then for the applications to disconnect. A second signal ends the wait.
async fn wait_and_drain(directory: &Path, signals: &Signals, drain_max: Duration) {
    signals.next().await;
    tracing::info!(seconds_max = drain_max.as_secs(), "waiting for applications to disconnect");
    if let Err(error) = fs::write(directory.join(DRAINING), "") {
        tracing::warn!(%error, "the readiness check does not show that the slave is stopping");
    }
    let drained = async {
        let (mut quiet, mut operations) = (Retry::within(QUIET_TIME, DRAIN_POLL_INTERVAL), None);
        while !quiet.is_late() {
            let directory = directory.to_owned();
            let status = tokio::task::spawn_blocking(move || node::slave_status(&directory)).await;
            let idle = status.ok().flatten().filter(|(slave, _)| slave.client_connections == 0);
            let before = std::mem::replace(&mut operations, idle.map(|(slave, _)| slave.operations));
            if operations.is_none() || operations != before {
                quiet = Retry::within(QUIET_TIME, DRAIN_POLL_INTERVAL);
            }
            quiet.sleep().await;
        }
    };
    tokio::select! {
        _ = tokio::time::timeout(drain_max, drained) => {}
        () = signals.next() => {}
    }
}
