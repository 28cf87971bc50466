//! Observes a host from a backup node, which can only ask the daemons.
//!
//! *Invariant:* as after a roll call, the facts have no root, and a daemon that answers counts as properly
//! installed. No problem is reported merely because the host's files are out of sight.

use dkc_base::ids::HostAddress;
use dkc_base::ordering::Gather;
use dkc_cluster::config::paths;
use dkc_inventory::model::{DEPLOYED_UNSEEN, Inventory, NodeName};
use dkc_inventory::observed::{HostFacts, NodeView, RunState, Silence};
use dkc_platform::concurrent::join_all;

use super::certificates;
use super::daemons::Daemons;
use super::facts::empty_facts;
use super::node_location::open;
use crate::hosts::fleet::{Fleet, Host, HostError};

/// Fails if no node of the host answers.
pub(super) async fn facts_of(
    fleet: &Fleet,
    inventory: &Inventory,
    address: &HostAddress,
    daemons: &Daemons,
) -> Result<HostFacts, HostError> {
    let (host, nodes) = (open(fleet, inventory, address).await?, inventory.nodes_on(address));
    let mut queries = Vec::new();
    for node in &nodes {
        queries.push(view_of(inventory, &host, node, daemons));
    }
    let views = join_all(queries).await;
    if let Some(NodeView { run: RunState::Failing { message, .. }, .. }) = views.first()
        && !views.iter().any(NodeView::is_running)
    {
        let (host, message) = (address.clone(), message.clone());
        return Err(HostError::Silent { host, kind: Silence::Unreachable, message });
    }
    Ok(HostFacts { nodes: nodes.into_iter().zip(views).gather(), ..empty_facts() })
}

async fn view_of(inventory: &Inventory, host: &Host, node: &NodeName, daemons: &Daemons) -> NodeView {
    let mut view = NodeView {
        exists: true,
        identity: inventory.uuid_of(node),
        has_run: true,
        is_wanted: true,
        files: [(paths::CONFIG.to_owned(), DEPLOYED_UNSEEN.to_owned())].into(),
        ..NodeView::default()
    };
    let message = match host.control(&node.to_string()).await {
        Ok(control) => {
            daemons.query_with(control, &mut view).await;
            "it accepts a connection, but gives no status".to_owned()
        }
        Err(HostError::NoDaemon { reason, .. }) => reason,
        Err(error) => error.to_string(),
    };
    let status = view.status.as_deref();
    view.certificate_days =
        status.and_then(|status| certificates::days_until(status.certificate.as_ref()?.until_s));
    view.run = status.map_or(RunState::failed(message), |status| RunState::Running { pid: status.pid });
    view
}
