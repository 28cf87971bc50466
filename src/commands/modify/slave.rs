//! `modify slave` changes a slave's host or cluster.

use dkc_base::ids::{HostAddress, SlaveId};
use dkc_inventory::edit::{self, ModifySlave};

use super::field_change;
use crate::errors::CommandError;
use crate::execution::session::Session;
use crate::words::arguments::{CLUSTER, OptionalCluster};

#[derive(Debug, clap::Args)]
#[command(mut_arg(CLUSTER, |arg| arg.help("The cluster it connects to (default: unchanged)")))]
pub struct Args {
    /// Slave id
    #[arg(long, value_name = "ID", add = crate::words::complete::slaves())]
    pub id: SlaveId,
    #[command(flatten)]
    pub of: OptionalCluster,
    /// The host it runs on
    #[arg(long, value_name = "HOST", conflicts_with = "here", add = crate::words::complete::hosts())]
    pub host: Option<HostAddress>,
    /// Run it on this machine
    #[arg(long)]
    pub here: bool,
}

pub(crate) fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
    let inventory = session.inventory()?;
    let host = args.host.map(|name| inventory.address_of(&name));
    let request = ModifySlave { id: args.id, cluster: args.of.name, host: field_change(host, args.here) };
    session.edit(|inventory| edit::modify_slave(inventory, &request))
}
