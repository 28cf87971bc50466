//! Imports a collection that needs several writes.
//!
//! Each write returns the key's version, and the next write watches that version. The import therefore fails
//! if another client changes the key in between. Of several concurrent imports, the last one to start
//! replaces the key and completes it. The shell sends these writes itself, because a server keeps no state
//! between two `Import` requests.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use dkc_cluster::control::{Blob, ControlReply, ControlRequest, ExportedContent, ExportedRecord};
use dkc_kv::codec::{decode_reply, encode_command};
use dkc_kv::model::WRITE_BYTES;
use dkc_kv::operation::{Act, KeyAct};
use dkc_kv::{Command, Operation, Reply, Value, Write};
use dkc_platform::clock;

use super::quoted;
use super::server::{Server, refused};
use crate::error::CommandError;

/// How far the servers' clocks may be ahead of the shell's before an expiry looks like a conflict.
const CLOCK_SKEW_MS: u64 = 1000;

pub fn is_collection(record: &ExportedRecord) -> bool {
    !matches!(record.content, ExportedContent::String(_))
}

/// Returns whether the record continues a collection, or may be too large for one write.
pub fn needs_several_writes(record: &ExportedRecord) -> bool {
    let (Blob::Text(key) | Blob::Base64(key)) = &record.key;
    is_collection(record) && (record.continues || record.size_bytes() + key.len() > WRITE_BYTES)
}

/// The state of the collection that is being written.
#[derive(Default)]
pub struct PartWriter {
    key: Bytes,
    /// The key's version after the previous write.
    version: Option<u64>,
    /// The earliest expiry time of the key and of its fields so far.
    expires_at_ms: Option<u64>,
}

impl PartWriter {
    /// Writes one record. Returns false if its key already existed and was kept.
    pub async fn store(
        &mut self,
        server: &mut Server,
        record: &ExportedRecord,
        keeps_existing: bool,
        timeout: Duration,
    ) -> Result<bool, CommandError> {
        let value_max_bytes = server.value_max_bytes;
        let writes = record.writes(&server.namespace, keeps_existing, value_max_bytes).map_err(refused)?;
        self.begin(record);
        for write in writes {
            let mut reply = execute(server, self.guarded(&write, value_max_bytes), timeout).await?;
            // An expiry changes the version too, and must not fail the import.
            if matches!(reply, Reply::Value(Value::NilArray)) && self.version.is_some() && self.has_expired()
            {
                self.version = None;
                reply = execute(server, self.guarded(&write, value_max_bytes), timeout).await?;
            }
            let reason = match reply {
                Reply::Value(Value::NilArray) if self.version.is_none() => return Ok(false),
                Reply::Value(Value::NilArray) => {
                    let message = format!("{} changed while it was being imported", quoted(&self.key));
                    return Err(refused(message)
                        .cause("another import or an application wrote it, or a quota evicted it"));
                }
                Reply::Value(Value::Array(answers)) => {
                    self.version = returned_version(&write, &answers);
                    let Some(reason) = answers.iter().find_map(Value::error_text) else { continue };
                    reason
                }
                Reply::Value(error @ (Value::Fault(_) | Value::Error(_))) => {
                    error.error_text().unwrap_or_default()
                }
                Reply::TooLarge => "key or value exceeds the cluster's size limit".to_owned(),
                other => return Err(CommandError::bug(format!("unexpected reply to a write: {other:?}"))),
            };
            return Err(refused(format!("{}: {reason}", quoted(&self.key))));
        }
        Ok(true)
    }

    fn begin(&mut self, record: &ExportedRecord) {
        let key = Bytes::from(record.key.to_bytes().unwrap_or_default());
        if !record.continues || key != self.key {
            *self = PartWriter { key, ..PartWriter::default() };
        }
        let of_fields = match &record.content {
            ExportedContent::ExpiringHash(fields) => fields.iter().filter_map(|field| field.2).min(),
            _ => None,
        };
        self.expires_at_ms =
            [self.expires_at_ms, record.expires_at_ms, of_fields].into_iter().flatten().min();
    }

    fn has_expired(&self) -> bool {
        self.expires_at_ms.is_some_and(|at_ms| at_ms <= clock::now_ms() + CLOCK_SKEW_MS)
    }

    /// Makes the write watch the previous version and return the new one. A write that has no room for two
    /// more copies of its key stays as it is.
    fn guarded(&self, write: &Write, value_max_bytes: usize) -> Write {
        let mut guarded = write.clone();
        if let Write::Operations(operations) = &mut guarded {
            if let Some(version) = self.version {
                operations.watched = Some(vec![(self.key.clone(), version)]);
            }
            operations.all.push(Operation { key: self.key.clone(), act: Act::Key(KeyAct::Version) });
        }
        if guarded.check_limits(value_max_bytes).is_ok() { guarded } else { write.clone() }
    }
}

/// Returns the version that follows the answers to the write's own operations.
fn returned_version(write: &Write, answers: &[Value]) -> Option<u64> {
    let Write::Operations(operations) = write else { return None };
    let Value::Integer(version) = answers.get(operations.all.len())? else { return None };
    Some(version.cast_unsigned())
}

async fn execute(server: &mut Server, write: Write, timeout: Duration) -> Result<Reply, CommandError> {
    let mut encoded = BytesMut::new();
    encode_command(&Command::Write(write), &mut encoded);
    let request = ControlRequest::Execute { commands: vec![Blob::compact(&encoded)] };
    let reply = match server.request_control(&request, timeout).await? {
        ControlReply::Executed(mut replies) => replies.pop().transpose().map_err(refused)?,
        _ => None,
    };
    reply
        .and_then(|reply| decode_reply(&Bytes::from(reply.to_bytes().ok()?)).ok())
        .ok_or_else(|| CommandError::bug("unexpected reply to a part of an import"))
}
