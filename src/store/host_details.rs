//! Stores the [`HostDetails`] in a file of their own, so that earlier releases can still read the inventory.
//!
//! *Invariant:* a host's details are on disk before the inventory names the host.
//!
//! *Invariant:* the way to log in outlasts `unregister host`, because `undo` may bring the host back.

use std::collections::BTreeMap;

use dkc_base::ids::HostAddress;
use dkc_inventory::model::Inventory;

use super::{InventoryGuard, Store, files};
use crate::error::{CommandError, codes};
use crate::world::HostDetails;

const DETAILS_FILE: &str = "host-details.yaml";

pub(super) type DetailsByHost = BTreeMap<HostAddress, HostDetails>;

impl Store {
    /// Returns the saved details, overridden by the notes of the running command.
    pub(crate) fn host_details(&self) -> Result<DetailsByHost, CommandError> {
        let mut all = self.saved_host_details()?;
        all.extend(self.noted_hosts.lock().clone());
        Ok(all)
    }

    /// Keeps the details until the running command saves an inventory that has the host.
    pub(crate) fn note_host(&self, address: &HostAddress, details: HostDetails) {
        self.noted_hosts.lock().insert(address.clone(), details);
    }

    /// Drops the notes of an earlier command, which may have been refused or a dry run.
    pub(crate) fn forget_noted_hosts(&self) {
        self.noted_hosts.lock().clear();
    }

    fn saved_host_details(&self) -> Result<DetailsByHost, CommandError> {
        let path = self.dir.join(DETAILS_FILE);
        serde_yaml::from_str(&files::read(&path)?.unwrap_or_default()).map_err(|error| {
            CommandError::unchanged(&codes::INVENTORY_BROKEN, format!("{}: {error}", path.display()))
                .next("correct the file")
        })
    }
}

impl InventoryGuard {
    /// Saves the noted details of the inventory's hosts. [`InventoryGuard::save`] does this too.
    pub(crate) fn save_host_details(&self, inventory: &Inventory) -> Result<(), CommandError> {
        let saved = self.store().saved_host_details()?;
        let (mut all, noted) = (saved.clone(), self.store().noted_hosts.lock().clone());
        all.extend(noted.into_iter().filter(|(address, _)| inventory.hosts.contains_key(address)));
        all.retain(|address, details| {
            details.machine.take_if(|_| !inventory.hosts.contains_key(address));
            *details != HostDetails::default()
        });
        if all == saved {
            return Ok(());
        }
        let text = serde_yaml::to_string(&all).map_err(|error| CommandError::bug(error.to_string()))?;
        files::replace(&self.store().dir.join(DETAILS_FILE), &text)
    }
}

#[cfg(test)]
mod tests {
    use dkc_inventory::edit::{self, RegisterHosts};

    use super::*;

    #[test]
    fn details_are_saved_with_their_host_and_its_login_outlasts_it() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::at(dir.path().join("inventory"));
        let [host, other, public] = ["10.0.0.1", "10.0.0.2", "db1"].map(|word| word.parse().unwrap());
        let login = HostDetails { ssh_address: Some(public), ..HostDetails::default() };
        let details = HostDetails { machine: Some("0123".into()), ..login.clone() };
        store.note_host(&host, details.clone());
        store.note_host(&other, details.clone());
        let save = |inventory: &Inventory| {
            store.lock("test").unwrap().save(inventory).unwrap();
            store.forget_noted_hosts();
            store.host_details().unwrap()
        };
        let request = RegisterHosts { hosts: vec![host.clone()], ..RegisterHosts::default() };
        let registered = edit::register_hosts(&Inventory::empty(), &request).unwrap().inventory;
        assert_eq!(save(&registered), BTreeMap::from([(host.clone(), details)]));
        let unregistered = edit::unregister_hosts(&registered, &request.hosts).unwrap().inventory;
        assert_eq!(save(&unregistered), BTreeMap::from([(host, login)]));
    }
}
