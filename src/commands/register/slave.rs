//! `register slave` adds a slave to the inventory.

use dkc_base::ids::{HostAddress, SlaveId};
use dkc_inventory::edit::{self, RegisterSlave};
use uuid::Uuid;

use crate::errors::CommandError;
use crate::execution::session::Session;
use crate::hosts::observe::playground;
use crate::words::arguments::{CLUSTER, OptionalCluster};

#[derive(Debug, clap::Args)]
#[command(mut_arg(CLUSTER, |arg| arg.help("Cluster that the slave connects to (default: the one chosen with use, or the only one)")))]
pub struct Args {
    #[command(flatten)]
    pub of: OptionalCluster,
    /// Slave id (default: the smallest free one)
    #[arg(long, value_name = "ID")]
    pub id: Option<SlaveId>,
    /// Host that runs the slave (default: this machine)
    #[arg(long, value_name = "HOST", add = crate::words::complete::hosts())]
    pub host: Option<HostAddress>,
}

pub(crate) fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
    let cluster = session.cluster_name(args.of.name.as_ref())?;
    let inventory = session.inventory()?;
    // A playground has registered this machine under its own address.
    let named = args.host.map(|name| inventory.address_of(&name));
    let host = named.or_else(|| playground::find(&inventory).map(|(host, _)| host.clone()));
    let is_running = inventory.clusters.get(&cluster).is_some_and(|cluster| cluster.founded);
    let request = RegisterSlave { cluster, id: args.id, host };
    session.edit(|inventory| edit::register_slave(inventory, &request, &mut Uuid::new_v4))?;
    if is_running && session.is_on_screen() && !session.settings.dry_run {
        session
            .ui
            .say("note: once the slave has a pair, which gives it a port, deploy and start make it run");
    }
    Ok(())
}
