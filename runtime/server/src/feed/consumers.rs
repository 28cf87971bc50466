//! Tracks the progress of the change feed's named consumers (continuous backups and the standby), for the
//! status and the metrics.
//!
//! The progress of continuous backups is also saved in a file. Otherwise a restart of the servers would end
//! the alert about a backup that has stopped. A standby needs no such file, because it reports its own lag.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

pub(crate) use dkc_cluster::backup_node::safe_consumer_name as safe;
use dkc_cluster::feed::{BackupCheck, ConsumerKind, ConsumerReport, ConsumerStatus};
use dkc_platform::durable_file::{self, PRIVATE_MODE};
use dkc_platform::task::spawn_blocking;
use dkc_platform::worker;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

/// A consumer that has been silent for this long is forgotten. Until then its lag grows and raises alerts.
const SILENCE_MAX_MS: u64 = 7 * 24 * 3_600_000;
/// The limit on tracked consumers. Beyond it, the consumer that has been silent longest is forgotten.
const CONSUMERS_MAX: usize = 32;
/// The progress of the backups is saved this often. A new or removed backup is saved at once.
const SAVE_INTERVAL: Duration = Duration::from_secs(20);
/// A backup's check is hidden once the backup has taken markers for this long without repeating it,
/// because it may be outdated.
const CHECK_VALID_MS: u64 = 60_000;
/// The loss of a backup's files is reported for this long, even if its follower is restarted.
const LOSS_SHOWN_MS: u64 = 7 * 24 * 3_600_000;

/// A consumer's last report. The times are in milliseconds since the Unix epoch.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Consumer {
    kind: ConsumerKind,
    stored_ms: Option<u64>,
    /// When the consumer began its current copy, which is its first report without `stored_ms`. Its lag
    /// counts from this time while `stored_ms` is `None`.
    copying_since_ms: u64,
    heard_ms: u64,
    /// A backup's last check, and when it was reported.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    check: Option<(BackupCheck, u64)>,
}

impl Consumer {
    fn current_check(&self) -> Option<BackupCheck> {
        let (check, reported_ms) = self.check.as_ref()?;
        (self.heard_ms.saturating_sub(*reported_ms) < CHECK_VALID_MS).then(|| check.clone())
    }
}

pub struct Consumers {
    all: Mutex<BTreeMap<String, Consumer>>,
    file: PathBuf,
    must_save: Notify,
}

impl Consumers {
    /// Loads the saved progress of continuous backups from `file`. A missing or damaged file counts as empty.
    pub fn load(file: PathBuf) -> Consumers {
        let saved = std::fs::read(&file).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
        Consumers { all: Mutex::new(saved.unwrap_or_default()), file, must_save: Notify::new() }
    }

    pub fn hear(&self, report: &ConsumerReport, now_ms: u64) {
        let (mut all, name) = (self.all.lock(), safe(&report.name));
        let still_copying = all.get(&name).filter(|known| known.stored_ms.is_none());
        let copying_since_ms = still_copying.map_or(now_ms, |known| known.copying_since_ms);
        let ConsumerReport { kind, stored_ms, .. } = *report;
        let check = all.get_mut(&name).and_then(|known| known.check.take());
        let consumer = Consumer { kind, stored_ms, copying_since_ms, heard_ms: now_ms, check };
        if all.insert(name, consumer).is_none() {
            self.must_save.notify_one();
        }
        if all.len() > CONSUMERS_MAX {
            let oldest = all.iter().min_by_key(|(_, item)| item.heard_ms).map(|(name, _)| name.clone());
            all.retain(|name, _| Some(name) != oldest.as_ref());
        }
    }

    /// Ignores the check of a backup that has not taken a marker.
    pub(crate) fn record_check(&self, name: &str, mut check: BackupCheck, now_ms: u64) {
        let mut all = self.all.lock();
        let Some(consumer) = all.get_mut(&safe(name)) else { return };
        let lost_ms = check.lost_ms.max(consumer.check.as_ref().and_then(|(earlier, _)| earlier.lost_ms));
        check.lost_ms = lost_ms.filter(|lost_ms| now_ms.saturating_sub(*lost_ms) < LOSS_SHOWN_MS);
        consumer.check = Some((check, now_ms));
    }

    pub fn forget(&self, name: &str) {
        self.all.lock().remove(&safe(name));
        self.must_save.notify_one();
    }

    pub fn statuses(&self, now_ms: u64) -> Vec<ConsumerStatus> {
        let mut all = self.all.lock();
        all.retain(|_, consumer| now_ms.saturating_sub(consumer.heard_ms) < SILENCE_MAX_MS);
        let status = |(name, consumer): (&String, &Consumer)| ConsumerStatus {
            name: name.clone(),
            kind: consumer.kind,
            lag_ms: now_ms.saturating_sub(consumer.stored_ms.unwrap_or(consumer.copying_since_ms)),
            is_copying: consumer.stored_ms.is_none(),
            silent_ms: now_ms.saturating_sub(consumer.heard_ms),
            check: consumer.current_check(),
        };
        all.iter().map(status).collect()
    }

    fn backups(&self) -> BTreeMap<String, Consumer> {
        let mut all = self.all.lock().clone();
        all.retain(|_, consumer| consumer.kind == ConsumerKind::Backup);
        all
    }

    /// Writes the progress of continuous backups to the file when it has changed. Never returns.
    pub(crate) async fn keep_saved(self: Arc<Self>) {
        let mut saved = self.backups();
        loop {
            let _ = worker::idle(tokio::time::timeout(SAVE_INTERVAL, self.must_save.notified())).await;
            let (backups, file) = (self.backups(), self.file.clone());
            if backups == saved {
                continue;
            }
            let content = serde_json::to_vec(&backups).unwrap_or_default();
            match spawn_blocking(move || durable_file::replace(&file, &content, PRIVATE_MODE)).await {
                Ok(Err(error)) => worker::failed!(warn, %error, "cannot save the list of continuous backups"),
                _ => saved = backups,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_hides_an_outdated_check_of_a_running_backup_and_shows_a_data_loss_for_a_while() {
        let consumers = Consumers::load(PathBuf::new());
        let report = ConsumerReport { name: "b".into(), kind: ConsumerKind::Backup, stored_ms: Some(0) };
        let shown = |now_ms| consumers.statuses(now_ms).remove(0).check;
        let lost = BackupCheck { lost_ms: Some(1), ..BackupCheck::default() };
        consumers.hear(&report, 1);
        assert_eq!(shown(1), None);
        consumers.record_check("b", lost.clone(), 1);
        consumers.hear(&report, 2);
        assert_eq!(shown(100_000), Some(lost.clone()), "a stopped follower keeps its last check");
        consumers.hear(&report, 100_000);
        assert_eq!(shown(100_000), None);
        consumers.record_check("b", BackupCheck::default(), 100_000);
        assert_eq!(shown(100_000), Some(lost));
        consumers.record_check("b", BackupCheck::default(), LOSS_SHOWN_MS + 1);
        assert_eq!(shown(100_000), Some(BackupCheck::default()));
    }
}
