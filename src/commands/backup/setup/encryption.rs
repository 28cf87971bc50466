//! Chooses the keys of a backup node that gets a new place.

use dkc_archive::{BackupLocation, seal};
use dkc_base::ids::ClusterName;

use crate::commands::backup::create::{SharedBackupArgs, earlier_recipients, require_encryption_choice};
use crate::errors::CommandError;
use crate::execution::session::Session;
use crate::ui::Answer;

/// The directory of the inventory that is private and stays out of Git.
const PRIVATE_DIRECTORY: &str = "authority";

/// Returns the recipients for a place if the operator has named none. An encrypted place stays encrypted.
/// For a new remote place, dkc offers to make a key, and otherwise refuses.
///
/// `to` is the place as the node names it, and `place` as this machine does.
pub(super) fn recipients_for(
    session: &Session,
    cluster: &ClusterName,
    to: &str,
    place: &BackupLocation,
) -> Result<Vec<String>, CommandError> {
    // Only the node may have access to the place.
    let recipients = earlier_recipients(session, cluster, place).unwrap_or_default();
    let to = BackupLocation::parse(to).ok();
    let options = SharedBackupArgs { to, encrypt_to: Vec::new(), unencrypted: false, incremental: false };
    let Err(refusal) = require_encryption_choice(session, cluster, &options, &recipients) else {
        return Ok(recipients);
    };
    let file = session.store.dir().join(PRIVATE_DIRECTORY).join(format!("backup-key-{cluster}.txt"));
    let question = format!("The backups leave this site. Encrypt them with the key {}?", file.display());
    if !session.is_interactive || session.settings.dry_run || session.ui.ask_yes(&question) != Answer::Yes {
        return Err(refusal);
    }
    if !file.exists() {
        session.store.keep_out_of_git(PRIVATE_DIRECTORY)?;
        seal::make_identity(&file)?;
    }
    session
        .ui
        .warn(&format!("no backup can be read without {}; keep a copy on another machine", file.display()));
    Ok(seal::Identities::read(&file)?.recipients())
}
