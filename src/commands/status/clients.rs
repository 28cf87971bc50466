//! Says where the applications of a cluster connect.

use std::collections::BTreeMap;

use dkc_cluster::config::Protocol;
use dkc_inventory::model::{Inventory, this_machine};

use crate::ui::numbers;

/// The most hosts that a line names, and the most lines.
const NAMED_MAX: usize = 3;

/// Returns a line for each address, such as `Redis clients connect to 127.0.0.1:6379 on h4`.
pub fn connections(inventory: &Inventory, cluster: &str) -> Vec<String> {
    let mut hosts: BTreeMap<(&str, &str), Vec<String>> = BTreeMap::new();
    for slave in inventory.slaves.values().filter(|slave| slave.cluster.as_str() == cluster) {
        for pair in &slave.pairs {
            let protocol = if pair.protocol == Protocol::Redis { "Redis" } else { "memcached" };
            let host = slave.host.clone().unwrap_or_else(this_machine);
            let is_local = inventory.host(&host).is_some_and(|entry| entry.local);
            let name = if is_local { "this machine".to_owned() } else { host.to_string() };
            hosts.entry((protocol, &pair.listen)).or_default().push(name);
        }
    }
    if hosts.len() > NAMED_MAX {
        return vec![format!("clients connect to {} addresses, which show pair lists", hosts.len())];
    }
    let line = |((protocol, listen), hosts): ((&str, &str), Vec<String>)| {
        let hosts =
            if hosts.len() > NAMED_MAX { numbers::count(hosts.len(), "host") } else { hosts.join(", ") };
        format!("{protocol} clients connect to {listen} on {hosts}")
    };
    hosts.into_iter().map(line).collect()
}
