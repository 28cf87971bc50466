//! Implements `show cluster` and `list cluster`.

use dkc_base::ids::{ClusterName, HostAddress};

use super::{ShowOutput, field};
use crate::edit::{EditError, known_cluster, remove_initial_limits};
use crate::wanted::fitted;
use crate::wanted::model::{Cluster, Inventory, Server};
use crate::wording::document::Document;

/// Selects the clusters that match all fields that are set.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClusterFilter {
    /// The cluster's name, which must be registered.
    pub name: Option<ClusterName>,
    /// A host on which the cluster must have a server.
    pub host: Option<HostAddress>,
}

/// Returns the names of the matching clusters, sorted.
pub fn list_clusters(inventory: &Inventory, filter: &ClusterFilter) -> Result<Vec<String>, EditError> {
    Ok(select(inventory, filter)?.into_iter().map(|(name, _)| name.to_string()).collect())
}

/// Returns one document per matching cluster, and one table row per server.
pub fn show_clusters(inventory: &Inventory, filter: &ClusterFilter) -> Result<ShowOutput, EditError> {
    let mut shown = ShowOutput::new(&["CLUSTER", "No.", "ADDRESS", "REPLICAS", "TABLETS", "DEPLOYED"]);
    for (name, cluster) in select(inventory, filter)? {
        shown.documents.push(Document::Map(fields(name, cluster)));
        shown.rows.extend(cluster.servers.iter().map(|server| row(name, cluster, server)));
    }
    Ok(shown)
}

fn select<'a>(
    inventory: &'a Inventory,
    filter: &ClusterFilter,
) -> Result<Vec<(&'a ClusterName, &'a Cluster)>, EditError> {
    if let Some(name) = &filter.name {
        known_cluster(inventory, name)?;
    }
    let matches = |(name, cluster): &(&ClusterName, &Cluster)| {
        filter.name.as_ref().is_none_or(|wanted| wanted == *name)
            && filter.host.as_ref().is_none_or(|host| cluster.servers.iter().any(|s| s.address.host == *host))
    };
    Ok(inventory.clusters.iter().filter(matches).collect())
}

fn fields(name: &ClusterName, cluster: &Cluster) -> Vec<(String, Document)> {
    let servers = cluster.servers.iter().map(|server| {
        Document::Map(vec![
            field("No.", server.number.0),
            field("address", server.address.host.to_string()),
            field("port", server.address.port),
        ])
    });
    let mut fields = vec![
        field("name", name.to_string()),
        field("replicas", cluster.replicas),
        field("tablets", cluster.tablets),
    ];
    let mut chosen = fitted::chosen(&cluster.parameters);
    remove_initial_limits(&mut chosen);
    let set = chosen.iter().map(|(name, value)| field(name, value.clone()));
    let set = (!chosen.is_empty()).then(|| Document::Map(set.collect()));
    fields.extend(cluster.config.iter().map(|config| field("config", config.to_string())));
    fields.extend(set.map(|set| field("parameters", set)));
    fields.push(field("server", Document::List(servers.collect())));
    fields
}

fn row(name: &ClusterName, cluster: &Cluster, server: &Server) -> Vec<String> {
    vec![
        name.to_string(),
        server.number.to_string(),
        server.address.to_string(),
        cluster.replicas.to_string(),
        cluster.tablets.to_string(),
        if server.deployed.is_some() { "yes" } else { "no" }.into(),
    ]
}
