//! Parses the command line of `dkcd` and runs its subcommands. The exit status is 0 for success, 1 for a
//! failure, 2 for invalid usage, 70 for a bug, 74 for a disk error and 78 for an invalid configuration.

use std::ffi::OsString;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, Subcommand};
#[cfg(not(feature = "simulation"))]
use dkc_base::ids::Namespace;
use dkc_base::ids::NodeUuid;
#[cfg(not(feature = "simulation"))]
use dkc_cluster::config::Protocol;
use dkc_cluster::config::{NodeConfig, Role, paths};
use dkc_cluster::control::{ControlReply, ControlRequest};
use dkc_node::config::ConfigError;
#[cfg(not(feature = "simulation"))]
use dkc_node::slave_error::SlaveError;
use dkc_node::{config, control, logging, versions};
use dkc_platform::background::{BackgroundError, DetachHandle};
use dkc_platform::{background, confine, fatal, notify};
use dkc_server::StartError;
use dkc_slave::{HANDOVER_FORMAT, Inheritance};
use nix::sys::resource::{Resource, getrlimit, setrlimit};

use crate::before_start::{self, Verdict};
#[cfg(not(feature = "simulation"))]
use crate::join::{JoinError, WantedPair, join_directory};
use crate::supervise;

/// Founding may take a minute; nothing else takes longer.
const CTL_TIMEOUT: Duration = Duration::from_secs(90);

#[derive(Parser)]
#[command(name = "dkcd", version, about = "The daemon of dkc: a server node or a slave node")]
#[command(
    after_help = "EXIT STATUS: 0 done, 1 failed, 2 misused, 70 a bug, 74 the disk failed, 78 the configuration was refused."
)]
struct Arguments {
    #[command(subcommand)]
    command: DaemonCommand,
}

#[derive(Subcommand)]
enum DaemonCommand {
    /// Run the node in the foreground until SIGTERM
    Run {
        #[command(flatten)]
        directory: Directory,
        /// Only check that this program could take over from the running slave, whose state has this format
        #[arg(long, hide = true, value_name = "FORMAT", value_parser = handover_format)]
        trial: Option<u32>,
    },
    /// Run a slave; with a token the machine becomes one first
    #[cfg(not(feature = "simulation"))]
    Slave(SlaveArguments),
    /// Run the node in the background and restart it when it fails
    Supervise {
        #[command(flatten)]
        directory: Directory,
        /// Stay in the foreground
        #[arg(long)]
        foreground: bool,
    },
    /// Stop the node and its supervisor, and wait for both
    Stop(Directory),
    /// Create the data directory of a new node
    Init {
        #[command(flatten)]
        directory: Directory,
        #[arg(long)]
        uuid: NodeUuid,
    },
    /// Read a stopped server's data for a recovery; answers at its control socket
    Salvage {
        #[command(flatten)]
        directory: Directory,
        /// Stay in the foreground
        #[arg(long)]
        foreground: bool,
    },
    /// Read and check the configuration
    CheckConfig(Directory),
    /// Check that this program can run the node: its configuration and the formats on its disk. Changes
    /// nothing, also beside a running node
    #[cfg(not(feature = "simulation"))]
    CheckDirectory(Directory),
    /// Send a CHMPX word or a JSON request to the running node; - reads it from standard input
    Ctl {
        #[command(flatten)]
        directory: Directory,
        #[arg(required = true, value_name = "WORD", trailing_var_arg = true, allow_hyphen_values = true)]
        words: Vec<String>,
    },
    /// Print the release
    Version {
        /// With the versions of the wire and of the disk formats
        #[arg(long)]
        json: bool,
    },
}

#[cfg(not(feature = "simulation"))]
#[derive(clap::Args)]
struct SlaveArguments {
    #[command(flatten)]
    directory: Directory,
    /// File with a token (- for standard input); not read if the directory is there
    #[arg(long, value_name = "FILE")]
    join: Option<PathBuf>,
    /// Exit when the directory is there
    #[arg(long, requires = "join")]
    only_join: bool,
    /// Loopback ADDRESS:PORT, or the path of a Unix socket (default: the protocol's own port)
    #[arg(long, value_name = "ADDRESS:PORT", requires = "join")]
    listen: Option<String>,
    /// Group whose members may connect to the Unix socket (default: only this user may)
    #[arg(long, value_name = "GROUP", requires = "listen")]
    socket_group: Option<String>,
    /// Protocol for applications: memcache or redis
    #[arg(long, value_name = "PROTOCOL", requires = "join", default_value = "memcache", value_parser = protocol)]
    protocol: Protocol,
    /// Namespace for applications (default: the token's first)
    #[arg(long, value_name = "NS", requires = "join")]
    namespace: Option<Namespace>,
}

#[cfg(not(feature = "simulation"))]
fn protocol(word: &str) -> Result<Protocol, String> {
    Protocol::named(word).ok_or_else(|| "one of memcache, redis".into())
}

fn handover_format(word: &str) -> Result<u32, String> {
    word.parse().ok().filter(|format| *format == HANDOVER_FORMAT).ok_or_else(|| "an unknown format".into())
}

#[derive(clap::Args)]
struct Directory {
    /// The node's directory
    #[arg(long = "dir", value_name = "DIR")]
    path: PathBuf,
}

/// Runs `dkcd` with the arguments after the program's name.
pub fn run(arguments: Vec<OsString>) -> ExitCode {
    let named = std::iter::once(OsString::from("dkcd")).chain(arguments);
    let command = match Arguments::try_parse_from(named) {
        Ok(arguments) => arguments.command,
        Err(error) => {
            // Help and version are errors of the parser too, with status 0.
            let _ = error.print();
            return ExitCode::from(error.exit_code() as u8);
        }
    };
    run_command(command).unwrap_or_else(Failure::report)
}

/// One line for the operator, and the exit status.
pub(crate) struct Failure {
    pub message: String,
    pub status: i32,
}
impl Failure {
    /// Returns a failure with the general exit status 1.
    pub(crate) fn new(message: impl ToString) -> Failure {
        Failure { message: message.to_string(), status: 1 }
    }

    /// Prints the message, and returns the exit status.
    pub(crate) fn report(self) -> ExitCode {
        // Standard error may be a file on a full disk: the exit status still says what it was.
        let _ = writeln!(std::io::stderr(), "dkcd: {}", self.message);
        notify::ended(&self.message);
        ExitCode::from(self.status as u8)
    }
}
impl From<StartError> for Failure {
    fn from(error: StartError) -> Failure {
        Failure { status: error.exit_status(), message: error.to_string() }
    }
}
impl From<ConfigError> for Failure {
    fn from(error: ConfigError) -> Failure {
        StartError::from(error).into()
    }
}
#[cfg(not(feature = "simulation"))]
impl From<JoinError> for Failure {
    fn from(error: JoinError) -> Failure {
        Failure { status: error.exit_status(), message: error.to_string() }
    }
}
impl From<BackgroundError> for Failure {
    fn from(error: BackgroundError) -> Failure {
        Failure { status: 1, message: error.to_string() }
    }
}

fn run_command(command: DaemonCommand) -> Result<ExitCode, Failure> {
    match command {
        DaemonCommand::Run { directory, trial: None } => run_node(&directory.path)?,
        DaemonCommand::Run { directory, trial: Some(_) } => {
            crate::start::check_slave(&directory.path, &config::read(&directory.path)?)?
        }
        #[cfg(not(feature = "simulation"))]
        DaemonCommand::Slave(arguments) => run_slave(arguments)?,
        DaemonCommand::Supervise { directory, foreground } => {
            config::read(&directory.path)?;
            if foreground {
                supervise::run(&directory.path).map_err(Failure::new)?
            } else {
                supervise::start(&directory.path).map_err(Failure::new)?
            }
        }
        DaemonCommand::Salvage { directory, foreground } => {
            if foreground {
                salvage(&directory.path)?
            } else {
                background::start("salvage", &directory.path)?
            }
        }
        DaemonCommand::Stop(directory) => supervise::stop(&directory.path).map_err(Failure::new)?,
        DaemonCommand::Init { directory, uuid } => {
            let is_new = crate::start::initialise(&directory.path, uuid)?;
            println!("{}", if is_new { "made" } else { "already there" });
        }
        DaemonCommand::CheckConfig(directory) => {
            let config = config::read(&directory.path)?;
            if config.pairs().iter().any(|pair| pair.certificate.is_some() || pair.socket_group().is_some()) {
                let in_use = config_in_use(&directory.path);
                dkc_slave::check_new_pairs(config.pairs(), in_use.as_ref().map_or(&[], NodeConfig::pairs))
                    .map_err(Failure::new)?;
            }
            for warning in config.warnings() {
                println!("warning: {warning}");
            }
            println!("ok");
        }
        #[cfg(not(feature = "simulation"))]
        DaemonCommand::CheckDirectory(directory) => {
            config::read(&directory.path)?;
            dkc_server::check_formats(&directory.path).map_err(StartError::from)?;
            println!("ok");
        }
        DaemonCommand::Ctl { directory, words } => return ctl(&directory.path, &request_line(&words)?),
        DaemonCommand::Version { json: true } => {
            let json = serde_json::to_string(&versions::own());
            let bug =
                |error: serde_json::Error| Failure { message: error.to_string(), status: fatal::EXIT_BUG };
            println!("{}", json.map_err(bug)?);
        }
        DaemonCommand::Version { json: false } => println!("dkcd {}", env!("CARGO_PKG_VERSION")),
    }
    Ok(ExitCode::SUCCESS)
}

#[cfg(not(feature = "simulation"))]
fn run_slave(arguments: SlaveArguments) -> Result<(), Failure> {
    let directory = &arguments.directory.path;
    if let Some(token) = &arguments.join {
        let SlaveArguments { listen, protocol, namespace, socket_group, .. } = arguments;
        let wanted = WantedPair { listen, protocol, namespace, socket_group };
        join_now(directory, token, &wanted)?;
    }
    let config = config::read(directory)?;
    let Role::Slave(role) = &config.role else {
        return Err(StartError::from(SlaveError::NotASlave).into());
    };
    if arguments.only_join {
        println!("{}-slave{}", config.cluster, role.id);
        return Ok(());
    }
    run_config(directory, config)
}

/// Joins a cluster with a token, unless the directory already has a slave.
#[cfg(not(feature = "simulation"))]
pub(crate) fn join_now(directory: &Path, token: &Path, wanted: &WantedPair) -> Result<(), Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| Failure::new(format!("cannot start: {error}")))?;
    Ok(runtime.block_on(join_directory(directory, token, wanted)).map(drop)?)
}

fn salvage(directory: &Path) -> Result<(), Failure> {
    let detached = DetachHandle::begin()?;
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
    let runtime = runtime.map_err(|error| Failure::new(format!("cannot start threads: {error}")))?;
    // A caller that waits for it gives up by itself.
    let ready = || drop(detached.has_begun());
    let result = runtime.block_on(dkc_server::salvage::run(directory, ready));
    runtime.shutdown_timeout(Duration::from_secs(1));
    result.map_err(Failure::new)
}

/// Starts the node, or takes over from the slave that has executed this program in its own process.
fn run_node(directory: &Path) -> Result<(), Failure> {
    let received = Inheritance::receive();
    let mut inheritance = received.map_err(|error| Failure::new(format!("cannot take over: {error}")))?;
    if inheritance.is_empty() {
        return run_config(directory, config::read(directory)?);
    }
    let ended = take_over(directory, &mut inheritance);
    if let Err(failure) = &ended {
        inheritance.give_back(directory, &failure.message);
    }
    ended
}

/// Clients are waiting, so this skips the steps before a start. The process is confined already.
fn take_over(directory: &Path, inheritance: &mut Inheritance) -> Result<(), Failure> {
    let config = match inheritance.returned_config() {
        Some(text) => NodeConfig::parse(text, paths::CONFIG).map_err(ConfigError::from)?,
        None => config::read(directory)?,
    };
    logging::begin(&config.parameters);
    run_role(directory, config, inheritance)
}

fn run_role(directory: &Path, config: NodeConfig, inheritance: &mut Inheritance) -> Result<(), Failure> {
    let (role, directory) = (config.role.clone(), directory.to_owned());
    let (server_threads, slave_threads) =
        (config.parameters.worker_threads(), config.parameters.slave_worker_threads());
    if let Role::Server(_) = role {
        return Ok(run_on_threads(&role, server_threads, crate::start::run(directory, config))??);
    }
    let stopped = crate::start::stop_at_pending_signal()
        .map_err(|error| Failure::new(format!("cannot watch for signals: {error}")))?;
    let slave = crate::start::run_restartable(directory, config, inheritance, stopped);
    Ok(run_on_threads(&role, slave_threads, slave)??)
}

fn run_config(directory: &Path, config: NodeConfig) -> Result<(), Failure> {
    logging::begin(&config.parameters);
    confine::begin();
    if before_start::carry_out(directory, &config.parameters).map_err(Failure::new)? == Verdict::Stopped {
        return Ok(());
    }
    notify::begins();
    // What was deployed meanwhile counts on being read.
    run_role(directory, config::read(directory)?, &mut Inheritance::default())
}

/// Runs a future on the `chosen` number of threads, or on the default number for this role.
pub(crate) fn run_on_threads<T>(
    role: &Role,
    chosen: Option<usize>,
    node: impl Future<Output = T>,
) -> Result<T, Failure> {
    raise_open_files();
    probe_host();
    let threads = crate::threads::count(role, chosen)
        .map_err(|message| Failure { message, status: fatal::EXIT_CONFIG })?;
    dkc_platform::resident::configure_arenas(threads);
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(threads)
        .thread_stack_size(dkc_script::STACK_BYTES)
        .enable_all()
        .build();
    let runtime = runtime.map_err(|error| Failure::new(format!("cannot start threads: {error}")))?;
    let result = runtime.block_on(node);
    // Blocking work in progress must not delay the exit.
    runtime.shutdown_timeout(Duration::from_secs(1));
    Ok(result)
}

/// Reads the facts that a node otherwise needs only on rare occasions, so that `status` warns in time.
fn probe_host() {
    use dkc_platform::{host, resident, socket_table};
    let _ = (host::io_bytes(), host::memory_bytes(), resident::resident_bytes(), socket_table::read());
}

/// As many files as the host allows. A process that no unit started may open 1,024, fewer than
/// `connections_max`.
fn raise_open_files() {
    let raised = getrlimit(Resource::RLIMIT_NOFILE)
        .and_then(|(_, most)| setrlimit(Resource::RLIMIT_NOFILE, most, most));
    if let Err(error) = raised {
        tracing::warn!(%error, "the limit of open files is not raised");
    }
}

/// `-` reads the line from standard input, which keeps the request out of the process list.
fn request_line(args: &[String]) -> Result<String, Failure> {
    if args != ["-"] {
        return Ok(args.join(" "));
    }
    let mut line = String::new();
    let read = std::io::stdin().read_line(&mut line);
    read.map_err(|error| Failure::new(format!("cannot read the request: {error}")))?;
    Ok(line.trim_end_matches('\n').to_owned())
}

fn config_in_use(directory: &Path) -> Option<NodeConfig> {
    let request = ControlRequest::STATUS.to_json().ok()?;
    let answer = control::ask(&directory.join(paths::CONTROL_SOCKET), &request, CTL_TIMEOUT).ok()?;
    let ControlReply::Status(status) = ControlReply::from_json(&answer).ok()? else { return None };
    NodeConfig::parse(&status.config_in_use?, paths::CONFIG).ok()
}

fn ctl(directory: &Path, line: &str) -> Result<ExitCode, Failure> {
    let path = directory.join(paths::CONTROL_SOCKET);
    let answer = control::ask(&path, line, CTL_TIMEOUT)
        .map_err(|error| Failure::new(format!("{}: {error}; is the node running?", path.display())))?;
    print!("{answer}");
    let is_error = ["{\"error\"", "ERROR", "Unknown command"].iter().any(|mark| answer.starts_with(mark));
    Ok(if is_error { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}
