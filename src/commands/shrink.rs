//! `shrink` removes members from a running cluster, after their data has moved to the remaining ones.

use dkc_base::ids::MemberNo;

use super::change_members::{self, MemberChangeArgs, MemberChanges};
use crate::errors::CommandError;
use crate::execution::session::Session;
use crate::words::arguments::NamedCluster;
use crate::words::spellings::REMOVE_VERBS;
use crate::words::syntax::{Mark, Syntax};
use crate::words::target::Kind;

/// Remove servers from a running cluster
///
/// Moves their data to the others first while the cluster keeps serving; a server that is down can be removed
/// too. A removed server cannot return: its directory stays on its host, marked as removed. Shrinking below
/// the number of replicas requires the word that the plan shows, such as c0@g42.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "EXAMPLES\n  shrink -n c0 --no 3\n  shrink -n c0 --no 3 --no 4 --dry-run\n  shrink -n c0 --no 4 --stage"
)]
#[command(add = syntax())]
pub struct Args {
    #[command(flatten)]
    pub of: NamedCluster,
    /// Member to remove; repeatable
    #[arg(short = 'N', long = "no", value_name = "NO", add = crate::words::complete::members(), required = true)]
    pub no: Vec<MemberNo>,
    #[command(flatten)]
    pub how: MemberChangeArgs,
}

fn syntax() -> Syntax {
    Syntax::new()
        .verbs("decommission scale-in scalein scale-down")
        .phrase(REMOVE_VERBS, "server")
        .phrase("unregister destroy", "server")
        .implied_options("wait graceful")
        .instead(&[Kind::Slave], "stop {}")
        .mark(Mark::OnlyClusterByDefault)
        .mark(Mark::Dangerous)
        .search("retire leave")
        .idiom("retire TARGET", "TARGET")
        .idiom("cluster forget NUMBER", "server NUMBER")
        .refuse(
            "#remove pod TARGET",
            "dkc has no pods; restart the node, or remove it for good",
            "restart TARGET --dry-run\nhelp shrink",
        )
}

pub(crate) async fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
    let wanted = MemberChanges::new(args.of.name, Vec::new(), args.no, args.how.allow_no_tolerance);
    change_members::run(session, "shrink", wanted, &args.how).await
}
