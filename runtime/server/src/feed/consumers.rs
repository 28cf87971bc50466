//! Remembers how far each lasting consumer of the change feed has come, for the status and the metrics.

use std::collections::BTreeMap;
use std::time::Duration;

use dkc_cluster::feed::{ConsumerReport, ConsumerStatus};
use parking_lot::Mutex;
use tokio::time::Instant;

/// A consumer that has been silent for this long is forgotten. Until then its lag grows and raises alerts.
const SILENCE_MAX: Duration = Duration::from_secs(7 * 24 * 3600);
const CONSUMERS_MAX: usize = 32;
const NAME_MAX_CHARS: usize = 120;

struct Consumer {
    stored_ms: Option<u64>,
    /// When it first reported that it has no complete copy.
    copying_since: Instant,
    heard_at: Instant,
}

#[derive(Default)]
pub struct Consumers(Mutex<BTreeMap<String, Consumer>>);

/// Returns a name that is safe in a metric's label and on a terminal.
fn safe(name: &str) -> String {
    let is_unsafe = |character: char| character.is_control() || matches!(character, '"' | '\\');
    name.chars()
        .take(NAME_MAX_CHARS)
        .map(|character| if is_unsafe(character) { '_' } else { character })
        .collect()
}

impl Consumers {
    pub fn hear(&self, report: &ConsumerReport) {
        let (mut all, name, now) = (self.0.lock(), safe(&report.name), Instant::now());
        let still_copying = all.get(&name).filter(|known| known.stored_ms.is_none());
        let copying_since = still_copying.map_or(now, |known| known.copying_since);
        all.insert(name, Consumer { stored_ms: report.stored_ms, copying_since, heard_at: now });
        if all.len() > CONSUMERS_MAX {
            let oldest = all.values().map(|consumer| consumer.heard_at).min();
            all.retain(|_, consumer| Some(consumer.heard_at) != oldest);
        }
    }

    pub fn forget(&self, name: &str) {
        self.0.lock().remove(&safe(name));
    }

    pub fn statuses(&self, now_ms: u64) -> Vec<ConsumerStatus> {
        let mut all = self.0.lock();
        all.retain(|_, consumer| consumer.heard_at.elapsed() < SILENCE_MAX);
        let status = |(name, consumer): (&String, &Consumer)| ConsumerStatus {
            name: name.clone(),
            lag_ms: match consumer.stored_ms {
                Some(stored_ms) => now_ms.saturating_sub(stored_ms),
                None => consumer.copying_since.elapsed().as_millis() as u64,
            },
            is_copying: consumer.stored_ms.is_none(),
            silent_ms: consumer.heard_at.elapsed().as_millis() as u64,
        };
        all.iter().map(status).collect()
    }
}
