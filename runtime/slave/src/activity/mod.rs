//! Measures the requests of a pair, to name its slow commands, hot keys, big keys and busy clients.
//!
//! The measurement is always on, so it must be cheap. A connection takes the pair's lock once for each batch.
//! Hot keys are found by sampling, and each list keeps only its top entries (`top_list.rs`).
//!
//! *Invariant:* memory use is bounded, and the values of keys are never stored. Keys are truncated, and are
//! copied so that they do not keep a connection's input buffer alive.

mod command_times;
mod crossings;
mod meter;
mod recent;
mod slow_log;
mod top_list;

use std::ops::Range;
use std::time::Instant;

use bytes::Bytes;
pub(crate) use command_times::{CommandTime, CommandTimes};
use crossings::CrossingCounts;
use dkc_base::ids::{Namespace, SlaveId};
use dkc_base::text::in_one_line;
use dkc_cluster::control::{Activity, SlowCommand};
use dkc_kv::Key;
use dkc_platform::clock::of_servers;
pub(crate) use meter::{ClientTotals, Meter};
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use recent::RecentLoad;
pub(crate) use slow_log::{SLOW_LOG_MAX, SlowEntry, SlowLog};

/// Longer keys and client names are truncated in reports.
const TEXT_MAX_BYTES: usize = 200;
/// A slow command stays in the report for `dkc top` for this long. `SLOWLOG` keeps it until newer ones
/// displace it.
const SLOW_REPORTED_MS: u64 = 60_000;

/// The measurements of one pair.
#[derive(Default)]
pub(crate) struct PairActivity(Mutex<State>);

#[derive(Default)]
struct State {
    times: CommandTimes,
    slow: SlowLog,
    recent: RecentLoad,
    crossings: CrossingCounts,
}

/// A key and its namespace.
type KeyRef<'a> = (&'a Namespace, &'a [u8]);

/// The commands of an answered batch.
pub(crate) struct AnsweredBatch<'a> {
    /// Returns the key of the command at a position.
    pub key_at: &'a dyn Fn(usize) -> Option<KeyRef<'a>>,
    /// For each command, the bytes that it has written plus the bytes of the value that it has returned.
    pub sizes: &'a [usize],
    pub started: Instant,
}

/// Copies a key or a client name. A text longer than `TEXT_MAX_BYTES` is cut to that length, and `...` is
/// appended.
fn shorten(text: &[u8]) -> Bytes {
    if text.len() <= TEXT_MAX_BYTES {
        Bytes::copy_from_slice(text)
    } else {
        [&text[..TEXT_MAX_BYTES], b"..."].concat().into()
    }
}

fn shortened_key((namespace, key): KeyRef<'_>) -> Key {
    Key { namespace: namespace.clone(), bytes: shorten(key) }
}

impl PairActivity {
    /// Records a batch. `requests` yields the name of each request and the positions of its commands.
    pub(crate) fn record_batch(
        &self,
        meter: &mut Meter,
        batch: AnsweredBatch<'_>,
        requests: &mut dyn Iterator<Item = (&'static str, Range<usize>)>,
    ) {
        let now = Instant::now();
        let elapsed_us = (now - batch.started).as_micros() as u64;
        let state = &mut *self.0.lock();
        state.recent.advance(now);
        meter.flush_calls(&mut state.times);
        let (mut request_count, mut command_count, mut all_bytes) = (0, 0, 0);
        // All commands of a batch finish together, so their own durations are unknown. If the batch is slow,
        // the slow log names the request with the most data.
        let mut heaviest: Option<(usize, &'static str, usize)> = None;
        // To save lookups, consecutive requests with the same command name are recorded in one call.
        let (mut run_name, mut run_length) = ("", 0);
        for (name, positions) in requests {
            command_count += positions.len().max(1);
            if positions.is_empty() {
                state.times.record(name, 0, 1);
                continue;
            }
            request_count += 1;
            if !std::ptr::eq(name, run_name) {
                state.times.record(run_name, elapsed_us, run_length);
                (run_name, run_length) = (name, 0);
            }
            run_length += 1;
            let (first, mut bytes) = (positions.start, 0);
            for place in positions {
                bytes += batch.sizes[place];
                if let Some(key) = (batch.key_at)(place) {
                    state.recent.record_key(key, batch.sizes[place]);
                }
            }
            all_bytes += bytes;
            if heaviest.is_none_or(|(most, ..)| bytes > most) {
                heaviest = Some((bytes, name, first));
            }
        }
        state.times.record(run_name, elapsed_us, run_length);
        state.recent.record_client(meter, command_count, all_bytes);
        if let Some((_, name, first)) = heaviest {
            state.slow.record(meter, elapsed_us, name, (batch.key_at)(first), request_count);
        }
    }

    /// Records a request that ran outside a batch. `name` is `None` if it has mostly waited for other
    /// clients, so that its duration means nothing.
    pub(crate) fn record_alone(
        &self,
        meter: &mut Meter,
        name: Option<&'static str>,
        started: Instant,
        bytes: usize,
    ) {
        let now = Instant::now();
        let state = &mut *self.0.lock();
        state.recent.advance(now);
        meter.flush_calls(&mut state.times);
        state.recent.record_client(meter, 1, bytes);
        if let Some(name) = name {
            let elapsed_us = (now - started).as_micros() as u64;
            state.times.record(name, elapsed_us, 1);
            state.slow.record(meter, elapsed_us, name, None, 1);
        }
    }

    pub(crate) fn slow_log(&self) -> MappedMutexGuard<'_, SlowLog> {
        MutexGuard::map(self.0.lock(), |state| &mut state.slow)
    }

    pub(crate) fn crossings(&self) -> MappedMutexGuard<'_, CrossingCounts> {
        MutexGuard::map(self.0.lock(), |state| &mut state.crossings)
    }

    pub(crate) fn command_times(&self) -> MappedMutexGuard<'_, CommandTimes> {
        MutexGuard::map(self.0.lock(), |state| &mut state.times)
    }

    /// Returns the pair's report. Pass it through [`Activity::merged`], which sorts and limits its lists.
    pub(crate) fn report(&self, slave: SlaveId) -> Activity {
        let (now, since_ms) = (Instant::now(), of_servers::now_ms().saturating_sub(SLOW_REPORTED_MS));
        let state = &mut *self.0.lock();
        state.recent.advance(now);
        let slow = |entry: &SlowEntry| SlowCommand {
            slave,
            at_ms: entry.at_ms,
            took_us: entry.duration_us,
            command: entry.name.replace('|', " "),
            key: entry.key.as_deref().map(in_one_line),
            namespace: entry.namespace.clone(),
            client: entry.client.address(),
        };
        let slow_commands =
            state.slow.entries().take_while(|entry| entry.at_ms >= since_ms).map(slow).collect();
        Activity { slow_commands, ..state.recent.report(slave, now) }
    }
}
