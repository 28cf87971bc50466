//! Joins the records of an export into whole keys. A large collection is exported as several records.

use dkc_cluster::control::ExportedRecord;
use dkc_kv::model::ValuePart;
use dkc_kv::rdb::file::SavedKey;

/// Holds the key whose records are being read.
#[derive(Default)]
pub(crate) struct KeyAssembler {
    current: Option<SavedKey>,
}

impl KeyAssembler {
    /// Adds a record, and returns the previous key if this record starts another one.
    pub(crate) fn add(&mut self, record: &ExportedRecord) -> Result<Option<SavedKey>, String> {
        let key = record.key.to_bytes().map_err(|error| error.to_string())?.into();
        let ValuePart { content, field_expiries } = record.content.decode()?;
        if let Some(SavedKey { content: Some(before), field_expiries: times, .. }) = &mut self.current
            && record.continues
        {
            times.extend(field_expiries);
            before.append(content)?;
            return Ok(None);
        }
        let saved = SavedKey {
            database: 0,
            key,
            content: Some(content),
            expires_at_ms: record.expires_at_ms,
            field_expiries,
        };
        // An export starts a collection again if it changes while it is read.
        let is_repeated = self.current.as_ref().is_some_and(|before| before.key == saved.key);
        Ok(self.current.replace(saved).filter(|_| !is_repeated))
    }

    /// Returns the last key.
    pub(crate) fn finish(&mut self) -> Option<SavedKey> {
        self.current.take()
    }
}
