//! Writes the tablets of a backup, each on a thread of its own, while the step fetches their next pages.
//!
//! *Invariant:* a tablet is saved as done only after its last page was written.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use dkc_base::ids::{ClusterName, TabletId};
use dkc_cluster::control::SnapshotPage;
use parking_lot::Mutex;
use tokio::sync::mpsc;

use dkc_archive::{
    ArchiveError, Backup, BackupProgress, BlocksKey, Chunk, ChunkOptions, TabletWriter, UnfinishedBackup,
};

/// The place and the form of a backup's files. [`ChunkOptions`] describes the fields.
pub(super) struct BackupWriter {
    pub unfinished: UnfinishedBackup,
    pub cluster: ClusterName,
    pub recipients: Vec<String>,
    pub key: Option<BlocksKey>,
    pub parent: Option<Backup>,
}

/// The progress in copying one snapshot, which all threads share.
pub(super) struct SharedProgress {
    /// It stays locked while it is saved, which may take long. The other fields are readable meanwhile.
    pub saved: Mutex<BackupProgress>,
    pub snapshot: u64,
    /// The warnings that have not been reported yet.
    pub warnings: Mutex<Vec<String>>,
    records: AtomicU64,
    tablets_done: AtomicUsize,
    tablets: usize,
}

impl SharedProgress {
    pub(super) fn new(saved: BackupProgress) -> SharedProgress {
        SharedProgress {
            snapshot: saved.cut,
            warnings: Mutex::default(),
            records: AtomicU64::new(saved.manifest.records()),
            tablets_done: AtomicUsize::new(saved.done.len()),
            tablets: saved.parts.len(),
            saved: Mutex::new(saved),
        }
    }

    pub(super) fn text(&self) -> String {
        let (records, done) =
            (self.records.load(Ordering::Relaxed), self.tablets_done.load(Ordering::Relaxed));
        format!("{records} records, {done} of {} tablets", self.tablets)
    }
}

impl BackupWriter {
    /// Blocks until the last page is written. If the channel closes earlier, the tablet stays unfinished.
    pub(super) fn write_tablet(
        &self,
        tablet: TabletId,
        mut pages: mpsc::Receiver<SnapshotPage>,
        progress: &SharedProgress,
    ) -> Result<(), ArchiveError> {
        let BackupWriter { unfinished, cluster, recipients, key, parent } = self;
        let form = ChunkOptions { cluster, recipients, key: key.as_ref(), parent: parent.as_ref() };
        let mut writer = TabletWriter::begin(unfinished.store(), tablet, form)?;
        if let Some(parent) = parent {
            for error in writer.parent_damage() {
                let (old, new) = (&parent.manifest.name, progress.saved.lock().manifest.name.clone());
                let warning = format!("{error}; {old} cannot be restored, but {new} does not need that file");
                progress.warnings.lock().push(warning);
            }
        }
        while let Some(page) = pages.blocking_recv() {
            let is_last = page.next.is_none();
            progress.records.fetch_add(writer.take_packed(page)?, Ordering::Relaxed);
            if is_last {
                return self.save_tablet(tablet, writer.finish()?, progress);
            }
        }
        Ok(())
    }

    fn save_tablet(
        &self,
        tablet: TabletId,
        chunks: Vec<Chunk>,
        progress: &SharedProgress,
    ) -> Result<(), ArchiveError> {
        let mut saved = progress.saved.lock();
        // Tablets finish in any order, but the manifest lists them in the order of the snapshot's parts.
        let rank = |tablet: TabletId| saved.parts.iter().position(|part| part.tablet == tablet);
        let at = saved.manifest.chunks.partition_point(|chunk| rank(chunk.tablet) < rank(tablet));
        saved.manifest.chunks.splice(at..at, chunks);
        saved.done.push(tablet);
        progress.tablets_done.fetch_add(1, Ordering::Relaxed);
        self.unfinished.save(&saved)
    }
}
