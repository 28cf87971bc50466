//! Compares the limits of a primary with those of its standby. Each cluster has its own parameters, so an
//! edit of one does not reach the other.

use dkc_base::ids::ClusterName;
use dkc_base::ordering::Gather;
use dkc_base::units::Unit;
use dkc_cluster::feed::ClusterRole;
use dkc_kv::quota::{self, Quotas};

use crate::facts::observed::ObservedState;
use crate::facts::ring_facts::RingFacts;
use crate::wanted::model::Inventory;

/// Returns the lines for the impact of `apply config` on a primary whose standby has other limits.
pub fn standby_limit_differences(
    inventory: &Inventory,
    observed: &ObservedState,
    name: &ClusterName,
) -> Vec<String> {
    let ring = RingFacts::of(inventory, observed, name);
    let ring = ring.filter(|ring| ring.standby().is_some_and(|it| it.role == ClusterRole::Primary));
    let Some(standby) = ring.and_then(|ring| ring.partner(inventory)) else { return Vec::new() };
    let advice =
        |setting: String| format!("modify config -c {standby} {setting}, then apply config -c {standby}");
    let mut lines = Vec::new();

    let limit = |name| Some(inventory.parameters_of(inventory.clusters.get(name)?).ok()?.value_max_bytes);
    if let Some((needed, _)) = limit(name).zip(limit(standby)).filter(|(needed, most)| most < needed) {
        let advice = advice(format!("value_max_bytes={}", Unit::Bytes.spell(needed)));
        lines.push(format!(
            "the standby {standby} cannot store the largest values of {name}; first: {advice}"
        ));
    }
    // After a change of layout, a standby has a quota for both names.
    let quotas = |cluster| -> Quotas {
        let all = inventory.quotas_of(cluster).into_iter();
        all.map(|(namespace, quota)| (inventory.serving_namespace(name, &namespace), quota)).gather()
    };
    if quotas(name) != quotas(standby) {
        let advice = advice(format!("quotas='{}'", quota::spell(&quotas(name))));
        lines.push(format!("the standby {standby} has other quotas than {name}; to match them: {advice}"));
    }
    lines
}
