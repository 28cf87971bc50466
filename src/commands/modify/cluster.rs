//! `modify cluster` changes a cluster's parameters, configuration group, replicas or tablets.

use dkc_inventory::edit::{self, ModifyCluster};

use crate::commands::register::parse_config;
use crate::errors::CommandError;
use crate::execution::session::Session;
use crate::words::arguments::{CONFIG, ConfigTarget, OptionalCluster};
use crate::words::foreign_settings::Subject;

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    pub of: OptionalCluster,
    /// Number of replicas; on a running cluster, apply config then adds or removes them
    #[arg(long, value_name = "COUNT")]
    pub replicas: Option<u32>,
    /// Number of tablets; only before the first start
    #[arg(long, value_name = "COUNT")]
    pub tablets: Option<u16>,
    /// Attach a configuration group, or set a parameter for this cluster only, such as memory_bytes=2GiB;
    /// repeatable
    #[arg(long, value_name = "NAME|KEY=VALUE", add = crate::words::complete::configs_and_parameters())]
    pub config: Vec<String>,
    /// Remove this cluster's own value of a parameter, or with the word config detach its configuration
    /// group; repeatable
    #[arg(long, value_name = "KEY")]
    pub reset: Vec<String>,
}

pub(crate) fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
    let target = session.cluster_name(args.of.name.as_ref()).ok().map(ConfigTarget::Cluster);
    let parameters: Vec<String> = args.config.iter().filter(|word| word.contains('=')).cloned().collect();
    Subject { inventory: &session.inventory()?, target: target.as_ref(), namespace: None }
        .check_parameters(&parameters)?;
    let (config, set) = parse_config(&args.config, &session.context().inventory)?;
    let (detach, unset): (Vec<String>, Vec<String>) = args.reset.into_iter().partition(|key| key == CONFIG);
    let request = ModifyCluster {
        name: session.cluster_name(args.of.name.as_ref())?,
        replicas: args.replicas,
        tablets: args.tablets,
        config: super::field_change(config, !detach.is_empty()),
        set,
        unset,
    };
    session.edit(|inventory| edit::modify_cluster(inventory, &request))
}
