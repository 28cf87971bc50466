//! Reads the forms that only the journals and the node files of earlier releases have.

use dkc_base::ids::ClusterName;
use dkc_cluster::config::{Parameters, Protocol, Vocabulary};
use dkc_cluster::meta::OperationId;
use dkc_kv::VALUE_MAX_BYTES_LIMIT;
use serde::de::DeserializeOwned;

use crate::facts::observed::ObservedState;
use crate::wanted::model::{Inventory, NodeName};

/// Releases 0.4.0 and 0.5.0 store the steps of a namespace's move as JSON in the `holder` of a `TakeOver`
/// with the nil id. Returns such a step's action.
pub(super) fn action_in_take_over<T: DeserializeOwned>(id: OperationId, holder: &str) -> Option<T> {
    id.0.is_nil().then(|| serde_json::from_str(holder).ok()).flatten()
}

/// Returns whether the operator accepted the loss of a quorum. Before 0.5.0, only the command line says so.
pub(super) fn allows_no_quorum(command: &str) -> bool {
    command.split(' ').any(|word| word == "--allow-no-quorum")
}

/// Returns whether a memcached pair of 0.3.0 or earlier accepts values of 64 MiB. Later releases give such a
/// pair 1 MiB, unless `memcached_value_max_bytes` is set.
pub(super) fn memcached_would_lose_its_limit(
    inventory: &Inventory,
    observed: &ObservedState,
    name: &ClusterName,
) -> bool {
    let Some(cluster) = inventory.clusters.get(name) else { return false };
    let has_large_values = |node: &NodeName| {
        let earlier = observed.node(node).filter(|view| view.vocabulary() <= Vocabulary(8));
        earlier.and_then(|view| view.written_config()).is_some_and(|config| {
            config.parameters.value_max_bytes == VALUE_MAX_BYTES_LIMIT as u64
                && config.pairs().iter().any(|pair| pair.protocol == Protocol::Memcache)
        })
    };
    !inventory.overrides_of(cluster).contains_key(Parameters::MEMCACHED_VALUE_MAX)
        && inventory.nodes_of(name).iter().any(has_large_values)
}
