//! `start` starts deployed nodes and waits until they serve. Running nodes are left alone.

use std::collections::BTreeMap;

use dkc_base::ids::{ClusterName, NodeUuid};
use dkc_cluster::meta::RevokedSlave;
use dkc_inventory::model::Inventory;
use dkc_inventory::planning::{self, Evidence, Plan, StartRequest, Target};

use crate::errors::CommandError;
use crate::execution::operation::{self, InventoryChanges};
use crate::execution::session::Session;
use crate::local::authority::saved_revocations;
use crate::words::arguments::{ClusterTarget, SlaveTarget};
use crate::words::shared_forms;
use crate::words::syntax::Syntax;

/// Start a cluster or slaves, and wait until they serve
///
/// The first start of a cluster founds its ring. Nodes that already run are left alone. A slave without a
/// host starts on this machine.
#[derive(Debug, clap::Subcommand)]
#[command(after_help = "EXAMPLES\n  start cluster -n c0\n  start cluster -n c0 --no 2\n  start slave --id 0")]
#[command(add = syntax())]
pub enum Args {
    /// Start the servers of a cluster
    #[command(alias = "css")]
    Cluster(ClusterTarget),
    /// Start slaves
    #[command(alias = "memcache")]
    Slave(SlaveTarget),
}

fn syntax() -> Syntax {
    Syntax::new()
        .verbs("up")
        .by_default("cluster")
        .prepare(shared_forms::by_cluster)
        .implied_options("all a A wait graceful")
        .cannot("enable disable", "change the start at boot alone; start enables it and stop disables it")
        .search("boot autostart")
        .idiom("start all #server", "cluster")
        .idiom("start all #slave", "slave")
        .idiom("start everything", "all")
        .idiom("bring|start up", "")
        .idiom("bring TARGET back? up|online|back", "TARGET")
        .idiom("unpause TARGET", "TARGET")
        .idiom("enable --now", "")
        .refuse("is-enabled", "start enables the start at boot, and stop disables it", "status\nhelp start")
}

pub(crate) async fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
    let target = match args {
        Args::Cluster(target) => servers(session, &target)?,
        Args::Slave(target) => Target::Slaves { ids: target.id },
    };
    run_target(session, target).await
}

/// Starts the target. The playground also calls this.
pub(crate) async fn run_target(session: &mut Session, target: Target) -> Result<(), CommandError> {
    let hosts = target.hosts(&session.inventory()?).map_err(operation::refused("start"))?;
    let (inventory, observed) = operation::observe(session, hosts).await?;
    let request = StartRequest { operation: operation::begin(session), target };
    let saved = match &request.target {
        Target::Servers { cluster, .. } => revocations_to_restore(session, &inventory, cluster)?,
        _ => BTreeMap::new(),
    };
    let mut plan =
        planning::start(&inventory, &observed, &request, &saved).map_err(operation::refused("start"))?;
    let nodes = request.target.nodes(&inventory).map_err(operation::refused("start"))?;
    plan.verify_if_empty((&inventory, &observed), &nodes, Evidence::Installed, session.settings.exit_code)
        .map_err(operation::refused("start"))?;
    let record = InventoryChanges {
        founded: newly_bootstrapped(&request.target, &plan),
        ..InventoryChanges::default()
    };
    operation::carry_out(session, plan, record).await
}

/// Returns the cluster's saved revocations, unless the inventory has recorded a complete bootstrap.
pub(super) fn revocations_to_restore(
    session: &Session,
    inventory: &Inventory,
    cluster: &ClusterName,
) -> Result<BTreeMap<NodeUuid, RevokedSlave>, CommandError> {
    if inventory.is_bootstrapped(cluster) {
        return Ok(BTreeMap::new());
    }
    Ok(saved_revocations(&session.store.authority_dir(), cluster)?)
}

/// Returns the servers that a cluster command targets.
pub(crate) fn servers(session: &Session, target: &ClusterTarget) -> Result<Target, CommandError> {
    let cluster = session.cluster_name(target.of.name.as_ref())?;
    Ok(Target::Servers { cluster, numbers: target.no.clone() })
}

/// Returns the clusters to mark as bootstrapped (`founded`) in the inventory. Either this plan bootstraps the
/// cluster, or it found that an earlier bootstrap was not recorded.
fn newly_bootstrapped(target: &Target, plan: &Plan) -> Vec<ClusterName> {
    match target {
        Target::Servers { cluster, .. } if plan.target != plan.base => vec![cluster.clone()],
        _ => Vec::new(),
    }
}
