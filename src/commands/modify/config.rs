//! `modify config` changes the parameters of a configuration group, or of a single cluster.

use crate::commands::register::{edit_parameters, parse_parameters};
use crate::errors::CommandError;
use crate::execution::session::Session;
use crate::words::arguments::ConfigOrCluster;
use crate::words::foreign_settings::Subject;

#[derive(Debug, clap::Args)]
#[command(
    after_help = "EXAMPLES\n  modify config -n prod log_level=debug\n  modify config -n prod --reset log_level\n  modify config -c c0 memory_bytes=2147483648"
)]
pub struct Args {
    #[command(flatten)]
    pub of: ConfigOrCluster,
    /// Parameters to set; sizes and times take units, as in memory_bytes=2GiB request_deadline_ms=5s
    #[arg(value_name = "KEY=VALUE", required_unless_present = "reset", add = crate::words::complete::parameters())]
    pub parameters: Vec<String>,
    /// Reset a parameter to its default, or for a cluster to the value of its group; repeatable
    #[arg(long, alias = "unset", value_name = "KEY")]
    pub reset: Vec<String>,
}

pub(crate) fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
    let (inventory, target) = (&session.inventory()?, session.config_target(&args.of));
    Subject { inventory, target: target.as_ref().ok(), namespace: None }
        .check_parameters(&args.parameters)?;
    let set = parse_parameters(&args.parameters, inventory)?;
    edit_parameters(session, target?, set, args.reset)
}
