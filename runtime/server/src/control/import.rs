//! Imports the records of an export. A record becomes one write, or several if it is a large collection.
//! Records of the same key are written in order.
//!
//! *Invariant:* repeating an import from its first record leads to the same state, so a failed import can be
//! rerun. This does not hold with `keeps_existing`, which also keeps a collection that is only partly
//! imported.

use std::collections::HashSet;

use dkc_base::ids::Namespace;
use dkc_cluster::control::{BadBase64, Blob, ControlReply, ExportedRecord, IMPORT_RECORDS};
use dkc_kv::{Command, Reply, Value, Write};
use futures::{StreamExt, TryStreamExt, stream};

use super::ServerControl;
use super::kv::{DataRequestError, error_reply, shown};

#[derive(Clone, Copy, PartialEq, Eq)]
enum RecordImportOutcome {
    Stored,
    /// The key already existed and was left unchanged.
    Kept,
}

impl From<BadBase64> for DataRequestError {
    fn from(error: BadBase64) -> DataRequestError {
        DataRequestError::Bad(error.to_string())
    }
}

impl ServerControl {
    pub async fn import(
        &self,
        namespace: Namespace,
        records: Vec<ExportedRecord>,
        keeps_existing: bool,
    ) -> ControlReply {
        let mut kept = Vec::new();
        for mut run in batches_of_distinct_keys(records) {
            // If a collection's first part was not written because its key already existed, skip its later
            // parts too.
            let rest: Vec<Blob> = run
                .extract_if(.., |record| record.continues && kept.contains(&record.key))
                .map(|record| record.key)
                .collect();
            kept.extend(rest);
            let writes = run.into_iter().map(|record| self.write(&namespace, record, keeps_existing));
            let written: Result<Vec<_>, DataRequestError> =
                stream::iter(writes).buffered(IMPORT_RECORDS).try_collect().await;
            match written {
                Ok(written) => {
                    let not_stored =
                        written.into_iter().filter(|(_, imported)| *imported == RecordImportOutcome::Kept);
                    kept.extend(not_stored.map(|(key, _)| key));
                }
                Err(error) => return error_reply(error),
            }
        }
        ControlReply::Imported { kept }
    }

    async fn write(
        &self,
        namespace: &Namespace,
        record: ExportedRecord,
        keeps_existing: bool,
    ) -> Result<(Blob, RecordImportOutcome), DataRequestError> {
        let value_max_bytes = self.server.local().config().parameters.value_max_bytes as usize;
        let writes =
            record.writes(namespace, keeps_existing, value_max_bytes).map_err(DataRequestError::Bad)?;
        for write in writes {
            if self.write_piece(write).await? == RecordImportOutcome::Kept {
                return Ok((record.key, RecordImportOutcome::Kept));
            }
        }
        Ok((record.key, RecordImportOutcome::Stored))
    }

    async fn write_piece(&self, write: Write) -> Result<RecordImportOutcome, DataRequestError> {
        let key = write.key().map(|key| key.bytes.clone()).unwrap_or_default();
        let reply = self.router.execute(Command::Write(write)).await?;
        let reason = match reply {
            Reply::Stored { .. } => return Ok(RecordImportOutcome::Stored),
            Reply::NotStored | Reply::Value(Value::NilArray) => return Ok(RecordImportOutcome::Kept),
            Reply::Value(Value::Array(answers)) => match answers.iter().find_map(Value::error_text) {
                None => return Ok(RecordImportOutcome::Stored),
                Some(reason) => reason,
            },
            Reply::Value(Value::Fault(fault)) => fault.to_string(),
            Reply::TooLarge => "key or value exceeds the cluster's size limit".into(),
            other => format!("unexpected reply to a write: {other:?}"),
        };
        Err(DataRequestError::Bad(format!("{}: {reason}", shown(&key))))
    }
}

/// Splits the records into batches in which no key repeats. The records of one batch can be written
/// concurrently.
fn batches_of_distinct_keys(records: Vec<ExportedRecord>) -> Vec<Vec<ExportedRecord>> {
    let mut runs: Vec<Vec<ExportedRecord>> = Vec::new();
    let mut keys = HashSet::new();
    for record in records {
        let key = record.key.to_bytes().unwrap_or_default();
        if runs.is_empty() || !keys.insert(key.clone()) {
            runs.push(Vec::new());
            keys = HashSet::from([key]);
        }
        if let Some(run) = runs.last_mut() {
            run.push(record);
        }
    }
    runs
}

#[cfg(test)]
mod tests {
    use dkc_cluster::control::ExportedContent;
    use dkc_kv::Recache;

    use super::*;

    fn record(key: &str, continues: bool) -> ExportedRecord {
        let content = ExportedContent::Set(vec![Blob::Text("m".into())]);
        let (key, recache) = (Blob::Text(key.into()), Recache::default());
        ExportedRecord { key, content, flags: 0, expires_at_ms: None, continues, recache }
    }

    #[test]
    fn records_of_one_key_are_never_imported_concurrently() {
        let records = [("a", false), ("b", false), ("a", true), ("a", true), ("c", false)];
        let runs = batches_of_distinct_keys(
            records.iter().map(|(key, continues)| record(key, *continues)).collect(),
        );
        let lengths: Vec<usize> = runs.iter().map(Vec::len).collect();
        assert_eq!(lengths, [2, 1, 2]);
        assert!(super::batches_of_distinct_keys(Vec::new()).is_empty());
    }
}
