//! Executes the steps that write and restore a backup. In this file, a "cut" is the consistent snapshot that
//! the servers keep while a backup reads it.
//!
//! *Invariant:* only a few pages or batches are in memory, regardless of the backup's size.
//!
//! *Invariant:* repeating a step results in the same backup or the same restored records.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use dkc_base::ids::{Namespace, NodeId, TabletId};
use dkc_base::ordering::Gather;
use dkc_cluster::control::{
    Blob, ControlReply, ControlRequest, DataRequest, ExportedContent, ExportedRecord, ImportGuard,
    NodeStatus, RoleStatus, SnapshotPage, SnapshotPart, packed,
};
use dkc_cluster::feed::{FeedPosition, FeedReply, FeedRequest};
use dkc_inventory::planning::{ClusterAction, Endpoint, Restoration};
use dkc_kv::Reply;
use dkc_kv::quota::{Limit, Policy};
use dkc_platform::concurrent::join_all;
use dkc_platform::retry::Retry;
use futures::StreamExt as _;
use tokio::sync::mpsc;

use super::StepError;
use super::backup_writer::{BackupWriter, SharedProgress};
use super::overlap::store_overlapping;
use super::servers::{ANSWER_TIMEOUT, Servers};
use crate::hosts::fleet::ControlClient;
use dkc_archive::parallel::read_chunks;
use dkc_archive::table_load::TableLoader;
use dkc_archive::twins::BackupTwins;
use dkc_archive::{
    ArchiveError, Backup, BackupLocation, BackupProgress, BlocksKey, Chunk, ChunkBatches, KeyCounter,
    Manifest, Pieces, Selection, UnfinishedBackup,
};

/// The timeout for one page or batch. It allows for slow networks and slow disks.
pub(super) const PAGE_TIMEOUT: Duration = Duration::from_secs(60);
/// The number of tablets that a backup copies at once. Each takes a thread and holds two pages.
const TABLETS_AT_ONCE: usize = 4;
/// The most snapshots that one backup tries. A server loses its snapshot when it restarts.
const SNAPSHOTS_MAX: u32 = 3;
/// The most attempts to store one batch before the step fails.
pub(super) const ATTEMPTS_MAX: u32 = 20;
/// The most times that a restored namespace is counted before a mismatch with the backup fails the step.
const COUNT_ATTEMPTS_MAX: u32 = 60;
pub(super) const RESTORE_RETRY_PAUSE: Duration = Duration::from_millis(500);
/// The number of servers that record the time of a backup, so that it survives the loss of some of them.
const BACKUP_RECORDERS: usize = 5;

/// The timeout for taking a consistent snapshot. It allows for several attempts across elections.
pub(crate) const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(90);

/// Returns a random id for `ControlRequest::Cut`. Its highest byte is left for the servers, which add to it.
pub(crate) fn new_snapshot_id() -> u64 {
    uuid::Uuid::new_v4().as_u64_pair().0 >> u8::BITS
}

impl From<ArchiveError> for StepError {
    fn from(error: ArchiveError) -> StepError {
        match error {
            ArchiveError::File { .. } | ArchiveError::NoAccess { .. } | ArchiveError::BadKeys { .. } => {
                StepError::Refused(error.to_string())
            }
            error => StepError::Illegal(error.to_string()),
        }
    }
}

enum CopyOutcome {
    Complete,
    /// A server no longer has the snapshot, so the backup must start over.
    MomentLost,
}

impl Servers<'_> {
    /// Executes a [`ClusterAction::BackUp`]. Panics for any other action.
    pub(crate) async fn back_up(&self, action: &ClusterAction) -> Result<(), StepError> {
        let ClusterAction::BackUp { cluster, directory, operation, encrypt_to, parent, blocks_key, .. } =
            action
        else {
            unreachable!("the caller has matched a backup action");
        };
        let destination = parse_location(directory)?;
        let id = self.inventory.clusters.get(cluster).map(|cluster| cluster.id);
        let Some(unfinished) = UnfinishedBackup::open_for(&destination, operation, id)? else {
            return Ok(());
        };
        let key = blocks_key.as_deref().map(|path| BlocksKey::read_or_make(Path::new(path))).transpose()?;
        let parent = parent.as_deref().map(|name| Backup::open(&destination.beside(name))).transpose()?;
        let (cluster, recipients) = (cluster.clone(), encrypt_to.clone());
        let writer = Arc::new(BackupWriter { unfinished, cluster, recipients, key, parent });
        let unfinished = &writer.unfinished;
        for _ in 0..SNAPSHOTS_MAX {
            let shared = Arc::new(SharedProgress::new(match unfinished.progress()? {
                Some(progress) => progress,
                None => self.begin_backup(action, unfinished).await?,
            }));
            let outcome = self.copy(&writer, &shared).await?;
            let progress = shared.saved.lock().clone();
            match outcome {
                CopyOutcome::Complete => {
                    unfinished.finish(&progress.manifest)?;
                    self.report_backup(progress.manifest.taken_at_ms).await;
                    self.release_snapshot(progress.cut).await;
                    return Ok(());
                }
                CopyOutcome::MomentLost => {
                    (self.on_progress)("a server has lost the moment: beginning again with another one");
                    self.release_snapshot(progress.cut).await;
                    unfinished.begin_again()?;
                }
            }
        }
        Err(StepError::Refused(format!(
            "servers lost the moment of the backup {SNAPSHOTS_MAX} times (they restarted, or it was interrupted for too long)"
        )))
    }

    /// Takes a new snapshot and saves the initial progress. Any data from a lost snapshot has already been
    /// discarded.
    async fn begin_backup(
        &self,
        action: &ClusterAction,
        unfinished: &UnfinishedBackup,
    ) -> Result<BackupProgress, StepError> {
        let ClusterAction::BackUp { cluster, name, description, operation, encrypt_to, parent, .. } = action
        else {
            unreachable!("the caller has matched a backup action");
        };
        let status = self.any_status().await?;
        let reply = self.ask_any(&ControlRequest::Cut { id: new_snapshot_id() }, SNAPSHOT_TIMEOUT).await?;
        let ControlReply::Cut { id: cut, parts, ring_version, taken_at_ms } = reply else {
            return Err(unexpected_reply("a backup", &reply));
        };
        let manifest = Manifest {
            format: Manifest::format_of(encrypt_to, parent.as_deref()),
            name: name.clone(),
            description: description.clone(),
            cluster: cluster.clone(),
            cluster_id: status.cluster_id,
            release: env!("CARGO_PKG_VERSION").into(),
            operation: operation.clone(),
            servers: self.endpoints.len() as u32,
            ring_version,
            taken_at_ms,
            recovered: Vec::new(),
            encrypted_to: encrypt_to.clone(),
            parent: parent.clone(),
            parameters: Manifest::parameters_of(self.inventory, cluster),
            position: self.snapshot_position(cut, &parts).await.map(|position| position.to_word()),
            is_undo: false,
            bootstrap: self.last_bootstrap(cluster).await,
            chunks: Vec::new(),
        };
        let progress = BackupProgress { cut, parts, done: Vec::new(), manifest };
        if let Err(error) = unfinished.save(&progress) {
            // `resume` cannot find this snapshot, so it would only block the next backup.
            self.release_snapshot(cut).await;
            return Err(error.into());
        }
        Ok(progress)
    }

    /// Returns the snapshot's position in the change feed, if the servers report it.
    async fn snapshot_position(&self, snapshot: u64, parts: &[SnapshotPart]) -> Option<FeedPosition> {
        let (by_node, request) =
            (self.endpoints_by_node().await, FeedRequest::SnapshotPosition(snapshot).to_control());
        let query = async |(node, endpoint): (NodeId, &Endpoint)| {
            let FeedReply::Positions(mut all) =
                FeedReply::of_control(self.request(endpoint, &request, ANSWER_TIMEOUT).await.ok()?)
            else {
                return None;
            };
            all.retain(|kept| parts.iter().any(|part| (part.tablet, part.node) == (kept.tablet, node)));
            Some(all)
        };
        let answers = join_all(by_node.into_iter().map(query)).await;
        FeedPosition::complete(answers.into_iter().flatten().flatten().collect())
    }

    /// Copies the remaining tablets. After a failure it waits for all threads, so that none of them still
    /// writes when the backup starts over.
    async fn copy(
        &self,
        writer: &Arc<BackupWriter>,
        progress: &Arc<SharedProgress>,
    ) -> Result<CopyOutcome, StepError> {
        let by_node = self.endpoints_by_node().await;
        let BackupProgress { mut parts, done, .. } = progress.saved.lock().clone();
        parts.retain(|part| !done.contains(&part.tablet));
        let has_failed = Cell::new(false);
        let copies = parts.into_iter().take_while(|_| !has_failed.get()).map(|part| {
            self.copy_tablet(part.tablet, by_node.get(&part.node).copied(), writer, progress, &has_failed)
        });
        let mut copies = futures::stream::iter(copies).buffer_unordered(TABLETS_AT_ONCE);
        let mut outcome = Ok(CopyOutcome::Complete);
        while let Some(copied) = copies.next().await {
            progress.warnings.lock().drain(..).for_each(self.on_warning);
            (self.on_progress)(&progress.text());
            if !matches!(copied, Ok(CopyOutcome::Complete)) && !has_failed.replace(true) {
                outcome = copied;
            }
        }
        outcome
    }

    /// Fetches a tablet's pages for a thread that writes them. `has_failed` means that another tablet has
    /// failed.
    async fn copy_tablet(
        &self,
        tablet: TabletId,
        endpoint: Option<&Endpoint>,
        writer: &Arc<BackupWriter>,
        progress: &Arc<SharedProgress>,
        has_failed: &Cell<bool>,
    ) -> Result<CopyOutcome, StepError> {
        let Some(endpoint) = endpoint else {
            return Err(StepError::Refused(format!("the server that keeps tablet {tablet} does not answer")));
        };
        let mut client = self.client(endpoint).await?;
        let (pages, receiver) = mpsc::channel::<SnapshotPage>(1);
        let (writer, shared) = (writer.clone(), progress.clone());
        let writing = tokio::task::spawn_blocking(move || writer.write_tablet(tablet, receiver, &shared));
        let fetching = async {
            let mut next: Option<String> = None;
            // The channel closes early only if the writer has failed, and its error is returned below.
            while let Ok(room) = pages.reserve().await {
                if has_failed.get() || self.interrupt.is_requested() {
                    return Err(StepError::Interrupted);
                }
                let cursor = Some(packed::cursor(tablet, next.as_deref()));
                let request = ControlRequest::CutPage { id: progress.snapshot, tablet, cursor };
                let page = match client.ask(&request, PAGE_TIMEOUT).await? {
                    ControlReply::CutPage(Some(page)) => page,
                    ControlReply::CutPage(None) => return Ok(CopyOutcome::MomentLost),
                    other => return Err(unexpected_reply("a page of a backup", &other)),
                };
                next.clone_from(&page.next);
                room.send(page);
                (self.on_progress)(&progress.text());
                if next.is_none() {
                    break;
                }
            }
            Ok(CopyOutcome::Complete)
        };
        let fetched = fetching.await;
        drop(pages);
        writing.await.map_err(|error| StepError::Refused(error.to_string()))??;
        fetched
    }

    /// Tells a few servers that the backup is complete, for their metrics. A failure does not fail the
    /// backup.
    async fn report_backup(&self, taken_at_ms: u64) {
        let request = ControlRequest::BackupDone { taken_at_ms };
        let recorders = self.endpoints.iter().take(BACKUP_RECORDERS);
        join_all(recorders.map(|endpoint| self.request(endpoint, &request, ANSWER_TIMEOUT))).await;
    }

    /// Releases the snapshot. A failure does not fail the backup, because servers drop an idle snapshot
    /// automatically.
    async fn release_snapshot(&self, snapshot: u64) {
        if let Err(error) = self.ask_any(&ControlRequest::EndCut { id: snapshot }, PAGE_TIMEOUT).await {
            (self.on_progress)(&error.to_string());
        }
    }

    /// Verifies the selected data of the backup, stores its records, and checks the key counts. A piece of
    /// the backup that has changed since the verification is refused before its records are stored.
    ///
    /// The records were decoded and checked when the plan was made, so the digests suffice here.
    pub(crate) async fn restore(&self, from: &Restoration) -> Result<(), StepError> {
        let backup = planned_backup(from)?;
        let selection = Selection::of(from);
        self.restore_selected(&backup, selection, from.records, |chunk| backup.check_digest(chunk)).await
    }

    /// `check` verifies a chunk and returns the digests of its pieces.
    pub(super) async fn restore_selected(
        &self,
        backup: &Backup,
        selection: Selection<'_>,
        total: u64,
        check: impl Fn(&Chunk) -> Result<Pieces, ArchiveError> + Sync,
    ) -> Result<(), StepError> {
        let mut counted: BTreeMap<Namespace, KeyCounter> = BTreeMap::new();
        let mut checked = Vec::new();
        let twins = BackupTwins::read(backup)?.preferring(selection.namespace);
        let selected = backup.manifest.chunks.iter().filter(|chunk| twins.selects(selection, chunk));
        read_chunks(selected, check, |chunk, pieces| {
            self.stop_if_requested()?;
            (self.on_progress)(&format!("checking {}", chunk.file));
            checked.push((chunk, pieces?));
            Ok::<(), StepError>(())
        })?;
        let moves = self.adopt_twins(&twins, selection).await?;
        let mut importer = BatchImporter::new(self, total);
        // An undo backup may hold a key twice, so a table whose reply was lost must not arrive late.
        if !backup.manifest.is_undo {
            importer.use_tables().await;
        }
        for (chunk, pieces) in checked {
            let target = moves.serving(&chunk.namespace);
            let counts = counted.entry(target.clone()).or_default();
            let mut reader = ChunkBatches::for_bulk_import(backup.chunk(chunk, Some(pieces))?);
            let batches =
                std::iter::from_fn(|| reader.next_batch(|record| selection.has(record)).transpose())
                    .map(|batch| batch.inspect(|records| counts.count(records)).map_err(StepError::from));
            let store = async |batch: Vec<ExportedRecord>, read_ahead: &dyn Fn()| {
                importer.store(&target, batch, read_ahead).await
            };
            store_overlapping(batches, backup.manifest.is_undo, store).await?;
        }
        let evicting = self.evicting_namespaces().await?;
        for (namespace, counted) in &counted {
            let least = if evicting.contains(namespace) { 0 } else { counted.keys - counted.expiring };
            self.check_count(namespace, least, counted.keys).await?;
        }
        Ok(())
    }

    /// Returns the namespaces whose quota may evict any key, even during a restore.
    pub(super) async fn evicting_namespaces(&self) -> Result<Vec<Namespace>, StepError> {
        let RoleStatus::Server(server) = self.any_status().await?.role else { return Ok(Vec::new()) };
        let all = dkc_cluster::control::QuotaStatus::quotas_in(&server.quotas);
        let evicting = all.iter().filter(|(_, quota)| quota.policy == Policy::Lru);
        Ok(evicting.flat_map(|(name, quota)| Limit::new(name, *quota, &all).namespaces().to_vec()).collect())
    }

    /// Checks that the namespace has between `least` and `most` keys. The range allows for expired keys. A
    /// mismatch is retried, because a tablet that has just split is still recounting its keys.
    async fn check_count(&self, namespace: &Namespace, least: u64, most: u64) -> Result<(), StepError> {
        let request = ControlRequest::Data(DataRequest::Count { namespace: namespace.clone() });
        let mut retry = Retry::times(COUNT_ATTEMPTS_MAX, RESTORE_RETRY_PAUSE);
        loop {
            self.stop_if_requested()?;
            let records = match self.ask_any(&request, PAGE_TIMEOUT).await? {
                ControlReply::Data(Reply::Count { records, .. }) => records,
                other => return Err(unexpected_reply("a count", &other)),
            };
            if (least..=most).contains(&records) {
                return Ok(());
            }
            (self.on_progress)(&format!("counting: {records} of {most} keys in namespace {namespace}"));
            if !retry.pause().await {
                return Err(StepError::Refused(format!(
                    "namespace {namespace} has {records} keys now, but {most} were restored: did an application write?"
                )));
            }
        }
    }

    pub(super) fn stop_if_requested(&self) -> Result<(), StepError> {
        if self.interrupt.is_requested() { Err(StepError::Interrupted) } else { Ok(()) }
    }

    /// Returns the reply of the first server that answers. An error reply fails the request without trying
    /// another server.
    pub(super) async fn ask_any(
        &self,
        request: &ControlRequest,
        limit: Duration,
    ) -> Result<ControlReply, StepError> {
        let mut last = "none of its servers is reachable".to_owned();
        for endpoint in self.endpoints {
            match self.request(endpoint, request, limit).await {
                Ok(reply @ ControlReply::Error { .. }) => return Err(unexpected_reply("a request", &reply)),
                Ok(reply) => return Ok(reply),
                Err(error) => last = error.to_string(),
            }
        }
        Err(StepError::Refused(last))
    }

    pub(super) async fn any_status(&self) -> Result<Box<NodeStatus>, StepError> {
        match self.ask_any(&ControlRequest::STATUS, ANSWER_TIMEOUT).await? {
            ControlReply::Status(status) => Ok(status),
            other => Err(unexpected_reply("a status", &other)),
        }
    }

    /// Returns the endpoint of each server that answers, by node id.
    async fn endpoints_by_node(&self) -> BTreeMap<NodeId, &Endpoint> {
        let each = self.endpoints.iter().map(|endpoint| async move {
            Some((self.status_of(endpoint, false).await?.server()?.node_id, endpoint))
        });
        join_all(each).await.into_iter().flatten().gather()
    }
}

/// Opens and unlocks the backup that a plan names.
pub(super) fn planned_backup(from: &Restoration) -> Result<Backup, StepError> {
    let mut backup = Backup::open(&parse_location(&from.directory)?)?;
    if backup.manifest.digest() != from.digest {
        return Err(StepError::Illegal(
            "the backup in this place has changed since the plan was made".into(),
        ));
    }
    if let Some(identity) = &from.identity {
        backup.unlock(Path::new(identity))?;
    }
    Ok(backup)
}

/// Returns whether the batch can safely be sent twice. A batch that starts in the middle of a list would
/// append its items twice. The restore must then start over, which replaces the list.
fn is_repeatable(batch: &[ExportedRecord]) -> bool {
    !matches!(batch, [ExportedRecord { continues: true, content: ExportedContent::List(_), .. }, ..])
}

/// Sends the batches of a restore to the cluster and tracks the progress.
pub(super) struct BatchImporter<'s, 'a> {
    steps: &'s Servers<'a>,
    idle_clients: RefCell<Vec<ControlClient>>,
    stored: Cell<u64>,
    total: u64,
    is_beside_applications: bool,
    /// The keys that were not stored because they exist.
    kept: RefCell<Vec<Blob>>,
    guard: Cell<Option<ImportGuard>>,
    tables: RefCell<TableLoader>,
}

impl<'s, 'a> BatchImporter<'s, 'a> {
    pub(super) fn new(steps: &'s Servers<'a>, total: u64) -> Self {
        let (idle_clients, stored, guard, tables) = Default::default();
        BatchImporter {
            steps,
            idle_clients,
            stored,
            total,
            is_beside_applications: false,
            kept: RefCell::default(),
            guard,
            tables,
        }
    }

    /// Makes the importer send small strings as tables.
    async fn use_tables(&mut self) {
        if let Ok(ControlReply::Ring(Some(ring))) =
            self.steps.ask_any(&ControlRequest::Ring, ANSWER_TIMEOUT).await
        {
            self.tables = TableLoader::new(&ring).into();
        }
    }

    /// Makes the importer keep existing keys, and fail if another client changes a collection between its
    /// parts. The caller must then store one batch at a time, and count the records.
    pub(super) fn beside_applications(self) -> Self {
        BatchImporter { is_beside_applications: true, ..self }
    }

    pub(super) fn take_kept(&self) -> Vec<Blob> {
        self.kept.take()
    }

    /// Stores one batch. If an endpoint fails and the batch is repeatable, it is retried at the next
    /// endpoint. `meanwhile` is called while the server works.
    pub(super) async fn store(
        &self,
        namespace: &Namespace,
        mut records: Vec<ExportedRecord>,
        meanwhile: &dyn Fn(),
    ) -> Result<(), StepError> {
        let count = if self.is_beside_applications { 0 } else { records.len() as u64 };
        self.steps.stop_if_requested()?;
        self.load_tables(namespace, &mut records, meanwhile).await;
        if records.is_empty() {
            self.count_stored(count);
            return Ok(());
        }
        let attempts = if is_repeatable(&records) { ATTEMPTS_MAX } else { 1 };
        let mut request = if self.is_beside_applications {
            ControlRequest::guarded_import(namespace.clone(), records, true, self.guard.take())
        } else {
            ControlRequest::Import { namespace: namespace.clone(), records, keeps_existing: false }
        };
        let mut last = String::new();
        let mut retry = Retry::times(attempts, RESTORE_RETRY_PAUSE);
        while let Some(attempt) = retry.next_attempt().await {
            self.steps.stop_if_requested()?;
            match self.try_store(attempt, &request, meanwhile).await? {
                None => {
                    self.count_stored(count);
                    return Ok(());
                }
                Some(reason) => last = reason,
            }
            // The failed attempt may have changed the key's version.
            if let ControlRequest::ImportGuarded { guard, .. } = &mut request {
                *guard = None;
            }
            (self.steps.on_progress)(&format!("retrying: {last}"));
        }
        Err(StepError::Refused(format!("records cannot be stored: {last}")))
    }

    pub(super) fn count_stored(&self, records: u64) {
        let stored = self.stored.get() + records;
        self.stored.set(stored);
        (self.steps.on_progress)(&format!("{stored} of {} records stored", self.total));
    }

    /// Loads records as tables and removes them from the batch. After any failure they stay in it, so that
    /// the import retries them or reports the error.
    async fn load_tables(
        &self,
        namespace: &Namespace,
        records: &mut Vec<ExportedRecord>,
        meanwhile: &dyn Fn(),
    ) {
        let Some(load) = self.tables.borrow_mut().tables_of(namespace, records, false) else { return };
        let Ok(mut client) = self.client_for(0).await else { return };
        let Ok(reply) = client.ask_while(&load.request, PAGE_TIMEOUT, meanwhile).await else { return };
        self.idle_clients.borrow_mut().push(client);
        self.tables.borrow_mut().remove_loaded(load, &reply, records);
    }

    async fn client_for(&self, attempt: u32) -> Result<ControlClient, String> {
        // A retry must not get another connection to the server that has just failed.
        let idle = self.idle_clients.borrow_mut().pop().filter(|_| attempt == 0);
        if let Some(client) = idle {
            return Ok(client);
        }
        let endpoint = &self.steps.endpoints[attempt as usize % self.steps.endpoints.len()];
        self.steps.client(endpoint).await.map_err(|error| error.to_string())
    }

    /// Makes one attempt. Returns `None` if the records were stored, or the message of an error that is worth
    /// retrying.
    async fn try_store(
        &self,
        attempt: u32,
        request: &ControlRequest,
        meanwhile: &dyn Fn(),
    ) -> Result<Option<String>, StepError> {
        let mut client = match self.client_for(attempt).await {
            Ok(client) => client,
            Err(reason) => return Ok(Some(reason)),
        };
        match client.ask_while(request, PAGE_TIMEOUT, meanwhile).await {
            Ok(reply @ (ControlReply::Imported { .. } | ControlReply::ImportedGuarded { .. })) => {
                if let ControlReply::Imported { kept } | ControlReply::ImportedGuarded { kept, .. } = &reply {
                    self.kept.borrow_mut().extend_from_slice(kept);
                }
                if let ControlReply::ImportedGuarded { guard, .. } = reply {
                    self.guard.set(Some(guard));
                }
                self.idle_clients.borrow_mut().push(client);
                Ok(None)
            }
            Ok(ControlReply::Error { message, is_outcome_unknown: true, .. }) => Ok(Some(message)),
            Ok(other) => Err(unexpected_reply("an import", &other)),
            Err(error) => Ok(Some(error.to_string())),
        }
    }
}

/// Parses a backup's location from the text in a plan.
pub(super) fn parse_location(text: &str) -> Result<BackupLocation, StepError> {
    BackupLocation::parse(text).map_err(StepError::Illegal)
}

pub(super) fn unexpected_reply(to: &str, reply: &ControlReply) -> StepError {
    match (reply, reply.cause()) {
        (ControlReply::Error { message, .. }, Some(cause)) => {
            StepError::Server { cause, message: message.clone() }
        }
        _ => StepError::Refused(format!("unexpected reply to {to}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_that_begins_within_a_list_is_not_stored_twice() {
        let part = |kind: &str, continues: bool| -> ExportedRecord {
            let line =
                format!(r#"{{"key":{{"text":"k"}},"type":"{kind}","value":[],"continues":{continues}}}"#);
            serde_json::from_str(&line).unwrap()
        };
        assert!(is_repeatable(&[part("list", false), part("list", true)]));
        assert!(is_repeatable(&[part("set", true)]));
        assert!(!is_repeatable(&[part("list", true), part("set", false)]));
    }
}
