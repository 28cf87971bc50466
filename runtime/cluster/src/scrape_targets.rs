//! Describes nodes as targets of Prometheus, for its configuration file and for its HTTP service discovery.
//!
//! *Invariant:* both give a server the same labels, so Prometheus scrapes it only once.

use std::collections::BTreeMap;

use dkc_base::ids::{ClusterName, HostAddress, NodeAddress};
use dkc_base::ordering::Order;
use serde_json::{Value, json};

use crate::config::NodeConfig;
use crate::ring::RingMap;

/// The path of the service discovery on a server's metrics port.
pub const DISCOVERY_PATH: &str = "/servers";

/// Returns the target group of the nodes of one role on one host. The node that binds the port first keeps
/// it, so the label `node` names them all.
pub fn target_group(cluster: &ClusterName, role: &str, address: &NodeAddress, nodes: &[String]) -> Value {
    let mut labels = json!({ "job": format!("dkc-{role}"), "cluster": cluster, "node": nodes.join(" or ") });
    if role == "server" {
        // The alert rules compare this label with the metric `dkc_member`.
        labels["ring_host"] = address.host.as_str().into();
    }
    json!({ "targets": [address.to_string()], "labels": labels })
}

/// Returns the names of the ring's members on each host.
pub fn members_by_host(config: &NodeConfig, ring: &RingMap) -> BTreeMap<HostAddress, Vec<String>> {
    let (mut members, mut by_host) = (Vec::from_iter(&ring.nodes), BTreeMap::<_, Vec<String>>::new());
    members.order_by_key(|member| member.number);
    for member in members {
        let address = config.moved.get(&member.uuid).unwrap_or(&member.address);
        by_host
            .entry(address.host.clone())
            .or_default()
            .push(format!("{}-{}", config.cluster, member.number));
    }
    by_host
}

/// Returns the reply to a request for [`DISCOVERY_PATH`].
pub fn discovery_text(config: &NodeConfig, ring: &RingMap) -> String {
    let port = config.parameters.metrics_port;
    let hosts = members_by_host(config, ring).into_iter();
    let groups = hosts
        .map(|(host, nodes)| target_group(&config.cluster, "server", &NodeAddress { host, port }, &nodes));
    format!("{}\n", Value::from_iter(groups))
}
