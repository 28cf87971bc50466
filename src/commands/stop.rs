//! `stop` stops running nodes gracefully. It refuses to stop a cluster that a running slave uses.

use dkc_inventory::planning::{self, Evidence, StopRequest, Target};

use crate::errors::CommandError;
use crate::execution::operation::{self, InventoryChanges};
use crate::execution::session::Session;
use crate::words::arguments::{ClusterTarget, SlaveTarget};
use crate::words::shared_forms;
use crate::words::syntax::{Mark, Syntax};

/// Stop a cluster or slaves gracefully
///
/// Each server transfers its leaderships first. Refused while a running slave uses the cluster.
#[derive(Debug, clap::Subcommand)]
#[command(after_help = "EXAMPLES\n  stop cluster -n c0\n  stop cluster -n c0 --no 2\n  stop slave --id 0")]
#[command(add = syntax())]
pub enum Args {
    /// Stop the servers of a cluster
    #[command(alias = "css")]
    Cluster(ClusterArgs),
    /// Stop slaves; use --id for a slave that joined with a token
    #[command(alias = "memcache")]
    Slave(SlaveTarget),
}

fn syntax() -> Syntax {
    Syntax::new()
        .verbs("down shutdown halt")
        .by_default("cluster")
        .prepare(shared_forms::by_cluster)
        .implied_options("wait graceful")
        .cannot("kill", "kill a node; stop also ends one that hangs")
        .mark(Mark::Disruptive)
        .search("pause suspend terminate")
        .idiom("stop all #server", "cluster")
        .idiom("stop all #slave", "slave")
        .idiom("stop everything", "all")
        .idiom("shut|bring|take down", "")
        .idiom("shut|bring|take TARGET down|offline", "TARGET")
        .idiom("kill|pause TARGET", "TARGET")
        .idiom("disable --now", "")
        .idiom("stop --all", "all")
}

#[derive(Debug, clap::Args)]
pub struct ClusterArgs {
    #[command(flatten)]
    pub target: ClusterTarget,
    /// Skip hosts that do not answer
    #[arg(long)]
    pub allow_silent: bool,
    /// Stop the servers although the remaining ones lose their quorum
    #[arg(long)]
    pub allow_no_quorum: bool,
}

pub(crate) async fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
    let (target, allow_silent, allow_no_quorum) = match args {
        Args::Cluster(args) => {
            (super::start::servers(session, &args.target)?, args.allow_silent, args.allow_no_quorum)
        }
        Args::Slave(target) => {
            if let [id] = target.id[..]
                && let Some((node, slave)) = crate::execution::joined_slave::find(session, id).await?
            {
                return crate::execution::joined_slave::stop(session, &node, &slave).await;
            }
            (Target::Slaves { ids: target.id }, false, false)
        }
    };
    let hosts = target.hosts(&session.inventory()?).map_err(operation::refused("stop"))?;
    let (inventory, observed) = operation::observe(session, hosts).await?;
    let operation = operation::begin(session);
    let request = StopRequest { operation, target, allow_silent, allow_no_quorum };
    let mut plan = planning::stop(&inventory, &observed, &request).map_err(operation::refused("stop"))?;
    let nodes = request.target.nodes(&inventory).map_err(operation::refused("stop"))?;
    plan.verify_if_empty((&inventory, &observed), &nodes, Evidence::Seen, session.settings.exit_code)
        .map_err(operation::refused("stop"))?;
    operation::carry_out(session, plan, InventoryChanges::default()).await
}
