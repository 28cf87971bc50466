//! `playground` runs a complete cluster on this machine. It is created by the same plans and steps as a real
//! cluster, and removed on `quit`.

mod directory;
mod outside;
mod redis_pair;
mod scratch;
mod watcher;

use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;

use directory::PlaygroundDir;
use dkc_base::ids::{ClusterName, HostAddress, NodeAddress, SlaveId};
use dkc_base::text::join;
use dkc_cluster::config::sizing::server_threads;
use dkc_cluster::config::{Parameters, Protocol, Setting};
use dkc_inventory::edit::{self, RegisterCluster, RegisterHosts, RegisterPair, RegisterSlave};
use dkc_inventory::model::{Inventory, Overrides};
use dkc_inventory::planning::{Selection, Target};
use dkc_platform::host::cores;
use dkcd::threads::THREADS_VARIABLE;
pub(crate) use redis_pair::RedisPair;
pub(crate) use scratch::ScratchStore;

use crate::errors::{CommandError, Exit, codes};
use crate::execution::session::Session;
use crate::local::store::Store;
use crate::ui::{Format, Listing};
use crate::words::behaviour::{Behaviour, DryRun, Nested, NoDryRun};
use crate::words::syntax::Syntax;

/// First port to try, well away from the default ports of a real cluster.
const FIRST_PORT: u16 = 18_020;
/// Number of ports to try before giving up.
const PORTS_TRIED_MAX: u16 = 2_000;
/// The port that Redis clients use by default.
const REDIS_PORT: u16 = 6379;
/// Fallback ports for the Redis pair. They are below [`FIRST_PORT`], so that the ports after the last slave's
/// stay free for the operator's own pairs.
const OTHER_REDIS_PORTS: std::ops::Range<u16> = 17_020..FIRST_PORT;
const START_ATTEMPTS_MAX: u32 = 5;
/// The maximum number of worker threads of each node.
const THREADS_MAX: usize = 2;
const CLUSTER: &str = "c0";
const HOST: &str = "127.0.0.1";

/// Try dkc: start a cluster and a slave on this machine; quit removes them
///
/// Starts a real cluster in a temporary directory, prints the addresses for Redis and memcached clients, and
/// opens a prompt. Redis clients connect to port 6379, or to another port if 6379 is taken. Their keys are in
/// the one-slot namespace {default}, so transactions, scripts and job queues work. If you register your own
/// pair on the same port, it replaces the playground's Redis pair.
///
/// Servers and slaves that you add on this machine end with the playground. Nodes on SSH hosts do not, so
/// remove them before you quit.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "EXAMPLES\n  playground\n  playground --servers 5 --keep\n  playground list\n  playground down"
)]
#[command(add = Syntax::new().search("demo sandbox dev"))]
pub struct Args {
    #[command(subcommand)]
    pub action: Option<PlaygroundAction>,
    /// Number of servers
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=32))]
    pub servers: u16,
    /// Number of slaves
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(0..=9))]
    pub slaves: u16,
    /// Do not create the Redis pair, which leaves port 6379 free
    #[arg(long)]
    pub no_redis: bool,
    /// Keep the playground running after quit
    #[arg(long)]
    pub keep: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::Subcommand)]
pub enum PlaygroundAction {
    /// Start a playground and open its prompt (the default)
    Up,
    /// Stop and remove kept playgrounds
    Down,
    /// List playgrounds
    List,
}

impl Args {
    pub(crate) fn behaviour(&self) -> Behaviour {
        match self.action {
            Some(PlaygroundAction::Down | PlaygroundAction::List) => Nested(DryRun),
            None | Some(PlaygroundAction::Up) => Nested(NoDryRun),
        }
    }
}

pub(crate) async fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
    match args.action {
        Some(PlaygroundAction::List) => list(session),
        Some(PlaygroundAction::Down) => remove_unused_playgrounds(session),
        None | Some(PlaygroundAction::Up) => run_playground(session, &args).await,
    }
}

/// Creates a playground, runs its prompt and removes it. On an early return, dropping the [`PlaygroundDir`]
/// removes it.
async fn run_playground(session: &mut Session, args: &Args) -> Result<(), CommandError> {
    if session.is_playground {
        return Err(CommandError::unchanged(&codes::REFUSED, "already inside a playground"));
    }
    let (mut inner, mut place) = start(session, args).await?;
    let exit = run_command_loop(session, &mut inner, &place, args).await;
    inner.close().await;
    if !args.keep {
        warn_of_outside_nodes(session, &place);
        session.ui.say("playground: stopping and removing it");
        place.remove_now().map_err(playground_error)?;
    }
    if exit == Exit::Done { Ok(()) } else { Err(CommandError::silent(exit)) }
}

/// Starts a playground. A port is free for some seconds between its choice and the start of its node. Another
/// program can take it then, for example a playground of another user, so a conflict is retried.
async fn start(session: &Session, args: &Args) -> Result<(Session, PlaygroundDir), CommandError> {
    let (mut attempt, mut port_offset) = (1, 0);
    loop {
        let mut place = PlaygroundDir::make().map_err(playground_error)?;
        if args.keep {
            place.keep();
        }
        let mut inner = inner_session(session, &place);
        let Err(error) = deploy_and_start(&mut inner, &place, args, port_offset).await else {
            return Ok((inner, place));
        };
        inner.close().await;
        // A playground that failed to start is not worth keeping.
        place.remove_now().map_err(playground_error)?;
        let is_interrupted = session.interrupt.is_requested();
        if is_interrupted || attempt == START_ATTEMPTS_MAX || !is_port_conflict(&error) {
            let exit = if is_interrupted { Exit::Interrupted } else { error.exit };
            return Err(error.now("the playground was removed").next("playground").exit(exit));
        }
        session.ui.say("playground: another program took one of its ports; trying other ports");
        // The offset is random, so that two playgrounds that collided do not collide again.
        port_offset = (dkc_platform::random::unique_u64() % u64::from(PORTS_TRIED_MAX)) as u16;
        attempt += 1;
    }
}

fn inner_session(outer: &Session, place: &PlaygroundDir) -> Session {
    let store = Store::at(place.inventory_dir());
    let mut settings = outer.defaults.clone();
    (settings.yes, settings.skip_checks) = (true, outer.settings.skip_checks);
    let (ui, interrupt) = (outer.ui.clone(), outer.interrupt.clone());
    let mut inner = Session::new(store, ui, settings, interrupt, outer.is_interactive, outer.command_loop);
    inner.is_playground = true;
    inner.shows_plans = false;
    inner
}

/// Returns whether the start failed because a port was in use. The plan refuses a port that is already taken.
/// A port that is taken later shows up in the node's log lines.
fn is_port_conflict(error: &CommandError) -> bool {
    let in_use = std::io::Error::from(nix::errno::Errno::EADDRINUSE).to_string();
    *error.code == codes::PORT_TAKEN || error.cause.iter().any(|cause| cause.contains(&in_use))
}

/// Registers, deploys and starts, as an operator would.
async fn deploy_and_start(
    inner: &mut Session,
    place: &PlaygroundDir,
    args: &Args,
    port_offset: u16,
) -> Result<(), CommandError> {
    let choosing = place.lock_all().map_err(playground_error)?;
    let ports = free_ports(args.servers + args.slaves, port_offset).ok_or_else(|| {
        CommandError::unchanged(&codes::PLAYGROUND, format!("no free ports from {FIRST_PORT} upwards"))
    })?;
    let (servers, slaves) = ports.split_at(usize::from(args.servers));
    let locked = inner.lock()?;
    let mut inventory = build_inventory(&locked.load()?, &place.data_dir(), servers, slaves)?;
    if !slaves.is_empty() && !args.no_redis {
        inventory = with_redis_pair(&inventory, place, port_offset)?;
    }
    locked.save(&inventory)?;
    drop((locked, choosing));
    start_servers(inner).await?;
    if !slaves.is_empty() {
        inner.line = "start slave".into();
        super::start::run_target(inner, Target::Slaves { ids: Vec::new() }).await?;
    }
    inner.current_cluster = Some(cluster_name());
    Ok(())
}

/// Deploys all nodes, and starts the servers.
async fn start_servers(inner: &mut Session) -> Result<(), CommandError> {
    inner.line = "deploy".into();
    super::deploy::run_selection(inner, Selection::default(), false).await?;
    let cluster = cluster_name();
    inner.line = format!("start cluster -n {cluster}");
    super::start::run_target(inner, Target::Servers { cluster, numbers: Vec::new() }).await
}

fn cluster_name() -> ClusterName {
    CLUSTER.parse().expect("the constant is a valid name")
}

/// Keeps the nodes small on a machine with many processors, unless the environment chooses their threads.
fn thread_limits() -> Overrides {
    let is_chosen = std::env::var_os(THREADS_VARIABLE).is_some_and(|value| !value.is_empty());
    if is_chosen || server_threads(cores()) <= THREADS_MAX {
        return Overrides::new();
    }
    let names = [Parameters::WORKER_THREADS, Parameters::SLAVE_WORKER_THREADS];
    names.map(|name| (name.to_owned(), Setting::Number(THREADS_MAX as u64))).into()
}

/// Builds the inventory of a playground: one local host, one cluster, and its slaves with a memcached pair
/// each.
fn build_inventory(
    empty: &Inventory,
    data_dir: &Path,
    servers: &[u16],
    slaves: &[u16],
) -> Result<Inventory, CommandError> {
    let host: HostAddress = HOST.parse().expect("the constant is a valid address");
    let data_dir = Some(data_dir.display().to_string());
    let hosts =
        RegisterHosts { hosts: vec![host.clone()], local: true, data_dir, ..RegisterHosts::default() };
    let mut inventory = edit::register_hosts(empty, &hosts)?.inventory;
    let address = |port: &u16| NodeAddress { host: host.clone(), port: *port };
    let cluster = RegisterCluster {
        name: cluster_name(),
        servers: servers.iter().map(address).collect(),
        replicas: None,
        tablets: None,
        config: None,
        parameters: thread_limits(),
    };
    inventory = edit::register_cluster(&inventory, &cluster, &mut uuid::Uuid::new_v4)
        .map(edit::with_initial_limits)?
        .inventory;
    for (id, port) in slaves.iter().enumerate() {
        let id = SlaveId(id as u32);
        let slave = RegisterSlave { cluster: cluster_name(), id: Some(id), host: Some(host.clone()) };
        inventory = edit::register_slave(&inventory, &slave, &mut uuid::Uuid::new_v4)?.inventory;
        let listen = Some(format!("{HOST}:{port}"));
        let pair = RegisterPair { id, listen, ..Default::default() };
        inventory = edit::register_pair(&inventory, &pair)?.inventory;
    }
    Ok(inventory)
}

/// Adds the Redis pair on port 6379 or, if that is taken, on the first free fallback port, starting at
/// `offset`.
fn with_redis_pair(
    inventory: &Inventory,
    place: &PlaygroundDir,
    offset: u16,
) -> Result<Inventory, CommandError> {
    let failed = |message: String| CommandError::new(&codes::PLAYGROUND, message);
    let of_others = registered_addresses();
    let other_ports = OTHER_REDIS_PORTS.cycle().skip(offset.into()).take(OTHER_REDIS_PORTS.len());
    let mut addresses = [REDIS_PORT].into_iter().chain(other_ports).map(|port| format!("{HOST}:{port}"));
    let listen = addresses
        .find(|address| !of_others.contains(address) && TcpListener::bind(address).is_ok())
        .ok_or_else(|| failed("no free port for Redis clients".into()))?;
    let (pair, dir) = (RedisPair::new(listen), place.inventory_dir());
    pair.save(&dir).map_err(|error| failed(format!("cannot write to {}: {error}", dir.display())))?;
    Ok(pair.add_to(inventory)?)
}

/// Returns the addresses of all playgrounds. They count as taken, because a node may be stopped or about to
/// start.
fn registered_addresses() -> Vec<String> {
    let mut addresses = Vec::new();
    for place in PlaygroundDir::all().unwrap_or_default() {
        let Inventory { clusters, slaves, .. } = Store::at(place.inventory_dir()).load().unwrap_or_default();
        addresses.extend(
            clusters.values().flat_map(|cluster| &cluster.servers).map(|server| server.address.to_string()),
        );
        addresses.extend(slaves.into_values().flat_map(|slave| slave.pairs).map(|pair| pair.listen));
    }
    addresses
}

/// Finds `count` free ports. All stay bound until enough are found, so none is returned twice. The search
/// starts at `offset` in the range of ports and wraps around.
fn free_ports(count: u16, offset: u16) -> Option<Vec<u16>> {
    let of_others = registered_addresses();
    let candidates = (offset..offset + PORTS_TRIED_MAX)
        .map(|index| FIRST_PORT + index % PORTS_TRIED_MAX)
        .filter(|port| !of_others.contains(&format!("{HOST}:{port}")));
    let open = |port: u16| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).ok();
    let held: Vec<TcpListener> = candidates.filter_map(open).take(usize::from(count)).collect();
    let ports: Option<Vec<u16>> = held.iter().map(|socket| Some(socket.local_addr().ok()?.port())).collect();
    ports.filter(|ports| ports.len() == usize::from(count))
}

/// Runs the playground's command loop, which prompts on a terminal and otherwise reads standard input.
async fn run_command_loop(outer: &Session, inner: &mut Session, place: &PlaygroundDir, args: &Args) -> Exit {
    print_introduction(inner, place, args);
    inner.defaults = outer.defaults.clone();
    inner.defaults.skip_checks = outer.settings.skip_checks;
    inner.settings = inner.defaults.clone();
    inner.shows_plans = true;
    // On a terminal, `up --keep` only starts the playground.
    if inner.is_interactive && args.keep && args.action == Some(PlaygroundAction::Up) {
        return Exit::Done;
    }
    (inner.command_loop)(inner).await
}

fn print_introduction(inner: &Session, place: &PlaygroundDir, args: &Args) {
    let inventory = inner.inventory().unwrap_or_default();
    let addresses = |protocol: Protocol| -> Vec<&str> {
        let pairs = inventory.slaves.values().flat_map(|slave| &slave.pairs);
        pairs.filter(|pair| pair.protocol == protocol).map(|pair| pair.listen.as_str()).collect()
    };
    inner.ui.say(&format!(
        "playground: cluster {CLUSTER} of {} servers runs in {}",
        args.servers,
        place.dir().display()
    ));
    let memcached = addresses(Protocol::Memcache);
    if !memcached.is_empty() {
        inner.ui.say(&format!("  memcached clients:  {}", memcached.join(", ")));
    }
    for address in addresses(Protocol::Redis) {
        let port = address.rsplit(':').next().unwrap_or_default();
        inner.ui.say(&format!("  Redis clients:      {address} (redis-cli -p {port})"));
    }
    inner.ui.say("  try:                set test-key test-value; get test-key; status");
    let inventory_dir = place.inventory_dir();
    inner.ui.say(&format!(
        "  from another shell: dkc --inventory {} status",
        crate::ui::word(&inventory_dir.to_string_lossy())
    ));
    if args.keep {
        inner.ui.say("  kept after quit; remove it with: playground down")
    } else {
        inner.ui.say("  quit removes it")
    }
}

fn list(session: &Session) -> Result<(), CommandError> {
    let mut listing = Listing::new(&["directory", "inventory", "state"]);
    for place in PlaygroundDir::all().map_err(playground_error)? {
        let (dir, inventory) =
            (place.dir().display().to_string(), place.inventory_dir().display().to_string());
        let state = if place.is_in_use() { "in use" } else { "kept" };
        listing.add(serde_json::json!({ "directory": dir, "inventory": inventory, "state": state }), &[]);
    }
    session.show(Format::Table, &listing);
    Ok(())
}

/// Removes kept and abandoned playgrounds, but none that a shell is using.
fn remove_unused_playgrounds(session: &Session) -> Result<(), CommandError> {
    let dirs = PlaygroundDir::all().map_err(playground_error)?;
    let (in_use, kept): (Vec<PlaygroundDir>, Vec<PlaygroundDir>) =
        dirs.into_iter().partition(PlaygroundDir::is_in_use);
    kept.iter().for_each(|place| warn_of_outside_nodes(session, place));
    if kept.is_empty() {
        session.ui.say("playground: nothing to remove");
    } else if session.settings.dry_run {
        kept.iter().for_each(|place| session.ui.say(&format!("would remove {}", place.dir().display())));
        return Ok(());
    } else {
        session.confirm(&format!("Stop and remove {} with all data?", names(&kept)))?;
    }
    if !in_use.is_empty() {
        session.ui.say(&format!("playground: in use by a shell, not removed: {}", names(&in_use)));
    }
    kept.into_iter().try_for_each(|mut place| place.remove_now()).map_err(playground_error)
}

fn warn_of_outside_nodes(session: &Session, place: &PlaygroundDir) {
    let outside = place.outside_nodes();
    for dir in &outside.to_stop {
        session.ui.warn(&format!(
            "{} is outside the playground: its node stops, but its files stay",
            dir.display()
        ));
    }
    if !outside.left.is_empty() {
        let nodes = outside.left.join(", ");
        session.ui.warn(&format!("these nodes are outside the playground, and do not stop with it: {nodes}"));
    }
}

fn names(dirs: &[PlaygroundDir]) -> String {
    join(dirs.iter().map(|place| place.dir().display()), ", ")
}

fn playground_error(error: directory::PlaygroundDirError) -> CommandError {
    CommandError::new(&codes::PLAYGROUND, error.to_string()).next("playground down")
}
