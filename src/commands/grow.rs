//! `grow` adds servers to a running cluster. All of them join in one merge, so data moves only once.

use dkc_base::ids::NodeAddress;

use super::change_members::{self, MemberChangeArgs, MemberChanges};
use crate::arguments::OptionalCluster;
use crate::error::{CommandError, remedy};
use crate::session::Session;

/// Add servers to a running cluster
///
/// Registers and installs the servers, adds them to the ring and moves their share of the data while the
/// cluster keeps serving. Unknown hosts are registered with defaults. Several servers join in one merge.
/// Ctrl-C stops waiting; continue with resume or the same command, or roll back with ring abortmerge.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "EXAMPLES\n  grow -n c0 10.77.0.14:8020\n  grow -n c0 10.77.0.14 10.77.0.15 --dry-run\n  grow -n c0 10.77.0.14 --stage"
)]
pub struct Args {
    #[command(flatten)]
    pub of: OptionalCluster,
    /// New servers (default port: 8020)
    #[arg(required = true, value_name = "HOST:PORT", add = crate::complete::hosts())]
    pub servers: Vec<NodeAddress>,
    #[command(flatten)]
    pub how: MemberChangeArgs,
}

pub async fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
    let (inventory, mut joining) = (session.inventory()?, args.servers);
    // Other verbs take a noun, so `grow cluster HOST` does not mean a host named "cluster".
    let is_noun = |first: &NodeAddress| {
        ["cluster", "css"].contains(&first.host.as_str()) && !inventory.hosts.contains_key(&first.host)
    };
    if joining.first().is_some_and(is_noun) {
        joining.remove(0);
    }
    if joining.is_empty() {
        let advice = remedy::on_spare_host("grow HOST:PORT");
        return Err(CommandError::usage("grow: no server is given").next(advice));
    }
    let cluster = session.cluster_name(args.of.name.as_ref())?;
    let wanted = MemberChanges::new(cluster, joining, Vec::new(), args.how.allow_no_tolerance);
    change_members::run(session, "grow", wanted, &args.how).await
}
