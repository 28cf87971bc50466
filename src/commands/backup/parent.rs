//! Chooses the parent of an incremental backup.

use dkc_base::ids::ClusterName;

use super::{Whose, location, real_name};
use crate::errors::{CommandError, codes};
use crate::execution::session::Session;
use dkc_archive::owners::Owners;
use dkc_archive::{self as archive, Backup, BackupLocation, Manifest};

/// Returns the name of the parent: `named` if given, otherwise the newest suitable backup, or `None` if there
/// is none. Fails if `named` is not suitable.
pub(crate) fn choose(
    session: &Session,
    to: Option<&BackupLocation>,
    cluster: &ClusterName,
    encrypt_to: &[String],
    named: Option<&str>,
) -> Result<Option<String>, CommandError> {
    let place = location(session, to)?;
    let (inventory, found) = (session.inventory()?, archive::list(&place)?);
    let owners = Owners::new(&place, &found, Some(&inventory));
    let id = inventory.clusters.get(cluster).map(|cluster| cluster.id);
    // The recipients must be the same, so that a key for the increment also decrypts the parent's files.
    let misfit = |manifest: &Manifest| match manifest {
        _ if Some(manifest.cluster_id) != id || manifest.cluster != *cluster => {
            Some("it belongs to another cluster")
        }
        _ if owners.of(manifest).later_histories > 0 => Some("the cluster was created again since"),
        _ if manifest.is_recovery() => Some("it was written by recover"),
        _ if manifest.encrypted_to != encrypt_to => Some("it has other recipients"),
        _ => None,
    };
    if let Some(name) = named {
        let name = &real_name(session, name, to, Whose::Own(cluster))?;
        let parent = Backup::open(&place.join(name))?;
        let has_all_files = owners.has_all_files(name, &parent.manifest)?;
        return match misfit(&parent.manifest).or((!has_all_files).then_some("some of its files are missing"))
        {
            None => Ok(Some(name.to_owned())),
            Some(reason) => Err(CommandError::unchanged(
                &codes::BACKUP_NEEDED,
                format!("no increment can build on {name}: {reason}"),
            )
            .next("backup create without --parent makes a full one")),
        };
    }
    let newest = owners.newest_restorable(|_, manifest| misfit(manifest).is_none())?;
    if newest.is_none() {
        session.ui.say("there is no earlier backup that it can build on: it becomes a full one");
    }
    Ok(newest.map(|(name, _)| name.to_owned()))
}
