//! `dkc serve` runs a server and a slave in one process, for development and CI.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use dkc_base::ids::{Namespace, NodeAddress};
use dkc_cluster::config::{Emulation, NodeConfig, Pair, Parameter, Parameters, Protocol, layout};
use dkc_cluster::control::{ControlReply, ControlRequest};
use dkc_node::directory_lock::DirectoryLock;
use dkc_node::logging;
use dkc_platform::retry::Retry;
use dkc_server::StartError;

use super::node::{self, CommonArguments, RunningNode, invalid, unwritable};
use super::one_node;
use super::signals::Signals;
use crate::cli::{Failure, run_on_threads};

const SERVER_DIR: &str = "server";
const SLAVE_DIR: &str = "slave";
/// Redis clients get one slot, so that every command works as on a standalone Redis.
const REDIS_NAMESPACE: &str = "{default}";
const POLL_INTERVAL: Duration = Duration::from_millis(2);
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(90);
/// The parameters that differ from a cluster's defaults. A single server has nobody to wait for in an
/// election.
const DEFAULTS: [(&str, &str); 4] = [
    ("heartbeat_ms", "20"),
    ("election_timeout_min_ms", "100"),
    ("election_timeout_max_ms", "200"),
    ("log_level", "warn"),
];

/// Run a complete store in the foreground, for development and CI
///
/// One process serves the Redis and memcached protocols, without passwords, and keeps its data in a
/// directory. It has a single copy of the data and cannot grow into a cluster. Ctrl-C or SIGTERM stops it.
#[derive(Debug, clap::Args)]
#[command(after_help = "EXAMPLES\n  serve --dir data\n  serve --dir data --redis 6380 --memcached off\n  \
                  serve --dir data --parameter value_max_bytes=8MiB\n  serve --dir data --check")]
pub struct ServeArguments {
    #[command(flatten)]
    common: CommonArguments,
    /// Address to listen on. Anyone who can reach it can read and change the data
    #[arg(long, value_name = "ADDRESS", env = "DKC_BIND", default_value = "127.0.0.1")]
    bind: IpAddr,
    /// Answer the clients of Redis Cluster (cluster), or of a Sentinel with a master of this name
    /// (sentinel:NAME)
    #[arg(long, value_name = "KIND", env = "DKC_EMULATE")]
    emulate: Option<Emulation>,
    /// With --emulate: the address at which clients reach the Redis port (default: the one it listens on)
    #[arg(long, value_name = "HOST:PORT", env = "DKC_ANNOUNCE", requires = "emulate", value_parser = with_port)]
    announce: Option<NodeAddress>,
    /// Set a parameter of the cluster; repeatable
    #[arg(long, value_name = "NAME=VALUE")]
    parameter: Vec<String>,
}

/// Parses `HOST:PORT`. The port is required, because [`NodeAddress`] would default to the servers' port.
fn with_port(word: &str) -> Result<NodeAddress, String> {
    let address = word.parse::<NodeAddress>().map_err(|error| error.to_string())?;
    let has_port = word.trim().ends_with(&format!(":{}", address.port));
    if has_port { Ok(address) } else { Err("expected a host and a port, such as dkc:6379".into()) }
}

/// Runs `dkc serve` to its end.
pub fn serve(arguments: ServeArguments) -> ExitCode {
    node::main(&arguments.common, SLAVE_DIR, || run(&arguments))
}

fn parse_parameters(given: &[String]) -> Result<Parameters, Failure> {
    let given = given.iter().map(|text| {
        text.split_once('=').ok_or_else(|| invalid(format!("--parameter {text}: expected NAME=VALUE")))
    });
    let mut all = serde_yaml::Mapping::new();
    for setting in DEFAULTS.into_iter().map(Ok).chain(given) {
        let (name, value) = setting?;
        Parameter::named(name).ok_or_else(|| invalid(format!("there is no parameter {name}")))?;
        all.insert(name.into(), value.parse::<u64>().map_or_else(|_| value.into(), Into::into));
    }
    serde_yaml::from_value(all.into()).map_err(|error| invalid(format!("--parameter: {error}")))
}

fn pairs(arguments: &ServeArguments) -> Result<Vec<Pair>, Failure> {
    let namespaces = [REDIS_NAMESPACE.parse().map_err(invalid)?, Namespace::default()];
    let mut pairs = arguments.common.pairs(arguments.bind, namespaces)?;
    for pair in pairs.iter_mut().filter(|pair| pair.protocol == Protocol::Redis) {
        (pair.emulate, pair.announce) =
            (arguments.emulate.clone(), Vec::from_iter(arguments.announce.clone()));
        if pair.emulate.is_some() && pair.announce.is_empty() && arguments.bind.is_unspecified() {
            return Err(invalid("with --bind on all addresses, --emulate needs --announce HOST:PORT"));
        }
    }
    Ok(pairs)
}

fn run(arguments: &ServeArguments) -> Result<(), Failure> {
    let signals = Signals::listen()?;
    let (root, pairs, parameters) =
        (&arguments.common.dir, pairs(arguments)?, parse_parameters(&arguments.parameter)?);
    let (server_dir, slave_dir) = (root.join(SERVER_DIR), root.join(SLAVE_DIR));
    std::fs::create_dir_all(root.join(layout::RUN_DIR)).map_err(unwritable(root))?;
    let _lock = DirectoryLock::take(&root.join(layout::DAEMON_LOCK)).map_err(StartError::from)?;
    let server = one_node::server_config(&server_dir, parameters)?;
    let slave = one_node::slave_config(&server, pairs);
    one_node::write([(&server_dir, &server), (&slave_dir, &slave)])?;
    logging::begin(&server.parameters);
    let role = server.role.clone();
    signals.defer();
    run_on_threads(&role, run_nodes(root, &signals, (server_dir, server), (slave_dir, slave)))?
}

async fn run_nodes(
    root: &Path,
    signals: &Signals,
    server: (PathBuf, NodeConfig),
    slave: (PathBuf, NodeConfig),
) -> Result<(), Failure> {
    let mut signal = std::pin::pin!(signals.next());
    let mut server_node = RunningNode::start(&server.0, server.1);
    // The ports open only when the server can answer, so an open port means that the store is ready.
    let found = move || node::send_request(&server.0, &ControlRequest::Found, BOOTSTRAP_TIMEOUT);
    let bootstrapped = async {
        tokio::select! {
            reply = retry_until_some(found) => Some(reply),
            () = &mut signal => None,
        }
    };
    match server_node.run_while_alive(bootstrapped).await? {
        Some(ControlReply::Error { message, .. }) => return Err(Failure::new(message)),
        Some(_) => {}
        None => return server_node.stop().await,
    }
    let listeners: Vec<String> =
        slave.1.pairs().iter().map(|pair| format!("{} on {}", pair.protocol, pair.listen)).collect();
    let (mut slave_node, directory) = (RunningNode::start(&slave.0, slave.1), slave.0);
    let serving = async {
        tokio::select! {
            () = retry_until_some(move || node::check(&directory).ok()) => {}
            () = &mut signal => return,
        }
        eprintln!("ready: {}, data in {}", listeners.join(", "), root.display());
        signal.await;
    };
    let served = match server_node.run_while_alive(slave_node.run_while_alive(serving)).await? {
        Ok(()) => slave_node.stop().await,
        failed => failed,
    };
    server_node.stop().await.and(served)
}

/// Repeats a blocking attempt until it has a result.
async fn retry_until_some<T: Send + 'static>(attempt: impl Fn() -> Option<T> + Clone + Send + 'static) -> T {
    let mut retry = Retry::unlimited(POLL_INTERVAL);
    loop {
        if let Ok(Some(result)) = tokio::task::spawn_blocking(attempt.clone()).await {
            return result;
        }
        retry.sleep().await;
    }
}
