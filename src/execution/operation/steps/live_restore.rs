//! Executes the two steps of `restore --into-live`.
//!
//! *Invariant:* no key is written before the backup that undoes the restore is complete and durable.

use std::collections::{BTreeMap, BTreeSet};

use dkc_archive::live::{
    Batches, delete_at, execution, is_applied, quota_bytes, size_in, size_request, tombstone,
};
use dkc_archive::{Backup, Manifest, TabletWriter, UnfinishedBackup};
use dkc_base::ids::{ClusterName, Namespace};
use dkc_cluster::control::{Blob, Cause, ControlReply, ControlRequest, ExportedRecord, SnapshotPage};
use dkc_inventory::planning::LiveRestoration;

use super::StepError;
use super::backup::{PAGE_TIMEOUT, parse_location, planned_backup, unexpected_reply};
use super::named_keys::NamedKeys;
use super::replace_keys::Replacer;
use super::saved_versions::{KeyNumbers, KeyState, SavedVersions};
use super::servers::Servers;

impl Servers<'_> {
    pub(crate) async fn save_replaced(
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
        let (versions, mut numbers) = (SavedVersions::create(self)?, KeyNumbers::default());
        let evicting = self.evicting_namespaces().await?;
        while let Some((namespace, records)) = batches.next_batch()? {
            let (first, groups) = numbers.group(&namespace, &records);
            let keys: Vec<Blob> =
                groups[saved - first as usize..].iter().map(|group| group[0].key.clone()).collect();
            // The versions come first, so that a key which changes between the two reads is not replaced.
            let present = self.versions_of(&namespace, keys.iter()).await?;
            let may_be_evicted = evicting.contains(&namespace);
            let expiring = self.save_keys(namespace, &keys, &mut writer).await?;
            let state = |(key, version): (&Blob, u64)| {
                let expiry = expiring.get(&key.to_bytes().ok()).copied();
                let vanishes_at_ms = if may_be_evicted { 0 } else { expiry.unwrap_or(u64::MAX) };
                KeyState::Saved { version, vanishes_at_ms }
            };
            versions.write(saved as u64, &Vec::from_iter(keys.iter().zip(present).map(state)))?;
            saved += keys.len();
            (self.on_progress)(&format!("{saved} keys saved"));
        }
        // Snapshots do not forward an old name, so its large keys would be saved as missing.
        if self.present_moves().await? != moves {
            return Err(StepError::Refused(
                "a namespace has changed its layout; run the restore again".into(),
            ));
        }
        versions.sync()?;
        let chunks = writer.finish()?;
        Ok(unfinished.finish(&Manifest { chunks, ..manifest })?)
    }

    /// Writes the present value of each key, or a tombstone if it does not exist. Returns the times at
    /// which keys expire. That time is 0 for an absent key, and for a hash whose fields expire.
    async fn save_keys(
        &self,
        namespace: Namespace,
        keys: &[Blob],
        to: &mut TabletWriter<'_>,
    ) -> Result<BTreeMap<Option<Vec<u8>>, u64>, StepError> {
        let (mut present, mut expiring) = (BTreeSet::new(), BTreeMap::new());
        self.export_keys(&namespace, keys, |page| {
            for record in page.records.iter().filter(|record| record.expires()) {
                let key = record.key.to_bytes().ok();
                expiring.entry(key).or_insert(record.expires_at_ms.unwrap_or(0));
            }
            present.extend(page.records.iter().map(|record| record.key.to_bytes().ok()));
            Ok(to.take(page)?)
        })
        .await?;
        let absent = keys.iter().filter(|key| !present.contains(&key.to_bytes().ok())).cloned();
        // Such a key may have expired since its version was read.
        expiring.extend(absent.clone().map(|key| (key.to_bytes().ok(), 0)));
        to.take(&SnapshotPage { namespace, records: absent.map(tombstone).collect(), next: None })?;
        Ok(expiring)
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

    pub(crate) async fn restore_live(&self, wanted: &LiveRestoration) -> Result<(), StepError> {
        let (backup, versions) = (planned_backup(&wanted.from)?, SavedVersions::open(self)?);
        let store_all =
            async || Replacer::new(self, wanted, &versions).run(self.batches(&backup, wanted).await?).await;
        let changed = match store_all().await {
            Err(StepError::Server { cause: Cause::QuotaUsed, .. }) if backup.manifest.is_undo => {
                let mut deleted = NamedKeys::default();
                let second_pass = async {
                    self.make_room(&backup, wanted, &versions, &mut deleted).await?;
                    store_all().await
                };
                let outcome = second_pass.await;
                outcome.map_err(|error| match error {
                    StepError::Refused(reason) | StepError::Server { message: reason, .. } => {
                        StepError::Refused(deleted.explain(&reason, &backup.manifest.name))
                    }
                    other => other,
                })
            }
            outcome => outcome,
        }?;
        if changed.keys > 0 {
            return Err(StepError::Illegal(format!(
                "some keys have changed since they were saved, and are left as they are ({}). An application has \
                 written or deleted them, or an interruption has left them incomplete. All other keys are restored, and \
                 the backup undo-{} undoes that. Pause the writes, and run the restore again for these keys",
                changed.list(),
                self.operation
            )));
        }
        versions.remove();
        Ok(())
    }

    async fn batches<'b>(
        &self,
        backup: &'b Backup,
        wanted: &'b LiveRestoration,
    ) -> Result<Batches<'b>, StepError> {
        Ok(Batches::of(backup, wanted).following(self.present_moves().await?).verified())
    }

    /// Prepares an undo in a namespace whose quota is used up. A full tablet refuses even a smaller or an
    /// equal value. So this deletes the keys that are larger than in the undo backup, and marks as done those
    /// that already have its value. Afterwards, no tablet exceeds the size that it will have after the undo.
    async fn make_room(
        &self,
        backup: &Backup,
        wanted: &LiveRestoration,
        versions: &SavedVersions,
        deleted: &mut NamedKeys,
    ) -> Result<(), StepError> {
        let (mut batches, mut numbers) = (self.batches(backup, wanted).await?, KeyNumbers::default());
        let (mut next, mut earlier_bytes) = (batches.next_batch()?, 0);
        while let Some((namespace, records)) = next {
            next = batches.next_batch()?;
            let (first, mut groups) = numbers.group(&namespace, &records);
            let add = |sum: u64, record: &ExportedRecord| {
                quota_bytes(record, wanted.planned_at_ms) + if record.continues { sum } else { 0 }
            };
            let mut sizes = Vec::from_iter(groups.iter().map(|group| group.iter().fold(earlier_bytes, add)));
            // A key that continues is judged with its last batch.
            if next.as_ref().is_some_and(|(name, records)| numbers.is_last(name, &records[0])) {
                earlier_bytes = groups.pop().and(sizes.pop()).unwrap_or(0);
            }
            let (mut states, heads) =
                (versions.read(first, groups.len())?, Vec::from_iter(groups.iter().map(|it| &it[0])));
            for (place, is_present) in self.are_present(&namespace, &heads).await?.into_iter().enumerate() {
                if is_present && groups[place].len() == 1 {
                    states[place] = KeyState::Done;
                }
            }
            let save = |states: &[KeyState]| versions.write(first, states);
            self.delete_larger(&namespace, &heads, (&sizes, &mut states), &save, deleted).await?;
        }
        Ok(())
    }

    /// Deletes each key that has more than its size in `sizes`, unless it has changed since it was saved.
    async fn delete_larger(
        &self,
        namespace: &Namespace,
        records: &[&ExportedRecord],
        (sizes, states): (&[u64], &mut [KeyState]),
        save: &dyn Fn(&[KeyState]) -> Result<(), StepError>,
        deleted: &mut NamedKeys,
    ) -> Result<(), StepError> {
        let keys = || records.iter().map(|record| &record.key);
        let versions = self.versions_of(namespace, keys()).await?;
        let mut larger = Vec::new();
        for (place, reply) in self.execute(size_request(namespace, keys())).await?.into_iter().enumerate() {
            if states[place].allows(versions[place])
                && size_in(reply).map_err(StepError::Refused)? > sizes[place]
            {
                states[place] = KeyState::saved_or_absent(versions[place]);
                larger.push((&records[place].key, versions[place]));
            }
        }
        save(states)?;
        let request = execution(larger.iter().map(|(key, version)| delete_at(namespace, key, *version)));
        for ((key, _), reply) in larger.iter().zip(self.execute(request).await?) {
            if is_applied(reply).map_err(StepError::Refused)? {
                deleted.add(namespace, key);
            }
        }
        Ok(())
    }

    /// Returns for each record whether it is the whole present value of its key.
    pub(super) async fn are_present(
        &self,
        namespace: &Namespace,
        records: &[&ExportedRecord],
    ) -> Result<Vec<bool>, StepError> {
        let (keys, mut present) = (Vec::from_iter(records.iter().map(|it| it.key.clone())), BTreeMap::new());
        self.export_keys(namespace, &keys, |page| {
            for record in &page.records {
                present.insert(record.key.to_bytes().ok(), (!record.continues).then(|| record.clone()));
            }
            Ok(())
        })
        .await?;
        let is_present = |record: &&ExportedRecord| {
            present.remove(&record.key.to_bytes().ok()).flatten().as_ref() == Some(*record)
        };
        Ok(records.iter().map(is_present).collect())
    }
}
