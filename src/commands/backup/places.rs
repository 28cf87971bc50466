//! Reads the places in which clusters are known to have backups, for commands without `--from`.
//!
//! *Invariant:* a place is searched only for the backups of the clusters that remember it. A shared bucket
//! may also have the backups of a namesake.

use dkc_base::ids::{ClusterId, ClusterName};
use dkc_platform::clock::now_ms;

use super::{format_from_option, location};
use crate::commands::backup::node::place::for_admin;
use crate::errors::{CommandError, codes, remedy};
use crate::execution::session::Session;
use dkc_archive::{self as archive, ArchiveError, BackupEntry, BackupLocation, Manifest, continuous};

/// Describes a place that looks empty. A directory may be on another machine, or may not be mounted.
pub(crate) const NOTHING_FOUND: &str = "this machine finds no backup there";

/// A cluster that has backups in a place.
pub(crate) struct PlaceUser {
    pub name: ClusterName,
    pub id: ClusterId,
    /// The time of its newest backup there that this inventory knows of.
    pub newest_ms: u64,
}

pub(crate) struct RememberedPlace {
    pub location: BackupLocation,
    pub users: Vec<PlaceUser>,
}

impl RememberedPlace {
    pub(crate) fn is_own(&self, manifest: &Manifest) -> bool {
        self.users.iter().any(|user| user.id == manifest.cluster_id)
    }

    /// Lists the backups of the place's users, and the unreadable backups.
    pub(crate) fn backups(&self) -> Result<Vec<BackupEntry>, ArchiveError> {
        let mut found = archive::list(&self.location)?;
        found.retain(|(_, read)| read.as_ref().ok().is_none_or(|manifest| self.is_own(manifest)));
        Ok(found)
    }

    /// Returns the users that have a continuous backup here.
    pub(crate) fn followed_clusters(&self) -> Result<Vec<ClusterName>, ArchiveError> {
        let mut followed = continuous::followed_clusters(&self.location)?;
        followed.retain(|name| self.users.iter().any(|user| user.name == *name));
        Ok(followed)
    }

    pub(crate) fn warn_skipped(&self, session: &Session, reason: &str) {
        session.ui.warn(&format!("the backups in {} are skipped: {reason}", self.location));
    }
}

/// Returns the place to which a cluster's backup node writes.
pub(crate) fn of_backup_node(
    inventory: &dkc_inventory::model::Inventory,
    cluster: &ClusterName,
) -> Option<BackupLocation> {
    let node = inventory.backup_node_of(cluster)?;
    for_admin(inventory, &node.node(), &node.settings.to).ok()
}

/// Returns the places of all clusters, or of the cluster `only`, without the default directory.
pub(crate) fn remembered(
    session: &Session,
    only: Option<&ClusterName>,
) -> Result<Vec<RememberedPlace>, CommandError> {
    let real = |place: &BackupLocation| match place {
        BackupLocation::Directory(path) => {
            BackupLocation::Directory(path.canonicalize().unwrap_or_else(|_| path.clone()))
        }
        remote => remote.clone(),
    };
    let default = real(&location(session, None)?);
    let mut records = session.store.backup_records()?;
    // A backup node writes without telling this machine, so its place may have a backup of any moment.
    let inventory = session.inventory().unwrap_or_default();
    for (name, cluster) in &inventory.clusters {
        if let Some(place) = of_backup_node(&inventory, name) {
            records.entry(name.clone()).or_default().set_newest(&place, cluster.id, now_ms(), now_ms());
        }
    }
    records.retain(|name, _| only.is_none_or(|only| only == name));
    let mut places: Vec<RememberedPlace> = Vec::new();
    for (name, record) in &records {
        for entry in record.used_places() {
            let Some(location) = entry.location().filter(|place| real(place) != default) else { continue };
            let user = PlaceUser { name: name.clone(), id: entry.cluster_id, newest_ms: entry.newest_ms };
            match places.iter_mut().find(|place| real(&place.location) == real(&location)) {
                Some(place) => place.users.push(user),
                None => places.push(RememberedPlace { location, users: vec![user] }),
            }
        }
    }
    Ok(places)
}

/// Returns the place that `has` accepts, and prints it. Fails if there are several. `subject` names the thing
/// that is looked for.
pub(crate) fn only_place_with(
    session: &Session,
    places: &[RememberedPlace],
    subject: &str,
    has: impl Fn(&RememberedPlace) -> Result<bool, CommandError>,
) -> Result<Option<BackupLocation>, CommandError> {
    let mut found = Vec::new();
    for place in places {
        match has(place) {
            Ok(true) => found.push(place.location.clone()),
            Ok(false) => {}
            Err(error) => place.warn_skipped(session, &error.what),
        }
    }
    if found.len() > 1 {
        let advice = remedy::set("--from", &found[0], "name the place that you mean");
        return Err(CommandError::unchanged(&codes::NO_BACKUP, format!("{subject} is in several places"))
            .causes(found.iter().map(|place| format!("it is in {place}")))
            .next(advice)
            .also(format!("backup list{}", format_from_option(session, found.first())?)));
    }
    Ok(found.pop().inspect(|place| session.ui.say(&format!("{subject} is in {place}"))))
}

/// Names the places that `backup VERB` has left out, because it used only the default directory.
pub(super) fn mention_others(
    session: &Session,
    verb: &str,
    only: Option<&ClusterName>,
) -> Result<(), CommandError> {
    if session.settings.output.is_none() {
        for place in remembered(session, only).unwrap_or_default() {
            let from = format_from_option(session, Some(&place.location))?;
            session.ui.say(&format!("note: another place has backups too; to {verb} them, add{from}"));
        }
    }
    Ok(())
}
