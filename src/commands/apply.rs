//! `apply config` rolls out changed parameters, one node at a time. A health check and a canary write follow
//! each node.

use std::collections::BTreeSet;

use dkc_base::ids::{ClusterName, HostAddress};
use dkc_inventory::model::Inventory;
use dkc_inventory::plan::{self, ApplyRequest};
use dkc_inventory::show;

use super::deploy::authorities_of;
use crate::arguments::{ConfigTarget, OfConfig};
use crate::error::CommandError;
use crate::observe::Scope;
use crate::operation::{self, InventoryChanges};
use crate::session::Session;

/// Apply changed parameters to running nodes
///
/// Nodes reload the parameters that can change at run time. For the others they restart, one node at a time.
/// After each node, the cluster must be healthy and accept a test write in every tablet. Otherwise the
/// operation stops: fix the cause, then resume.
#[derive(Debug, clap::Subcommand)]
#[command(
    after_help = "EXAMPLES\n  apply config -n prod --dry-run\n  apply config -n prod\n  apply config -c c0"
)]
pub enum Args {
    /// Apply a configuration group to its clusters, or the parameters of one cluster
    Config(ConfigArgs),
}

#[derive(Debug, clap::Args)]
pub struct ConfigArgs {
    #[command(flatten)]
    pub of: OfConfig,
    /// Leave out hosts that do not answer
    #[arg(long)]
    pub allow_silent: bool,
    /// Restart servers although others are already down
    #[arg(long)]
    pub allow_no_quorum: bool,
}

pub async fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
    let Args::Config(ConfigArgs { of, allow_silent, allow_no_quorum }) = args;
    let Some(clusters) = clusters(session, &of)? else { return Ok(()) };
    let scope = Scope::of(hosts(&session.inventory()?, &clusters), session.timeout());
    let (inventory, observed) = operation::observe_scope(session, scope).await?;
    let operation = operation::begin(session);
    let authorities = authorities_of(session, &inventory, clusters.iter())?;
    let request = ApplyRequest { operation, clusters, authorities, allow_silent, allow_no_quorum };
    let plan = plan::apply(&inventory, &observed, &request).map_err(operation::refused("apply config"))?;
    let record = InventoryChanges::of_plan(&plan);
    operation::carry_out(session, plan, record).await
}

/// Returns the clusters that `of` selects. If it names a configuration group without clusters, prints a note
/// and returns `None`.
pub fn clusters(session: &Session, of: &OfConfig) -> Result<Option<Vec<ClusterName>>, CommandError> {
    let inventory = session.inventory()?;
    match session.config_target(of)? {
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
pub fn hosts(inventory: &Inventory, clusters: &[ClusterName]) -> BTreeSet<HostAddress> {
    let nodes = clusters.iter().flat_map(|name| inventory.nodes_of(name));
    nodes.filter_map(|node| inventory.host_of(&node)).collect()
}
