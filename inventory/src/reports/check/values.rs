//! Advises raising an old cluster's value limit, because applications for Redis expect larger values to fit.

use dkc_base::ids::ClusterName;
use dkc_base::text::join;
use dkc_cluster::config::{Parameter, Parameters, Protocol};

use super::{Finding, Grade, finding};
use crate::wanted::model::Inventory;

/// Warns of a cluster whose Redis pairs refuse values above 1 MiB, unless the operator has chosen that.
pub fn value_limit(inventory: &Inventory, name: &ClusterName) -> Option<Finding> {
    let cluster = inventory.clusters.get(name)?;
    let limits = Parameters::initial_limits(&inventory.overrides_of(cluster));
    let mut pairs =
        inventory.slaves.values().filter(|slave| slave.cluster == *name).flat_map(|slave| &slave.pairs);
    if limits.is_empty() || !pairs.any(|pair| pair.protocol == Protocol::Redis) {
        return None;
    }
    let settings = limits
        .iter()
        .filter_map(|(name, value)| Some(format!("{name}={}", Parameter::named(name)?.spell(value))));
    let advice = format!("modify config -c {name} {}, then apply config -c {name}", join(settings, " "));
    let message = format!("{name} refuses values above 1 MiB, and some clients of Redis hide that error");
    let host = &cluster.servers.first()?.address.host;
    Some(Finding { advice: Some(advice), ..finding(host, Grade::Warn, "cluster", message) })
}
