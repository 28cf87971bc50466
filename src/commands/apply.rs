//! `apply FILE` makes a cluster match its description. `apply config` rolls out changed parameters, one node
//! at a time, with a health check and a canary write after each node.

mod file;
mod hosts;

use std::collections::BTreeSet;
use std::path::PathBuf;

use dkc_base::ids::{ClusterName, HostAddress};
use dkc_inventory::model::Inventory;
use dkc_inventory::observed::ObservedState;
use dkc_inventory::planning::Plan;
use dkc_inventory::planning::{self, ApplyRequest, Evidence};
use dkc_inventory::show;

use super::deploy::authorities_of;
use crate::errors::CommandError;
use crate::execution::operation::{self, InventoryChanges};
use crate::execution::session::Session;
use crate::words::arguments::{ConfigOrCluster, ConfigTarget};
use crate::words::syntax::{Clues, Context, Implied, Syntax};

/// Make a cluster match a file, or apply changed parameters to running nodes
///
/// FILE describes a cluster in YAML: its hosts, servers, parameters, quotas, slaves and pairs. apply compares
/// it with the cluster, and shows one plan that launches, reconfigures, grows or shrinks as needed. Servers
/// and slaves that the file does not list are removed. A second run changes nothing. If the plan is
/// interrupted, run resume or the same command again. To get the file of an existing cluster, run show
/// cluster NAME --spec.
///
/// A small file is: {cluster: c0, servers: [10.0.0.10, 10.0.0.11, 10.0.0.12], slaves: [{host: 10.0.0.20,
/// pairs: [{protocol: redis, one_slot: true}]}]}
///
/// Nodes reload the parameters that can change at run time. For the others they restart, one node at a time.
/// After each node, the cluster must be healthy and accept a test write in every tablet. Otherwise the
/// operation stops: fix the cause, then resume. A changed number of replicas is carried out last, in a merge.
#[derive(Debug, clap::Args)]
#[command(
    subcommand_negates_reqs = true,
    override_usage = "apply [OPTIONS] <FILE>\n       apply config [OPTIONS]",
    after_help = "EXAMPLES\n  apply cluster.yaml --dry-run\n  apply cluster.yaml\n  apply config -n prod --dry-run\n  apply config -n prod\n  apply config -c c0"
)]
#[command(add = syntax())]
pub struct Args {
    #[command(subcommand)]
    pub what: Option<ApplyCommand>,
    /// The description of a cluster; - reads it from standard input
    #[arg(required = true, value_name = "FILE", value_hint = clap::ValueHint::FilePath)]
    pub file: Option<PathBuf>,
    /// Leave out installed nodes whose hosts do not answer
    #[arg(long)]
    pub allow_silent: bool,
    /// Change the servers although a remaining one is down and no further failure is tolerated
    #[arg(long)]
    pub allow_no_tolerance: bool,
}

fn syntax() -> Syntax {
    Syntax::new()
        .implies(implied_subcommand)
        .misplaced(|outline, _| outline.named < outline.commands.len())
        .implied_options("rolling")
        .search("sync reconcile manifest")
        .idiom("daemon-reload", "config")
        .idiom("create -f FILE", "FILE")
        .idiom("diff -f FILE", "FILE --dry-run")
}

#[derive(Debug, clap::Subcommand)]
pub enum ApplyCommand {
    /// Apply a configuration group to its clusters, or the parameters of one cluster
    #[command(add = Syntax::new().verbs("reload").phrase("reload", "config").search("commit"))]
    Config(ConfigArgs),
}

#[derive(Debug, clap::Args)]
pub struct ConfigArgs {
    #[command(flatten)]
    pub of: ConfigOrCluster,
    /// Leave out hosts that do not answer
    #[arg(long)]
    pub allow_silent: bool,
    /// Restart servers although others are already down
    #[arg(long)]
    pub allow_no_quorum: bool,
}

pub(crate) async fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
    match (args.what, args.file) {
        (None, Some(path)) => {
            let (allow_silent, allow_no_tolerance) = (args.allow_silent, args.allow_no_tolerance);
            file::run(session, &path, file::Options { allow_silent, allow_no_tolerance }).await
        }
        (Some(ApplyCommand::Config(config)), None) => {
            let allow_silent = config.allow_silent || args.allow_silent;
            run_config(session, ConfigArgs { allow_silent, ..config }).await
        }
        _ => Err(CommandError::usage("apply takes either a file or config").next("help apply")),
    }
}

async fn run_config(session: &mut Session, args: ConfigArgs) -> Result<(), CommandError> {
    let ConfigArgs { of, allow_silent, allow_no_quorum } = args;
    session.ui.note_change(false);
    let Some(clusters) = clusters(session, &of)? else { return Ok(()) };
    let hosts = hosts(&session.inventory()?, &clusters);
    let (inventory, observed) = operation::observe(session, hosts).await?;
    let plan = plan_config(session, (&inventory, &observed), clusters, allow_silent, allow_no_quorum)?;
    let record = InventoryChanges::of_plan(&plan);
    operation::carry_out(session, plan, record).await
}

/// Plans to bring the configuration of these clusters to their nodes.
pub(super) fn plan_config(
    session: &mut Session,
    (inventory, observed): (&Inventory, &ObservedState),
    clusters: Vec<ClusterName>,
    allow_silent: bool,
    allow_no_quorum: bool,
) -> Result<Plan, CommandError> {
    let operation = operation::begin(session);
    let authorities = authorities_of(session, inventory, clusters.iter())?;
    let request = ApplyRequest { operation, clusters, authorities, allow_silent, allow_no_quorum };
    let mut plan = planning::apply(inventory, observed, &request, &operation::new_lock())
        .map_err(operation::refused("apply config"))?;
    let nodes: Vec<_> = request.clusters.iter().flat_map(|name| inventory.nodes_of(name)).collect();
    plan.verify_if_empty((inventory, observed), &nodes, Evidence::Installed, session.settings.exit_code)
        .map_err(operation::refused("apply config"))?;
    Ok(plan)
}

/// Returns the clusters that `config_args` selects. If it names a configuration group without clusters,
/// prints a note and returns `None`.
pub(crate) fn clusters(
    session: &Session,
    config_args: &ConfigOrCluster,
) -> Result<Option<Vec<ClusterName>>, CommandError> {
    let inventory = session.inventory()?;
    match session.config_target(config_args)? {
        ConfigTarget::Cluster(name) => {
            let filter = show::ClusterFilter { name: Some(name.clone()), host: None };
            show::list_clusters(&inventory, &filter)?;
            Ok(Some(vec![name]))
        }
        ConfigTarget::Config(name) => {
            show::check_config(&inventory, &name)?;
            let attached: Vec<ClusterName> = inventory.attached_to(&name).into_iter().cloned().collect();
            if attached.is_empty() {
                session.ui.say(&format!(
                    "no cluster is attached to {name}; see: modify cluster -n NAME --config {name}"
                ));
                return Ok(None);
            }
            Ok(Some(attached))
        }
    }
}

/// Returns the hosts of all nodes of these clusters.
pub(crate) fn hosts(inventory: &Inventory, clusters: &[ClusterName]) -> BTreeSet<HostAddress> {
    inventory.hosts_of(clusters.iter().flat_map(|name| inventory.nodes_of(name)))
}

/// `apply c0` means the cluster's parameters, unless a file has that name.
fn implied_subcommand(clues: &Clues, context: &Context) -> Implied {
    let is_file = clues.bare.iter().any(|word| word == "-" || std::path::Path::new(word).is_file());
    let has_name = clues.kind.is_some() || clues.targets.iter().any(|word| context.is_config(word));
    if is_file || clues.has_option("f file filename") || !has_name && !clues.bare.is_empty() {
        Implied::NoSubcommand
    } else {
        Implied::Subcommand("config")
    }
}
