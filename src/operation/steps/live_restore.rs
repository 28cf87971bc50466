//! Executes the two steps of `restore --into-live`.
//!
//! *Invariant:* no key is written before the backup that undoes the restore is complete and durable.

use std::collections::BTreeSet;

use dkc_base::ids::{ClusterName, Namespace};
use dkc_cluster::control::{Blob, ControlReply, ControlRequest, SnapshotPage};
use dkc_inventory::plan::LiveRestoration;

use super::StepError;
use super::backup::{BatchImporter, PAGE_LIMIT, place, planned_backup, unexpected};
use super::servers::Servers;
use crate::archive::live::{Batches, tombstone};
use crate::archive::{Manifest, TabletWriter, UnfinishedBackup};

impl Servers<'_> {
    pub async fn save_replaced(
        &self,
        wanted: &LiveRestoration,
        cluster: &ClusterName,
        (name, directory): (&str, &str),
        encrypt_to: &[String],
    ) -> Result<(), StepError> {
        let Some(unfinished) = UnfinishedBackup::open(&place(directory)?, self.operation)? else {
            return Ok(());
        };
        let backup = planned_backup(&wanted.from)?;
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
            (unfinished.rewrite(&manifest)?, Batches::of(&backup, wanted), 0);
        while let Some((namespace, records)) = batches.next_batch()? {
            let mut keys: Vec<Blob> =
                records.into_iter().filter(|it| !it.continues).map(|it| it.key).collect();
            // A collection that changed while an undo backup read it is in that backup twice.
            keys.dedup();
            saved += keys.len();
            self.save_keys(namespace, keys, &mut writer).await?;
            (self.on_words)(&format!("{saved} keys saved"));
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
        let mut page = SnapshotPage { namespace, records: Vec::new(), next: None };
        let mut present = BTreeSet::new();
        let mut is_done = keys.is_empty();
        while !is_done {
            self.stop_if_asked()?;
            let (namespace, cursor) = (page.namespace.clone(), page.next.take());
            let request = ControlRequest::ExportKeys { namespace, keys: keys.clone(), cursor };
            (page.records, page.next) = match self.ask_any(&request, PAGE_LIMIT).await? {
                ControlReply::Exported { records, next } => (records, next),
                other => return Err(unexpected("an export", &other)),
            };
            present.extend(page.records.iter().map(|record| record.key.to_bytes().ok()));
            to.take(&page)?;
            is_done = page.next.is_none();
        }
        page.records =
            keys.into_iter().filter(|key| !present.contains(&key.to_bytes().ok())).map(tombstone).collect();
        Ok(to.take(&page)?)
    }

    pub async fn restore_live(&self, wanted: &LiveRestoration) -> Result<(), StepError> {
        let backup = planned_backup(&wanted.from)?;
        let mut batches = Batches::of(&backup, wanted).verified();
        let mut importer = BatchImporter::new(self, wanted.from.records);
        while let Some((namespace, records)) = batches.next_batch()? {
            importer.store(&namespace, records).await?;
        }
        Ok(())
    }
}
