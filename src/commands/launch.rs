//! `launch cluster`: a new cluster on free hosts, from registering to serving, as one plan.

use std::collections::BTreeSet;

use dkc_core::ids::{ClusterName, DEFAULT_NODE_PORT, HostAddress};
use dkc_inventory::edit::{self, Edited, LaunchCluster};
use dkc_inventory::model::Inventory;
use dkc_inventory::plan::{self, LaunchRequest, Target};
use uuid::Uuid;

use super::backup::{Checked, Source, Unlock};
use super::register::parse_config;
use super::{deploy, status};
use crate::archive::{self, Place, Selection};
use crate::arguments::{NewCluster, NewShape};
use crate::error::CommandError;
use crate::observe::Scope;
use crate::operation::{self, InventoryChanges};
use crate::selector::Selected;
use crate::session::Session;

/// Launch a new cluster on free hosts
///
/// Chooses free hosts from different zones, registers the cluster, installs and starts it, and waits until it
/// takes a write: one plan. With --backup it begins with the records of that backup, which is checked as a
/// whole before anything changes. If it was interrupted, resume, or run the same command again, which goes on
/// with the hosts that were chosen.
#[derive(Debug, clap::Subcommand)]
#[command(
    after_help = "EXAMPLES\n  launch cluster --name c1 --servers 3 --from @rack1 --dry-run\n  launch cluster --name c1 --servers 3 --from @rack1 --config prod --slaves @apps\n  launch cluster --name c2 --servers 1 --from 10.0.0.14\n  launch cluster --name c3 --servers 3 --from @rack1 --backup nightly --backup-from /mnt/backups --identity key.txt"
)]
pub enum Args {
    /// Launch a cluster, and slaves for it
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
    /// Hosts to choose from: HOST or @GROUP; repeatable. Those that have a node already are left out
    #[arg(long, required = true, num_args = 1.., value_name = "SELECTOR", add = crate::complete::selectors())]
    pub from: Vec<String>,
    /// Node port of the servers
    #[arg(long, value_name = "PORT", default_value_t = DEFAULT_NODE_PORT,
        value_parser = clap::value_parser!(u16).range(1..))]
    pub port: u16,
    /// Hosts that get a slave, which listens on 127.0.0.1:11211: HOST or @GROUP; repeatable
    #[arg(long, num_args = 1.., value_name = "SELECTOR", add = crate::complete::selectors())]
    pub slaves: Vec<String>,
    /// Begin with the records of this backup; they are stored and counted before any slave starts
    #[arg(long, value_name = "BACKUP", value_parser = archive::check_name)]
    pub backup: Option<String>,
    /// Where backups are: a directory, ssh://HOST/DIR or s3://BUCKET/PREFIX (default: backups beside the
    /// inventory)
    #[arg(long, value_name = "PLACE", value_parser = Place::parse, requires = "backup")]
    pub backup_from: Option<Place>,
    #[command(flatten)]
    pub key: Unlock,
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
        // It takes time to read a whole backup: what others saved meanwhile is no reason to refuse.
        edited = self::edited(session, &args)?;
    }
    carry_out(session, "launch", &args.of.name, edited, records).await
}

fn edited(session: &Session, args: &ClusterArgs) -> Result<Edited, CommandError> {
    let inventory = session.inventory()?;
    Ok(edit::launch_cluster(&inventory, &wanted(&inventory, args)?, &mut Uuid::new_v4)?)
}

/// Everything between an edited inventory and a cluster that serves, with these records.
pub async fn carry_out(
    session: &mut Session,
    verb: &str,
    name: &ClusterName,
    edited: Edited,
    restore: Option<Checked>,
) -> Result<(), CommandError> {
    let target = Target::Servers { cluster: name.clone(), numbers: Vec::new() };
    let hosts = target.hosts(&edited.inventory).map_err(operation::refused(verb))?;
    let scope = Scope { wants_manager: true, ..Scope::of(hosts, session.timeout()) };
    let (edited, observed) = operation::observe_planned(session, verb, edited, scope).await?;
    let inventory = &edited.inventory;
    let past = if restore.is_some() { operation::past(&session.store.journal_dir()) } else { Vec::new() };
    let (restore, notes) = restore.map(|checked| (checked.records, checked.notes)).unzip();
    let launch = LaunchRequest {
        operation: operation::begin(session),
        cluster: name.clone(),
        base: edited.before.generation,
        program: deploy::own_program()?,
        authorities: deploy::authorities_of(session, inventory, [name].into_iter())?,
        restore,
        past,
    };
    let mut plan = plan::launch(inventory, &observed, &launch).map_err(operation::refused(verb))?;
    plan.impact.extend(edited.lines.iter().cloned());
    plan.impact.extend(notes.into_iter().flatten());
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
    Ok(Selected::parse(inventory, words)?.all_hosts(inventory))
}
