//! `restart` stops and starts nodes. With `--rolling`, it restarts one server at a time while the cluster
//! keeps serving.

use dkc_inventory::model::Inventory;
use dkc_inventory::observed::ObservedState;
use dkc_inventory::planning::{self, Plan, RestartRequest, Target};
use dkc_inventory::status::ClusterReport;

use crate::errors::CommandError;
use crate::execution::operation::{self, InventoryChanges};
use crate::execution::session::Session;
use crate::words::arguments::{ClusterTarget, SlaveTarget};
use crate::words::shared_forms;
use crate::words::syntax::{Mark, Syntax};

/// Restart a cluster or slaves
///
/// With --rolling, restarts one server at a time and waits until it serves again. Ctrl-C pauses it, and
/// resume goes on. A restart that names neither a cluster nor a server does the same, if the cluster
/// tolerates the failure of a server.
#[derive(Debug, clap::Subcommand)]
#[command(
    after_help = "EXAMPLES\n  restart cluster -n c0 --rolling\n  restart cluster -n c0 --no 2\n  restart slave --id 0"
)]
#[command(add = syntax())]
pub enum Args {
    /// Restart the servers of a cluster
    #[command(alias = "css")]
    Cluster(ClusterArgs),
    /// Restart slaves
    #[command(alias = "memcache")]
    Slave(SlaveTarget),
}

fn syntax() -> Syntax {
    Syntax::new()
        .verbs("rollout rolling-restart")
        .adding("--rolling")
        .by_default("cluster")
        .prepare(shared_forms::by_cluster)
        .implied_options("all a A wait graceful")
        .mark(Mark::Disruptive)
        .search("bounce")
        .idiom("rollout|rolling|graceful restart", "--rolling")
        .idiom("restart TARGET? rolling|gracefully", "TARGET --rolling")
        .idiom("bounce TARGET", "TARGET")
        .idiom("restart all #server", "cluster")
        .idiom("restart all #slave", "slave")
        .idiom("restart everything", "all")
        .idiom("rollout|rolling restart #slave", "slave")
}

#[derive(Debug, clap::Args)]
pub struct ClusterArgs {
    #[command(flatten)]
    pub target: ClusterTarget,
    /// Restart one server at a time; the cluster keeps serving
    #[arg(long)]
    pub rolling: bool,
    /// Restart up to COUNT servers together, if they are in one zone and share no tablet
    #[arg(long, value_name = "COUNT", requires = "rolling", value_parser = clap::value_parser!(u16).range(1..))]
    pub at_once: Option<u16>,
    /// Proceed although some servers are already down
    #[arg(long)]
    pub allow_no_quorum: bool,
}

pub(crate) async fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
    let is_bare = match &args {
        Args::Cluster(ClusterArgs { target, allow_no_quorum, .. }) => {
            target.of.name.is_none() && target.no.is_empty() && !allow_no_quorum
        }
        Args::Slave(_) => false,
    };
    let (target, rolling, at_once, allow_no_quorum) = match args {
        Args::Cluster(args) => {
            (super::start::servers(session, &args.target)?, args.rolling, args.at_once, args.allow_no_quorum)
        }
        Args::Slave(target) => (Target::Slaves { ids: target.id }, false, None, false),
    };
    let hosts = target.hosts(&session.inventory()?).map_err(operation::refused("restart"))?;
    let (inventory, observed) = operation::observe(session, hosts).await?;
    let at_once = at_once.map_or(1, usize::from);
    let request =
        RestartRequest { operation: operation::begin(session), target, rolling, at_once, allow_no_quorum };
    let (is_whole_cluster, slaves) = match &request.target {
        // `restart all` names each server, and an operator may expect the slaves to restart too.
        Target::Servers { cluster, numbers } if numbers.len() == inventory.servers_of(cluster).len() => {
            (true, if numbers.len() > 1 { inventory.slaves_of(cluster) } else { Vec::new() })
        }
        Target::Servers { numbers, .. } => (numbers.is_empty(), Vec::new()),
        _ => (false, Vec::new()),
    };
    let rolling_plan =
        (is_whole_cluster && !rolling).then(|| server_by_server(&inventory, &observed, &request)).flatten();
    let mut plan = match rolling_plan {
        Some(plan) if is_bare => plan,
        alternative => {
            let mut plan =
                planning::restart(&inventory, &observed, &request).map_err(operation::refused("restart"))?;
            if alternative.is_some() {
                plan.impact.push("all servers stop at once; to keep serving, add --rolling".into());
            }
            plan
        }
    };
    if !slaves.is_empty() {
        let ids = dkc_base::text::join(slaves, " --id ");
        plan.impact.push(format!("the slaves are not restarted; for them, run restart slave --id {ids}"));
    }
    operation::carry_out(session, plan, InventoryChanges::default()).await
}

/// Returns the plan of a rolling restart, if that can keep the cluster serving.
fn server_by_server(
    inventory: &Inventory,
    observed: &ObservedState,
    request: &RestartRequest,
) -> Option<Plan> {
    let Target::Servers { cluster, .. } = &request.target else { return None };
    ClusterReport::of(inventory, observed, cluster)
        .filter(|report| report.tolerates.is_some_and(|failures| failures > 0))?;
    planning::restart(inventory, observed, &RestartRequest { rolling: true, ..request.clone() }).ok()
}
