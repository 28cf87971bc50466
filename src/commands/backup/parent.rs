//! Chooses the parent of an incremental backup.

use dkc_base::ids::ClusterName;

use super::{archive_error, location};
use crate::archive::{self, Backup, BackupLocation, Manifest};
use crate::error::{CommandError, codes};
use crate::session::Session;

/// Returns the name of the parent: `named` if given, otherwise the newest suitable backup, or `None` if there
/// is none. Fails if `named` is not suitable.
pub fn choose(
    session: &Session,
    to: Option<&BackupLocation>,
    cluster: &ClusterName,
    encrypt_to: &[String],
    named: Option<&str>,
) -> Result<Option<String>, CommandError> {
    let place = location(session, to)?;
    let id = session.inventory()?.clusters.get(cluster).map(|cluster| cluster.id);
    // The recipients must be the same, so that a key for the increment also decrypts the parent's files.
    let misfit = |manifest: &Manifest| match manifest {
        _ if Some(manifest.cluster_id) != id || manifest.cluster != *cluster => {
            Some("it belongs to another cluster")
        }
        _ if manifest.is_recovery() => Some("it was written by recover"),
        _ if manifest.encrypted_to != encrypt_to => Some("it is encrypted to others"),
        _ => None,
    };
    if let Some(name) = named {
        let parent = Backup::open(&place.join(name)).map_err(archive_error)?;
        return match misfit(&parent.manifest) {
            None => Ok(Some(name.to_owned())),
            Some(why) => Err(CommandError::new(
                &codes::BACKUP_NEEDED,
                format!("no increment can build on {name}: {why}"),
            )
            .now("nothing changed")
            .next("backup create without --parent makes a full one")),
        };
    }
    let found = archive::list(&place).map_err(archive_error)?;
    let fitting = found.into_iter().filter_map(|(name, read)| Some((read.ok()?, name)));
    let newest = fitting
        .filter(|(manifest, _)| misfit(manifest).is_none())
        .max_by_key(|(manifest, _)| manifest.taken_at_ms);
    if newest.is_none() {
        session.ui.say("there is no earlier backup that it can build on: it becomes a full one");
    }
    Ok(newest.map(|(_, name)| name))
}
