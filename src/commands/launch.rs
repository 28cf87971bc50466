//! `launch cluster` registers, deploys and starts a new cluster on free hosts, as one plan.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};

use dkc_archive::{self as archive, BackupLocation, Selection};
use dkc_base::ids::{ClusterName, DEFAULT_NODE_PORT, HostAddress, Namespace};
use dkc_base::ordering::Gather;
use dkc_cluster::config::Protocol;
use dkc_inventory::edit::{self, EditOutcome, LaunchCluster, RegisterPair};
use dkc_inventory::planning::{self, LaunchRequest, Operation};
use uuid::Uuid;

use super::backup::{CheckedBackup, IdentityArgs, Source, Whose, at, find};
use super::register::{one_slot, parse_config};
use super::{change_members, deploy, start, status};
use crate::errors::CommandError;
use crate::execution::new_hosts::{
    Destination, HOSTS_FILE, HostRef, HostsFileArgs, NewHostArgs, NewHosts, destinations, selected_hosts,
};
use crate::execution::operation::{self, InventoryChanges};
use crate::execution::preflight::fit_new_cluster;
use crate::execution::session::Session;
use crate::hosts::observe::Scope;
use crate::words::arguments::{NewCluster, NewClusterSettings};
use crate::words::moment::{self, Moment};
use crate::words::spellings::ADD_VERBS;
use crate::words::syntax::{Mark, Shape, Syntax};

/// Launch a new cluster, from its hosts to its clients' addresses
///
/// launch NAME HOST... registers and checks the hosts, installs and starts a server and a slave on each, and
/// says where clients connect. It logs in as ssh does, and finds the addresses at which the hosts reach each
/// other. With --from instead, dkc chooses free
/// registered hosts from different zones, and adds slaves only if you ask for them. Either way, you confirm
/// one plan. With --backup or --at, dkc verifies the whole backup first and restores
/// it into the new cluster. If the launch is interrupted, run resume or the same command again. Both continue
/// on the hosts that were already chosen. With --at, use only resume, because the moment may have moved on.
#[derive(Debug, clap::Subcommand)]
#[command(
    after_help = "EXAMPLES\n  launch cluster -n c1 10.0.0.10 10.0.0.11 10.0.0.12\n  launch cluster -n c1 admin@db1 admin@db2 admin@db3 --slaves admin@app1\n  launch cluster --name c1 --servers 3 --from @rack1 --dry-run\n  launch cluster --name c1 --servers 3 --from @rack1 --config prod --slaves @apps --redis 6379\n  launch cluster --name c2 --servers 1 --from 10.0.0.14\n  launch cluster --name c3 --servers 3 --from @rack1 --backup nightly --backup-from /mnt/backups --identity key.txt"
)]
#[command(add = syntax())]
pub enum Args {
    /// Launch a cluster and its slaves
    #[command(alias = "css")]
    #[command(add = cluster_syntax())]
    Cluster(ClusterArgs),
}

fn cluster_syntax() -> Syntax {
    Syntax::new()
        .phrase(ADD_VERBS, "cluster")
        .phrase("init bootstrap", "cluster")
        .main("name", Shape::Name)
        .main("config", Shape::Setting)
        .idiom("setup|provision cluster ...", "")
}

fn syntax() -> Syntax {
    Syntax::new()
        .verbs("init bootstrap")
        .by_default("cluster")
        .implied_options("wait graceful")
        .mark(Mark::NewCluster)
        .mark(Mark::FreeHosts)
        .search("setup provision quickstart")
}

#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("records").args(["backup", "at"]))]
pub struct ClusterArgs {
    #[command(flatten)]
    pub of: NewCluster,
    /// The servers' hosts: HOST, USER@HOST, an alias of ~/.ssh/config, ssh://USER@HOST:PORT, a range such as
    /// db[1-3], or @GROUP. New hosts are registered
    #[arg(value_name = "HOST", required_unless_present_any = ["from", "servers", HOSTS_FILE], conflicts_with = "from",
        add = crate::words::complete::hosts())]
    pub hosts: Vec<String>,
    /// Number of servers (default: one on each host)
    #[arg(long, value_name = "COUNT")]
    pub servers: Option<usize>,
    /// Registered hosts to choose from: HOST, @GROUP or all; repeatable. Hosts that have a node are skipped
    #[arg(long, num_args = 1.., value_name = "SELECTOR", conflicts_with = HOSTS_FILE, add = crate::words::complete::selectors())]
    pub from: Vec<String>,
    /// Node port of the servers
    #[arg(long, value_name = "PORT", default_value_t = DEFAULT_NODE_PORT,
        value_parser = clap::value_parser!(u16).range(1..))]
    pub port: u16,
    /// The applications' hosts, which each get a slave (default with HOST: the servers' hosts). Each slave
    /// serves memcached clients on 127.0.0.1:11211
    #[arg(long, visible_alias = "apps", num_args = 1.., value_name = "SELECTOR", add = crate::words::complete::selectors())]
    pub slaves: Vec<String>,
    /// Launch only the servers
    #[arg(long, conflicts_with_all = ["slaves", "redis"])]
    pub no_slaves: bool,
    /// Also serve Redis clients on each slave: a port (default with HOST: 6379), a loopback ADDRESS:PORT, or
    /// the path of a Unix socket. The pair uses the one-slot namespace {default}, so scripts and job
    /// queues work
    #[arg(long, value_name = "ADDRESS", value_parser = redis_address)]
    pub redis: Option<String>,
    /// Restore this backup into the new cluster. The slaves start after all its records are stored
    #[arg(long, value_name = "BACKUP", value_parser = archive::check_name)]
    pub backup: Option<String>,
    /// Location of the backup: a directory, ssh://HOST/DIR or s3://BUCKET/PREFIX (default: backups beside the
    /// inventory, then the places that the clusters remember)
    #[arg(long, value_name = "PLACE", value_parser = BackupLocation::parse, requires = "records")]
    pub backup_from: Option<BackupLocation>,
    #[command(flatten)]
    pub key: IdentityArgs,
    #[command(flatten)]
    pub shape: NewClusterSettings,
    #[command(flatten)]
    pub new_hosts: NewHostArgs,
    #[command(flatten)]
    pub listed: HostsFileArgs,
    /// Restore this moment of a continuous backup: latest, '10 minutes ago', 14:30 or an RFC 3339 time
    #[arg(long, value_name = "TIME", value_parser = moment::parse, allow_hyphen_values = true)]
    pub at: Option<Moment>,
    /// The name or id of the cluster whose continuous backup --at uses, if the place has several
    #[arg(long = "of", value_name = "CLUSTER", requires = "at")]
    pub source: Option<ClusterName>,
}

pub(crate) async fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
    let Args::Cluster(mut args) = args;
    let source = args.source.take();
    let Some(moment) = args.at else {
        if let Some(backup) = &mut args.backup {
            (*backup, args.backup_from) =
                find(session, backup, args.backup_from.as_ref(), Whose::ToFill(&args.of.name))?;
        }
        let hosts = LaunchHosts::checked(session, &args)?;
        return Box::pin(launch(session, args, hosts)).await;
    };
    let hosts = LaunchHosts::checked(session, &args)?;
    let wanted = at::Wanted {
        into: &args.of.name,
        is_live: false,
        source: source.as_ref(),
        from: args.backup_from.as_ref(),
        from_option: "--backup-from",
        key: &args.key,
        namespace: None,
        prefixes: &[],
        is_one_database: false,
    };
    let computed = at::compute(session, &wanted, moment, &Default::default())?;
    (args.backup, args.backup_from) = (Some(computed.name.clone()), None);
    let outcome = Box::pin(launch(session, args, hosts)).await;
    computed.discard(session, outcome.is_ok());
    outcome
}

async fn launch(
    session: &mut Session,
    args: ClusterArgs,
    mut hosts: LaunchHosts,
) -> Result<(), CommandError> {
    let source = args.backup.as_ref().map(|backup| {
        let selection = Selection::default();
        Source { backup, from: args.backup_from.as_ref(), key: &args.key, selection }.open(session)
    });
    let source = source.transpose()?;
    hosts.new.meet(session, "launch").await?;
    let mut edited = edit_inventory(session, &args, &hosts)?;
    let records = source.map(|source| source.check(session, &edited.inventory, &args.of.name)).transpose()?;
    if records.is_some() {
        // Reading the whole backup takes time. Redo the edit, so that a concurrent change of the inventory
        // does not cause a refusal.
        edited = edit_inventory(session, &args, &hosts)?;
    }
    carry_out(session, "launch", &args.of.name, edited, records).await?;
    if !session.settings.dry_run {
        let lines = status::connections(&session.inventory()?, args.of.name.as_str());
        lines.iter().for_each(|line| session.ui.say(line));
    }
    Ok(())
}

fn edit_inventory(
    session: &Session,
    args: &ClusterArgs,
    hosts: &LaunchHosts,
) -> Result<EditOutcome, CommandError> {
    let edited = hosts.new.edit(&session.inventory()?);
    let mut request = launch_request(&edited, args, hosts)?;
    let launch =
        |request: &LaunchCluster| edit::launch_cluster(&edited.inventory, request, &mut Uuid::new_v4);
    let redis = args.redis.as_deref().or(hosts.are_named.then_some(Protocol::Redis.default_listen()));
    let redis = redis.filter(|_| !args.no_slaves);
    if redis.is_some() && request.slaves.is_empty() {
        let chosen = launch(&request)?.inventory;
        request.slaves =
            chosen.servers_of(&request.name).iter().filter_map(|item| chosen.host_of(item)).gather();
    }
    let launched = edit::with_initial_limits(launch(&request)?);
    match redis {
        Some(listen) => with_redis_pairs(edited.and(launched), &request, listen),
        None => Ok(edited.and(launched)),
    }
}

/// Adds a one-slot Redis pair to the launched slave of each host, in the same generation.
fn with_redis_pairs(
    mut edited: EditOutcome,
    request: &LaunchCluster,
    listen: &str,
) -> Result<EditOutcome, CommandError> {
    let namespace = one_slot(Namespace::default())?;
    for host in &request.slaves {
        let mut slaves =
            edited.inventory.slaves.iter().filter(|(id, _)| !edited.inventory.is_backup_node(**id));
        let (id, _) = slaves
            .find(|(_, slave)| slave.cluster == request.name && slave.host.as_ref() == Some(host))
            .ok_or_else(|| CommandError::bug(format!("launch registered no slave on {host}")))?;
        let pair = RegisterPair {
            id: *id,
            listen: Some(listen.to_owned()),
            protocol: Some(Protocol::Redis),
            namespace: Some(namespace.clone()),
            ..RegisterPair::default()
        };
        // The launch deploys the pair itself, so the edit's advice to run deploy does not apply.
        let added = EditOutcome { lines: Vec::new(), ..edit::register_pair(&edited.inventory, &pair)? };
        edited = edited.and(added);
    }
    if listen.starts_with('/') {
        let note =
            "only the slaves' user can connect to the socket; modify pair --socket-group admits a group";
        edited.lines.push(note.into());
    }
    edited.lines.push(format!("Redis clients connect to {listen} (one-slot namespace {namespace})"));
    Ok(edited)
}

/// Parses `--redis`. A bare port means that port on 127.0.0.1.
fn redis_address(word: &str) -> Result<String, String> {
    if word.starts_with('/') {
        return Ok(word.to_owned());
    }
    let on_loopback = |port: u16| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    match word.parse().map(on_loopback).or_else(|_| word.parse()) {
        Ok(address) if !address.ip().is_loopback() => Err(format!(
            "a pair for other hosts needs a password; after the launch, run register pair --id ID \
             --protocol redis --one-slot --listen {address} --password"
        )),
        Ok(address) if address.port() != 0 => Ok(address.to_string()),
        _ => Err("give a port such as 6379, an address such as 127.0.0.1:6379, or an absolute path".into()),
    }
}

/// Returns the request to launch the cluster in `edited` without any records.
pub(crate) fn request(
    session: &Session,
    operation: Operation,
    name: &ClusterName,
    edited: &EditOutcome,
) -> Result<LaunchRequest, CommandError> {
    Ok(LaunchRequest::new(
        operation,
        name.clone(),
        edited.before.generation,
        deploy::own_program()?,
        deploy::authorities_of(session, &edited.inventory, [name].into_iter())?,
    ))
}

/// Plans and carries out the launch of the cluster in `edited`, and restores the backup if there is one.
pub(crate) async fn carry_out(
    session: &mut Session,
    verb: &str,
    name: &ClusterName,
    edited: EditOutcome,
    restore: Option<CheckedBackup>,
) -> Result<(), CommandError> {
    let hosts = operation::cluster_hosts(verb, &edited.inventory, name)?;
    let scope = Scope { wants_manager: true, ..Scope::of(hosts, session.timeout()) };
    let (edited, observed) = operation::observe_planned(session, verb, edited, scope).await?;
    let edited = fit_new_cluster(session, edited, &observed, name).await?;
    let inventory = &edited.inventory;
    let past = if restore.is_some() { operation::past(&session.store.journal_dir()) } else { Vec::new() };
    let (restore, notes, growth) =
        restore.map(|item| (Some(item.records), item.notes, item.growth)).unwrap_or_default();
    let mut launch = request(session, operation::begin(session), name, &edited)?;
    (launch.restore, launch.past) = (restore, past);
    let saved = start::revocations_to_restore(session, inventory, name)?;
    let mut plan =
        planning::launch(inventory, &observed, &launch, growth, &saved).map_err(operation::refused(verb))?;
    plan.impact.extend(edited.messages());
    plan.impact.extend(notes);
    let record = InventoryChanges {
        first: Some(edited),
        founded: vec![name.clone()],
        ..InventoryChanges::of_plan(&plan)
    };
    change_members::carry_out_and_summarise(session, name, plan, record).await
}

/// The hosts for the servers and the slaves.
struct LaunchHosts {
    new: NewHosts,
    servers: Vec<HostRef>,
    slaves: Vec<HostRef>,
    /// Whether the command lists the hosts, instead of using `--from`.
    are_named: bool,
    /// Only a group or `--from` leaves a choice. A host that is named must get a server.
    has_choice: bool,
}

impl LaunchHosts {
    /// Returns the hosts, and reports a mistake in the request before any login or replay of a backup.
    fn checked(session: &Session, args: &ClusterArgs) -> Result<LaunchHosts, CommandError> {
        let hosts = LaunchHosts::of(session, args)?;
        edit_inventory(session, args, &hosts)?;
        Ok(hosts)
    }

    fn of(session: &Session, args: &ClusterArgs) -> Result<LaunchHosts, CommandError> {
        let (inventory, options) = (session.inventory()?, &args.new_hosts);
        let listed = args.listed.hosts()?;
        let are_named = !args.hosts.is_empty() || !listed.is_empty();
        let has_choice =
            listed.is_empty() && args.hosts.iter().all(|word| word.starts_with('@') || word == "all");
        let (servers, slaves) = if are_named {
            (
                [destinations(&inventory, &args.hosts)?, listed].concat(),
                destinations(&inventory, &args.slaves)?,
            )
        } else {
            let from = if args.from.is_empty() { &["all".to_owned()] } else { &args.from[..] };
            (selected_hosts(&inventory, from)?, selected_hosts(&inventory, &args.slaves)?)
        };
        let mut new = NewHosts::new(&inventory, Vec::new(), options.network());
        let mut add_all = |hosts, is_server: bool| -> Result<Vec<HostRef>, CommandError> {
            let with_port = |host: Destination| {
                match host.node_port {
                Some(port) => Err(CommandError::usage(format!("'{}' is not a host", host.server())).cause(format!(
                    "name the hosts without ports; --port {port} sets the servers' port, and --ssh-port {port} sets sshd's"
                ))),
                None => Ok(Destination { node_port: Some(args.port), ..host }),
            }
            };
            let hosts = options.applied_to_all(hosts).into_iter().map(with_port);
            new.add(session, hosts.collect::<Result<_, _>>()?, |_| is_server)
        };
        let (servers, slaves) = (add_all(servers, true)?, add_all(slaves, false)?);
        Ok(LaunchHosts { new, servers, slaves, are_named, has_choice })
    }
}

fn launch_request(
    edited: &EditOutcome,
    args: &ClusterArgs,
    hosts: &LaunchHosts,
) -> Result<LaunchCluster, CommandError> {
    let (config, parameters) = parse_config(&args.shape.config, &edited.inventory)?;
    let [from, slaves] = [&hosts.servers, &hosts.slaves]
        .map(|all| all.iter().map(|host| hosts.new.address(host)).gather::<BTreeSet<_>>());
    let is_used = |host: &&HostAddress| {
        let nodes = edited.inventory.nodes_on(host);
        !hosts.has_choice
            || nodes.is_empty()
            || nodes.iter().any(|item| item.is_server() && *item.cluster() == args.of.name)
    };
    Ok(LaunchCluster {
        name: args.of.name.clone(),
        servers: args.servers.unwrap_or(from.iter().filter(is_used).count().max(1)),
        from,
        port: args.port,
        replicas: args.shape.replicas,
        tablets: args.shape.tablets,
        config,
        parameters,
        slaves,
    })
}
