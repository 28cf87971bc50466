//! Reads and writes version 1 of the inventory, which keeps some of its fields in files beside
//! `inventory.yaml`.
//!
//! *Invariant:* a save keeps the file's version, because shells and timers of 0.5.0 may use the same
//! directory. Only [`InventoryGuard::convert`] changes it.
//!
//! *Invariant:* the side files are on disk before the inventory that needs them. A conversion leaves them in
//! place, because earlier generations need them too.

mod holds;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use dkc_base::ids::HostAddress;
use dkc_cluster::config::Vocabulary;
use dkc_inventory::generation::Generation;
use dkc_inventory::model::{Host, Inventory};
use dkc_inventory::yaml::{self, FileVersion};
use serde::{Deserialize, Serialize};

use super::{GenerationFile, InventoryGuard, Store, files};
use crate::errors::{CommandError, codes};

const DETAILS_FILE: &str = "host-details.yaml";
/// Lists the ids of the clusters with `has_chosen_tablets`, one in each line.
const CHOSEN_TABLETS_FILE: &str = "chosen-tablets";
/// The last text of version 1, which a conversion keeps.
const COPY_FILE: &str = "inventory.version-1.yaml";

/// The fields of a [`Host`] that version 1 lacks.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct HostDetails {
    /// The `ssh_alias` that the host had when `ssh_address` was recorded.
    #[serde(skip_serializing_if = "Option::is_none")]
    name: Option<HostAddress>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ssh_address: Option<HostAddress>,
    #[serde(skip_serializing_if = "Option::is_none")]
    interface: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    identity_file: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    machine: Option<String>,
}

impl HostDetails {
    fn of(host: &Host) -> HostDetails {
        let Host { ssh_alias, ssh_address, ssh_interface, ssh_key, machine_id, .. } = host.clone();
        let name = ssh_alias.filter(|_| ssh_address.is_some() || ssh_interface.is_some());
        HostDetails {
            name,
            ssh_address,
            interface: ssh_interface,
            identity_file: ssh_key,
            machine: machine_id,
        }
    }

    fn add_to(self, host: &mut Host) {
        // With another name, the address belongs to an earlier host that had the same peer address.
        if self.name == host.ssh_alias {
            host.ssh_address = host.ssh_address.take().or(self.ssh_address);
            host.ssh_interface = host.ssh_interface.take().or(self.interface);
        }
        host.ssh_key = host.ssh_key.take().or(self.identity_file);
        host.machine_id = host.machine_id.take().or(self.machine);
    }
}

type DetailsByHost = BTreeMap<HostAddress, HostDetails>;

impl Store {
    /// Parses the present inventory or a copy, and adds the side files of version 1.
    pub(super) fn parse(&self, text: &str, file: &Path) -> Result<(Inventory, FileVersion), CommandError> {
        let (mut inventory, version) = yaml::parse_with_version(text, &file.display().to_string())?;
        if version == FileVersion::Two {
            return Ok((inventory, version));
        }
        let mut details_file = self.dir.join(DETAILS_FILE);
        if file == self.generation_file(inventory.generation) {
            let later =
                self.generations()?.into_iter().filter(|kept| kept.generation >= inventory.generation);
            let mut copies = later.map(|kept| self.kept_details_file(kept.generation));
            details_file = copies.find(|copy| copy.exists()).unwrap_or(details_file);
        }
        for (address, details) in read_details(&details_file)? {
            inventory.hosts.entry(address).and_modify(|host| details.add_to(host));
        }
        let chosen = files::read(&self.dir.join(CHOSEN_TABLETS_FILE))?.unwrap_or_default();
        for cluster in inventory.clusters.values_mut() {
            cluster.has_chosen_tablets |= chosen.contains(&cluster.id.to_string());
        }
        Ok((self.with_holds(inventory)?, version))
    }

    /// Returns the text of the inventory file, after it has saved the side files that the version needs.
    /// `before` is the text that it replaces.
    pub(super) fn prepare_text(
        &self,
        inventory: &Inventory,
        version: FileVersion,
        before: &str,
    ) -> Result<String, CommandError> {
        if version == FileVersion::Two {
            return Ok(yaml::to_text_after(inventory, version, before));
        }
        self.save_details(inventory)?;
        let chosen = inventory.clusters.values().filter(|cluster| cluster.has_chosen_tablets);
        let (ids, path) =
            (String::from_iter(chosen.map(|it| format!("{}\n", it.id))), self.dir.join(CHOSEN_TABLETS_FILE));
        if files::read(&path)?.unwrap_or_default() != ids {
            files::replace(&path, &ids)?;
        }
        Ok(yaml::to_text_after(&self.save_holds(inventory.clone().without_side_fields())?, version, before))
    }

    fn save_details(&self, inventory: &Inventory) -> Result<(), CommandError> {
        let saved = read_details(&self.dir.join(DETAILS_FILE))?;
        // An unregistered host keeps its login, which the `undo` of 0.5.0 expects, but not its machine id.
        let mut all = saved.clone();
        all.retain(|address, details| {
            details.machine = None;
            !inventory.hosts.contains_key(address) && *details != HostDetails::default()
        });
        all.extend(details_of(inventory));
        if all == saved {
            return Ok(());
        }
        let present = self.load().ok().filter(|present| !present.hosts.is_empty());
        let copy = present.map(|present| self.kept_details_file(present.generation));
        // After an interrupted save, the first copy is the right one.
        if let Some(copy) = copy.filter(|copy| !copy.exists()) {
            files::make_private_dir(&self.generations_dir())?;
            write_details(&copy, &saved)?;
        }
        write_details(&self.dir.join(DETAILS_FILE), &all)
    }

    /// Rewrites the kept generations in version 1, because `history` of 0.5.0 reads them all.
    fn convert_generations(&self) -> Result<(), CommandError> {
        let read = |kept: GenerationFile| Some((self.load_generation(kept.generation).ok()?, kept.file));
        // A generation's details may be in a later one's file, so all are read first.
        for (mut inventory, file) in Vec::from_iter(self.generations()?.into_iter().filter_map(read)) {
            let own = inventory.clusters.values_mut().map(|cluster| &mut cluster.parameters);
            for (name, value) in own.chain(inventory.configs.values_mut()).flatten() {
                if let Some(nearest) = Vocabulary::PREVIOUS.nearest_setting(name, value) {
                    *value = nearest;
                }
            }
            write_details(&self.kept_details_file(inventory.generation), &details_of(&inventory))?;
            let (plain, before) = (self.save_holds(inventory.without_side_fields())?, files::read(&file)?);
            files::replace(
                &file,
                &yaml::to_text_after(&plain, FileVersion::One, &before.unwrap_or_default()),
            )?;
        }
        Ok(())
    }

    /// Returns the file with a generation's host details. It exists only if they were changed next.
    pub(super) fn kept_details_file(&self, generation: Generation) -> PathBuf {
        self.generations_dir().join(format!("{generation}.{DETAILS_FILE}"))
    }
}

fn details_of(inventory: &Inventory) -> DetailsByHost {
    let all = inventory.hosts.iter().map(|(address, host)| (address.clone(), HostDetails::of(host)));
    all.filter(|(_, details)| *details != HostDetails::default()).collect()
}

fn read_details(path: &Path) -> Result<DetailsByHost, CommandError> {
    serde_yaml::from_str(&files::read(path)?.unwrap_or_default()).map_err(|error| {
        CommandError::unchanged(&codes::INVENTORY_BROKEN, format!("{}: {error}", path.display()))
            .next("correct the file")
    })
}

fn write_details(path: &Path, details: &DetailsByHost) -> Result<(), CommandError> {
    let text = serde_yaml::to_string(details).map_err(|error| CommandError::bug(error.to_string()))?;
    files::replace(path, &text)
}

impl InventoryGuard {
    /// Rewrites the inventory in another version. Its content and its generation stay the same.
    pub(crate) fn convert(&self, version: FileVersion) -> Result<(), CommandError> {
        let (store, path) = (self.store(), self.store().inventory_file());
        let Some(before) = files::read(&path)? else { return Ok(()) };
        let (inventory, present) = store.parse(&before, &path)?;
        if present == version {
            return Ok(());
        }
        if present == FileVersion::One {
            files::replace(&store.dir.join(COPY_FILE), &before)?;
        } else {
            store.convert_generations()?;
            write_details(&store.dir.join(DETAILS_FILE), &details_of(&inventory))?;
        }
        self.replace_text(&store.prepare_text(&inventory, version, &before)?)
    }
}

#[cfg(test)]
mod tests {
    use dkc_inventory::edit::{self, RegisterCluster};

    use super::*;

    /// Returns an inventory with every field that version 1 keeps in a side file.
    fn inventory(ssh_address: &str, generation: u64) -> Inventory {
        let request = RegisterCluster {
            name: "c0".parse().unwrap(),
            servers: vec!["10.0.0.1:8020".parse().unwrap()],
            replicas: None,
            tablets: None,
            config: None,
            parameters: [("hold_formats".to_owned(), dkc_cluster::config::Setting::Text("0.5.0".into()))]
                .into(),
        };
        let mut id = 0;
        let mut fresh = || {
            id += 1;
            uuid::Uuid::from_u128(id)
        };
        let mut all = edit::register_cluster(&Inventory::empty(), &request, &mut fresh).unwrap().inventory;
        all.clusters.values_mut().for_each(|cluster| cluster.has_chosen_tablets = true);
        for host in all.hosts.values_mut() {
            (host.ssh_alias, host.ssh_address) = ("db1".parse().ok(), ssh_address.parse().ok());
            (host.ssh_key, host.machine_id) = (Some("/keys/db".into()), Some("0123".into()));
        }
        Inventory { generation: Generation::new(generation), ..all }
    }

    #[test]
    fn every_generation_is_whole_through_conversions_in_both_directions() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::at(dir.path().join("inventory"));
        let (locked, mut history) = (store.lock("test").unwrap(), Vec::new());
        locked.save(&Inventory::empty()).unwrap();
        let phases = [
            (FileVersion::One, "b"),
            (FileVersion::Two, "c"),
            (FileVersion::One, "d"),
            (FileVersion::Two, "e"),
        ];
        for (version, ssh_address) in
            phases.into_iter().flat_map(|(it, last)| ["", "a", "a", last].map(|ssh| (it, ssh)))
        {
            locked.convert(version).unwrap();
            assert!(history.last().is_none_or(|last| store.load().unwrap() == *last));
            let now = inventory(ssh_address, history.len() as u64 + 1);
            locked.save(&now).unwrap();
            assert_eq!((store.load().unwrap(), store.file_version()), (now.clone(), version));
            let text = std::fs::read_to_string(store.inventory_file()).unwrap();
            for field in ["ssh_key", "machine_id", "has_chosen_tablets", "hold_formats"] {
                assert_eq!(text.contains(field), version == FileVersion::Two, "{text}");
            }
            for kept in store.generations().unwrap().iter().filter(|_| version == FileVersion::One) {
                assert!(std::fs::read_to_string(&kept.file).unwrap().contains("version: 1"));
            }
            history.push(now);
        }
        history.pop();
        for earlier in history {
            assert_eq!(store.load_generation(earlier.generation).unwrap(), earlier);
        }
        assert!(store.dir().join(COPY_FILE).exists());
    }

    #[test]
    fn a_broken_file_is_replaced_in_its_version() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::at(dir.path().join("inventory"));
        let locked = store.lock("test").unwrap();
        locked.save(&inventory("a", 1)).unwrap();
        locked.convert(FileVersion::One).unwrap();
        std::fs::write(store.inventory_file(), "hosts: [").unwrap();
        locked.save_over_broken(&store.last_intact().unwrap().unwrap()).unwrap();
        assert_eq!((store.load().unwrap(), store.file_version()), (inventory("a", 1), FileVersion::One));
    }

    #[test]
    fn an_ssh_address_does_not_pass_to_another_host_with_the_same_peer_address() {
        let mut host = Host { ssh_alias: "db2".parse().ok(), ..Host::with_defaults() };
        HostDetails::of(inventory("a", 1).hosts.values().next().unwrap()).add_to(&mut host);
        assert_eq!((host.ssh_address, host.ssh_key.as_deref()), (None, Some("/keys/db")));
    }
}
