//! Lists the pairs that every user of a host can use, or whose keys another application reaches.

use dkc_base::ids::{HostAddress, Namespace};
use dkc_cluster::config::Pair;

use super::{Finding, Grade, finding};
use crate::edit::App;
use crate::facts::observed::HostFacts;
use crate::wanted::model::{Inventory, NodeName};
use crate::wanted::protection::has_database;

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
            let app = App { cluster: node.cluster().clone(), namespace: namespace.clone() };
            findings.push(if namespace.as_str().trim_matches(['{', '}']) == Namespace::default().as_str() {
                finding(host, Grade::Ok, "access", message)
            } else {
                let modify_pair = format!("modify pair --id {id} --listen {listen}");
                let advice = match app.pairs(inventory).iter().any(|(_, own)| own.listen == *listen) {
                    true => app.modify_command() + " --password",
                    false if pair.is_on_socket() => modify_pair + " --socket-group GROUP",
                    false => modify_pair + " --password",
                };
                finding(host, Grade::Warn, "access", message).advise(advice)
            });
        }
    }
    findings
}

/// Returns a finding for each pair on the host that is also a Redis database of another pair of its slave.
/// Earlier releases registered such applications. A name with a tag can only be meant as a database.
pub(super) fn shared_keys(inventory: &Inventory, host: &HostAddress) -> Vec<Finding> {
    let mut findings = Vec::new();
    for node in inventory.nodes_on(host) {
        let NodeName::Slave(_, id) = node else { continue };
        let pairs = &inventory.slaves[&id].pairs;
        for Pair { namespace, .. } in
            pairs.iter().filter(|pair| pair.is_open() && pair.namespace.tag().is_none())
        {
            let Some(owner) = pairs.iter().find(|owner| has_database(owner, namespace)) else { continue };
            let message = format!(
                "{namespace} is also a Redis database of {}, whose FLUSHALL empties it",
                owner.namespace
            );
            let advice = "if they are two applications, copy one to another name: help data migrate";
            findings.push(finding(host, Grade::Warn, "access", message).advise(advice.to_owned()));
        }
    }
    findings
}
