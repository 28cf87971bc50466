//! Finds the backup that a command names, with or without `--from`.
//!
//! *Invariant:* a name in the default directory means that backup. No other place is then contacted.

use dkc_base::text::join;

use super::latest::{self, LATEST, Whose, real_name};
use super::location;
use super::places::{RememberedPlace, only_place_with, remembered};
use crate::errors::CommandError;
use crate::execution::session::Session;
use dkc_archive::{self as archive, ArchiveError, BackupLocation, Manifest, continuous};

/// Returns the real name of a backup, and its place as a value for `--from`. Without `from`, it searches the
/// default directory and then the remembered places. A name that is found nowhere is returned unchanged, so
/// opening the backup reports the error.
pub(crate) fn find(
    session: &Session,
    name: &str,
    from: Option<&BackupLocation>,
    whose: Whose<'_>,
) -> Result<(String, Option<BackupLocation>), CommandError> {
    if from.is_some() || archive::is_taken(&location(session, None)?.join(name))? {
        return Ok((real_name(session, name, from, whose)?, from.cloned()));
    }
    let only = if let Whose::Own(cluster) = whose { Some(cluster) } else { None };
    let places = remembered(session, only)?;
    if name == LATEST {
        return latest::newest(session, None, &places, whose);
    }
    let found = only_place_with(session, &places, name, |place| has_backup(place, name))?;
    if found.is_none() && !places.is_empty() {
        let searched = join(places.iter().map(|place| place.location.to_string()), ", ");
        session.ui.say(&format!("{name} was not found in {searched}"));
    }
    Ok((name.to_owned(), found))
}

fn has_backup(place: &RememberedPlace, name: &str) -> Result<bool, CommandError> {
    if let Some(cluster) = continuous::cluster_of_directory(name)
        && place.followed_clusters()?.contains(&cluster)
    {
        return Ok(true);
    }
    match Manifest::read(&*place.location.join(name).open()?) {
        Ok(manifest) => Ok(place.is_own(&manifest)),
        Err(ArchiveError::NoBackup { .. }) => Ok(false),
        Err(ArchiveError::Damaged { .. } | ArchiveError::Newer { .. }) => Ok(true),
        Err(error) => Err(error.into()),
    }
}
