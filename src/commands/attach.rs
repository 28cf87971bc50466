//! `attach` brings detached or new servers into the ring.

use dkc_base::ids::{ClusterName, MemberNo, NodeAddress};
use dkc_inventory::planning::Target;
use dkc_inventory::ring_facts::RingFacts;

use super::apply;
use super::change_members::{self, MemberChanges};
use crate::errors::CommandError;
use crate::execution::operation;
use crate::execution::session::Session;
use crate::words::arguments::OptionalCluster;

/// Bring detached or new servers into the ring
///
/// Name a detached member by its number, and a new server by its address as for grow. attach starts the
/// servers if needed and moves their share of the data while the cluster keeps serving. A server that is
/// detached from another cluster is first removed from that cluster.
#[derive(Debug, clap::Args)]
#[command(after_help = "EXAMPLES\n  attach -n c0 --no 3\n  attach -n c0 10.77.0.14:8020 --dry-run")]
pub struct Args {
    #[command(flatten)]
    pub of: OptionalCluster,
    /// Detached member; repeatable
    #[arg(short = 'N', long = "no", value_name = "NO", add = crate::words::complete::members(), required_unless_present = "servers")]
    pub no: Vec<MemberNo>,
    /// New servers (default port: 8020)
    #[arg(value_name = "HOST:PORT", add = crate::words::complete::hosts())]
    pub servers: Vec<NodeAddress>,
    /// Proceed although a member is down and no further failure is tolerated
    #[arg(long)]
    pub allow_no_tolerance: bool,
}

pub(crate) async fn run(session: &mut Session, mut args: Args) -> Result<(), CommandError> {
    let cluster = session.cluster_name(args.of.name.as_ref())?;
    let inventory = session.inventory()?;
    args.servers.iter_mut().for_each(|server| server.host = inventory.address_of(&server.host));
    let named = Target::Servers { cluster: cluster.clone(), numbers: args.no.clone() };
    named.nodes(&inventory).map_err(operation::refused("attach"))?;
    for address in &args.servers {
        if leave_other_cluster(session, &cluster, address).await? && session.settings.dry_run {
            session.ui.say(&format!("then {address} joins {cluster} as a new server"));
            return Ok(());
        }
    }
    let known = args.no.iter().filter_map(|number| inventory.server(&cluster, *number));
    let joining = known.map(|server| server.address.clone()).chain(args.servers).collect();
    let wanted = MemberChanges::new(cluster, joining, Vec::new(), args.allow_no_tolerance);
    change_members::apply(session, "attach", &wanted).await
}

/// If the server at `address` is a detached member of another cluster, removes it from that cluster and
/// returns true.
async fn leave_other_cluster(
    session: &mut Session,
    own: &ClusterName,
    address: &NodeAddress,
) -> Result<bool, CommandError> {
    let inventory = session.inventory()?;
    let mut others = inventory.clusters.iter().filter(|(name, _)| *name != own);
    let member = others.find_map(|(name, cluster)| {
        Some((name, cluster.servers.iter().find(|server| server.address == *address)?.number))
    });
    let Some((name, number)) = member else { return Ok(false) };
    let (_, observed) =
        operation::observe(session, apply::hosts(&inventory, std::slice::from_ref(name))).await?;
    if !RingFacts::of(&inventory, &observed, name).is_some_and(|ring| ring.holds_nothing(number)) {
        return Ok(false);
    }
    let wanted = MemberChanges::new(name.clone(), Vec::new(), vec![number], false);
    change_members::apply(session, "attach", &wanted).await?;
    Ok(true)
}
