//! `restore` loads the records of a backup or of a past moment into an empty cluster of any size, into a new
//! cluster that the same plan creates, or into a cluster that is in use.

mod live;

use dkc_archive::twins::Moves;
use dkc_archive::{self as archive, BackupLocation, Selection};
use dkc_base::ids::{ClusterName, Namespace};
use dkc_inventory::edit::{self, RegisterCluster};
use dkc_inventory::model::Inventory;
use dkc_inventory::observed::ObservedState;
use dkc_inventory::planning::{self, RestoreRequest};
use dkc_inventory::twins::MovedNamespace;
use uuid::Uuid;

use super::backup::{CheckedBackup, IdentityArgs, Source, Whose, at, find, format_from_option};
use super::data::Server;
use super::launch;
use super::register::parse_config;
use crate::errors::{CommandError, codes, remedy};
use crate::execution::new_hosts::NewHosts;
use crate::execution::new_hosts::{Destination, NewHostArgs};
use crate::execution::operation::{self, InventoryChanges};
use crate::execution::session::Session;
use crate::words::arguments::{NamedCluster, NewClusterSettings};
use crate::words::moment::{self, Moment};
use crate::words::syntax::{Mark, Shape, Syntax};
use crate::words::target::Kind;

/// Stands for the backup that `--at` computes.
const NO_BACKUP: &str = "none";

/// Store the records of a backup or of a past moment in a new, empty or live cluster
///
/// With HOST:PORT…, one plan registers, installs and starts a new cluster on these servers, and restores the
/// records before any of its slaves start. Without them, the cluster must be running and empty. Its name,
/// size and number of replicas may differ from the original's.
///
/// The whole backup is checked before anything changes, and the records are counted at the end. To continue
/// an interrupted restore, use resume. An encrypted backup needs the key of one of its recipients. Connect
/// applications only after the restore has finished.
///
/// With --into-live, the cluster may be in use. The selected keys get their earlier values. Other keys stay
/// as they are, unless the plan warns that a quota evicts them. The values that are replaced are first saved
/// in a backup that undoes the restore. If it is interrupted, use only resume, because a new restore would
/// save the restored values.
///
/// With --at, the records come from a continuous backup (backup follow). dkc chooses the last known state of
/// the cluster that is not later than TIME, and prints its time. backup list shows the available moments.
///
/// At the prompt, restore KEY --at 10m brings one key back, and restore APP --at 10m all keys of an
/// application. Both use --into-live.
///
/// Parameters, such as quotas, are not changed. The plan lists those that the backed-up cluster had and this
/// one lacks, with the command that sets them.
#[derive(Debug, clap::Args)]
#[command(
    mut_arg("replicas", |arg| arg.requires("servers")),
    mut_arg("tablets", |arg| arg.requires("servers")),
    mut_arg("config", |arg| arg.requires("servers")),
    after_help = "EXAMPLES\n  restore -n c1 --backup before-upgrade\n  restore -n c1 --backup nightly --from /mnt/backups 10.0.0.14:8020 10.0.0.15:8020\n  \
                  restore -n c1 --backup nightly --namespace users --dry-run\n  restore -n c1 --backup nightly --prefix user: --prefix session:\n  \
                  restore -n c1 --backup nightly --identity key.txt\n  \
                  restore -n c0 --into-live --backup nightly --key user:42\n  \
                  restore -n c0 --into-live --at '10 minutes ago' --namespace app --as-namespace app-before\n  \
                  restore -n c1 --at '2026-12-24 14:30' --of c0 10.0.0.14:8020"
)]
#[command(add = syntax())]
pub struct Args {
    #[command(flatten)]
    pub of: NamedCluster,
    /// Create a new cluster on these servers (default port: 8020); omit them to restore into an existing
    /// cluster
    #[arg(value_name = "HOST:PORT", add = crate::words::complete::hosts())]
    pub servers: Vec<Destination>,
    /// The backup's name, or latest for the newest one
    #[arg(long, value_name = "BACKUP", value_parser = archive::check_name, required_unless_present = "at",
        default_value = NO_BACKUP, hide_default_value = true)]
    pub backup: String,
    /// Restore this moment of a continuous backup: '10 minutes ago', 14:30, an RFC 3339 time or latest
    #[arg(long, value_name = "TIME", value_parser = moment::parse, conflicts_with = "backup", allow_hyphen_values = true)]
    pub at: Option<Moment>,
    /// The name or id of the cluster whose continuous backup --at uses, if the place has several
    #[arg(long = "of", value_name = "CLUSTER", requires = "at")]
    pub source: Option<ClusterName>,
    #[command(flatten)]
    pub live: live::LiveArgs,
    /// Where backups are: a directory, ssh://HOST/DIR or s3://BUCKET/PREFIX (default: backups beside the
    /// inventory, then the places that the clusters remember)
    #[arg(long, value_name = "PLACE", value_parser = BackupLocation::parse)]
    pub from: Option<BackupLocation>,
    /// Only this namespace, with its Redis databases, users and functions
    #[arg(long, value_name = "NS")]
    pub namespace: Option<Namespace>,
    /// Only this Redis database of the namespace (default: all, or 0 with --key or --prefix)
    #[arg(long, value_name = "NUMBER", requires = "namespace")]
    #[arg(value_parser = clap::value_parser!(u32).range(..i64::from(dkc_cluster::config::DATABASES)))]
    pub database: Option<u32>,
    /// Only keys with this prefix; repeatable
    #[arg(long, value_name = "TEXT")]
    pub prefix: Vec<String>,
    #[command(flatten)]
    pub key: IdentityArgs,
    #[command(flatten)]
    pub shape: NewClusterSettings,
    #[command(flatten)]
    pub new_hosts: NewHostArgs,
}

fn syntax() -> Syntax {
    Syntax::new()
        .phrase("restore", "backup")
        .main("from", Shape::Path)
        .main("name", Shape::Name)
        .main("backup", Shape::Name)
        .prepare(super::backup::forms::to_restore)
        .misplaced(|outline, context| {
            super::backup::forms::cluster_of_application(outline, context).is_some()
        })
        .refuse(
            "restore key KEY from PLACE",
            "restore needs a backup or a moment",
            "restore --into-live --key KEY --from PLACE --backup latest --dry-run\nbackup list --from PLACE",
        )
        .listing("BACKUP", "backup list")
        .instead(&[Kind::Server, Kind::Host], "help accidents")
        .cannot("rename", "rename a cluster; restore its backup under a new name")
        .mark(Mark::Dangerous)
        .search("clone pitr undelete")
        .idiom("#backup restore ...", "")
        .refuse("restore KEY? --to TIME", "restore takes its moment as --at TIME", "help restore")
        .at_prompt()
        .idiom("restore CLUSTER --latest", "CLUSTER --backup latest")
}

pub(crate) async fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
    let from = format_from_option(session, args.from.as_ref())?;
    Box::pin(find_and_restore(session, args))
        .await
        .map_err(|error| remedy::with_backup_location(error, &from))
}

async fn find_and_restore(session: &mut Session, mut args: Args) -> Result<(), CommandError> {
    if args.servers.is_empty() && !session.inventory()?.clusters.contains_key(&args.of.name) {
        // The usual suggestion of a similar name would point at a cluster that is in use.
        let what = format!("restore: cluster {} is not registered", args.of.name);
        let advice = format!("to create it, name its servers: {} HOST:PORT…", session.line);
        let advice = if args.live.into_live { "list cluster" } else { &advice };
        return Err(CommandError::unchanged(&codes::UNKNOWN_NAME, what).next(advice));
    }
    if let (Some(namespace), Some(number)) = (&mut args.namespace, args.database) {
        *namespace = namespace.database(number).map_err(|error| CommandError::usage(error.to_string()))?;
    }
    let moves = moves_of_target(session, &args).await?;
    let Some(moment) = args.at else {
        let whose = if args.live.into_live { Whose::Own } else { Whose::ToFill };
        (args.backup, args.from) = find(session, &args.backup, args.from.as_ref(), whose(&args.of.name))?;
        return restore(session, args, moves).await;
    };
    let wanted = at::Wanted {
        into: &args.of.name,
        is_live: args.live.into_live,
        source: args.source.as_ref(),
        from: args.from.as_ref(),
        from_option: "--from",
        key: &args.key,
        namespace: args.namespace.as_ref(),
        prefixes: &[&args.live.keys[..], &args.prefix].concat(),
        is_one_database: args.database.is_some(),
    };
    let computed = at::compute(session, &wanted, moment, &moves)?;
    (args.backup, args.from) = (computed.name.clone(), None);
    let outcome = restore(session, args, moves).await;
    computed.discard(session, outcome.is_ok());
    outcome
}

/// Returns the moves of the namespaces in the cluster that gets the records.
async fn moves_of_target(session: &Session, args: &Args) -> Result<Moves, CommandError> {
    let cluster = &args.of.name;
    let mut moves = Moves::default();
    // The plan reports a cluster that does not answer.
    if args.live.into_live
        && let Ok(mut server) = Server::find(session, cluster.clone(), Namespace::default()).await
    {
        let record = server.layout_record().await.unwrap_or_default();
        if let Some(change) = record.running() {
            let moved = MovedNamespace { from: change.from.clone(), to: change.to.clone() };
            let message = format!("namespace {} is changing its layout", change.from);
            let advice = format!("wait for its end: {}", moved.command(cluster));
            return Err(CommandError::unchanged(&codes::REFUSED, message).next(advice));
        }
        moves = Moves::of(&record);
    }
    Ok(moves.or(session.inventory()?.moved_namespaces(cluster)))
}

async fn restore(session: &mut Session, args: Args, moves: Moves) -> Result<(), CommandError> {
    if args.live.into_live {
        return live::run(session, &args, moves).await;
    }
    let Args {
        of, servers, backup, from, namespace, database, prefix, key, shape, new_hosts: options, ..
    } = args;
    let has_databases = namespace.is_some() && database.is_none() && prefix.is_empty();
    let selection = Selection { namespace: namespace.as_ref(), prefixes: &prefix, has_databases };
    let source = Source { backup: &backup, from: from.as_ref(), key: &key, selection }
        .open_following(session, moves)?;
    let cluster = of.name;
    if !servers.is_empty() {
        let (config, parameters) = parse_config(&shape.config, &session.context().inventory)?;
        let NewClusterSettings { replicas, tablets, .. } = shape;
        let addresses = servers.iter().map(Destination::server).collect();
        let request = RegisterCluster {
            name: cluster.clone(),
            servers: addresses,
            replicas,
            tablets,
            config,
            parameters,
        };
        let servers = options.applied_to_all(servers);
        let register = |inventory: &Inventory, servers| -> Result<_, CommandError> {
            let request = RegisterCluster { servers, ..request.clone() };
            Ok(edit::with_initial_limits(edit::register_cluster(inventory, &request, &mut Uuid::new_v4)?))
        };
        let planned = register(&session.inventory()?, request.servers.clone())?;
        let records = source.check(session, &planned.inventory, &cluster)?;
        // Reading the whole backup takes time. Redo the edit, so that a concurrent change of the inventory
        // does not cause a refusal.
        let hosts = NewHosts::new(&session.inventory()?, Vec::new(), options.network());
        let (edited, _) = hosts.edit_with_servers(session, "restore", &servers, register).await?;
        return launch::carry_out(session, "restore", &cluster, edited, Some(records)).await;
    }
    let hosts = operation::cluster_hosts("restore", &session.inventory()?, &cluster)?;
    let CheckedBackup { records, notes, growth } = source.check(session, &session.inventory()?, &cluster)?;
    let (inventory, observed) = operation::observe(session, hosts).await?;
    let past = operation::past(&session.store.journal_dir());
    let request = RestoreRequest::new(operation::begin(session), cluster, records, past);
    let make_plan = |inventory: &Inventory, observed: &ObservedState| {
        planning::restore(inventory, observed, &request, growth.clone())
            .map_err(operation::refused("restore"))
    };
    let mut plan = make_plan(&inventory, &observed)?;
    plan.impact.extend(notes);
    // An application may begin to use the cluster while the question is open.
    let check = |inventory: &Inventory, observed: &ObservedState| make_plan(inventory, observed).map(drop);
    operation::carry_out_with(session, plan, InventoryChanges::default(), Some((&request.cluster, &check)))
        .await
}
