//! Keeps the newer values of `hold_formats` in files beside the inventory. Such a value names a previous
//! release, whose shell and services must keep reading the inventory during a trial, but do not know it.
//!
//! *Invariant:* an entry is written before the generation with which it begins. It lasts until the next
//! entry, so it survives the generations that the previous shell saves.

use std::collections::{BTreeMap, BTreeSet};

use dkc_base::ids::{ClusterId, ConfigName};
use dkc_cluster::config::{FormatHold, Setting};
use dkc_inventory::generation::Generation;
use dkc_inventory::model::{Inventory, Overrides};
use serde::{Deserialize, Serialize};

use crate::errors::CommandError;
use crate::local::store::{Store, files};

/// Each value that the release of its name cannot read, with its file.
const RELEASES: [(&str, &str); 2] = [("0.4.0", "held-formats.yaml"), ("0.5.0", "held-formats-0.5.0.yaml")];

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct Holders {
    clusters: BTreeSet<ClusterId>,
    configs: BTreeSet<ConfigName>,
}

impl Store {
    /// Adds the holds of the inventory's generation. A value in the inventory itself takes precedence.
    pub(super) fn with_holds(&self, inventory: Inventory) -> Result<Inventory, CommandError> {
        RELEASES.into_iter().try_fold(inventory, |inventory, release| self.with_hold(inventory, release))
    }

    /// Saves the holds, and returns the inventory without them.
    pub(super) fn save_holds(&self, inventory: Inventory) -> Result<Inventory, CommandError> {
        RELEASES.into_iter().try_fold(inventory, |rest, release| self.save_hold(rest, release))
    }

    fn with_hold(
        &self,
        mut inventory: Inventory,
        (release, file): (&str, &str),
    ) -> Result<Inventory, CommandError> {
        let entries = self.hold_entries(file)?;
        let Some((_, holders)) = entries.range(..=inventory.generation).next_back() else {
            return Ok(inventory);
        };
        let clusters = inventory.clusters.values_mut().filter(|it| holders.clusters.contains(&it.id));
        let configs = inventory.configs.iter_mut().filter(|(name, _)| holders.configs.contains(*name));
        for set in clusters.map(|cluster| &mut cluster.parameters).chain(configs.map(|(_, set)| set)) {
            set.entry(FormatHold::PARAMETER.into()).or_insert_with(|| Setting::Text(release.into()));
        }
        Ok(inventory)
    }

    fn save_hold(
        &self,
        mut rest: Inventory,
        (release, file): (&str, &str),
    ) -> Result<Inventory, CommandError> {
        let mut holders = Holders::default();
        let take = |set: &mut Overrides| {
            let is_held =
                matches!(set.get(FormatHold::PARAMETER), Some(Setting::Text(value)) if value == release);
            is_held && set.remove(FormatHold::PARAMETER).is_some()
        };
        holders
            .clusters
            .extend(rest.clusters.values_mut().filter_map(|it| take(&mut it.parameters).then_some(it.id)));
        holders
            .configs
            .extend(rest.configs.iter_mut().filter_map(|(name, set)| take(set).then(|| name.clone())));
        let mut entries = self.hold_entries(file)?;
        let has_later = !entries.split_off(&rest.generation).is_empty();
        if has_later || *entries.values().next_back().unwrap_or(&Holders::default()) != holders {
            entries.insert(rest.generation, holders);
            let text =
                serde_yaml::to_string(&entries).map_err(|error| CommandError::bug(error.to_string()))?;
            let head = format!(
                "# Who has hold_formats={release}, from each generation on. dkc {release} could not read it in inventory.yaml."
            );
            files::replace(&self.dir.join(file), &format!("{head}\n{text}"))?;
        }
        Ok(rest)
    }

    fn hold_entries(&self, file: &str) -> Result<BTreeMap<Generation, Holders>, CommandError> {
        let path = self.dir.join(file);
        let Some(text) = files::read(&path)? else { return Ok(BTreeMap::new()) };
        serde_yaml::from_str(&text).map_err(|error| files::unreadable(&path, &std::io::Error::other(error)))
    }
}
