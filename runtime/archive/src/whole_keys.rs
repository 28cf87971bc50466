//! Joins the records of an export into whole keys. A large collection is exported as several records.

use bytes::Bytes;
use dkc_cluster::control::{Blob, ExportedContent, ExportedRecord};
use dkc_kv::Score;
use dkc_kv::operation::Content;
use dkc_kv::rdb::file::{FieldExpiries, SavedKey};

/// Holds the key whose records are being read.
#[derive(Default)]
pub struct KeyAssembler {
    current: Option<SavedKey>,
}

impl KeyAssembler {
    /// Adds a record, and returns the previous key if this record starts another one.
    pub fn add(&mut self, record: &ExportedRecord) -> Result<Option<SavedKey>, String> {
        let (key, mut field_expiries) = (bytes(&record.key)?, Vec::new());
        let content = content(&record.content, &mut field_expiries)?;
        if let Some(SavedKey { content: Some(before), field_expiries: times, .. }) = &mut self.current
            && record.continues
        {
            times.extend(field_expiries);
            return append(before, content).map(|()| None);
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
    pub fn finish(&mut self) -> Option<SavedKey> {
        self.current.take()
    }
}

fn bytes(blob: &Blob) -> Result<Bytes, String> {
    blob.to_bytes().map(Bytes::from).map_err(|error| error.to_string())
}

fn each<T, U>(all: &[T], convert: impl FnMut(&T) -> Result<U, String>) -> Result<Vec<U>, String> {
    all.iter().map(convert).collect()
}

fn content(exported: &ExportedContent, field_expiries: &mut FieldExpiries) -> Result<Content, String> {
    Ok(match exported {
        ExportedContent::String(value) => Content::String(bytes(value)?),
        ExportedContent::List(all) => Content::List(each(all, bytes)?),
        ExportedContent::Set(all) => Content::Set(each(all, bytes)?),
        ExportedContent::Hash(all) => {
            Content::Hash(each(all, |(field, value)| Ok((bytes(field)?, bytes(value)?)))?)
        }
        ExportedContent::ExpiringHash(all) => Content::Hash(each(all, |(field, value, at_ms)| {
            let field = bytes(field)?;
            field_expiries.extend(at_ms.map(|at_ms| (field.clone(), at_ms)));
            Ok((field, bytes(value)?))
        })?),
        ExportedContent::SortedSet(all) => Content::SortedSet(each(all, |(member, score)| {
            Ok((Score(score.parse().map_err(|_| format!("invalid score {score}"))?), bytes(member)?))
        })?),
        ExportedContent::Stream(all) => Content::Stream(each(all, |part| part.spelled(bytes))?),
    })
}

fn append(before: &mut Content, more: Content) -> Result<(), String> {
    match (before, more) {
        (Content::List(all), Content::List(more)) | (Content::Set(all), Content::Set(more)) => {
            all.extend(more)
        }
        (Content::Hash(all), Content::Hash(more)) => all.extend(more),
        (Content::SortedSet(all), Content::SortedSet(more)) => all.extend(more),
        (Content::Stream(all), Content::Stream(more)) => all.extend(more),
        _ => return Err("a record continues a key of another type".into()),
    }
    Ok(())
}
