//! Converts between the JSON form of a value and its model ([`dkc_kv::model`]).

use bytes::Bytes;
use dkc_kv::Score;
use dkc_kv::model::{InvalidContent, ValuePart};
use dkc_kv::operation::Content;

use super::{Blob, ExportedContent};

/// The maximum number of characters of a key or score that an error message quotes.
const SHOWN_CHARS_MAX: usize = 80;

impl ExportedContent {
    /// Encodes a value. The formats of scores differ between the producers of records, and all are exact.
    pub fn encode(part: &ValuePart, score_text: fn(f64) -> String) -> ExportedContent {
        let blob = |bytes: &Bytes| Blob::compact(bytes);
        match &part.content {
            Content::String(value) => ExportedContent::String(blob(value)),
            Content::List(all) => ExportedContent::List(all.iter().map(blob).collect()),
            Content::Hash(all) => {
                let times = part.expiry_by_field();
                ExportedContent::of_hash(
                    all.iter().map(|(field, value)| (blob(field), blob(value))).collect(),
                    all.iter().map(|(field, _)| times.get(field).copied()).collect(),
                )
            }
            Content::Set(all) => ExportedContent::Set(all.iter().map(blob).collect()),
            Content::SortedSet(all) => ExportedContent::SortedSet(
                all.iter().map(|(score, member)| (blob(member), score_text(score.0))).collect(),
            ),
            Content::Stream(parts) => ExportedContent::of_stream(parts),
        }
    }

    /// Decodes a value. It fails for invalid base64 and for an invalid score.
    pub fn decode(&self) -> Result<ValuePart, String> {
        self.decode_with(bytes, score)
    }

    /// Returns the rule of [`Content::check`] that the value breaks, even if other parts cannot be decoded.
    pub fn broken_rule(&self) -> Option<InvalidContent> {
        let part = self.decode_with(|blob| Ok(bytes(blob).unwrap_or_default()), |_| Ok(Score(0.0)));
        part.ok()?.content.check().err()
    }

    fn decode_with(
        &self,
        bytes: fn(&Blob) -> Result<Bytes, String>,
        score: fn(&str) -> Result<Score, String>,
    ) -> Result<ValuePart, String> {
        let mut field_expiries = Vec::new();
        let content = match self {
            ExportedContent::String(value) => Content::String(bytes(value)?),
            ExportedContent::List(all) => Content::List(try_map(all, bytes)?),
            ExportedContent::Hash(all) => {
                Content::Hash(try_map(all, |(field, value)| Ok((bytes(field)?, bytes(value)?)))?)
            }
            ExportedContent::ExpiringHash(all) => Content::Hash(try_map(all, |(field, value, at_ms)| {
                let field = bytes(field)?;
                field_expiries.extend(at_ms.map(|at_ms| (field.clone(), at_ms)));
                Ok((field, bytes(value)?))
            })?),
            ExportedContent::Set(all) => Content::Set(try_map(all, bytes)?),
            ExportedContent::SortedSet(all) => {
                Content::SortedSet(try_map(all, |(member, text)| Ok((score(text)?, bytes(member)?)))?)
            }
            ExportedContent::Stream(all) => Content::Stream(try_map(all, |part| part.spelled(bytes))?),
        };
        Ok(ValuePart { content, field_expiries })
    }
}

fn try_map<T, U>(all: &[T], decode: impl FnMut(&T) -> Result<U, String>) -> Result<Vec<U>, String> {
    all.iter().map(decode).collect()
}

pub(super) fn bytes(blob: &Blob) -> Result<Bytes, String> {
    blob.to_bytes().map(Bytes::from).map_err(|error| error.to_string())
}

fn score(text: &str) -> Result<Score, String> {
    match text.parse::<f64>() {
        Ok(score) if !score.is_nan() => Ok(Score(score)),
        _ => Err(format!("'{}' is not a score", excerpt(text.as_bytes()))),
    }
}

pub(super) fn excerpt(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).chars().take(SHOWN_CHARS_MAX).collect()
}
