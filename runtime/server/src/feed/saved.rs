//! Keeps the change feed across a restart.
//!
//! A server that stops cleanly writes its recent changes to one file, which its next process reads and
//! deletes. Without that file, the process recovers what continuous backups need (`journal.rs`).

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use dkc_base::ids::TabletId;
use dkc_base::ordering::Gather;
use dkc_cluster::config::paths;
use dkc_cluster::control::FeedHistoryId;
use dkc_cluster::feed::ConsumerKind;
use dkc_platform::durable_file::{self, PRIVATE_MODE};
use dkc_raft::Group;
use dkc_services::feed_buffer::{Recording, ReplicaFeed};
use dkc_storage::Storage;
use serde::{Deserialize, Serialize};

use super::Feed;
use super::format::{self, SavedChanges};
use super::journal::JournalHead;

/// Only this much of the newest changes is saved, so that a large buffer does not delay the restart.
const SAVED_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// The file with each replica's [`ReplicaFeed::recovered_through`]. It is separate, so that the saved feed
/// keeps its stored layout.
const RECOVERED_FILE: &str = "data/saved-feed-recovered";

#[derive(Serialize, Deserialize)]
struct SavedFeed {
    histories: Vec<FeedHistoryId>,
    /// The consumers that want the recording, each with the time until its request expires.
    requests: Vec<(String, Duration)>,
    changes: SavedChanges,
}

fn feeds_of(groups: &[Arc<Group>]) -> BTreeMap<TabletId, &ReplicaFeed> {
    groups.iter().filter_map(|group| group.id.tablet().zip(group.machine.feed())).gather()
}

impl Feed {
    /// Writes the file, unless no consumer has used this server since its first start or its last crash. Call
    /// it after the groups have closed.
    pub fn save(&self, directory: &Path) -> io::Result<()> {
        let (histories, requests) = (self.histories.known(), self.buffer.requests());
        if histories.is_empty() && requests.is_empty() || self.buffer.is_recovering() {
            return Ok(());
        }
        let groups = self.replicas.tablets();
        let recovered =
            feeds_of(&groups).into_iter().map(|(tablet, feed)| (tablet, feed.recovered_through()));
        let recovered = Vec::from_iter(recovered.filter(|(_, index)| *index > 0));
        if !recovered.is_empty() {
            durable_file::replace(
                &directory.join(RECOVERED_FILE),
                &format::encode(&recovered),
                PRIVATE_MODE,
            )?;
        }
        let changes = SavedChanges::of(&self.buffer.export(&feeds_of(&groups), SAVED_BYTES_MAX));
        let file = format::encode(&SavedFeed { histories, requests, changes });
        durable_file::replace(&directory.join(paths::SAVED_FEED), &file, PRIVATE_MODE)
    }

    /// Reads and deletes the file, and continues recording if the previous process was. Call it before the
    /// tablets open, and pass the result to [`Feed::restore`] afterwards.
    pub fn load(&self, directory: &Path) -> Option<Recording> {
        let path = directory.join(paths::SAVED_FEED);
        let saved = format::read::<SavedFeed>(&path);
        let removed = std::fs::remove_file(&path).and_then(|()| durable_file::sync_directory_of(&path));
        let Some(SavedFeed { histories, requests, changes }) = saved.filter(|_| removed.is_ok()) else {
            let JournalHead { histories, consumers, unneeded_through } = self.journal.read_head()?;
            histories.into_iter().for_each(|id| self.histories.remember(id));
            self.buffer.recover(consumers, unneeded_through.clone());
            self.backup_progress.lock().unneeded_through = unneeded_through;
            return None;
        };
        histories.into_iter().for_each(|id| self.histories.remember(id));
        self.buffer.resume(requests);
        changes.into_recording()
    }

    /// Gives the open replicas the changes that the previous process saved when it stopped.
    pub fn restore(&self, recording: Recording) {
        let groups = self.replicas.tablets();
        self.buffer.import(&feeds_of(&groups), recording);
    }

    /// Tells the open replicas which of the saved changes go back to a recovery, and deletes that file.
    pub(crate) fn restore_recovered(&self, directory: &Path) {
        let (path, groups) = (directory.join(RECOVERED_FILE), self.replicas.tablets());
        let replicas = feeds_of(&groups);
        for (tablet, index) in format::read::<Vec<(TabletId, u64)>>(&path).unwrap_or_default() {
            replicas.get(&tablet).inspect(|feed| feed.note_recovered(index));
        }
        // A file that stays only makes a consumer of an unknown history get a gap.
        let _ = std::fs::remove_file(path);
    }

    /// Loads the recording and the journal into the buffer, and makes each later ingestion write the journal.
    pub(crate) fn restore_with_journal(self: &Arc<Self>, recording: Option<Recording>, store: &Storage) {
        // The journal consists of real files.
        if cfg!(feature = "simulation") {
            return;
        }
        self.restore(recording.unwrap_or_default());
        let groups = self.replicas.tablets();
        let replicas = feeds_of(&groups);
        self.journal.read_changes(|recording| self.buffer.import(&replicas, recording));
        let feed = Arc::downgrade(self);
        store.before_ingestion(move |spare_bytes| {
            if let Some(Err(error)) = feed.upgrade().map(|feed| feed.save_changes(spare_bytes)) {
                tracing::warn!(%error, "recent changes not saved; a crash may leave a gap in the change feed");
            }
        });
    }

    /// Returns the time up to which all continuous backups have stored the changes, or `None` if the server
    /// records for no backup.
    fn backed_up_ms(&self) -> Option<u64> {
        let (now_ms, requests) = (self.now_ms(), self.buffer.requests());
        let backups = self.consumers.statuses(now_ms).into_iter().filter(|consumer| {
            consumer.kind == ConsumerKind::Backup && requests.iter().any(|(name, _)| *name == consumer.name)
        });
        backups.map(|backup| now_ms.saturating_sub(backup.lag_ms)).min()
    }

    /// Makes the known history ids and the backups' progress durable, if the server records for a backup.
    pub(super) async fn save_head(&self) {
        let Some(backed_up_ms) = self.backed_up_ms() else { return };
        let head = || {
            let (groups, mut progress) = (self.replicas.tablets(), self.backup_progress.lock());
            let replicas = feeds_of(&groups);
            let applied = replicas.iter().map(|(tablet, feed)| (*tablet, feed.progress().1.index)).gather();
            progress.advance(applied, self.now_ms(), backed_up_ms);
            JournalHead {
                histories: self.histories.known(),
                consumers: self.buffer.requests().into_iter().map(|(name, _)| name).collect(),
                unneeded_through: progress.unneeded_in(&replicas),
            }
        };
        self.journal.write_head(head).await;
    }

    /// Saves the changes that a backup still needs, because an ingestion is about to end their replay.
    fn save_changes(&self, spare_bytes: u64) -> io::Result<()> {
        if self.backed_up_ms().is_none() {
            return self.journal.remove();
        }
        let groups = self.replicas.tablets();
        // A replica records an entry after it has stored the rows. This waits for the lock that covers both.
        for group in &groups {
            let _ = group.machine.applied();
        }
        let replicas = feeds_of(&groups);
        let unneeded_through = self.backup_progress.lock().unneeded_in(&replicas);
        self.journal.prune(&unneeded_through, self.buffer.limit_bytes())?;
        self.journal.append(&replicas, unneeded_through, spare_bytes)
    }
}
