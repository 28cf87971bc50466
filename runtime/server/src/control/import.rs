//! Imports the records of an export. A record becomes one write, or several if it is a large collection.
//! Records of the same key are written in order.
//!
//! *Invariant:* repeating an import from its first record leads to the same state, so a failed import can be
//! rerun. This does not hold with `keeps_existing`, which also keeps a collection that is only partly
//! imported.

use std::collections::{BTreeMap, HashSet};

use dkc_base::ids::Namespace;
use dkc_cluster::control::{BadBase64, Blob, ControlReply, ExportedRecord, ImportGuard};
use dkc_cluster::wire::RUN_MAX;
use dkc_kv::{Command, Write};
use dkc_router::{Outcome, Router};
use futures::{FutureExt, StreamExt, stream};

use super::ServerControl;
use super::import_record::RecordWriter;
use super::kv::{DataRequestError, check_writable, error_reply};

/// The records that are passed to the router together.
const GROUP_RECORDS: usize = 500;
/// The groups in flight. The replicas apply one while the log syncs the next. More would overflow the window
/// of the router's session, and replicas keep the replies of an abandoned session for a long time.
pub(super) const GROUPS_AT_ONCE: usize = 4;

impl From<BadBase64> for DataRequestError {
    fn from(error: BadBase64) -> DataRequestError {
        DataRequestError::Bad(error.to_string())
    }
}

/// The options of one request.
pub(super) struct Options {
    pub namespace: Namespace,
    pub keeps_existing: bool,
    /// Whether the import fails if another client changes a collection between two of its writes.
    pub is_guarded: bool,
}

impl ServerControl {
    pub(super) async fn import(
        &self,
        options: &Options,
        records: Vec<ExportedRecord>,
        mut guard: Option<ImportGuard>,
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
            let previous = guard.take();
            let groups = run.chunks(GROUP_RECORDS).map(|group| self.write(options, group, previous.as_ref()));
            let mut outcomes = stream::iter(groups.collect::<Vec<_>>()).buffered(GROUPS_AT_ONCE);
            while let Some(outcome) = outcomes.next().await {
                match outcome {
                    Ok((not_stored, last)) => {
                        kept.extend(not_stored);
                        guard = last;
                    }
                    Err(error) => return error_reply(error),
                }
            }
        }
        match guard {
            Some(guard) => ControlReply::ImportedGuarded { kept, guard },
            None => ControlReply::Imported { kept },
        }
    }

    /// Writes records of distinct keys together. Returns the existing keys that were kept, and the guard of
    /// the last record. The records before an invalid one are still written.
    async fn write(
        &self,
        options: &Options,
        records: &[ExportedRecord],
        previous: Option<&ImportGuard>,
    ) -> Result<(Vec<Blob>, Option<ImportGuard>), DataRequestError> {
        check_writable(&options.namespace)?;
        let _permit = self.import_groups.acquire().await;
        let value_max_bytes = self.server.local().config().parameters.value_max_bytes as usize;
        let (mut writers, mut kept) = (Vec::with_capacity(records.len()), Vec::new());
        let validated = records.iter().enumerate().try_for_each(|(index, record)| {
            let writes = record.writes(&options.namespace, options.keeps_existing, value_max_bytes)?;
            // Only the last record can have a continuation, because the keys are distinct.
            let may_have_parts = record.continues || writes.len() > 1 || index + 1 == records.len();
            let writer = RecordWriter::new(record, writes);
            writers.push(if options.is_guarded && may_have_parts {
                writer.guarded(previous)
            } else {
                writer
            });
            Ok::<(), String>(())
        });
        loop {
            let (indexes, writes): (Vec<usize>, Vec<Write>) = writers
                .iter_mut()
                .enumerate()
                .filter_map(|(index, writer)| Some((index, writer.next_write(value_max_bytes)?)))
                .unzip();
            if writes.is_empty() {
                validated.map_err(DataRequestError::Bad)?;
                return Ok((kept, writers.pop().and_then(|writer| writer.guard)));
            }
            let outcomes = execute_writes(&self.router, writes).await;
            for (index, outcome) in indexes.into_iter().zip(outcomes) {
                if !writers[index].accept(outcome?)? {
                    kept.push(records[index].key.clone());
                }
            }
        }
    }
}

/// Executes writes of distinct keys, and returns their outcomes in the same order. Plain stores to one tablet
/// go as runs, which cost less than a request for each. A refusal then also fails the rest of its run.
async fn execute_writes(router: &Router, writes: Vec<Write>) -> Vec<Outcome> {
    let placement = router.placement();
    let (mut outcomes, mut by_tablet) = (Vec::with_capacity(writes.len()), BTreeMap::<_, Vec<_>>::new());
    for (position, write) in writes.into_iter().enumerate() {
        let tablet = match (&write, &placement) {
            (Write::Store { key, .. }, Some(placement)) => Some(placement.tablet_of(key)),
            _ => None,
        };
        by_tablet.entry(tablet).or_default().push((position, Command::Write(write)));
    }
    // The router sends each part at once, before its future is polled.
    let mut parts = Vec::new();
    for (tablet, commands) in by_tablet {
        let target = tablet.and(placement.as_ref()).zip(commands[0].1.key());
        let takes_runs = target.is_some_and(|(placement, key)| placement.takes_runs(key));
        let mut commands = commands.into_iter();
        while commands.len() > 0 {
            let (positions, part): (Vec<_>, Vec<_>) = commands.by_ref().take(RUN_MAX).unzip();
            let sent = if takes_runs {
                router.execute_in_order(part, None).left_future()
            } else {
                router.execute_all(part.into_iter().map(Into::into).collect()).right_future()
            };
            parts.push((positions, sent));
        }
    }
    for (positions, sent) in parts {
        outcomes.extend(positions.into_iter().zip(sent.await));
    }
    outcomes.sort_by_key(|(position, _)| *position);
    outcomes.into_iter().map(|(_, outcome)| outcome).collect()
}

/// Splits the records into batches in which no key repeats. The records of one batch can be written
/// concurrently.
fn batches_of_distinct_keys(records: Vec<ExportedRecord>) -> Vec<Vec<ExportedRecord>> {
    let mut runs: Vec<Vec<ExportedRecord>> = Vec::new();
    let mut keys = HashSet::with_capacity(records.len());
    for record in records {
        let key = record.key.to_bytes().unwrap_or_default();
        if runs.is_empty() || !keys.insert(key.clone()) {
            runs.push(Vec::new());
            keys.clear();
            keys.insert(key);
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
