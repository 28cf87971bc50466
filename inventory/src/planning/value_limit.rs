//! Decides whether the servers of a running cluster may get another `value_max_bytes`.
//!
//! The limit decides which writes of a log entry are refused, so all replicas must apply an entry with the
//! same limit. Each entry carries its leader's limit for that reason. Earlier releases neither write nor read
//! it, and a server that is down may still have to apply their entries.

use dkc_base::ids::ClusterName;
use dkc_base::units::Unit;
use dkc_cluster::config::{NodeConfig, layout};
use dkc_cluster::versions::ProgramVersions;
use dkc_cluster::wire::WIRE_VERSION_PLANS;

use super::Refusal;
use crate::facts::observed::{NodeView, ObservedState};
use crate::wanted::model::{Inventory, NodeName};
use crate::words::error_ids;

/// The wire version of the first release whose log entries carry the limit.
const WIRE_VERSION_WITH_LIMIT: u8 = WIRE_VERSION_PLANS;

/// Refuses a lower limit, and a higher one unless every installed server runs a release that can change it.
pub(super) fn value_limit_refusal(
    inventory: &Inventory,
    observed: &ObservedState,
    name: &ClusterName,
) -> Option<Refusal> {
    let cluster = inventory.clusters.get(name).filter(|cluster| cluster.founded)?;
    let wanted = inventory.parameters_of(cluster).ok()?.value_max_bytes;
    let servers = inventory.servers_of(name);
    let highest = servers.iter().filter_map(|node| limit_of(inventory, observed, node)).max()?;
    if highest > wanted {
        let highest = Unit::Bytes.spell(highest);
        let message = format!("value_max_bytes of {name} cannot be lowered from {highest}");
        let refusal = Refusal::new(error_ids::FIXED, message).because("larger values may already be stored");
        return Some(refusal.advise([format!("modify config -c {name} value_max_bytes={highest}")]));
    }
    // Once a server has the new limit, an earlier plan has made this check and its rollout must go on.
    if highest == wanted {
        return None;
    }
    let is_able = |view: &NodeView| {
        let program = view.running_program();
        program.is_some_and(|program| reads_limit(&program.versions))
    };
    let is_installed = |node: &&NodeName| inventory.deployed_of(node).is_some();
    let unable =
        servers.iter().filter(is_installed).find(|node| !observed.node(node).is_some_and(is_able))?;
    let message = format!(
        "value_max_bytes of {name} cannot be raised while {unable} is down or runs an earlier release"
    );
    let advice = "keep the old value for now (undo), then start, replace or upgrade that server first";
    Some(Refusal::new(error_ids::FIXED, message).because("replicas could diverge").advise([advice.into()]))
}

/// Refuses to switch to an earlier release while a server's `value_max_bytes` differs from the inventory's.
/// Earlier releases ignore the limit in log entries, so replicas with different limits could diverge.
pub(super) fn earlier_release_refusal(
    inventory: &Inventory,
    observed: &ObservedState,
    name: &ClusterName,
    target: Option<&ProgramVersions>,
) -> Option<Refusal> {
    let wanted = inventory.parameters_of(inventory.clusters.get(name)?).ok()?.value_max_bytes;
    let differs = |node: &NodeName| limit_of(inventory, observed, node).is_some_and(|limit| limit != wanted);
    (!target.is_some_and(reads_limit) && inventory.servers_of(name).iter().any(differs)).then(|| {
        Refusal::new(error_ids::FIXED, format!("a change of value_max_bytes of {name} is not complete"))
            .because("with that release, replicas could diverge")
            .advise([format!("apply config -c {name}")])
    })
}

fn reads_limit(versions: &ProgramVersions) -> bool {
    versions.wire.newest >= WIRE_VERSION_WITH_LIMIT.into()
}

/// Returns the limit that a server uses, or will use when it starts.
fn limit_of(inventory: &Inventory, observed: &ObservedState, node: &NodeName) -> Option<u64> {
    let view = observed.node(node)?;
    // A file that was edited by hand says nothing about the stored values.
    let text = view.status.as_ref().and_then(|status| status.config_in_use.as_deref());
    let deployed = view.files.get(layout::CONFIG).map(String::as_str) == inventory.deployed_of(node);
    let text = text.or(view.config_text.as_deref().filter(|_| deployed))?;
    Some(NodeConfig::parse(text, layout::CONFIG).ok()?.parameters.value_max_bytes)
}
