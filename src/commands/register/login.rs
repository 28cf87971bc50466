//! Explains on a terminal how a client logs in with the new password of a pair.

use dkc_cluster::config::{PasswordHash, Protocol};
use dkc_inventory::model::{Inventory, this_machine};

use crate::commands::status::{client_address, is_host_only};

/// Returns the lines that follow the password. If several slaves share it, they describe the first.
pub(super) fn instructions(inventory: &Inventory, password: &str) -> Vec<String> {
    let hash = Some(PasswordHash::of(password.as_bytes()));
    let mut pairs =
        inventory.slaves.values().flat_map(|slave| slave.pairs.iter().map(move |pair| (slave, pair)));
    let Some((slave, pair)) = pairs.find(|(_, pair)| pair.password_sha256 == hash) else { return Vec::new() };
    let (cluster, host) = (&slave.cluster, slave.host.clone().unwrap_or_else(this_machine));
    let place = if is_host_only(pair) { format!("     (on {host})") } else { String::new() };
    let authority = format!("CA file:   dkc tls show -n {cluster} --ca > {cluster}.pem");
    match client_address(&host, pair) {
        // `--askpass` keeps the password out of the history of the operator's shell.
        Some(address) if pair.protocol == Protocol::Redis => vec![
            format!("URL:       rediss://default:{password}@{address}{place}"),
            authority,
            format!(
                "Connect:   redis-cli -h {} -p {} --tls --cacert {cluster}.pem --askpass",
                address.host, address.port
            ),
        ],
        address => {
            let address = address.map_or_else(|| pair.listen.clone(), |address| address.to_string());
            vec![format!("Address:   {address}, with TLS and the user default{place}"), authority]
        }
    }
}
