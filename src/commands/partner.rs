//! Finds the partner of a cluster, which is its standby or its primary. The inventory does not record pairs,
//! so only the running servers know them.

use dkc_base::ids::ClusterName;
use dkc_cluster::feed::ClusterRole;
use dkc_inventory::model::Inventory;
use dkc_inventory::observed::ObservedState;
use dkc_inventory::ring_facts::RingFacts;

use crate::error::CommandError;
use crate::operation;
use crate::session::Session;

/// Observes a cluster's servers, and the servers and slaves of its partner if it has one.
pub async fn observe_pair(
    session: &mut Session,
    verb: &str,
    cluster: &ClusterName,
) -> Result<(Inventory, ObservedState), CommandError> {
    let mut hosts = operation::cluster_hosts(verb, &session.inventory()?, cluster)?;
    let (inventory, observed) = operation::observe(session, hosts.clone()).await?;
    let partner = RingFacts::of(&inventory, &observed, cluster).and_then(|facts| facts.partner(&inventory));
    let Some(partner) = partner else { return Ok((inventory, observed)) };
    hosts.extend(inventory.nodes_of(partner).iter().filter_map(|node| inventory.host_of(node)));
    operation::observe(session, hosts).await
}

/// Warns before `recover` replaces a cluster that has a standby or a primary. The damaged cluster has no
/// quorum and cannot report its partner, so this function asks all other clusters whether they are paired
/// with it.
pub async fn warn_before_recovery(session: &mut Session, cluster: &ClusterName) -> Result<(), CommandError> {
    let inventory = session.inventory()?;
    let id = inventory.clusters.get(cluster).map(|known| known.id);
    let others = inventory.clusters.iter().filter(|(name, other)| *name != cluster && other.founded);
    let others: Vec<_> = others.map(|(name, _)| name).collect();
    if others.is_empty() {
        return Ok(());
    }
    let hosts = operation::hosts_of_clusters("recover", &inventory, &others)?;
    let (_, observed) = operation::observe(session, hosts).await?;
    let warning = others.into_iter().find_map(|other| {
        let status = RingFacts::of(&inventory, &observed, other)?.standby()?;
        (Some(status.partner_id) == id).then(|| match status.role {
            ClusterRole::Primary => format!(
                "{other} is the primary of {cluster}, and both would accept writes; instead, run destroy cluster -n {cluster} \
                 and standby remove -n {other}, and create a new standby"
            ),
            ClusterRole::Standby => format!(
                "{other} is the standby of {cluster} and cannot follow the recovered cluster; to take over without a \
                 recovery: standby promote -n {other} --force"
            ),
            ClusterRole::Fenced => format!("{other} stays fenced, and cannot follow the recovered cluster"),
        })
    });
    warning.inspect(|warning| session.ui.warn(warning));
    Ok(())
}
