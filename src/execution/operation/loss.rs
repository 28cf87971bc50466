//! Keeps a confirmation word from covering a loss that the operator has not seen. A question can stay open
//! for hours, so a command reads its facts again after the answer.

use std::collections::BTreeSet;

use dkc_base::ordering::Gather;

use crate::errors::{CommandError, codes, remedy};
use crate::execution::session::Session;
use dkc_archive::{self as archive, BackupLocation};

/// Returns whether a confirmation word would be asked for. A word on the command line causes no wait.
pub(crate) fn asks_for_word(session: &Session) -> bool {
    session.is_interactive && session.settings.confirm.is_none() && !session.settings.dry_run
}

/// Returns the error for a change, such as "the lock has changed hands", that has outdated the answer.
pub(crate) fn changed_error(change: &str) -> CommandError {
    CommandError::unchanged(&codes::LOSS_CHANGED, format!("{change} since the question was asked"))
        .next(remedy::repeat("run the command again, and review what it would lose now"))
}

/// The backups of a place before a command decides which to delete. A new backup may depend on one of those,
/// and the removal of another may make it the last.
pub(crate) struct ShownBackups<'p> {
    place: &'p BackupLocation,
    /// `None` if no question is asked, so that a timer does not fail because of a concurrent backup.
    listing: Option<BTreeSet<(String, Option<String>)>>,
}

impl<'p> ShownBackups<'p> {
    pub(crate) fn read(session: &Session, place: &'p BackupLocation) -> Result<Self, CommandError> {
        if !asks_for_word(session) {
            return Ok(ShownBackups { place, listing: None });
        }
        let finished = archive::list(place)?.into_iter();
        let finished = finished.map(|(name, read)| (name, read.ok().map(|manifest| manifest.digest())));
        let unfinished = archive::list_unfinished(place)?.into_iter().map(|(name, _)| (name, None));
        Ok(ShownBackups { place, listing: Some(finished.chain(unfinished).gather()) })
    }

    /// Asks for the word, and then checks that the place still has the same backups.
    pub(crate) fn confirm_word(
        &self,
        session: &Session,
        question: &str,
        word: &str,
    ) -> Result<(), CommandError> {
        session.confirm_word(question, word)?;
        if ShownBackups::read(session, self.place)?.listing != self.listing {
            return Err(changed_error(&format!("the backups in {} have changed", self.place)));
        }
        Ok(())
    }
}
