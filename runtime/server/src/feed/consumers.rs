//! Tracks the progress of the change feed's named consumers (continuous backups and the standby), for the
//! status and the metrics.
//!
//! The progress of continuous backups is also saved in a file. Otherwise a restart of the servers would end
//! the alert about a backup that has stopped. A standby needs no such file, because it reports its own lag.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use dkc_cluster::feed::{ConsumerKind, ConsumerReport, ConsumerStatus};
use dkc_platform::durable_file;
use dkc_platform::task::spawn_blocking;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

/// A consumer that has been silent for this long is forgotten. Until then its lag grows and raises alerts.
const SILENCE_MAX_MS: u64 = 7 * 24 * 3_600_000;
/// The limit on tracked consumers. Beyond it, the consumer that has been silent longest is forgotten.
const CONSUMERS_MAX: usize = 32;
const NAME_MAX_CHARS: usize = 120;
/// The progress of the backups is saved this often. A new or removed backup is saved at once.
const SAVE_INTERVAL: Duration = Duration::from_secs(20);
const FILE_MODE: u32 = 0o600;

/// A consumer's last report. The times are in milliseconds since the Unix epoch.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Consumer {
    kind: ConsumerKind,
    stored_ms: Option<u64>,
    /// When the consumer began its current copy, which is its first report without `stored_ms`. Its lag
    /// counts from this time while `stored_ms` is `None`.
    copying_since_ms: u64,
    heard_ms: u64,
}

pub struct Consumers {
    all: Mutex<BTreeMap<String, Consumer>>,
    file: PathBuf,
    must_save: Notify,
}

/// Makes a consumer's name safe for a metric label and a terminal. Truncates it to `NAME_MAX_CHARS`, and
/// replaces control characters, double quotes and backslashes with `_`.
pub fn safe(name: &str) -> String {
    let is_unsafe = |character: char| character.is_control() || matches!(character, '"' | '\\');
    name.chars()
        .take(NAME_MAX_CHARS)
        .map(|character| if is_unsafe(character) { '_' } else { character })
        .collect()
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
        if all.insert(name, Consumer { kind, stored_ms, copying_since_ms, heard_ms: now_ms }).is_none() {
            self.must_save.notify_one();
        }
        if all.len() > CONSUMERS_MAX {
            let oldest = all.iter().min_by_key(|(_, it)| it.heard_ms).map(|(name, _)| name.clone());
            all.retain(|name, _| Some(name) != oldest.as_ref());
        }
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
        };
        all.iter().map(status).collect()
    }

    fn backups(&self) -> BTreeMap<String, Consumer> {
        let mut all = self.all.lock().clone();
        all.retain(|_, consumer| consumer.kind == ConsumerKind::Backup);
        all
    }

    /// Writes the progress of continuous backups to the file when it has changed. Never returns.
    pub async fn keep_saved(self: Arc<Self>) {
        let mut saved = self.backups();
        loop {
            let _ = tokio::time::timeout(SAVE_INTERVAL, self.must_save.notified()).await;
            let (backups, file) = (self.backups(), self.file.clone());
            if backups == saved {
                continue;
            }
            let content = serde_json::to_vec(&backups).unwrap_or_default();
            match spawn_blocking(move || durable_file::replace(&file, &content, FILE_MODE)).await {
                Ok(Err(error)) => tracing::warn!(%error, "cannot save the list of continuous backups"),
                _ => saved = backups,
            }
        }
    }
}
