//! Gives each failure of a backup or its location an id and advice.

use dkc_archive::ArchiveError;

use super::{CommandError, codes, remedy};

impl From<ArchiveError> for CommandError {
    fn from(error: ArchiveError) -> CommandError {
        let code = match &error {
            ArchiveError::File { .. } | ArchiveError::NoAccess { .. } => &codes::BACKUP_FILE,
            ArchiveError::Damaged { .. } | ArchiveError::Newer { .. } => &codes::BACKUP_DAMAGED,
            ArchiveError::NoBackup { .. } => &codes::NO_BACKUP,
            ArchiveError::Exists { .. } => &codes::BACKUP_EXISTS,
            ArchiveError::Needed { .. } => &codes::BACKUP_NEEDED,
            ArchiveError::Locked { .. } | ArchiveError::WrongKey { .. } => &codes::BACKUP_LOCKED,
            ArchiveError::BadKeys { .. } => &codes::FILE_UNREADABLE,
        };
        let shown = CommandError::unchanged(code, error.to_string());
        let next = match &error {
            ArchiveError::NoBackup { .. } => return shown.next(remedy::in_backup_location("backup list")),
            ArchiveError::Exists { .. } => "choose another name: --backup NAME",
            ArchiveError::Needed { .. } => "delete those first, or let backup prune choose",
            ArchiveError::NoAccess { .. } => "help backup create     (lists the settings for buckets)",
            ArchiveError::Locked { .. } => "--identity FILE, with the key of one of them",
            ArchiveError::WrongKey { .. } => {
                "backup show lists its recipients; --identity FILE with one of their keys"
            }
            ArchiveError::Newer { .. } => "use the release that wrote it, or a later one",
            _ => "",
        };
        shown.next(next)
    }
}
