//! `launch cluster` registers, deploys and starts a new cluster on free hosts, as one plan.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};

use dkc_base::ids::{ClusterName, DEFAULT_NODE_PORT, HostAddress, Namespace};
use dkc_cluster::config::Protocol;
use dkc_inventory::edit::{self, EditOutcome, LaunchCluster, RegisterPair};
use dkc_inventory::model::Inventory;
use dkc_inventory::plan::{self, LaunchRequest, Operation};
use uuid::Uuid;

use super::backup::{CheckedBackup, IdentityArgs, Source};
use super::register::{one_slot, parse_config};
use super::{deploy, status};
use crate::archive::{self, BackupLocation, Selection};
use crate::arguments::{NewCluster, NewShape};
use crate::error::CommandError;
use crate::observe::Scope;
use crate::operation::{self, InventoryChanges};
use crate::selector::SelectorMatches;
use crate::session::Session;

/// Launch a new cluster on free hosts
///
/// Chooses free hosts from different zones, then registers, installs and starts the cluster in one plan, and
/// waits until the cluster accepts a write. With --backup, dkc verifies the whole backup first and restores
/// it into the new cluster. If the launch is interrupted, run resume or the same command again. Both continue
/// on the hosts that were already chosen.
#[derive(Debug, clap::Subcommand)]
#[command(
    after_help = "EXAMPLES\n  launch cluster --name c1 --servers 3 --from @rack1 --dry-run\n  launch cluster --name c1 --servers 3 --from @rack1 --config prod --slaves @apps --redis 6379\n  launch cluster --name c2 --servers 1 --from 10.0.0.14\n  launch cluster --name c3 --servers 3 --from @rack1 --backup nightly --backup-from /mnt/backups --identity key.txt"
)]
pub enum Args {
    /// Launch a cluster and its slaves
    #[command(alias = "css")]
    Cluster(ClusterArgs),
}

#[derive(Debug, clap::Args)]
pub struct ClusterArgs {
    #[command(flatten)]
    pub of: NewCluster,
    /// Number of servers
    #[arg(long, value_name = "COUNT")]
    pub servers: usize,
    /// Hosts to choose from: HOST or @GROUP; repeatable. Hosts that already have a node are skipped
    #[arg(long, required = true, num_args = 1.., value_name = "SELECTOR", add = crate::complete::selectors())]
    pub from: Vec<String>,
    /// Node port of the servers
    #[arg(long, value_name = "PORT", default_value_t = DEFAULT_NODE_PORT,
        value_parser = clap::value_parser!(u16).range(1..))]
    pub port: u16,
    /// Hosts that get a slave: HOST or @GROUP; repeatable. Each slave serves memcached clients on
    /// 127.0.0.1:11211
    #[arg(long, num_args = 1.., value_name = "SELECTOR", add = crate::complete::selectors())]
    pub slaves: Vec<String>,
    /// Also serve Redis clients on each slave: a port such as 6379, a loopback ADDRESS:PORT, or the path of a
    /// Unix socket. The pair uses the one-slot namespace {default}, so transactions and job queues work
    #[arg(long, value_name = "ADDRESS", value_parser = redis_address, requires = "slaves")]
    pub redis: Option<String>,
    /// Restore this backup into the new cluster. The slaves start after all its records are stored
    #[arg(long, value_name = "BACKUP", value_parser = archive::check_name)]
    pub backup: Option<String>,
    /// Location of the backup: a directory, ssh://HOST/DIR or s3://BUCKET/PREFIX (default: backups beside the
    /// inventory)
    #[arg(long, value_name = "PLACE", value_parser = BackupLocation::parse, requires = "backup")]
    pub backup_from: Option<BackupLocation>,
    #[command(flatten)]
    pub key: IdentityArgs,
    #[command(flatten)]
    pub shape: NewShape,
}

pub async fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
    let Args::Cluster(args) = args;
    let source = args.backup.as_ref().map(|backup| {
        let selection = Selection::default();
        Source { backup, from: args.backup_from.as_ref(), key: &args.key, selection }.open(session)
    });
    let source = source.transpose()?;
    let mut edited = edited(session, &args)?;
    let records = source.map(|source| source.check(session, &edited.inventory, &args.of.name)).transpose()?;
    if records.is_some() {
        // Reading the whole backup takes time. Redo the edit, so that a concurrent change of the inventory
        // does not cause a refusal.
        edited = self::edited(session, &args)?;
    }
    carry_out(session, "launch", &args.of.name, edited, records).await
}

fn edited(session: &Session, args: &ClusterArgs) -> Result<EditOutcome, CommandError> {
    let inventory = session.inventory()?;
    let request = wanted(&inventory, args)?;
    let launched = edit::launch_cluster(&inventory, &request, &mut Uuid::new_v4)?;
    match &args.redis {
        Some(listen) => with_redis_pairs(launched, &request, listen),
        None => Ok(launched),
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
        let mut slaves = edited.inventory.slaves.iter();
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
pub fn request(
    session: &Session,
    operation: Operation,
    name: &ClusterName,
    edited: &EditOutcome,
) -> Result<LaunchRequest, CommandError> {
    Ok(LaunchRequest {
        operation,
        cluster: name.clone(),
        base: edited.before.generation,
        program: deploy::own_program()?,
        authorities: deploy::authorities_of(session, &edited.inventory, [name].into_iter())?,
        restore: None,
        past: Vec::new(),
    })
}

/// Plans and carries out the launch of the cluster in `edited`, and restores the backup if there is one.
pub async fn carry_out(
    session: &mut Session,
    verb: &str,
    name: &ClusterName,
    edited: EditOutcome,
    restore: Option<CheckedBackup>,
) -> Result<(), CommandError> {
    let hosts = operation::cluster_hosts(verb, &edited.inventory, name)?;
    let scope = Scope { wants_manager: true, ..Scope::of(hosts, session.timeout()) };
    let (edited, observed) = operation::observe_planned(session, verb, edited, scope).await?;
    let inventory = &edited.inventory;
    let past = if restore.is_some() { operation::past(&session.store.journal_dir()) } else { Vec::new() };
    let (restore, notes, growth) =
        restore.map(|it| (Some(it.records), it.notes, it.growth)).unwrap_or_default();
    let launch =
        LaunchRequest { restore, past, ..request(session, operation::begin(session), name, &edited)? };
    let mut plan =
        plan::launch_sized(inventory, &observed, &launch, growth).map_err(operation::refused(verb))?;
    plan.impact.extend(edited.lines.iter().cloned());
    plan.impact.extend(notes);
    let is_done_for_real = !plan.is_empty() && !session.settings.dry_run;
    let record = InventoryChanges { first: Some(edited), ..InventoryChanges::of_plan(&plan) };
    operation::carry_out(session, plan, record).await?;
    if is_done_for_real {
        let verdict = status::verdict(session, name).await?;
        session.ui.say(&verdict);
    }
    Ok(())
}

fn wanted(inventory: &Inventory, args: &ClusterArgs) -> Result<LaunchCluster, CommandError> {
    let (config, parameters) = parse_config(&args.shape.config)?;
    Ok(LaunchCluster {
        name: args.of.name.clone(),
        servers: args.servers,
        from: hosts(inventory, &args.from)?,
        port: args.port,
        replicas: args.shape.replicas,
        tablets: args.shape.tablets,
        config,
        parameters,
        slaves: hosts(inventory, &args.slaves)?,
    })
}

fn hosts(inventory: &Inventory, words: &[String]) -> Result<BTreeSet<HostAddress>, CommandError> {
    Ok(SelectorMatches::parse(inventory, words)?.all_hosts(inventory))
}
