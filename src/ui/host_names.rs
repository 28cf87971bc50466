//! Calls hosts by the names that the operator gave them. The inventory knows a host by the address for its
//! peers, which in a cloud is a private address that the operator has never typed.
//!
//! *Invariant:* documents and addresses for clients are never changed.

use std::collections::BTreeMap;

use dkc_base::ids::{HostAddress, NodeAddress};
use dkc_base::ordering::Gather;
use dkc_inventory::model::Inventory;
use dkc_inventory::planning::Plan;

use super::listing::Listing;
use super::progress::Progress;

/// The columns that say where a node runs.
const HOST_COLUMNS: [&str; 3] = ["host", "address", "leader"];

/// The name of each host whose name differs from its address.
#[derive(Default)]
pub(crate) struct HostNames(BTreeMap<HostAddress, HostAddress>);

impl HostNames {
    pub(crate) fn of(inventory: &Inventory) -> HostNames {
        let named = inventory.hosts.keys().map(|host| (host.clone(), inventory.name_of(host).clone()));
        HostNames(named.filter(|(host, name)| host != name).gather())
    }

    /// Replaces the address in `HOST` or `HOST:PORT`. Any other word stays as it is.
    fn in_word(&self, word: &str) -> String {
        let host = word.parse::<HostAddress>().ok().and_then(|host| Some(self.0.get(&host)?.to_string()));
        let node = || {
            let NodeAddress { host, port } = word.parse().ok()?;
            Some(NodeAddress { host: self.0.get(&host)?.clone(), port }.to_string())
        };
        host.or_else(node).unwrap_or_else(|| word.to_owned())
    }

    pub(crate) fn in_table(&self, mut listing: Listing) -> Listing {
        for (cell, column) in listing.rows.iter_mut().flat_map(|row| row.iter_mut().zip(&listing.columns)) {
            if HOST_COLUMNS.contains(&column.as_str()) {
                *cell = Vec::from_iter(cell.split(' ').map(|word| self.in_word(word))).join(" ");
            }
        }
        listing
    }

    /// Returns a plan that can only be shown, because the inventory does not list its hosts.
    pub(crate) fn in_plan(&self, mut plan: Plan) -> Plan {
        for step in &mut plan.steps {
            if let Some(name) = self.0.get(&step.host) {
                step.host = name.clone();
            }
        }
        plan
    }

    pub(crate) fn in_progress(self, display: Box<dyn Progress>) -> Box<dyn Progress> {
        Box::new(NamedProgress { names: self, display })
    }
}

struct NamedProgress {
    names: HostNames,
    display: Box<dyn Progress>,
}

impl Progress for NamedProgress {
    fn begin(&self, host: &str, total: u64) {
        self.display.begin(&self.names.in_word(host), total);
    }

    fn advance(&self, host: &str, done: u64, text: &str) {
        self.display.advance(&self.names.in_word(host), done, text);
    }

    fn end(&self, host: &str, text: &str, is_ok: bool) {
        self.display.end(&self.names.in_word(host), text, is_ok);
    }
}

#[cfg(test)]
mod tests {
    use dkc_inventory::model::Host;

    use super::*;

    #[test]
    fn a_table_shows_only_names_that_mean_one_host() {
        let mut inventory = Inventory::empty();
        let aliases = ["h1", "gate", "gate", "198.51.100.4", "db"];
        for (number, alias) in (1..).zip(aliases) {
            let host = Host { ssh_alias: alias.parse().ok(), ..Host::with_defaults() };
            inventory.hosts.insert(format!("10.0.0.{number}").parse().unwrap(), host);
        }
        inventory.hosts.insert("db".parse().unwrap(), Host::with_defaults());
        let shown = |cell: &str| {
            let mut listing = Listing::new(&["key", "leader"]);
            listing.push(vec![cell.into(), cell.into()], cell);
            HostNames::of(&inventory).in_table(listing).rows.remove(0)
        };
        assert_eq!(shown("10.0.0.1"), ["10.0.0.1", "h1"]);
        assert_eq!(shown("No.0 10.0.0.1:8020")[1], "No.0 h1:8020");
        for unchanged in ["10.0.0.11", "10.0.0.2", "10.0.0.4:8020", "10.0.0.5", ""] {
            assert_eq!(shown(unchanged)[1], unchanged);
        }
    }
}
