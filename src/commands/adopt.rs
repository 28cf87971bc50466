//! `adopt` adds a slave that joined with a token to the inventory. The slave's configuration is read from its
//! host, and the cluster must confirm its identity.

use std::collections::BTreeSet;

use dkc_base::ids::{HostAddress, NodeUuid, SlaveId};
use dkc_cluster::config::{NodeConfig, Role, paths};
use dkc_inventory::edit::{self, AdoptSlave};
use dkc_inventory::model::{Inventory, NodeName, Slave, this_machine};
use dkc_inventory::observed::{HostView, NodeView, ObservedState};

use super::token::tokens_of;
use crate::errors::{CommandError, codes};
use crate::execution::joined_slave;
use crate::execution::operation;
use crate::execution::session::Session;
use crate::hosts::observe::{self, Scope};
use crate::words::arguments::OptionalCluster;
use crate::words::syntax::{Context, Outline, Shape, Syntax};

/// Take a slave that joined with a token into the inventory
///
/// From then on deploy, status, start, stop and upgrade treat it like a slave that was registered here.
#[derive(Debug, clap::Subcommand)]
#[command(after_help = "EXAMPLES\n  adopt slave -n c0 --id 1000000 --host 10.0.0.20")]
#[command(add = Syntax::new().by_default("slave"))]
pub enum Args {
    /// Take in a slave by its id, as status shows it
    #[command(add = Syntax::new().main("host", Shape::Any).prepare(with_joined_id))]
    Slave {
        #[command(flatten)]
        of: OptionalCluster,
        /// The slave's id
        #[arg(long, value_name = "ID")]
        id: SlaveId,
        /// The host it runs on (default: this machine)
        #[arg(long, value_name = "HOST", add = crate::words::complete::hosts())]
        host: Option<HostAddress>,
        /// The directory of a stopped slave that is not below the host's data directory; it is moved there
        #[arg(long, value_name = "DIR")]
        dir: Option<String>,
    },
}

/// Takes the number of a joined slave for `--id`. A cluster or a host in the line would otherwise stand for
/// the registered slaves that it has.
fn with_joined_id(mut outline: Outline, context: &Context) -> Result<Vec<Outline>, CommandError> {
    let is_joined = |word: &String| {
        word.parse::<SlaveId>().is_ok_and(|id| id >= dkc_cluster::meta::ENROLLED_ID_FIRST)
            && !context.resolver().is_cluster(word)
    };
    if let Some(at) = outline.bare.iter().position(is_joined).filter(|_| !outline.has("id")) {
        let id = outline.bare.remove(at);
        outline.set("id", id);
    }
    Ok(vec![outline])
}

pub(crate) async fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
    let Args::Slave { of, id, host, dir } = args;
    let cluster = session.cluster_name(of.name.as_ref())?;
    let inventory = session.inventory()?;
    let mut hosts: BTreeSet<HostAddress> = operation::cluster_hosts("adopt", &inventory, &cluster)?;
    let host = host.map(|name| inventory.address_of(&name));
    let place = host.clone().unwrap_or_else(this_machine);
    hosts.insert(place.clone());
    let node = NodeName::Slave(cluster.clone(), id);
    // Only nodes of an inventory can be observed, so add the slave to a temporary copy of the inventory.
    let temporary = with_placeholder_slave(&inventory, &node, host.clone());
    let scope = Scope::of(hosts, session.timeout());
    let mut observed = observe::observe(&session.fleet, &temporary, &scope).await;
    operation::pin_learned(session)?;
    let node_uuid = enrolled_uuid(&temporary, &observed, &node)?;
    if let Some(facts) = observed.facts(&place).filter(|facts| !facts.node(&node).exists) {
        let connection =
            observe::open(&session.fleet, &temporary, &place).await.map_err(operation::host_error)?;
        if let Some(joined_slave::Process { dir, .. }) =
            joined_slave::process(&connection, &node, node_uuid).await?
        {
            return Err(refusal(format!("slave {id} runs in {dir}, which is not below {}", facts.root))
                .next(format!("stop slave --id {id}, then adopt it with --dir {}", crate::ui::word(&dir))));
        }
        if let Some(dir) = dir {
            session.ui.say(&format!(
                "{place}: move {dir} to {}/{node}; deploy and start it afterwards",
                facts.root
            ));
            if session.settings.dry_run {
                return Ok(());
            }
            session.confirm("Apply?")?;
            joined_slave::move_to_root(&connection, &node, node_uuid, &dir, &facts.root).await?;
            observed = observe::observe(&session.fleet, &temporary, &scope).await;
        }
    }
    let view = view_of(&observed, &place, &node)?;
    let config = config_of(view, &temporary, &node, node_uuid)?;
    let Role::Slave(role) = config.role else { return Err(refusal(format!("{node} is not a slave"))) };
    let deployed = view.files.get(paths::CONFIG).cloned().unwrap_or_default();
    let request = AdoptSlave { cluster, id, host, node_uuid, pairs: role.pairs, deployed };
    session.edit(|inventory| edit::adopt_slave(inventory, &request))
}

/// Returns a copy of the inventory that has a placeholder for the slave, unless the id is already in use.
fn with_placeholder_slave(inventory: &Inventory, node: &NodeName, host: Option<HostAddress>) -> Inventory {
    let mut temporary = inventory.clone();
    if let NodeName::Slave(cluster, id) = node {
        temporary
            .slaves
            .entry(*id)
            .or_insert_with(|| Slave::new(cluster.clone(), host, NodeUuid(uuid::Uuid::nil())));
    }
    temporary
}

fn refusal(message: String) -> CommandError {
    CommandError::unchanged(&codes::NOT_ADOPTED, message)
}

/// Returns the UUID that the cluster enrolled under the slave's id.
fn enrolled_uuid(
    inventory: &Inventory,
    observed: &ObservedState,
    node: &NodeName,
) -> Result<NodeUuid, CommandError> {
    let (cluster, NodeName::Slave(_, id)) = (node.cluster(), node) else {
        return Err(CommandError::bug("a server is not adopted"));
    };
    let view = tokens_of(inventory, observed, cluster).map_err(|error| error.now_unchanged())?;
    let found = view.enrolled.iter().find(|(_, slave)| slave.id == *id);
    found.map(|(uuid, _)| *uuid).ok_or_else(|| {
        refusal(format!("no slave {id} joined {cluster} with a token"))
            .next(format!("token list -n {cluster}"))
    })
}

fn view_of<'a>(
    observed: &'a ObservedState,
    place: &HostAddress,
    node: &NodeName,
) -> Result<&'a NodeView, CommandError> {
    match observed.hosts.get(place) {
        Some(HostView::Facts(facts)) => match facts.nodes.get(node).filter(|view| view.exists) {
            Some(view) => Ok(view),
            None => Err(refusal(format!("{place} has no {}/{node}", facts.root))
                .next("status shows where each slave that joined is connected from\nif it is in another directory: add --dir DIR")),
},
        Some(HostView::Silent { message, .. }) => {
            Err(CommandError::unchanged(&codes::UNREACHABLE, format!("{place}: {message}")))
        }
        None => Err(CommandError::bug("a host was not asked")),
    }
}

/// Parses the node's configuration from its host, and checks that its cluster id and UUID are the expected
/// ones.
fn config_of(
    view: &NodeView,
    inventory: &Inventory,
    node: &NodeName,
    identity: NodeUuid,
) -> Result<NodeConfig, CommandError> {
    let text = view.config_text.as_deref().unwrap_or_default();
    let config = NodeConfig::parse(text, paths::CONFIG).map_err(|error| refusal(error.to_string()))?;
    let cluster = inventory.clusters.get(node.cluster()).map(|cluster| cluster.id);
    if Some(config.cluster_id) != cluster {
        return Err(refusal(format!("{node} belongs to another cluster ({})", config.cluster_id)));
    }
    if view.marker != Some(identity) || config.node_uuid != identity {
        return Err(refusal(format!("{node} has the identity {}, not {identity}", config.node_uuid)));
    }
    Ok(config)
}
