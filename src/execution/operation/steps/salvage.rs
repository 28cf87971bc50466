//! Executes the steps of a recovery: backing up the data of stopped servers, and restoring that backup.
//!
//! *Invariant:* the step reads the same data from which the plan was made. It fails if a replica's log now
//! ends at another position.
//!
//! *Invariant (N5):* a prepared part is applied if a chosen replica has its commit record. Other replicas do
//! not count, because their logs may end with a decision that a later leader has discarded.
//!
//! A recovery must read its own backup, and the operator's private keys may be far away. So an encrypted
//! backup gets one more recipient, whose key exists only until the operation is complete.

use std::path::{Path, PathBuf};

use dkc_archive::seal::{self, Identities};
use dkc_archive::twins::page_of_links;
use dkc_archive::{
    Backup, BackupProgress, ChunkBatches, ChunkOptions, Manifest, Selection, TabletWriter, UnfinishedBackup,
};
use dkc_base::ids::{RingVersion, TabletId};
use dkc_base::ordering::Order;
use dkc_cluster::control::{Cause, ControlReply, ControlRequest, ExportedRecord, SnapshotPage, SnapshotPart};
use dkc_cluster::ring::slot_of;
use dkc_cluster::salvage::SalvagePart;
use dkc_inventory::model::Inventory;
use dkc_inventory::planning::{Action, ClusterAction, Endpoint, NewerSlots, SalvageSource};

use super::backup::{PAGE_TIMEOUT, parse_location, planned_backup, unexpected_reply};
use super::servers::Servers;
use super::{Execution, StepError};
use crate::hosts::fleet::salvage::Salvager;
use crate::local::stored_texts;

/// A server, and the parts that remain to be copied from it.
type Remaining<'a> = (&'a Endpoint, Vec<&'a SalvagePart>);

/// Returns the file of an operation's temporary key. It is beside the authorities, which are kept private and
/// out of Git.
fn temporary_key(authority_dir: &Path, operation: &str) -> PathBuf {
    authority_dir.join(format!("recovery-{operation}.key"))
}

impl Execution<'_> {
    /// Returns the losses of a complete recovery that its plan could not foresee.
    pub(crate) fn salvage_warnings(&self) -> Vec<String> {
        let manifest = self.plan.steps.iter().find_map(|step| match &step.action {
            Action::Cluster { action, .. } => salvaged_manifest(action),
            _ => None,
        });
        manifest.map(stored_texts::unresolved_notes).unwrap_or_default()
    }

    /// Removes the temporary key of a complete operation, if it has one. Returns a warning if that fails.
    pub(crate) fn remove_temporary_key(&self) -> Option<String> {
        let file = temporary_key(self.authority_dir, &self.plan.operation);
        let error = std::fs::remove_file(&file).err().filter(|_| file.exists())?;
        Some(format!("cannot remove {}: {error}; delete it, because it can read the backup", file.display()))
    }
}

impl Servers<'_> {
    /// Writes the data of the stopped servers into a backup. After an interruption, it continues with the
    /// remaining tablets.
    ///
    /// `action` is a [`ClusterAction::Salvage`]. `encrypt_to` lists the public keys of the recipients, and is
    /// empty for a backup that is not encrypted.
    pub(crate) async fn salvage(
        &self,
        action: &ClusterAction,
        encrypt_to: &[String],
        needs_temporary_key: bool,
    ) -> Result<(), StepError> {
        let ClusterAction::Salvage { directory, operation, sources, newer, .. } = action else {
            unreachable!("the caller has matched a salvage action");
        };
        let Some(unfinished) = UnfinishedBackup::open(&parse_location(directory)?, operation)? else {
            return Ok(());
        };
        let mut progress = match unfinished.progress()? {
            Some(started) => started,
            None => {
                let mut recipients = encrypt_to.to_vec();
                if needs_temporary_key {
                    let file = temporary_key(self.authority_dir, operation);
                    if !file.exists() {
                        seal::make_identity(&file)?;
                    }
                    recipients.extend(Identities::read(&file)?.recipients());
                }
                let progress = initial_progress(action, recipients, self.endpoints.len(), self.inventory);
                unfinished.save(&progress)?;
                progress
            }
        };
        let remaining = remaining_parts(self.endpoints, sources, &progress);
        // The saved commit records let a resumed salvage do without the servers that it has already copied.
        let (commits, mut running) = match unfinished.commits()? {
            Some(commits) => (commits, None),
            None => self.collect_commits(&remaining, &unfinished).await?,
        };
        for (endpoint, mut parts) in remaining {
            parts.retain(|part| !newer.as_ref().is_some_and(|newer| newer.replaces(part)));
            let mut salvager = match running.take() {
                Some(first) => first,
                None => self.salvager_at(endpoint).await?,
            };
            let copied = self.salvage_from(&mut salvager, &parts, &commits, &unfinished, &mut progress).await;
            salvager.end().await;
            copied?;
        }
        if let Some(newer) = newer {
            // No tablet that is read has this id, which names the files.
            let tablet = TabletId(sources.iter().map(|source| source.part.tablet.0 + 1).max().unwrap_or(0));
            self.copy_newer_slots(newer, tablet, &unfinished, &mut progress)?;
        }
        unfinished.remove_commits()?;
        Ok(unfinished.finish(&progress.manifest)?)
    }

    fn copy_newer_slots(
        &self,
        newer: &NewerSlots,
        tablet: TabletId,
        unfinished: &UnfinishedBackup,
        progress: &mut BackupProgress,
    ) -> Result<(), StepError> {
        if progress.done.contains(&tablet) {
            return Ok(());
        }
        let (backup, manifest) = (planned_backup(&newer.from)?, &progress.manifest);
        let form = ChunkOptions {
            cluster: &manifest.cluster,
            recipients: &manifest.encrypted_to,
            key: None,
            parent: None,
        };
        let mut copy = TabletWriter::begin(unfinished.store(), tablet, form)?;
        let mut chunks = Vec::from_iter(&backup.manifest.chunks);
        // Each change of the namespace starts a file.
        chunks.order_by_key(|chunk| chunk.namespace.clone());
        for chunk in chunks {
            (self.on_progress)(&format!("reading {} of {}", chunk.file, backup.manifest.name));
            let is_wanted = |record: &ExportedRecord| {
                let slot = slot_of(&chunk.namespace, &record.key.to_bytes().unwrap_or_default());
                newer.slots.iter().any(|range| range.contains(slot))
            };
            let mut batches = ChunkBatches::new(backup.chunk(chunk, Some(backup.check_digest(chunk)?))?);
            while let Some(records) = batches.next_batch(is_wanted)? {
                self.stop_if_requested()?;
                copy.take(&SnapshotPage { namespace: chunk.namespace.clone(), records, next: None })?;
            }
        }
        let chunks = copy.finish()?;
        progress.manifest.chunks.extend(chunks);
        progress.manifest.taken_at_ms = progress.manifest.taken_at_ms.max(newer.at_ms);
        progress.done.push(tablet);
        Ok(unfinished.save(progress)?)
    }

    async fn salvager_at(&self, endpoint: &Endpoint) -> Result<Salvager, StepError> {
        if self.interrupt.is_requested() {
            return Err(StepError::Interrupted);
        }
        let entry = self.inventory.host(&endpoint.host).ok_or(StepError::UnknownHost)?;
        Ok(self.fleet.host(&endpoint.host, &entry).await?.salvager(&endpoint.dir).await?)
    }

    /// Reads and saves the commit records of the chosen replicas. Also returns the process of the first
    /// server, which is copied next. The others are ended, because an idle process keeps its directory locked
    /// and may time out just when it is needed.
    async fn collect_commits(
        &self,
        remaining: &[Remaining<'_>],
        unfinished: &UnfinishedBackup,
    ) -> Result<(String, Option<Salvager>), StepError> {
        let mut commits = String::new();
        for (place, (endpoint, parts)) in remaining.iter().enumerate().rev() {
            (self.on_progress)(&format!("reading the transactions on {}", endpoint.host));
            let mut salvager = self.salvager_at(endpoint).await?;
            let mut outcome = append_commits(&mut salvager, parts, &mut commits).await;
            if place == 0 && outcome.is_ok() {
                match unfinished.save_commits(&commits) {
                    Ok(()) => return Ok((commits, Some(salvager))),
                    Err(error) => outcome = Err(error.into()),
                }
            }
            salvager.end().await;
            outcome?;
        }
        Ok((commits, None))
    }

    async fn salvage_from(
        &self,
        salvager: &mut Salvager,
        parts: &[&SalvagePart],
        commits: &str,
        unfinished: &UnfinishedBackup,
        progress: &mut BackupProgress,
    ) -> Result<(), StepError> {
        let names = Vec::from_iter(commits.split_whitespace().map(str::to_owned));
        let mut failed = Vec::new();
        if !names.is_empty() {
            failed = match salvager.client.ask(&ControlRequest::SalvageResolve(names), PAGE_TIMEOUT).await? {
                ControlReply::Unresolved(tablets) => tablets,
                other => return Err(call_error("finish its transactions", other)),
            };
        }
        for part in parts {
            let tablet = part.tablet;
            if failed.contains(&tablet) {
                stored_texts::note_unresolved(&mut progress.manifest, tablet);
            }
            self.salvage_part(salvager, part, unfinished, progress).await?;
        }
        Ok(())
    }

    async fn salvage_part(
        &self,
        salvager: &mut Salvager,
        part: &SalvagePart,
        unfinished: &UnfinishedBackup,
        progress: &mut BackupProgress,
    ) -> Result<(), StepError> {
        check_unchanged(salvager, part)?;
        let (cluster, recipients) =
            (progress.manifest.cluster.clone(), progress.manifest.encrypted_to.clone());
        // The old cluster is gone, so no incremental backup will use this one as its parent.
        let form = ChunkOptions { cluster: &cluster, recipients: &recipients, key: None, parent: None };
        let mut copy = TabletWriter::begin(unfinished.store(), part.tablet, form)?;
        let (mut cursor, mut records) = (None, progress.manifest.records());
        loop {
            if self.interrupt.is_requested() {
                return Err(StepError::Interrupted);
            }
            let request = ControlRequest::SalvagePage {
                tablet: part.tablet,
                slots: part.slots.clone(),
                cursor: cursor.take(),
            };
            let page = match salvager.client.ask(&request, PAGE_TIMEOUT).await? {
                ControlReply::CutPage(Some(page)) => page,
                other => return Err(unexpected_reply("a page of a stopped server", &other)),
            };
            copy.take(&page)?;
            records += page.records.len() as u64;
            let (done, all) = (progress.done.len(), progress.parts.len());
            (self.on_progress)(&format!("{records} records, {done} of {all} tablets"));
            cursor = page.next;
            if cursor.is_none() {
                break;
            }
        }
        match salvager.client.ask(&ControlRequest::SalvageLinks(part.tablet), PAGE_TIMEOUT).await? {
            ControlReply::Links(links) => copy.take(&page_of_links(part.tablet, &links))?,
            // The plan has said that this replica is read only in part.
            reply
                if part.is_damaged() && reply.cause().is_some_and(|cause| cause != Cause::UnknownRequest) => {
            }
            other => return Err(call_error("list its links", other)),
        }
        progress.manifest.chunks.extend(copy.finish()?);
        progress.done.push(part.tablet);
        Ok(unfinished.save(progress)?)
    }

    /// Restores the salvaged backup. Refuses a backup that another operation wrote.
    pub(crate) async fn restore_salvaged(&self, directory: &str, operation: &str) -> Result<(), StepError> {
        let mut backup = Backup::open(&parse_location(directory)?)?;
        if backup.manifest.operation != operation {
            return Err(StepError::Illegal("another backup has replaced the backup of this recovery".into()));
        }
        if backup.is_encrypted() {
            backup.unlock(&temporary_key(self.authority_dir, operation))?;
        }
        let (all, total) = (Selection::default(), backup.manifest.records());
        // This backup did not exist when the plan was made, so its records have not been checked yet.
        self.restore_selected(&backup, all, total, |chunk| Ok(backup.read(chunk, all)?.1)).await
    }
}

/// Returns the manifest that the action has written, if it is a salvage.
fn salvaged_manifest(action: &ClusterAction) -> Option<Manifest> {
    match action {
        ClusterAction::SalvageEncrypted { salvage, .. } => salvaged_manifest(salvage),
        ClusterAction::Salvage { directory, .. } => {
            Some(Backup::open(&parse_location(directory).ok()?).ok()?.manifest)
        }
        _ => None,
    }
}

fn remaining_parts<'a>(
    endpoints: &'a [Endpoint],
    sources: &'a [SalvageSource],
    progress: &BackupProgress,
) -> Vec<Remaining<'a>> {
    let mut remaining = Vec::new();
    for endpoint in endpoints {
        let is_left = |source: &&SalvageSource| {
            source.endpoint == *endpoint && !progress.done.contains(&source.part.tablet)
        };
        let parts: Vec<&SalvagePart> = sources.iter().filter(is_left).map(|source| &source.part).collect();
        if !parts.is_empty() {
            remaining.push((endpoint, parts));
        }
    }
    remaining
}

/// Appends the names of the attempts for which these replicas have commit records.
async fn append_commits(
    salvager: &mut Salvager,
    parts: &[&SalvagePart],
    commits: &mut String,
) -> Result<(), StepError> {
    parts.iter().try_for_each(|part| check_unchanged(salvager, part))?;
    let call = ControlRequest::SalvageCommits(parts.iter().map(|part| part.tablet).collect());
    match salvager.client.ask(&call, PAGE_TIMEOUT).await? {
        ControlReply::Commits(names) => commits.extend(names.iter().flat_map(|name| [name, " "])),
        other => return Err(call_error("list its committed transactions", other)),
    }
    Ok(())
}

fn call_error(action: &str, reply: ControlReply) -> StepError {
    let reason = match reply {
        ControlReply::Error { message, .. } => message,
        _ => "its program does not know the request".to_owned(),
    };
    StepError::Refused(format!("the stopped server cannot {action}: {reason}"))
}

fn check_unchanged(salvager: &Salvager, part: &SalvagePart) -> Result<(), StepError> {
    let found = salvager.found.tablets.iter().find(|found| found.tablet == part.tablet);
    if salvager.found.node_id != part.node || found.is_none_or(|found| found.replica.end != part.end) {
        return Err(StepError::Illegal(format!(
            "tablet {} has changed since the plan was made; run the command again",
            part.tablet
        )));
    }
    Ok(())
}

/// Returns the initial progress of a salvage. The tablets were last written at different times, and the
/// manifest records the latest.
fn initial_progress(
    action: &ClusterAction,
    recipients: Vec<String>,
    servers: usize,
    inventory: &Inventory,
) -> BackupProgress {
    let ClusterAction::Salvage {
        cluster, cluster_id, name, description, operation, sources, missing, ..
    } = action
    else {
        unreachable!("the caller has matched a salvage action");
    };
    let parts = sources.iter().map(|source| &source.part);
    let manifest = Manifest {
        format: Manifest::format_of(&recipients, None),
        name: name.clone(),
        description: description.clone(),
        cluster: cluster.clone(),
        cluster_id: *cluster_id,
        release: env!("CARGO_PKG_VERSION").into(),
        operation: operation.clone(),
        servers: servers as u32,
        ring_version: RingVersion(0),
        taken_at_ms: parts.clone().map(|part| part.clock_ms).max().unwrap_or(0),
        recovered: missing.to_vec(),
        encrypted_to: recipients,
        parent: None,
        parameters: Manifest::parameters_of(inventory, cluster),
        position: None,
        is_undo: false,
        bootstrap: None,
        chunks: Vec::new(),
    };
    let parts = parts.map(|part| SnapshotPart { tablet: part.tablet, node: part.node }).collect();
    BackupProgress { cut: 0, parts, done: Vec::new(), manifest }
}
