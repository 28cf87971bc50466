//! Stores the lineage, with which servers detect that one of them was restored from an old disk image. It
//! lists this server's *runs* (starts), and the latest run and end of the log that each other server has
//! reported. The file is in the data directory, so restoring an old disk image also restores an old lineage.
//!
//! *Invariant:* this server writes its own run to the file before reporting it. Unless the disk is full, it
//! also writes another server's new run before answering that server. The log ends of other servers are
//! written lazily, so a power cut loses the last seconds of them.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use dkc_base::ids::NodeUuid;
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
    #[error("the lineage in {} cannot be used: {why}. Without it this node cannot know whether it was restored from an old copy; \
             `dkc rescue` replaces it", directory.display())]
    Bad { directory: PathBuf, why: BadLineage },
    #[error("the lineage in {}: {source}", directory.display())]
    Io { directory: PathBuf, source: std::io::Error },
}

pub struct LineageStore {
    directory: PathBuf,
    lineage: Mutex<Lineage>,
    /// Whether reports from other servers have changed the lineage since the file was written.
    is_behind: Arc<AtomicBool>,
    /// The number of new runs that other servers have reported to this process.
    runs_reported: AtomicU64,
    /// How many of `runs_reported` need no further wait, because they were written or the disk was full.
    runs_written: AtomicU64,
    /// Serialises writes of the file, so that an older version cannot replace a newer one.
    write_lock: Arc<tokio::sync::Mutex<()>>,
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
        let mut started = lineage.clone();
        started.begin(dkc_platform::random::unique_u64(), log.synced_end());
        match lineage_file::write(directory, &started.render()) {
            Ok(()) => lineage = started,
            Err(error) if is_disk_full(&error) => {
                tracing::warn!(%error, "run not recorded; keeping the last one")
            }
            Err(error) => return Err(failed(error)),
        }
        Ok(LineageStore::new(directory, lineage))
    }

    fn new(directory: &Path, lineage: Lineage) -> LineageStore {
        LineageStore {
            directory: directory.into(),
            lineage: Mutex::new(lineage),
            is_behind: Arc::default(),
            runs_reported: AtomicU64::new(0),
            runs_written: AtomicU64::new(0),
            write_lock: Arc::default(),
        }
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
    /// run, the file is written before this returns, even if the report repeats an unanswered one. Returns
    /// the record of that server from before the report.
    pub async fn hear(&self, node: NodeUuid, report: &LineageReport) -> Option<RunMark> {
        let (before, runs_reported) = {
            let mut lineage = self.lineage.lock();
            let (before, outcome) = (lineage.remembered(node), lineage.hear(node, report));
            self.is_behind.fetch_or(outcome != ReportOutcome::Nothing, Ordering::Relaxed);
            self.runs_reported.fetch_add(u64::from(outcome == ReportOutcome::NewRun), Ordering::Relaxed);
            (before, self.runs_reported.load(Ordering::Relaxed))
        };
        if self.runs_written.load(Ordering::Relaxed) < runs_reported {
            self.persist().await;
            self.runs_written.fetch_max(runs_reported, Ordering::Relaxed);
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
        let guard = self.write_lock.clone().lock_owned().await;
        if !self.is_behind.swap(false, Ordering::Relaxed) || Mutant::OthersForgotten.is_active() {
            return;
        }
        let (directory, text) = (self.directory.clone(), self.lineage.lock().render());
        let is_behind = self.is_behind.clone();
        // The blocking task holds the lock and handles the error, because it keeps running if this future is
        // dropped. That happens when the connection of the reporting server closes.
        let writing = dkc_platform::task::spawn_blocking(move || {
            match lineage_file::write(&directory, &text) {
                Ok(()) => {}
                Err(error) if is_disk_full(&error) => {
                    is_behind.store(true, Ordering::Relaxed);
                    tracing::warn!(%error, "lineage of other servers not recorded; will retry");
                }
                Err(error) => {
                    dkc_platform::fatal::disk(&format_args!("the lineage cannot be written: {error}"))
                }
            }
            drop(guard);
        });
        writing.await.unwrap_or_else(|error| panic!("writing ended without a result: {error}"));
    }
}

#[cfg(all(test, not(feature = "simulation")))]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn a_repeated_report_of_a_peers_restart_is_answered_only_after_it_is_on_disk() {
        let name = format!("dkc-lineage-{}", dkc_platform::random::unique_u64());
        let directory = std::env::temp_dir().join(name);
        std::fs::create_dir_all(directory.join("data")).unwrap();
        let store = LineageStore::new(&directory, Lineage::default());
        let (node, mut other) = (NodeUuid(uuid::Uuid::from_u128(2)), Lineage::default());
        other.begin(7, LogEnd(0));
        let report = other.tell(LogEnd(10));

        let runtime = tokio::runtime::Builder::new_current_thread().max_blocking_threads(1).build().unwrap();
        runtime.block_on(async {
            // The write cannot start while this task occupies the only blocking thread.
            let (resume, resumed) = std::sync::mpsc::channel::<()>();
            let _stall = dkc_platform::task::spawn_blocking(move || resumed.recv());
            // The first report is dropped unanswered, as it is when its connection closes.
            assert!(store.hear(node, &report).now_or_never().is_none());
            let mut repeated = Box::pin(store.hear(node, &report));
            assert!(repeated.as_mut().now_or_never().is_none(), "answered before the write");
            drop(resume);
            repeated.await;
            assert_eq!(lineage_file::read(&directory).unwrap(), Some(store.lineage.lock().render()));
            let further = other.tell(LogEnd(20));
            assert!(store.hear(node, &further).now_or_never().is_some(), "a log end is written lazily");
        });
        std::fs::remove_dir_all(&directory).unwrap();
    }
}
