//! Stores the [`HostDetails`] in a file of their own, so that earlier releases can still read the inventory.
//!
//! *Invariant:* a host's details are on disk before the inventory names the host.
//!
//! *Invariant:* the way to log in outlasts `unregister host`, because `undo` may bring the host back.

use std::collections::BTreeMap;
use std::path::Path;

use dkc_base::ids::HostAddress;
use dkc_inventory::model::Inventory;

use super::{InventoryGuard, Store, files};
use crate::errors::{CommandError, codes};
use crate::hosts::fleet::HostDetails;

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

    /// Returns whether the running command is adding or changing hosts.
    pub(crate) fn has_noted_hosts(&self) -> bool {
        !self.noted_hosts.lock().is_empty()
    }

    /// Drops the notes of an earlier command, which may have been refused or a dry run.
    pub(crate) fn forget_noted_hosts(&self) {
        self.noted_hosts.lock().clear();
    }

    /// Notes the details that the hosts had in an earlier generation, so that the next save restores them.
    pub(crate) fn note_hosts_of(&self, earlier: &Inventory, now: &Inventory) -> Result<(), CommandError> {
        let kept = self.generations()?.into_iter().map(|kept| kept.generation);
        let mut files =
            kept.filter(|kept| *kept >= earlier.generation).map(|kept| self.kept_details_file(kept));
        let Some(file) = files.find(|file| file.exists()) else { return Ok(()) };
        let (mut before, mut present) = (read(&file)?, self.saved_host_details()?);
        for (address, host) in &earlier.hosts {
            let mut details = before.remove(address).unwrap_or_default();
            // A machine id was observed and not set, so the same host keeps its newest one.
            if now.hosts.get(address).is_some_and(|same| same.host_key == host.host_key) {
                details.machine = present.remove(address).and_then(|present| present.machine);
            }
            self.note_host(address, details);
        }
        Ok(())
    }

    fn saved_host_details(&self) -> Result<DetailsByHost, CommandError> {
        read(&self.dir.join(DETAILS_FILE))
    }
}

fn read(path: &Path) -> Result<DetailsByHost, CommandError> {
    serde_yaml::from_str(&files::read(path)?.unwrap_or_default()).map_err(|error| {
        CommandError::unchanged(&codes::INVENTORY_BROKEN, format!("{}: {error}", path.display()))
            .next("correct the file")
    })
}

fn write(path: &Path, details: &DetailsByHost) -> Result<(), CommandError> {
    let text = serde_yaml::to_string(details).map_err(|error| CommandError::bug(error.to_string()))?;
    files::replace(path, &text)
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
        let present = self.load().ok().filter(|present| !present.hosts.is_empty());
        let copy = present.map(|present| self.store().kept_details_file(present.generation));
        // After an interrupted save, the first copy is the right one.
        if let Some(copy) = copy.filter(|copy| !copy.exists()) {
            files::make_private_dir(&self.store().generations_dir())?;
            write(&copy, &saved)?;
        }
        write(&self.store().dir.join(DETAILS_FILE), &all)
    }
}

#[cfg(test)]
mod tests {
    use dkc_inventory::edit::{self, RegisterHosts};

    use super::*;

    #[test]
    fn each_generation_gets_its_login_back_and_keeps_the_machine_id() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::at(dir.path().join("inventory"));
        let host: HostAddress = "10.0.0.1".parse().unwrap();
        let request = RegisterHosts { hosts: vec![host.clone()], ..RegisterHosts::default() };
        let mut now = edit::register_hosts(&Inventory::empty(), &request).unwrap().inventory;
        let details = |ssh: &str, machine: &str| HostDetails {
            ssh_address: ssh.parse().ok(),
            machine: Some(machine.into()),
            ..HostDetails::default()
        };
        let history = [("", "1"), ("a", "1"), ("a", "1"), ("b", "2"), ("b", "2")].map(|(ssh, machine)| {
            now.generation = now.generation.next();
            store.note_host(&host, details(ssh, machine));
            store.lock("test").unwrap().save(&now).unwrap();
            (now.clone(), ssh)
        });
        for (earlier, ssh) in history {
            store.forget_noted_hosts();
            store.note_hosts_of(&earlier, &now).unwrap();
            assert_eq!(store.host_details().unwrap()[&host], details(ssh, "2"));
        }
    }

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
