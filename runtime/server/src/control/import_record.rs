//! Produces the writes of one imported record, and judges their replies.
//!
//! Each write of a guarded collection returns the key's version, and the next write watches that version. The
//! import therefore fails if another client changes the key in between. Of several concurrent imports, the
//! last one to start replaces the key and completes it.

use std::collections::VecDeque;

use dkc_cluster::control::{Blob, ExportedContent, ExportedRecord, ImportGuard};
use dkc_kv::operation::{Act, KeyAct};
use dkc_kv::{Operation, Reply, Value, Write};
use dkc_platform::clock;

use super::kv::{DataRequestError, excerpt};

/// How far a leader's clock may be ahead of this server's before an expiry looks like a conflict.
const CLOCK_SKEW_MS: u64 = 1000;

pub(super) struct RecordWriter<'r> {
    record: &'r ExportedRecord,
    /// The remaining writes. A guarded write stays here until its reply, because it may be repeated.
    writes: VecDeque<Write>,
    pub guard: Option<ImportGuard>,
}

impl<'r> RecordWriter<'r> {
    pub(crate) fn new(record: &'r ExportedRecord, writes: Vec<Write>) -> Self {
        RecordWriter { record, writes: writes.into(), guard: None }
    }

    /// Guards the record if it is a collection. `previous` applies only if the record continues its key.
    pub(crate) fn guarded(mut self, previous: Option<&ImportGuard>) -> Self {
        let record = self.record;
        let of_fields = match &record.content {
            ExportedContent::String(_) => return self,
            ExportedContent::ExpiringHash(fields) => fields.iter().filter_map(|field| field.2).min(),
            _ => None,
        };
        let previous = previous
            .filter(|guard| record.continues && guard.key.to_bytes().ok() == record.key.to_bytes().ok());
        let (version, so_far) = previous.map_or((None, None), |guard| (guard.version, guard.expires_at_ms));
        let expires_at_ms = [so_far, record.expires_at_ms, of_fields].into_iter().flatten().min();
        self.guard = Some(ImportGuard { key: record.key.clone(), version, expires_at_ms });
        self
    }

    /// Returns the next write. A write that has no room for two more copies of its key is not guarded.
    pub(crate) fn next_write(&mut self, value_max_bytes: usize) -> Option<Write> {
        let Some(guard) = &self.guard else { return self.writes.pop_front() };
        let write = self.writes.front()?;
        let mut guarded = write.clone();
        if let Write::Operations(operations) = &mut guarded {
            let key = operations.key.bytes.clone();
            if let Some(version) = guard.version {
                operations.watched = Some(vec![(key.clone(), version)]);
            }
            operations.all.push(Operation { key, act: Act::Key(KeyAct::Version) });
        }
        Some(if guarded.check_limits(value_max_bytes).is_ok() { guarded } else { write.clone() })
    }

    /// Takes the reply to the last write. Returns false if the key already existed and is kept.
    pub(crate) fn accept(&mut self, reply: Reply) -> Result<bool, DataRequestError> {
        if let Some(guard) = &mut self.guard {
            if guard.version.take().is_some() && matches!(reply, Reply::Value(Value::NilArray)) {
                // An expiry changes the version too. The write is then repeated without watching the key.
                if guard.expires_at_ms.is_some_and(|at_ms| at_ms <= clock::now_ms() + CLOCK_SKEW_MS) {
                    return Ok(true);
                }
                return Err(DataRequestError::Bad(format!(
                    "\"{}\" changed while it was being stored: another client wrote it or a quota evicted it",
                    excerpt(&guard.key.to_bytes()?)
                )));
            }
            guard.version = self.writes.pop_front().and_then(|write| returned_version(&write, &reply));
        }
        let is_stored = is_stored(&self.record.key, reply)?;
        if !is_stored {
            self.writes.clear();
            self.guard = None;
        }
        Ok(is_stored)
    }
}

/// Returns the version that follows the answers to the write's own operations.
fn returned_version(write: &Write, reply: &Reply) -> Option<u64> {
    let (Write::Operations(operations), Reply::Value(Value::Array(answers))) = (write, reply) else {
        return None;
    };
    let Value::Integer(version) = answers.get(operations.all.len())? else { return None };
    Some(version.cast_unsigned())
}

/// Returns false if the key already existed and was left unchanged.
fn is_stored(key: &Blob, reply: Reply) -> Result<bool, DataRequestError> {
    let reason = match reply {
        Reply::Stored { .. } => return Ok(true),
        Reply::NotStored | Reply::Value(Value::NilArray) => return Ok(false),
        Reply::Value(Value::Array(answers)) => match answers.iter().find_map(Value::error_text) {
            None => return Ok(true),
            Some(reason) => reason,
        },
        Reply::Value(Value::Fault(fault)) => fault.to_string(),
        Reply::Value(Value::Error(text)) => String::from_utf8_lossy(&text).into_owned(),
        Reply::TooLarge => "key or value exceeds the cluster's size limit".into(),
        other => format!("unexpected reply to a write: {other:?}"),
    };
    Err(DataRequestError::Bad(format!("{}: {reason}", excerpt(&key.to_bytes()?))))
}
