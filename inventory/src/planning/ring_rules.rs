//! Defines the refusals about a cluster's ring that several planners share.

use dkc_base::ids::ClusterName;

use super::Refusal;
use crate::facts::observed::{HostView, ObservedState};
use crate::facts::ring_facts::RingFacts;
use crate::wanted::model::{Inventory, NodeName};
use crate::wording::error_ids;

/// Returns the facts of a cluster's ring, or refuses because no server reported it. The message names the
/// first unreachable host, since the servers may well be running.
pub(super) fn require_ring<'a>(
    inventory: &Inventory,
    observed: &'a ObservedState,
    cluster: &ClusterName,
) -> Result<RingFacts<'a>, Refusal> {
    RingFacts::of(inventory, observed, cluster).ok_or_else(|| {
        let silence = |node: &NodeName| match observed.hosts.get_key_value(&inventory.host_of(node)?)? {
            (host, HostView::Silent { message, .. }) => Some(format!(" ({host}: {message})")),
            (_, HostView::Facts(_)) => None,
        };
        let silence = inventory.servers_of(cluster).iter().find_map(silence).unwrap_or_default();
        Refusal::refuse_silent_ring(cluster, &format!("no server that knows the ring answers{silence}"))
    })
}

impl Refusal {
    pub(crate) fn refuse_silent_ring(cluster: &ClusterName, reason: &str) -> Refusal {
        Refusal::new(error_ids::RING_SILENT, format!("the ring of {cluster} is unreachable: {reason}"))
            .advise([format!(
                "start cluster -n {cluster}   (members change only while it runs), then run the command again"
            )])
    }

    pub(crate) fn not_serving(cluster: &ClusterName, reason: &str) -> Refusal {
        Refusal::new(error_ids::NOT_SERVING, format!("{cluster} does not serve all data: {reason}")).advise([
            format!("status cluster -n {cluster}"),
            format!("start cluster -n {cluster}"),
            format!("or, if a majority of its servers is lost for good: recover -n {cluster} --dry-run"),
        ])
    }

    pub(crate) fn refuse_merging(cluster: &ClusterName, state: &str) -> Refusal {
        Refusal::new(error_ids::MERGING, format!("{cluster} is already merging: {state}")).advise([
            format!("status cluster -n {cluster} --watch   (wait until it completes)"),
            format!("or: ring abortmerge -n {cluster}"),
        ])
    }
}
