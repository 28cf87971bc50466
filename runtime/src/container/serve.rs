//! `dkc serve` runs a server and a slave in one process, for development and CI.

use std::net::{IpAddr, Ipv6Addr, TcpListener};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use dkc_base::ids::{Namespace, NodeAddress};
use dkc_base::ordering::Order;
use dkc_cluster::config::sizing::{SharedHost, fit};
use dkc_cluster::config::{
    Emulation, NodeConfig, Pair, Parameter, Parameters, PasswordHash, Protocol, paths,
};
use dkc_cluster::control::{ControlReply, ControlRequest};
use dkc_node::directory_lock::DirectoryLock;
use dkc_node::logging;
use dkc_platform::retry::Retry;
use dkc_server::StartError;

use super::node::{self, CommonArguments, Port, REDIS_PORT, RunningNode, invalid, unwritable};
use super::one_node;
use super::redis_conf::{RedisConf, Variables, check_dir, check_mounts};
use super::redis_data::RedisData;
use super::signals::Signals;
use crate::cli::{Failure, run_on_threads};
use crate::host_size::{self, SizeSource};

/// The status with which the argument parser refuses an option.
const EXIT_USAGE: i32 = 2;
/// The password has no option of dkc's own, because `ps` shows options.
const PASSWORD_VARIABLE: &str = "DKC_PASSWORD";
/// The container image sets this variable.
const IMAGE_VARIABLE: &str = "DKC_IN_IMAGE";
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
/// One process serves the Redis and memcached protocols, without TLS, and keeps its data in a directory. It
/// has a single copy of the data and cannot grow into a cluster. Ctrl-C or SIGTERM stops it. The variable
/// DKC_PASSWORD sets a password for both ports.
#[derive(Debug, clap::Args)]
#[command(after_help = "EXAMPLES\n  serve --dir data\n  serve --dir data --redis 6380 --memcached off\n  \
                  serve --dir data --parameter value_max_bytes=8MiB\n  serve --dir data --check\n  \
                  serve --port 6380 --maxmemory 256mb --maxmemory-policy allkeys-lru\n  serve redis.conf")]
pub struct ServeArguments {
    /// Directory for all files; it is created if necessary (default: dkc-data-PORT)
    #[arg(long, value_name = "DIR", env = "DKC_DIR")]
    dir: Option<PathBuf>,
    #[command(flatten)]
    common: CommonArguments,
    /// Address to listen on. Outside the image, any but loopback needs a password or --protected-mode no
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
    /// Arguments of redis-server: a redis.conf, and then options such as --port, --requirepass, --maxmemory,
    /// --maxmemory-policy, --appendonly and --save. With these, memcached is off by default
    #[arg(value_name = "REDIS_ARGUMENT", allow_hyphen_values = true, trailing_var_arg = true)]
    redis_server: Vec<String>,
}

/// Parses `HOST:PORT`. The port is required, because [`NodeAddress`] would default to the servers' port.
fn with_port(word: &str) -> Result<NodeAddress, String> {
    let address = word.parse::<NodeAddress>().map_err(|error| error.to_string())?;
    let has_port = word.trim().ends_with(&format!(":{}", address.port));
    if has_port { Ok(address) } else { Err("expected a host and a port, such as dkc:6379".into()) }
}

/// Returns whether this process runs in dkc's container image.
pub fn is_in_image() -> bool {
    std::env::var_os(IMAGE_VARIABLE).is_some_and(|value| !value.is_empty())
}

/// Runs `dkc serve` to its end.
pub fn serve(mut arguments: ServeArguments) -> ExitCode {
    let variables: Variables<'_> = &|name| Some(std::env::var_os(name)?.to_string_lossy().into_owned());
    let mut conf = match RedisConf::read(&arguments.redis_server, is_in_image().then_some(variables)) {
        Ok(conf) => conf,
        Err(message) => return Failure { message, status: EXIT_USAGE }.report(),
    };
    if let Some(password) = std::env::var_os(PASSWORD_VARIABLE).filter(|password| !password.is_empty()) {
        conf.password = Some(PasswordHash::of(password.as_bytes()));
    }
    let common = &mut arguments.common;
    let Port(port) = *common.redis.get_or_insert(Port(conf.port.or(Some(REDIS_PORT))));
    if conf.is_given {
        // Redis opens no second port, and two stores would compete for it.
        common.memcached.get_or_insert(Port(None));
    }
    let root = arguments.dir.clone().unwrap_or_else(|| {
        conf.dir.clone().unwrap_or_default().join(format!("dkc-data-{}", port.unwrap_or(0)))
    });
    node::main(&arguments.common, &root.join(SLAVE_DIR), || run(&arguments, &conf, &root))
}

/// Returns the parameters that suit the container. Without a memory limit, the store shares its machine with
/// other work and keeps the defaults.
fn fitted_parameters() -> Result<Vec<String>, Failure> {
    let size = match SizeSource::from_environment().map_err(invalid)? {
        SizeSource::Hosts => host_size::of_container(Path::new("/")),
        SizeSource::Assumed(size) => Some(size),
        SizeSource::Off => None,
    };
    let host = size.map(|size| SharedHost { size, servers: 1, other_servers: 0, other_bytes: 0 });
    let values = fit(host.as_slice(), 1, &Default::default()).into_iter().flat_map(|fit| fit.parameters);
    Ok(values.map(|(name, value)| format!("{name}={value}")).collect())
}

/// Translates `maxclients` and `maxmemory` into dkc parameters, and appends the values of `--parameter`.
fn all_parameters(given: &[String], conf: &RedisConf) -> Result<Vec<String>, Failure> {
    let mut all = Vec::from_iter(conf.connections_max.map(|count| format!("connections_max={count}")));
    if let Some(quota) = conf.quota() {
        if given.iter().any(|setting| setting.starts_with("quotas=")) {
            return Err(invalid("maxmemory and --parameter quotas exclude each other"));
        }
        let namespace: Namespace = REDIS_NAMESPACE.parse().map_err(invalid)?;
        let databases = namespace.databases();
        let quotas: Vec<String> = databases.map(|database| format!("{database}:{quota}")).collect();
        all.push(format!("quotas={}", quotas.join(",")));
    }
    all.extend_from_slice(given);
    Ok(all)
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
    one_node::parameters(all)
}

/// Returns the addresses to listen on.
fn addresses(default: IpAddr, conf: &RedisConf) -> Result<Vec<IpAddr>, Failure> {
    let usable = conf.bind.iter().filter(|item| !item.is_optional || TcpListener::bind((item.ip, 0)).is_ok());
    let mut all = if conf.bind.is_empty() { vec![default] } else { usable.map(|item| item.ip).collect() };
    if all.is_empty() {
        return Err(invalid("bind: this host has none of the addresses"));
    }
    all.order();
    all.dedup();
    // A socket on `::` also takes the port on 0.0.0.0.
    if all.contains(&IpAddr::V6(Ipv6Addr::UNSPECIFIED)) {
        all.retain(|ip| ip.is_ipv6() || !ip.is_unspecified());
    }
    if conf.requires_password && conf.password.is_none() {
        return Err(invalid("ALLOW_EMPTY_PASSWORD=no requires a password; set DKC_PASSWORD"));
    }
    if conf.is_protected && conf.password.is_none() && !all.iter().all(IpAddr::is_loopback) {
        return Err(invalid(
            "protected-mode admits only local clients; add --bind 127.0.0.1, --requirepass PASSWORD or \
             --protected-mode no",
        ));
    }
    Ok(all)
}

fn pairs(arguments: &ServeArguments, conf: &RedisConf) -> Result<Vec<Pair>, Failure> {
    let namespaces = [REDIS_NAMESPACE.parse().map_err(invalid)?, Namespace::default()];
    let (addresses, mut pairs) = (addresses(arguments.bind, conf)?, Vec::<Pair>::new());
    for ip in &addresses {
        let open = arguments.common.pairs(*ip, namespaces.clone())?;
        pairs.extend(open.into_iter().map(|pair| Pair { password_sha256: conf.password, ..pair }));
    }
    for pair in pairs.iter_mut().filter(|pair| pair.protocol == Protocol::Redis) {
        (pair.emulate, pair.announce) =
            (arguments.emulate.clone(), Vec::from_iter(arguments.announce.clone()));
        if pair.emulate.is_some() && pair.announce.is_empty() && addresses.iter().any(IpAddr::is_unspecified)
        {
            return Err(invalid("with --bind on all addresses, --emulate needs --announce HOST:PORT"));
        }
    }
    Ok(pairs)
}

fn run(arguments: &ServeArguments, conf: &RedisConf, root: &Path) -> Result<(), Failure> {
    let signals = Signals::listen()?;
    let pairs = pairs(arguments, conf)?;
    // A later value replaces an earlier one.
    let settings = [fitted_parameters()?, all_parameters(&arguments.parameter, conf)?].concat();
    let parameters = parse_parameters(&settings)?;
    let worker_threads = parameters.worker_threads();
    if is_in_image() {
        let file = Path::new(arguments.redis_server.first().map_or("", String::as_str));
        check_mounts(Path::new("/"), &[root, file]).map_err(invalid)?;
        conf.dir.iter().try_for_each(|dir| check_dir(dir, root)).map_err(invalid)?;
    }
    for note in conf.notes() {
        eprintln!("note: {note}");
    }
    if conf.dir.is_some() && arguments.dir.is_some() {
        eprintln!("note: --dir or DKC_DIR overrides the setting dir, so the data is in {}", root.display());
    }
    dkc_slave::accept_passwords_without_tls();
    dkc_slave::disable_commands(&conf.disabled_commands);
    let (server_dir, slave_dir) = (root.join(SERVER_DIR), root.join(SLAVE_DIR));
    std::fs::create_dir_all(root.join(paths::RUN_DIR)).map_err(unwritable(root))?;
    let _lock = DirectoryLock::take(&root.join(paths::DAEMON_LOCK)).map_err(StartError::from)?;
    // `--dir` overrides the setting `dir`, but Redis may have left its data in either.
    let find = || {
        let mut directories =
            Vec::from_iter([&arguments.dir, &conf.dir].into_iter().flatten().map(PathBuf::as_path));
        directories.extend(directories.is_empty().then_some(Path::new(".")));
        directories
            .into_iter()
            .rev()
            .find_map(|directory| conf.data_file_in(directory).transpose())
            .transpose()
    };
    let data = RedisData::find(find, (root, &server_dir), parameters.value_max_bytes as usize)?;
    let server = one_node::server_config(&server_dir, parameters)?;
    let slave = one_node::slave_config(&server, pairs);
    one_node::write([(&server_dir, &server), (&slave_dir, &slave)])?;
    logging::begin(&server.parameters);
    let role = server.role.clone();
    signals.defer();
    run_on_threads(
        &role,
        worker_threads,
        run_nodes(root, &signals, data, (server_dir, server), (slave_dir, slave)),
    )?
}

async fn run_nodes(
    root: &Path,
    signals: &Signals,
    data: Option<RedisData>,
    server: (PathBuf, NodeConfig),
    slave: (PathBuf, NodeConfig),
) -> Result<(), Failure> {
    let mut signal = std::pin::pin!(signals.next());
    server.1.servers.iter().for_each(|own| dkc_net::connect_in_memory(own.address.clone()));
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
    one_node::keep_readable_for_rollback(&root.join(SERVER_DIR))?;
    if let Some(data) = data {
        let (directory, namespace) = (root.join(SERVER_DIR), REDIS_NAMESPACE.parse().map_err(invalid)?);
        let loading = tokio::task::spawn_blocking(move || data.load(&directory, &namespace));
        let loaded = async {
            tokio::select! {
                loaded = loading => Some(loaded.unwrap_or_else(|error| Err(Failure::new(error.to_string())))),
                () = &mut signal => None,
            }
        };
        match server_node.run_while_alive(loaded).await? {
            Some(Ok(())) => {}
            ended => return server_node.stop().await.and(ended.unwrap_or(Ok(()))),
        }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bind_and_protected_mode_restrict_the_default_address() {
        for (line, want) in [
            ("--bind localhost --protected-mode yes", Some("[127.0.0.1]")),
            ("--bind * ::* --protected-mode no", Some("[::]")),
            ("--protected-mode yes --requirepass p", Some("[0.0.0.0]")),
            ("--protected-mode yes", None),
            ("--bind 0.0.0.0", None),
            ("--protected-mode no", Some("[0.0.0.0]")),
        ] {
            let conf = RedisConf::read(&line.split(' ').map(String::from).collect::<Vec<_>>(), None).unwrap();
            let found = addresses(IpAddr::from([0_u8; 4]), &conf).ok().map(|all| format!("{all:?}"));
            assert_eq!(found.as_deref(), want, "{line}");
        }
    }
}
