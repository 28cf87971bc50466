//! Lists the pairs that every user of a host can use.

use dkc_base::ids::{HostAddress, Namespace};
use dkc_cluster::config::Pair;

use super::{Finding, Grade, finding};
use crate::facts::observed::HostFacts;
use crate::wanted::model::{Inventory, NodeName};

/// Returns a finding for each open pair that is deployed on the host. The namespaces `default` and
/// `{default}` are open by design, as a new Redis is.
pub(super) fn open_pairs(inventory: &Inventory, host: &HostAddress, facts: &HostFacts) -> Vec<Finding> {
    let mut findings = Vec::new();
    for node in inventory.nodes_on(host) {
        let (NodeName::Slave(_, id), Some(config)) = (&node, facts.node(&node).written_config()) else {
            continue;
        };
        for pair @ Pair { listen, namespace, .. } in config.pairs().iter().filter(|pair| pair.is_open()) {
            let message = format!("every user of the host can use {namespace} at {listen}");
            let option = if pair.is_on_socket() { "--socket-group GROUP" } else { "--password" };
            findings.push(if namespace.as_str().trim_matches(['{', '}']) == Namespace::default().as_str() {
                finding(host, Grade::Ok, "access", message)
            } else {
                let advice = format!("modify pair --id {id} --listen {listen} {option}");
                finding(host, Grade::Warn, "access", message).advise(advice)
            });
        }
    }
    findings
}
