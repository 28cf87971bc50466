//! Decides whether the servers of a running cluster may get another `value_max_bytes`.
//!
//! Each log entry carries its leader's limit, so replicas with different limits apply it alike.

use dkc_base::ids::ClusterName;
use dkc_base::units::Unit;
use dkc_cluster::config::{NodeConfig, paths};

use super::Refusal;
use crate::facts::observed::ObservedState;
use crate::wanted::model::{Inventory, NodeName};
use crate::wording::error_ids;

/// Refuses a lower limit.
pub(super) fn value_limit_refusal(
    inventory: &Inventory,
    observed: &ObservedState,
    name: &ClusterName,
) -> Option<Refusal> {
    let cluster = inventory.clusters.get(name).filter(|cluster| cluster.founded)?;
    let wanted = inventory.parameters_of(cluster).ok()?.value_max_bytes;
    let servers = inventory.servers_of(name);
    let highest = servers.iter().filter_map(|node| limit_of(inventory, observed, node)).max()?;
    (highest > wanted).then(|| {
        let highest = Unit::Bytes.spell(highest);
        let message = format!("value_max_bytes of {name} cannot be lowered from {highest}");
        let refusal = Refusal::new(error_ids::FIXED, message).because("larger values may already be stored");
        refusal.advise([format!("modify config -c {name} value_max_bytes={highest}")])
    })
}

/// Returns the limit that a server uses, or will use when it starts.
fn limit_of(inventory: &Inventory, observed: &ObservedState, node: &NodeName) -> Option<u64> {
    let view = observed.node(node)?;
    // A file that was edited by hand says nothing about the stored values.
    let text = view.status.as_ref().and_then(|status| status.config_in_use.as_deref());
    let deployed = view.files.get(paths::CONFIG).map(String::as_str) == inventory.deployed_of(node);
    let text = text.or(view.config_text.as_deref().filter(|_| deployed))?;
    Some(NodeConfig::parse(text, paths::CONFIG).ok()?.parameters.value_max_bytes)
}
