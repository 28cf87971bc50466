//! Executes the two steps of `restore --into-live`.
//!
//! *Invariant:* no key is written before the backup that undoes the restore is complete and durable.

use std::collections::{BTreeMap, BTreeSet};

use dkc_archive::live::{Batches, delete_request, quota_bytes, size_in, size_request, tombstone};
use dkc_archive::{Backup, Manifest, TabletWriter, UnfinishedBackup};
use dkc_base::ids::{ClusterName, Namespace};
use dkc_base::text::{count, quoted};
use dkc_cluster::control::{Blob, ControlReply, ControlRequest, ExportedRecord, SnapshotPage};
use dkc_inventory::planning::LiveRestoration;
use dkc_kv::Refusal;

use super::StepError;
use super::backup::{BatchImporter, PAGE_TIMEOUT, parse_location, planned_backup, unexpected_reply};
use super::servers::Servers;

/// The number of deleted keys that an error names.
const DELETED_SHOWN: usize = 10;

/// The keys that an undo has deleted to make room for their earlier values.
#[derive(Default)]
struct DeletedKeys {
    keys: usize,
    first_names: Vec<String>,
}

impl DeletedKeys {
    fn add(&mut self, namespace: &Namespace, key: &Blob) {
        self.keys += 1;
        if self.first_names.len() < DELETED_SHOWN {
            self.first_names.push(format!("{} in {namespace}", quoted(&key.to_bytes().unwrap_or_default())));
        }
    }

    /// Extends the reason for which the undo has failed. An earlier attempt may have deleted keys too.
    fn explain(&self, reason: &str, backup: &str) -> String {
        let more = if self.keys > self.first_names.len() { ", …" } else { "" };
        let deleted = match self.keys {
            0 => String::new(),
            keys => format!(
                ", and this attempt deleted {}: {}{more}",
                count(keys, "key"),
                self.first_names.join(", ")
            ),
        };
        format!(
            "{reason}. Keys that had grown may be missing, because the undo deletes them to make room{deleted}. \
             The backup {backup} still has their earlier values. Raise the quota or delete other keys, and \
             then run resume"
        )
    }
}

/// The records that one pass over the backup writes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Keys {
    All,
    /// Only the values that the cluster does not have, and no tombstones.
    Changed,
}

impl Servers<'_> {
    pub async fn save_replaced(
        &self,
        wanted: &LiveRestoration,
        cluster: &ClusterName,
        (name, directory): (&str, &str),
        encrypt_to: &[String],
    ) -> Result<(), StepError> {
        let Some(unfinished) = UnfinishedBackup::open(&parse_location(directory)?, self.operation)? else {
            return Ok(());
        };
        let backup = planned_backup(&wanted.from)?;
        let moves = self.present_moves().await?;
        let description = format!("undoes the restore of {}", backup.manifest.name);
        let manifest = Manifest {
            cluster: cluster.clone(),
            cluster_id: self.any_status().await?.cluster_id,
            taken_at_ms: dkc_platform::clock::now_ms(),
            parameters: None,
            is_undo: true,
            ..backup.manifest.derived(name, description, self.operation, encrypt_to)
        };
        let (mut writer, mut batches, mut saved) =
            (unfinished.rewrite(&manifest)?, Batches::of(&backup, wanted).following(moves.clone()), 0);
        let mut previous: Option<(Namespace, Blob)> = None;
        while let Some((namespace, records)) = batches.next_batch()? {
            let mut keys: Vec<Blob> =
                records.into_iter().filter(|item| !item.continues).map(|item| item.key).collect();
            // A collection that changed while an undo backup read it is in that backup twice.
            keys.retain(|key| previous.replace((namespace.clone(), key.clone())) != previous);
            saved += keys.len();
            self.save_keys(namespace, keys, &mut writer).await?;
            (self.on_progress)(&format!("{saved} keys saved"));
        }
        // Snapshots do not forward an old name, so its large keys would be saved as missing.
        if self.present_moves().await? != moves {
            return Err(StepError::Refused(
                "a namespace has changed its layout; run the restore again".into(),
            ));
        }
        let chunks = writer.finish()?;
        Ok(unfinished.finish(&Manifest { chunks, ..manifest })?)
    }

    /// Writes the present value of each key, or a tombstone if it does not exist.
    async fn save_keys(
        &self,
        namespace: Namespace,
        keys: Vec<Blob>,
        to: &mut TabletWriter<'_>,
    ) -> Result<(), StepError> {
        let mut present = BTreeSet::new();
        self.export_keys(&namespace, &keys, |page| {
            present.extend(page.records.iter().map(|record| record.key.to_bytes().ok()));
            Ok(to.take(page)?)
        })
        .await?;
        let absent = keys.into_iter().filter(|key| !present.contains(&key.to_bytes().ok()));
        Ok(to.take(&SnapshotPage { namespace, records: absent.map(tombstone).collect(), next: None })?)
    }

    /// Passes the present values of the keys to `on_page`.
    async fn export_keys(
        &self,
        namespace: &Namespace,
        keys: &[Blob],
        mut on_page: impl FnMut(&SnapshotPage) -> Result<(), StepError>,
    ) -> Result<(), StepError> {
        let mut page = SnapshotPage { namespace: namespace.clone(), records: Vec::new(), next: None };
        let mut is_done = keys.is_empty();
        while !is_done {
            self.stop_if_requested()?;
            let (namespace, cursor) = (namespace.clone(), page.next.take());
            let request = ControlRequest::ExportKeys { namespace, keys: keys.to_vec(), cursor };
            (page.records, page.next) = match self.ask_any(&request, PAGE_TIMEOUT).await? {
                ControlReply::Exported { records, next } => (records, next),
                other => return Err(unexpected_reply("an export", &other)),
            };
            on_page(&page)?;
            is_done = page.next.is_none();
        }
        Ok(())
    }

    pub async fn restore_live(&self, wanted: &LiveRestoration) -> Result<(), StepError> {
        let backup = planned_backup(&wanted.from)?;
        match self.store_all(&backup, wanted, Keys::All).await {
            Err(StepError::Refused(reason))
                if backup.manifest.is_undo && Refusal::quoted_in(&reason) == Refusal::QuotaUsed =>
            {
                let mut deleted = DeletedKeys::default();
                let second_pass = async {
                    self.delete_grown(&backup, wanted, &mut deleted).await?;
                    self.store_all(&backup, wanted, Keys::Changed).await
                };
                let outcome = second_pass.await;
                outcome.map_err(|error| match error {
                    StepError::Refused(reason) => {
                        StepError::Refused(deleted.explain(&reason, &backup.manifest.name))
                    }
                    other => other,
                })
            }
            outcome => outcome,
        }
    }

    async fn store_all(
        &self,
        backup: &Backup,
        wanted: &LiveRestoration,
        keys: Keys,
    ) -> Result<(), StepError> {
        let moves = self.present_moves().await?;
        let mut batches = Batches::of(backup, wanted).following(moves).verified();
        let importer = BatchImporter::new(self, wanted.from.records).guarded();
        while let Some((namespace, mut records)) = batches.next_batch()? {
            if keys == Keys::Changed {
                records.retain(|record| !wanted.has_expired(record.expires_at_ms));
                self.drop_unchanged(&namespace, &mut records).await?;
            }
            importer.store(&namespace, records, &|| ()).await?;
        }
        Ok(())
    }

    /// Deletes the keys that are larger than their value in the undo backup. A full tablet refuses even a
    /// smaller value. After these deletions, no tablet exceeds the size that it will have after the undo.
    async fn delete_grown(
        &self,
        backup: &Backup,
        wanted: &LiveRestoration,
        deleted: &mut DeletedKeys,
    ) -> Result<(), StepError> {
        let moves = self.present_moves().await?;
        let mut batches = Batches::of(backup, wanted).following(moves).verified();
        // A batch waits for the next one, in which its last key may continue.
        let mut waiting: Option<(Namespace, Vec<(Blob, u64)>)> = None;
        while let Some((namespace, records)) = batches.next_batch()? {
            let mut sizes = Vec::new();
            for record in records {
                let bytes = quota_bytes(&record, wanted.planned_at_ms);
                if !record.continues {
                    sizes.push((record.key, bytes));
                } else if let Some(last) =
                    sizes.last_mut().or(waiting.as_mut().and_then(|item| item.1.last_mut()))
                {
                    last.1 += bytes;
                }
            }
            if !sizes.is_empty()
                && let Some((namespace, sizes)) = waiting.replace((namespace, sizes))
            {
                self.delete_larger(&namespace, &sizes, deleted).await?;
            }
        }
        match waiting {
            Some((namespace, sizes)) => self.delete_larger(&namespace, &sizes, deleted).await,
            None => Ok(()),
        }
    }

    /// Deletes each key that has more than the given size.
    async fn delete_larger(
        &self,
        namespace: &Namespace,
        sizes: &[(Blob, u64)],
        deleted: &mut DeletedKeys,
    ) -> Result<(), StepError> {
        let replies =
            self.execute_commands(size_request(namespace, sizes.iter().map(|(key, _)| key))).await?;
        let mut larger = Vec::new();
        for ((key, bytes), reply) in sizes.iter().zip(replies) {
            if size_in(reply).map_err(StepError::Refused)? > *bytes {
                deleted.add(namespace, key);
                larger.push(key);
            }
        }
        let request = delete_request(namespace, larger.into_iter());
        let replies = self.execute_commands(request).await?;
        replies.into_iter().try_for_each(|reply| reply.map(drop)).map_err(StepError::Refused)
    }

    async fn execute_commands(
        &self,
        request: ControlRequest,
    ) -> Result<Vec<Result<Blob, String>>, StepError> {
        self.stop_if_requested()?;
        match self.ask_any(&request, PAGE_TIMEOUT).await? {
            ControlReply::Executed(replies) => Ok(replies),
            other => Err(unexpected_reply("commands on keys", &other)),
        }
    }

    /// Removes the records that the cluster already has. A tablet that was full before the restore has
    /// refused its records, and would refuse those of the undo too.
    async fn drop_unchanged(
        &self,
        namespace: &Namespace,
        records: &mut Vec<ExportedRecord>,
    ) -> Result<(), StepError> {
        let mut keys: Vec<Blob> =
            records.iter().filter(|item| !item.continues).map(|item| item.key.clone()).collect();
        keys.dedup();
        // Only the keys that consist of one record are compared.
        let mut present = BTreeMap::new();
        self.export_keys(namespace, &keys, |page| {
            for record in &page.records {
                present.insert(record.key.to_bytes().ok(), (!record.continues).then(|| record.clone()));
            }
            Ok(())
        })
        .await?;
        records
            .retain(|record| present.remove(&record.key.to_bytes().ok()).flatten().as_ref() != Some(record));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_undo_names_the_deleted_keys_and_the_backup_that_has_them() {
        let mut deleted = DeletedKeys::default();
        (0..12).for_each(|number| deleted.add(&Namespace::default(), &Blob::Text(format!("k{number}"))));
        let text = deleted.explain("OOM", "undo-1");
        assert!(text.contains("deleted 12 keys: \"k0\" in default,") && !text.contains("k10"), "{text}");
        assert!(text.contains("The backup undo-1 still has") && text.ends_with("run resume"), "{text}");
    }
}
