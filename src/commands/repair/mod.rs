//! `repair` makes a stopped tablet skip a log entry, or rebuilds one replica from another.

pub(crate) mod compare;
mod rebuild;
mod servers;
mod skip;

use crate::errors::CommandError;
use crate::execution::session::Session;
use crate::words::syntax::{Mark, Syntax};
use crate::words::target::Kind;

/// Repair a stopped tablet or a bad replica
///
/// status prints the exact command when one is needed.
#[derive(Debug, clap::Subcommand)]
#[command(
    after_help = "EXAMPLES\n  repair skip -n c0 --tablet 3 --entry 1742\n  repair rebuild -n c0 --tablet 3 --no 2"
)]
#[command(add = syntax())]
pub enum Args {
    Skip(skip::Args),
    Rebuild(rebuild::Args),
}

fn syntax() -> Syntax {
    Syntax::new()
        .instead(&[Kind::Server, Kind::Host], "help accidents")
        .mark(Mark::Dangerous)
        .search("fix heal corrupt")
}

pub(crate) async fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
    match args {
        Args::Skip(args) => skip::run(session, args).await,
        Args::Rebuild(args) => rebuild::run(session, args).await,
    }
}
