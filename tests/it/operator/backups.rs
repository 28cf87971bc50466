//! The model of a place with backups. Every backup that `backup list` shows must restore the keys of its
//! time, and a backup may disappear only if a prune of its own cluster has named it.

use std::collections::BTreeSet;
use std::path::Path;

use serde_json::Value;

use super::forecast::confirmed;
use super::keys::Keys;
use super::site::{Site, first_json};
use crate::loopback::Loopback;
use crate::support::program::preinstall;

pub struct Backups {
    place: String,
    /// The backups that must exist, oldest first.
    kept: Vec<Backup>,
    created: usize,
}

struct Backup {
    name: String,
    keys: Keys,
    /// Whether it is a backup of the site's cluster, and not of a twin.
    is_own: bool,
    /// Whether it has been restored since the last deletion in the place.
    is_restored: bool,
}

impl Backups {
    pub fn beside(site: &Site) -> Backups {
        let place = site.loopback.stage.state().join("backups").display().to_string();
        Backups { place, kept: Vec::new(), created: 0 }
    }

    /// Returns the name of the next backup, and the command that creates it.
    pub fn next_creation(&mut self) -> (String, String) {
        self.created += 1;
        let name = format!("backup{}", self.created);
        let line = format!("backup create -n c0 --name {name} --to {}", self.place);
        (name, line)
    }

    pub fn add_own(&mut self, name: String, keys: Keys) {
        self.kept.push(Backup { name, keys, is_own: true, is_restored: false });
    }

    /// Returns the command that restores the newest backup of the site's cluster, and its keys.
    pub fn restoration(&self) -> Option<(String, Keys)> {
        let newest = self.kept.iter().rfind(|backup| backup.is_own)?;
        Some((self.restore_command(&newest.name), newest.keys.clone()))
    }

    pub fn prune_own(&mut self, site: &Site) {
        let own = self.kept.iter().filter(|backup| backup.is_own);
        let mut older: Vec<String> = own.map(|backup| backup.name.clone()).collect();
        if older.pop().is_some() {
            self.prune(&site.loopback, &older);
        }
    }

    /// Starts another cluster `c0`, which writes one backup and prunes the place. It may delete nothing.
    pub fn prune_as_same_named_cluster(&mut self) {
        let (twin, mut keys) = (Loopback::running(1), Keys::default());
        let (name, create) = self.next_creation();
        keys.write_batch(&twin, &format!("twin-{name}"));
        eprintln!("  in another inventory: dkc {create}");
        twin.ok(&format!("{create} --yes"));
        self.kept.push(Backup { name, keys, is_own: false, is_restored: false });
        self.prune(&twin, &[]);
    }

    /// Compares `backup list` with the model, and restores the listed backups into a scratch cluster.
    pub fn restore_listed(&mut self, site: &Site) {
        if self.kept.is_empty() {
            return;
        }
        let rows = first_json(&site.loopback.dkc(&format!("backup list --from {} -o json", self.place)).ok());
        let kept: BTreeSet<String> = self.kept.iter().map(|backup| backup.name.clone()).collect();
        assert_eq!(names(&rows, |_| true), kept, "the listed backups, and those that no prune has named");
        for backup in self.kept.iter().filter(|backup| !backup.is_restored) {
            let (scratch, restore) = (Loopback::bare(1), self.restore_command(&backup.name));
            preinstall(Path::new(&scratch.data()));
            let line = format!("{restore} --replicas 1 --tablets 1 127.0.0.1:{}", scratch.port(0));
            eprintln!("  in a scratch inventory: dkc {line}");
            confirmed(|line| scratch.dkc(line), &line).ok();
            backup.keys.assert_equal(&Keys::exported(&scratch), &backup.name);
        }
        self.kept.iter_mut().for_each(|backup| backup.is_restored = true);
    }

    /// Prunes all but the newest backup of a cluster. The dry run may name only those in `deletable`.
    fn prune(&mut self, loopback: &Loopback, deletable: &[String]) {
        let line = format!("backup prune -n c0 --from {} --keep-last 1", self.place);
        eprintln!("  dkc {line}");
        let rows = first_json(&loopback.dkc(&format!("{line} --dry-run -o json")).ok());
        let named = names(&rows, |row| row["decision"] == "remove");
        assert!(named.iter().all(|name| deletable.contains(name)), "only {deletable:?} may go: {rows}");
        confirmed(|line| loopback.dkc(line), &line).ok();
        self.kept.retain(|backup| !named.contains(&backup.name));
        self.kept.iter_mut().for_each(|backup| backup.is_restored &= named.is_empty());
    }

    fn restore_command(&self, name: &str) -> String {
        format!("restore -n c0 --backup {name} --from {}", self.place)
    }
}

/// Returns the names of the backups in the wanted rows of `backup list` or `backup prune`.
fn names(rows: &Value, is_wanted: impl Fn(&Value) -> bool) -> BTreeSet<String> {
    let rows = rows.as_array().expect("rows").iter().filter(|row| is_wanted(row));
    rows.map(|row| row["backup"].as_str().expect("a backup's name").to_owned()).collect()
}
