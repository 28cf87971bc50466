//! `register cluster` adds a cluster and its servers to the inventory.

use dkc_base::ids::NodeAddress;
use dkc_inventory::edit::{self, RegisterCluster};
use uuid::Uuid;

use super::parse_config;
use crate::errors::CommandError;
use crate::execution::session::Session;
use crate::hosts::fleet::names::with_alias_users;
use crate::words::arguments::{NewCluster, NewClusterSettings};

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    pub of: NewCluster,
    /// Servers (default port: 8020)
    #[arg(required = true, value_name = "HOST:PORT", add = crate::words::complete::hosts())]
    pub servers: Vec<NodeAddress>,
    #[command(flatten)]
    pub shape: NewClusterSettings,
}

pub(crate) fn run(session: &mut Session, mut args: Args) -> Result<(), CommandError> {
    let (config, parameters) = parse_config(&args.shape.config, &session.context().inventory)?;
    let inventory = session.inventory()?;
    args.servers.iter_mut().for_each(|server| server.host = inventory.address_of(&server.host));
    let request = RegisterCluster {
        name: args.of.name,
        servers: args.servers,
        replicas: args.shape.replicas,
        tablets: args.shape.tablets,
        config,
        parameters,
    };
    session.edit(|inventory| {
        edit::register_cluster(inventory, &request, &mut Uuid::new_v4)
            .map(edit::with_initial_limits)
            .map(with_alias_users)
    })
}
