//! Warns if an upgrade or a rollback would leave a standby with an earlier release than its primary. The
//! standby might then not understand the primary's changes.

use dkc_base::ids::ClusterName;
use dkc_cluster::feed::ClusterRole;

use super::trial::{installed_versions, target_versions};
use super::upgrade::UpgradeRequest;
use crate::facts::observed::ObservedState;
use crate::facts::ring_facts::RingFacts;
use crate::wanted::model::{Inventory, NodeName};

/// Returns the warning for the plan's impact, if the partner cluster should go first. `of_partner` has the
/// facts about the hosts of the partner's servers.
pub fn upgrade_order_warning(
    inventory: &Inventory,
    observed: &ObservedState,
    of_partner: &ObservedState,
    request: &UpgradeRequest,
) -> Option<String> {
    let name = &request.cluster;
    let ring = RingFacts::of(inventory, observed, name)?;
    let (role, partner) = (ring.standby()?.role, ring.partner(inventory)?);
    let wire_versions = |observed: &ObservedState, cluster: &ClusterName| {
        let of_server = |node: &NodeName| Some(installed_versions(inventory, observed, node)?.wire.newest);
        Vec::from_iter(inventory.servers_of(cluster).iter().filter_map(of_server))
    };
    let previous = |node: &NodeName| {
        let facts = observed.facts(&inventory.host_of(node)?)?;
        Some(facts.program_versions.get(facts.nodes.get(node)?.program_before.as_ref()?)?.wire.newest)
    };
    let after = match target_versions(observed, &request.to) {
        Some(target) => target.wire.newest,
        None => inventory.servers_of(name).iter().filter_map(previous).min()?,
    };
    let (own, others) = (wire_versions(observed, name), wire_versions(of_partner, partner));
    let has_earlier = |versions: &[u32]| versions.iter().any(|version| *version < after);
    let has_later = |versions: &[u32]| versions.iter().any(|version| *version > after);
    match role {
        ClusterRole::Primary if has_earlier(&own) && has_earlier(&others) => Some(format!(
            "the standby {partner} runs an earlier release, and may stop following; upgrade {partner} first"
        )),
        ClusterRole::Standby if has_later(&own) && has_later(&others) => Some(format!(
            "the primary {partner} runs a later release, so {name} may stop following; roll back {partner} first"
        )),
        _ => None,
    }
}
