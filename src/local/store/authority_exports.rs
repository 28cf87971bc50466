//! Remembers when the key of a certificate authority was exported. Each line has a key's id and a time, so
//! the exports of a replaced key no longer count.

use super::state::now_text;
use super::{Store, files};
use crate::errors::CommandError;

const FILE: &str = "authority-exports";

impl Store {
    pub(crate) fn note_authority_export(&self, key_id: &str) -> Result<(), CommandError> {
        files::append_line(&self.dir.join(FILE), &format!("{key_id} {}", now_text()))
    }

    /// Returns the time of the key's last export, in RFC 3339 format.
    pub(crate) fn last_authority_export(&self, key_id: &str) -> Result<Option<String>, CommandError> {
        let text = files::read(&self.dir.join(FILE))?.unwrap_or_default();
        Ok(text
            .lines()
            .rev()
            .find_map(|line| line.strip_prefix(key_id)?.strip_prefix(' '))
            .map(str::to_owned))
    }
}
