//! Asks a cluster's servers which namespaces they store, and which of them are twins.

use std::collections::BTreeSet;

use dkc_base::ids::{ClusterName, Namespace};
use dkc_cluster::control::{ControlReply, ControlRequest};
use dkc_cluster::layout::{LayoutRecord, LayoutRequest};
use dkc_inventory::model::Inventory;

use crate::errors::CommandError;
use crate::execution::operation;
use crate::execution::session::Session;
use crate::hosts::observe;

#[derive(Default)]
pub(crate) struct StoredNamespaces {
    pub names: BTreeSet<Namespace>,
    /// The number of servers that are down or refuse the request. Their namespaces may be missing.
    pub silent: usize,
}

impl StoredNamespaces {
    /// Asks every server, because a one-slot namespace exists only in one tablet.
    pub(crate) async fn query(
        session: &Session,
        inventory: &Inventory,
        cluster: &ClusterName,
    ) -> Result<StoredNamespaces, CommandError> {
        let servers = inventory.servers_of(cluster);
        operation::connect(session, inventory, &servers).await;
        let mut stored = StoredNamespaces::default();
        for some in servers.chunks(observe::WIDTH) {
            let query = async |node| {
                let (host, dir) = observe::home_of(&session.fleet, inventory, node).await?;
                let mut client = host.control(&dir).await?;
                client.ask(&ControlRequest::Namespaces, session.timeout()).await
            };
            let (answers, failures) = operation::ask_each(session, some, query).await?;
            stored.silent += failures.len();
            for (_, answer) in answers {
                match answer {
                    ControlReply::Namespaces(reported) => stored.names.extend(reported),
                    _ => stored.silent += 1,
                }
            }
        }
        Ok(stored)
    }
}

/// Returns the record of twins from the first server that answers.
pub(crate) async fn layout_record(
    session: &Session,
    inventory: &Inventory,
    cluster: &ClusterName,
) -> Option<LayoutRecord> {
    for node in inventory.servers_of(cluster) {
        if let Ok((host, dir)) = observe::home_of(&session.fleet, inventory, &node).await
            && let Ok(mut client) = host.control(&dir).await
            && let Ok(reply) =
                client.ask(&ControlRequest::Layout(LayoutRequest::Status), session.timeout()).await
        {
            return dkc_cluster::control::layout_record(reply.into_layout()).ok();
        }
    }
    None
}
