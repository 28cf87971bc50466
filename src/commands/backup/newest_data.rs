//! Finds the newest data of a cluster in its backups, for `recover`.

use std::cmp::Reverse;
use std::fmt;

use dkc_archive::twins::Moves;
use dkc_archive::{self as archive, BackupLocation, Selection};
use dkc_base::ids::{ClusterId, ClusterName};
use dkc_base::ordering::Order;
use dkc_inventory::model::Inventory;
use dkc_inventory::observed::{HostView, ObservedState};
use dkc_inventory::planning::{NewerSlots, SalvageFindings};

use super::at::{self, TemporaryBackup};
use super::latest::is_left_by_restore;
use super::{IdentityArgs, Source, location, places, windows};
use crate::errors::{CommandError, codes};
use crate::execution::session::Session;
use crate::words::moment::Moment;

/// The result of the search.
#[derive(Default)]
pub(crate) struct NewestData {
    /// `None` if the servers have the newest data of every slot.
    pub newer: Option<NewerSlots>,
    /// The backup that was computed from a continuous backup. The caller must discard it.
    pub computed: Option<TemporaryBackup>,
    /// Lines for the plan about the places that could not be read.
    pub notes: Vec<String>,
}

/// A moment that a place can restore.
struct Stored {
    at_ms: u64,
    place: BackupLocation,
    /// The backup's name, or `None` for the end of a continuous backup.
    name: Option<String>,
}

impl fmt::Display for Stored {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.name {
            Some(name) => write!(to, "the backup {name} in {}", self.place),
            None => write!(to, "the continuous backup in {}", self.place),
        }
    }
}

/// Looks in all known places for data that the remaining servers lack.
pub(crate) fn find(
    session: &Session,
    (inventory, observed): (&Inventory, &ObservedState),
    (cluster, id): (&ClusterName, ClusterId),
    found: &SalvageFindings,
    key: &IdentityArgs,
) -> Result<NewestData, CommandError> {
    let (mut data, mut all) = (NewestData::default(), Vec::new());
    if found.slots_older_than(u64::MAX).is_empty() {
        return Ok(data);
    }
    let remembered = places::remembered(session, Some(cluster))?.into_iter().map(|place| place.location);
    for place in remembered.chain([location(session, None)?]) {
        let view = inventory.host_of_place(&place.to_string()).and_then(|host| observed.hosts.get(&host));
        let stored = match view {
            Some(HostView::Silent { message, .. }) => Err(message.clone()),
            _ => stored_in(session, &place, cluster, id).map_err(|error| error.what.clone()),
        };
        match stored {
            Ok(stored) => all.extend(stored),
            Err(reason) => {
                data.notes.push(format!("{place} may have later writes, but cannot be read: {reason}"))
            }
        }
    }
    all.order_by_key(|stored| Reverse(stored.at_ms));
    if found.salvage().parts.iter().any(|part| part.is_damaged()) {
        data.notes.extend(all.first().map(|it| format!("restore --key can fetch lost values from {it}")));
    }
    for stored in all.iter().filter(|stored| !found.slots_older_than(stored.at_ms).is_empty()) {
        match data.read(session, inventory, cluster, stored, found, key) {
            Err(error) if [&codes::NO_BACKUP, &codes::BACKUP_DAMAGED].contains(&error.code) => {
                if let Some(computed) = data.computed.take() {
                    computed.discard(session, true);
                }
                data.notes.push(format!("{stored} is not used: {}", error.what));
            }
            Err(error) if error.code == &codes::BACKUP_LOCKED && found.is_newer_than(stored.at_ms) => {
                data.notes.push(format!(
                    "{stored} is older than the servers, and not used; if a replica was catching up, add its --identity"
                ));
                break;
            }
            outcome => return outcome.map(|()| data),
        }
    }
    Ok(data)
}

impl NewestData {
    /// Checks a backup, and chooses it for the slots in which it is ahead of the servers.
    fn read(
        &mut self,
        session: &Session,
        inventory: &Inventory,
        cluster: &ClusterName,
        stored: &Stored,
        found: &SalvageFindings,
        key: &IdentityArgs,
    ) -> Result<(), CommandError> {
        let (name, from) = if let Some(name) = &stored.name {
            (name.clone(), Some(&stored.place))
        } else {
            let wanted = at::Wanted {
                into: cluster,
                is_live: true,
                source: None,
                from: Some(&stored.place),
                from_option: "--from",
                key,
                namespace: None,
                prefixes: &[],
                is_one_database: false,
            };
            let computed = at::compute(session, &wanted, Moment::Latest, &Moves::default())?;
            (self.computed.insert(computed).name.clone(), None)
        };
        let source = Source { backup: &name, from, key, selection: Selection::default() }.open(session)?;
        let manifest = &source.backup().manifest;
        let (at_ms, from) = (manifest.taken_at_ms, source.check_files(session, inventory, cluster)?.records);
        let slots = found.slots_older_than(at_ms);
        if !slots.is_empty() {
            self.notes.push(format!("reads the newest data of some slots from {stored}"));
            self.notes.extend(manifest.recovered.iter().map(|loss| format!("LOST in those slots: {loss}")));
            self.newer = Some(NewerSlots { from, at_ms, slots });
        }
        Ok(())
    }
}

fn stored_in(
    session: &Session,
    place: &BackupLocation,
    cluster: &ClusterName,
    id: ClusterId,
) -> Result<Vec<Stored>, CommandError> {
    let (backups, mut all) = (archive::list(place)?, Vec::new());
    let mut add = |at_ms, name| all.push(Stored { at_ms, place: place.clone(), name });
    for run in windows::runs(session, place, cluster, &backups)?.iter().filter(|run| run.cluster_id == id) {
        run.window().inspect(|(_, to_ms)| add(*to_ms, None));
    }
    for (name, manifest) in backups.iter().filter_map(|(name, read)| Some((name, read.as_ref().ok()?))) {
        if manifest.cluster_id == id && !manifest.is_recovery() && !is_left_by_restore(manifest) {
            add(manifest.taken_at_ms, Some(name.clone()));
        }
    }
    Ok(all)
}
