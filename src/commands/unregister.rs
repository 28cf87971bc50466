//! `unregister` removes entries from the inventory. It does not touch hosts, so it refuses installed entries
//! unless the operator chooses to clean up by hand.
//!
//! The one exception is a slave, whose identity is revoked in its cluster, so that its certificate can no
//! longer be used.

use dkc_base::ids::{HostAddress, SlaveId};
use dkc_inventory::edit::{self, EditOutcome, UnregisterCluster, UnregisterPair, UnregisterSlave};
use dkc_inventory::model::Inventory;

use super::register::{edit_pair, edit_parameters};
use super::tls;
use crate::errors::CommandError;
use crate::execution::session::Session;
use crate::words::arguments::{ConfigTarget, NamedCluster, NamedConfig};
use crate::words::behaviour::{Behaviour, DryRun, Local, Remote};
use crate::words::spellings::{self, REMOVE_VERBS};
use crate::words::syntax::{Context, Owner, Shape, Syntax};
use crate::words::target::Kind;

/// Remove hosts, clusters, slaves, pairs, applications and configuration groups from the inventory
#[derive(Debug, clap::Subcommand)]
#[command(
    after_help = "EXAMPLES\n  unregister host 10.0.0.12\n  unregister cluster -n c0\n  unregister slave --id 0\n  unregister pair --id 0 --listen 127.0.0.1:11211\n  unregister config -n prod"
)]
#[command(add = syntax())]
pub enum Args {
    /// Unregister hosts without nodes
    #[command(add = Syntax::new().phrase(REMOVE_VERBS, "host"))]
    Host {
        /// Hosts to unregister
        #[arg(required = true, value_name = "HOST", add = crate::words::complete::hosts())]
        hosts: Vec<HostAddress>,
    },
    /// Unregister a cluster
    #[command(alias = "css")]
    #[command(add = Syntax::new().phrase("remove rm", "cluster"))]
    Cluster {
        #[command(flatten)]
        of: NamedCluster,
        /// Unregister it although it is installed on hosts; you clean up there
        #[arg(long)]
        forget: bool,
        /// Also unregister its slaves, and revoke their identities if the cluster is installed
        #[arg(long)]
        with_slaves: bool,
        /// Do not revoke those slaves, for example because the cluster is gone
        #[arg(long, requires = "with_slaves")]
        keep_serving: bool,
    },
    /// Unregister a slave, and revoke its identity in the cluster
    ///
    /// The revocation is permanent. At a terminal, dkc asks before it revokes a slave that still serves. To
    /// remove only the inventory's entry, add --keep-serving.
    #[command(alias = "memcache")]
    Slave {
        /// Slave id
        #[arg(long, value_name = "ID", add = crate::words::complete::slaves())]
        id: SlaveId,
        /// Unregister it although it is installed on its host; you clean up there
        #[arg(long)]
        forget: bool,
        /// Do not revoke it, so that it keeps serving
        #[arg(long)]
        keep_serving: bool,
    },
    /// Unregister a pair of a slave
    #[command(add = Syntax::new().phrase(REMOVE_VERBS, "pair").main("listen", Shape::Any))]
    Pair {
        /// Slave id
        #[arg(long, value_name = "ID", add = crate::words::complete::slaves())]
        id: SlaveId,
        /// The pair to change, by its listen address (default: the only one)
        #[arg(long, value_name = "ADDRESS:PORT")]
        listen: Option<String>,
    },
    /// Unregister a configuration group that no cluster is attached to
    #[command(add = Syntax::new().phrase(REMOVE_VERBS, "config"))]
    Config {
        #[command(flatten)]
        named: NamedConfig,
        /// Only these parameters of it
        #[arg(value_name = "KEY", add = crate::words::complete::parameters())]
        parameters: Vec<String>,
    },
    App(super::app::unregister::Args),
}

fn syntax() -> Syntax {
    Syntax::new()
        .verbs("forget deregister")
        .shares("del", owner_of_del)
        .instead(&[Kind::Server, Kind::Host], "remove {}")
}

impl Args {
    pub(crate) fn behaviour(&self) -> Behaviour {
        if matches!(self, Args::App(_)) { Remote(DryRun) } else { Local(DryRun) }
    }
}

pub(crate) async fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
    match args {
        Args::App(args) => Box::pin(super::app::unregister::run(session, args)).await,
        Args::Host { hosts } => session.edit(|inventory| edit::unregister_hosts(inventory, &hosts)),
        Args::Cluster { of: NamedCluster { name }, forget, with_slaves, keep_serving } => {
            let request = UnregisterCluster { name, forget };
            let remove = |inventory: &Inventory| -> Result<_, edit::EditError> {
                let ids = if with_slaves { inventory.slaves_of(&request.name) } else { Vec::new() };
                let mut edited = EditOutcome::nothing(inventory);
                for id in ids {
                    let slave = edit::unregister_slave(&edited.inventory, &UnregisterSlave { id, forget })?;
                    edited = edited.and(slave);
                }
                let cluster = edit::unregister_cluster(&edited.inventory, &request)?;
                Ok(edited.and(cluster))
            };
            // As for a single slave, nothing is revoked unless the edit will succeed.
            let inventory = session.inventory()?;
            remove(&inventory)?;
            for id in inventory.slaves_of(&request.name).into_iter().filter(|_| with_slaves && !keep_serving)
            {
                tls::revoke_before_removal(session, id).await?;
            }
            session.edit(remove)?;
            let is_gone = !session.settings.dry_run;
            session.current_cluster.take_if(|current| is_gone && *current == request.name);
            Ok(())
        }
        Args::Slave { id, forget, keep_serving } => {
            let request = UnregisterSlave { id, forget };
            edit::unregister_slave(&session.inventory()?, &request)?;
            if !keep_serving {
                tls::revoke_before_removal(session, id).await?;
            }
            session.edit(|inventory| edit::unregister_slave(inventory, &request))
        }
        Args::Pair { id, listen } => {
            let request = UnregisterPair { id, listen };
            edit_pair(session, None, |inventory| edit::unregister_pair(inventory, &request))
        }
        Args::Config { named: NamedConfig { name }, parameters } if parameters.is_empty() => {
            session.edit(|inventory| edit::unregister_config(inventory, &name))
        }
        Args::Config { named: NamedConfig { name }, parameters } => {
            edit_parameters(session, ConfigTarget::Config(name), Default::default(), parameters)
        }
    }
}

/// Without a noun, `del c0` deletes a key and never a cluster.
fn owner_of_del(_: &str, arguments: &[String], _: &Context) -> Owner {
    match arguments {
        [] => Owner::Dkc,
        [_] => Owner::Redis,
        [first, ..] => Owner::redis_if(spellings::noun(first).is_none_or(|noun| noun == "key")),
    }
}
