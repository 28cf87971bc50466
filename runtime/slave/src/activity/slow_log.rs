//! Keeps the slow commands and the latency spikes of a pair, for `SLOWLOG` and `LATENCY`.

use std::collections::VecDeque;

use bytes::Bytes;
use dkc_base::ids::Namespace;
use dkc_platform::clock::of_servers;

use super::meter::ClientLabel;
use super::{Meter, shorten};

/// The highest value that `CONFIG SET` accepts for `slowlog-max-len`.
pub(crate) const SLOW_LOG_MAX: usize = 10_000;
/// The most spikes that `LATENCY HISTORY` keeps, as in Redis. A *spike* is a second in which a request took
/// at least `latency-monitor-threshold`. Beyond this number, the oldest spike is dropped.
const SPIKES_MAX: usize = 160;

/// An entry of the slow log. Of the command's arguments it keeps only the key, because the others may hold
/// application data.
#[derive(Debug, Clone)]
pub(crate) struct SlowEntry {
    pub id: u64,
    pub at_ms: u64,
    pub duration_us: u64,
    pub name: &'static str,
    pub key: Option<Bytes>,
    pub namespace: Namespace,
    /// The number of requests that ran in the same batch, including this one.
    pub pipelined: usize,
    pub client: ClientLabel,
}

/// The slow log and the latency monitor, with the settings that `CONFIG SET` changes.
pub(crate) struct SlowLog {
    /// `slowlog-log-slower-than`. A negative value turns the log off.
    pub threshold_us: i64,
    /// `latency-monitor-threshold`. 0 turns the monitor off.
    pub spike_threshold_ms: u64,
    /// `slowlog-max-len`.
    entries_max: usize,
    /// The newest entry comes first.
    entries: VecDeque<SlowEntry>,
    next_id: u64,
    /// For each spike, its Unix time in seconds and its highest latency in milliseconds. The oldest comes
    /// first.
    pub spikes: VecDeque<(u64, u64)>,
    /// The highest latency of any spike since the last `LATENCY RESET`, in milliseconds.
    pub worst_ms: u64,
}

impl Default for SlowLog {
    fn default() -> SlowLog {
        SlowLog {
            threshold_us: 10_000,
            spike_threshold_ms: 10,
            entries_max: 128,
            entries: VecDeque::new(),
            next_id: 0,
            spikes: VecDeque::new(),
            worst_ms: 0,
        }
    }
}

impl SlowLog {
    pub(super) fn record(
        &mut self,
        meter: &Meter,
        duration_us: u64,
        name: &'static str,
        key: Option<super::KeyRef<'_>>,
        pipelined: usize,
    ) {
        if self.spike_threshold_ms > 0 && duration_us / 1000 >= self.spike_threshold_ms {
            self.record_spike(of_servers::now_ms() / 1000, duration_us / 1000);
        }
        if u64::try_from(self.threshold_us).is_ok_and(|threshold_us| duration_us >= threshold_us) {
            self.entries.push_front(SlowEntry {
                id: self.next_id,
                at_ms: of_servers::now_ms(),
                duration_us,
                name,
                key: key.map(|(_, key)| shorten(key)),
                namespace: key.map_or(&meter.namespace, |(namespace, _)| namespace).clone(),
                pipelined,
                client: meter.client.clone(),
            });
            self.entries.truncate(self.entries_max);
            self.next_id += 1;
        }
    }

    fn record_spike(&mut self, at_s: u64, duration_ms: u64) {
        self.worst_ms = self.worst_ms.max(duration_ms);
        match self.spikes.back_mut() {
            Some((second, most_ms)) if *second == at_s => *most_ms = duration_ms.max(*most_ms),
            _ => self.spikes.push_back((at_s, duration_ms)),
        }
        if self.spikes.len() > SPIKES_MAX {
            self.spikes.pop_front();
        }
    }

    /// Returns the entries, the newest first.
    pub(crate) fn entries(&self) -> impl Iterator<Item = &SlowEntry> {
        self.entries.iter()
    }

    pub(crate) fn remove_entries(&mut self, is_removed: impl Fn(&SlowEntry) -> bool) {
        self.entries.retain(|entry| !is_removed(entry));
    }

    pub(crate) fn entries_max(&self) -> usize {
        self.entries_max
    }

    pub(crate) fn set_entries_max(&mut self, count: usize) {
        self.entries_max = count;
        self.entries.truncate(count);
    }
}
