//! `replace` swaps a member for a new server. The old member may be running, stopped or lost.

use dkc_base::ids::{MemberNo, NodeAddress};

use super::change_members::{self, MemberChangeArgs, MemberChanges};
use super::launch::hosts::NewHostArgs;
use crate::errors::CommandError;
use crate::execution::new_hosts::Destination;
use crate::execution::session::Session;
use crate::words::arguments::OptionalCluster;
use crate::words::syntax::{Context, Outline, Shape, Syntax, slots};

/// Replace a server with a new one
///
/// The new server joins and the old one leaves in one merge while the cluster keeps serving. The old server
/// may be running, stopped, or lost with its host.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "EXAMPLES\n  replace -n c0 --no 2 --address 10.77.0.14:8020\n  replace -n c0 --no 2 --address 10.77.0.14 --dry-run"
)]
#[command(add = syntax())]
pub struct Args {
    #[command(flatten)]
    pub of: OptionalCluster,
    /// Member to replace
    #[arg(short = 'N', long = "no", value_name = "NO", add = crate::words::complete::members())]
    pub no: MemberNo,
    /// New server (default port: 8020). Its host may be USER@HOST, an alias or an ssh:// URL
    #[arg(short = 'a', long, value_name = "HOST:PORT", add = crate::words::complete::hosts())]
    pub address: Destination,
    #[command(flatten)]
    pub how: MemberChangeArgs,
    #[command(flatten)]
    pub new_hosts: NewHostArgs,
}

fn syntax() -> Syntax {
    Syntax::new()
        .verbs("swap")
        .main("address", Shape::Any)
        .implied_options("wait graceful")
        .prepare(without_second_port)
        .search("dead broken")
        .idiom("move|migrate #server NUMBER to HOST", "server NUMBER HOST")
}

pub(crate) async fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
    let cluster = session.cluster_name(args.of.name.as_ref())?;
    let options = args.new_hosts;
    let wanted = MemberChanges {
        joining: options.applied_to_all(vec![args.address]),
        network: options.network(),
        ..MemberChanges::new(cluster, Vec::new(), vec![args.no], args.how.allow_no_tolerance)
    };
    change_members::run(session, "replace", wanted, &args.how).await
}

/// Drops the second address in `replace --address 192.168.1.109:24222 192.168.1.109:24223`. The PAXOS shell
/// used it for UDP.
fn without_second_port(mut outline: Outline, _: &Context) -> Result<Vec<Outline>, CommandError> {
    let host =
        |word: &String| word.parse::<NodeAddress>().ok().filter(|_| word.contains(':')).map(|item| item.host);
    let given = slots::option(outline.command(), "address").and_then(|arg| outline.value(arg)).and_then(host);
    if given.is_some() && outline.has("no") {
        outline.bare.retain(|word| host(word) != given);
    }
    Ok(vec![outline])
}
