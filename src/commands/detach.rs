//! `detach` takes servers out of the ring and leaves them running, without data.

use dkc_base::ids::MemberNo;

use super::change_members::{self, MemberChanges};
use crate::errors::CommandError;
use crate::execution::session::Session;
use crate::words::arguments::NamedCluster;
use crate::words::syntax::{Mark, Syntax};
use crate::words::target::Kind;

/// Take servers out of the ring and leave them running
///
/// Moves their data to the others first, while the cluster keeps serving. A detached server stays a member,
/// holds no data and counts for no quorum; attach brings it back, shrink removes it. Detaching below the
/// number of replicas requires the word that the plan shows.
#[derive(Debug, clap::Args)]
#[command(after_help = "EXAMPLES\n  detach -n c0 --no 3\n  detach -n c0 --no 3 --no 4 --dry-run")]
#[command(add = Syntax::new().instead(&[Kind::Slave], "stop {}").mark(Mark::OnlyClusterByDefault))]
pub struct Args {
    #[command(flatten)]
    pub of: NamedCluster,
    /// Member to detach; repeatable
    #[arg(short = 'N', long = "no", value_name = "NO", add = crate::words::complete::members(), required = true)]
    pub no: Vec<MemberNo>,
    /// Proceed although a remaining member is down and no further failure is tolerated
    #[arg(long)]
    pub allow_no_tolerance: bool,
}

pub(crate) async fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
    let wanted = MemberChanges {
        is_detached: true,
        ..MemberChanges::new(args.of.name, Vec::new(), args.no, args.allow_no_tolerance)
    };
    change_members::apply(session, "detach", &wanted).await
}
