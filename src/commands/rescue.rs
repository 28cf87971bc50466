//! `rescue` replaces a server whose data is damaged with a new server on the same host, which copies its data
//! from the other replicas.

use dkc_base::ids::MemberNo;
use dkc_inventory::planning::{self, RescueRequest};

use super::change_members::{self, MemberChanges};
use crate::errors::CommandError;
use crate::execution::operation;
use crate::execution::session::Session;
use crate::local::store::holder;
use crate::words::arguments::OptionalCluster;
use crate::words::syntax::{Mark, Syntax};

/// Bring a damaged server back on its own host
///
/// For a server that does not start because its log or state is damaged, lost, or an older copy; status and
/// check say so. A new server on the same host takes its place and gets all data from the others, while the
/// cluster keeps serving. The damaged directory is kept.
///
/// The new server gets another number and port, because a server that has lost acknowledged writes must never
/// vote again. rescue refuses if the other servers lack a majority for some tablet. Use recover then.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "EXAMPLES\n  rescue -n c0 --no 2\n  rescue -n c0 --no 2 --port 8030\n  rescue -n c0 --no 2 --dry-run"
)]
#[command(add = Syntax::new().mark(Mark::Dangerous).search("resync reseed"))]
pub struct Args {
    #[command(flatten)]
    pub of: OptionalCluster,
    /// The damaged server
    #[arg(short = 'N', long = "no", value_name = "NO", add = crate::words::complete::members())]
    pub no: MemberNo,
    /// Port of the new server (default: the next one that is free on the host)
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    pub port: Option<u16>,
    /// Proceed although the server reports no damage
    #[arg(long)]
    pub allow_undamaged: bool,
    /// Proceed although another member is down and no further failure is tolerated
    #[arg(long)]
    pub allow_no_tolerance: bool,
}

pub(crate) async fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
    let cluster = session.cluster_name(args.of.name.as_ref())?;
    let inventory = session.inventory()?;
    let removed = inventory.clusters.get(&cluster).map(|c| c.removed.as_slice()).unwrap_or_default();
    if removed.iter().any(|server| server.number == args.no) {
        return session.nothing_to_do(&format!("nothing to do: No.{} has left {cluster}", args.no));
    }
    let hosts = operation::cluster_hosts("rescue", &inventory, &cluster)?;
    let (inventory, observed) = operation::observe(session, hosts).await?;
    let request = RescueRequest {
        cluster: cluster.clone(),
        number: args.no,
        port: args.port,
        allow_undamaged: args.allow_undamaged,
        holder: holder(),
    };
    let rescue = planning::rescue(&inventory, &observed, &request).map_err(operation::refused("rescue"))?;
    let joining = rescue.address.iter().cloned().collect();
    let wanted = MemberChanges::new(cluster.clone(), joining, vec![args.no], args.allow_no_tolerance);
    let mut prepared = change_members::prepare(session, "rescue", &wanted).await?;
    if !prepared.plan.is_empty() {
        let impact = &mut prepared.plan.impact;
        impact.insert(0, format!("No.{}: {}", args.no, rescue.why));
        impact.push(format!("{} is kept as it is; remove it when it is not needed any more", rescue.kept));
    }
    change_members::carry_out(session, &cluster, prepared).await
}
