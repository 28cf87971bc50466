//! Stores the lineage, with which servers detect that one of them was restored from an old disk image. It
//! lists this server's *runs* (starts), and the latest run and end of the log that each other server has
//! reported. The file is in the data directory, so restoring an old disk image also restores an old lineage.
//!
//! *Invariant:* this server writes its own run to the file before reporting it. Unless the disk is full, it
//! also writes another server's new run before answering that server. The log ends of other servers are
//! written lazily, so a power cut loses the last seconds of them.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use dkc_base::ids::NodeUuid;
use dkc_base::mutant;
use dkc_base::mutant::Mutant;
use dkc_cluster::lineage::{
    BadLineage, Lineage, LineageReport, LogEnd, ReportOutcome, RollbackEvidence, RunMark,
};
use dkc_log::SharedLog;
use dkc_platform::durable_file::is_disk_full;
use parking_lot::Mutex;

use super::lineage_file;

#[derive(Debug, thiserror::Error)]
pub enum LineageError {
    #[error("the lineage in {} cannot be used: {why}. Without it this node cannot know whether it was put back from an old copy; \
             `dkc rescue` replaces it", directory.display())]
    Bad { directory: PathBuf, why: BadLineage },
    #[error("the lineage in {}: {source}", directory.display())]
    Io { directory: PathBuf, source: std::io::Error },
}

pub struct LineageStore {
    directory: PathBuf,
    lineage: Mutex<Lineage>,
    /// Whether reports from other servers have changed the lineage since the file was written.
    is_behind: AtomicBool,
    /// Serialises writes of the file, so that an older version cannot replace a newer one.
    turn: tokio::sync::Mutex<()>,
}

impl LineageStore {
    /// Reads the file and records this start as a new run. This blocks the thread. If the disk is too full to
    /// write the file, this start counts as part of the previous run, which is safe because it continues the
    /// same log.
    pub fn open(directory: &Path, log: &SharedLog) -> Result<LineageStore, LineageError> {
        let failed = |source| LineageError::Io { directory: directory.into(), source };
        let text = lineage_file::read(directory).map_err(failed)?;
        let parsed = text.map_or_else(|| Ok(Lineage::default()), |text| Lineage::parse(&text));
        let mut lineage = parsed.map_err(|why| LineageError::Bad { directory: directory.into(), why })?;
        let mut begun = lineage.clone();
        begun.begin(dkc_platform::random::unique_u64(), log.synced_end());
        match lineage_file::write(directory, &begun.render()) {
            Ok(()) => lineage = begun,
            Err(error) if is_disk_full(&error) => {
                tracing::warn!(%error, "run not recorded; the last one goes on")
            }
            Err(error) => return Err(failed(error)),
        }
        Ok(LineageStore {
            directory: directory.into(),
            lineage: Mutex::new(lineage),
            is_behind: AtomicBool::new(false),
            turn: tokio::sync::Mutex::new(()),
        })
    }

    /// Builds the report of this server's runs and log end for another server.
    pub fn tell(&self, end: LogEnd) -> LineageReport {
        self.lineage.lock().tell(end)
    }

    /// Fails if another server remembers a run or log position of this server that is missing here.
    pub fn check(&self, remembered: &RunMark, end: LogEnd) -> Result<(), RollbackEvidence> {
        self.lineage.lock().check(remembered, end)
    }

    /// Records another server's report of its runs (starts) and log end. If that server has started a new
    /// run, the file is written before this returns. Returns the record of that server from before the
    /// report.
    pub async fn hear(&self, node: NodeUuid, told: &LineageReport) -> Option<RunMark> {
        let (before, heard) = {
            let mut lineage = self.lineage.lock();
            (lineage.remembered(node), lineage.hear(node, told))
        };
        self.is_behind.fetch_or(heard != ReportOutcome::Nothing, Ordering::Relaxed);
        if heard == ReportOutcome::NewRun {
            self.persist().await;
        }
        before
    }

    /// Forgets the servers for which `is_kept` is false, in memory only. The file keeps them until a report
    /// from another server causes the next write.
    pub fn retain(&self, is_kept: impl Fn(NodeUuid) -> bool) {
        self.lineage.lock().retain(is_kept);
    }

    /// Writes the file if another server's report has changed the lineage since the last write. A call of
    /// `retain` alone causes no write. On a full disk, the next call retries. Any other error ends the
    /// process.
    pub async fn persist(&self) {
        let _turn = self.turn.lock().await;
        if !self.is_behind.swap(false, Ordering::Relaxed) || mutant::is_active(Mutant::OthersForgotten) {
            return;
        }
        let (directory, text) = (self.directory.clone(), self.lineage.lock().render());
        let writing = dkc_platform::task::spawn_blocking(move || lineage_file::write(&directory, &text));
        match writing.await.unwrap_or_else(|error| panic!("writing ended without a result: {error}")) {
            Ok(()) => {}
            Err(error) if is_disk_full(&error) => {
                self.is_behind.store(true, Ordering::Relaxed);
                tracing::warn!(%error, "what other servers told is not recorded; will retry");
            }
            Err(error) => dkc_platform::fatal::disk(&format_args!("the lineage cannot be written: {error}")),
        }
    }
}
