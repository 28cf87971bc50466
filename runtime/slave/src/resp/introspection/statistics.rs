//! Counts Redis commands under the names that `INFO` uses.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dkc_base::ids::Namespace;
use parking_lot::Mutex;

use crate::statistics::{Counters, add, counters};

counters!(
    /// The command counters of one pair.
    CommandCounters:
    total_commands_processed,
    keyspace_hits,
    keyspace_misses,
    clients_numbered,
    errors_cross_slot,
);

/// The most kinds of errors that are counted apart, as in Redis. Scripts can invent any number of them.
const ERROR_KINDS_MAX: usize = 128;
/// The reasons in `ACL LOG`, each with its name in `INFO`.
const DENIALS: [(&str, &str); 4] =
    [("auth", "auth"), ("command", "cmd"), ("key", "key"), ("channel", "channel")];

/// The Redis statistics of one pair.
#[derive(Default)]
pub(crate) struct Statistics {
    pub commands: CommandCounters,
    first_client: std::sync::OnceLock<u64>,
    /// The uptime and command count at the last rate calculation, and the resulting commands per second.
    rate: Mutex<(Duration, u64, u64)>,
    /// The error replies by their first word.
    errors: Mutex<BTreeMap<String, u64>>,
    /// The refusals by an ACL, for each of `DENIALS`.
    denials: [AtomicU64; DENIALS.len()],
}

impl Counters for Statistics {
    fn counters(&self) -> Vec<(&'static str, &AtomicU64)> {
        self.commands.counters()
    }
}

/// Translates the name of a protocol-independent counter into the name that Redis uses in `INFO`.
pub(crate) fn name_in_info(name: &'static str) -> &'static str {
    match name {
        "total_connections" => "total_connections_received",
        "bytes_read" => "total_net_input_bytes",
        "bytes_written" => "total_net_output_bytes",
        name => name,
    }
}

impl Statistics {
    pub(crate) fn count_command(&self) {
        add(&self.commands.total_commands_processed, 1);
    }

    /// Returns the command rate since the previous calculation. It is recalculated at most once a second.
    pub(crate) fn commands_per_s(&self, uptime: Duration) -> u64 {
        let (mut rate, count) =
            (self.rate.lock(), self.commands.total_commands_processed.load(Ordering::Relaxed));
        if let ms @ 1000.. = uptime.saturating_sub(rate.0).as_millis() as u64 {
            *rate = (uptime, count, (count - rate.1) * 1000 / ms);
        }
        rate.2
    }

    pub(crate) fn count_reads(&self, keys: usize, hits: usize) {
        let CommandCounters { keyspace_hits, keyspace_misses, .. } = &self.commands;
        add(keyspace_hits, hits as u64);
        add(keyspace_misses, (keys - hits) as u64);
    }

    /// Counts a `CROSSSLOT` error. The first one is logged, because its text has the remedy.
    pub(crate) fn count_cross_slot(&self, namespace: &Namespace, error: &str) {
        if self.commands.errors_cross_slot.fetch_add(1, Ordering::Relaxed) == 0 {
            tracing::warn!(%namespace, error, "a client's command or transaction has keys in different slots: refused");
        }
    }

    pub(crate) fn count_error(&self, error: &str) {
        let (mut errors, word) = (self.errors.lock(), error.split(' ').next().unwrap_or_default());
        let is_code =
            (1..=32).contains(&word.len()) && word.bytes().all(|it| it.is_ascii_alphanumeric() || it == b'_');
        let has_room = errors.len() < ERROR_KINDS_MAX || errors.contains_key(word);
        *errors.entry(if is_code && has_room { word } else { "ERR" }.into()).or_default() += 1;
    }

    pub(crate) fn errors(&self) -> BTreeMap<String, u64> {
        self.errors.lock().clone()
    }

    pub(crate) fn count_denial(&self, reason: &str) {
        let counters = DENIALS.iter().zip(&self.denials);
        counters.filter(|((known, _), _)| *known == reason).for_each(|(_, counter)| add(counter, 1));
    }

    pub(crate) fn denials(&self) -> impl Iterator<Item = (&'static str, u64)> {
        DENIALS.iter().zip(&self.denials).map(|((_, name), counter)| (*name, counter.load(Ordering::Relaxed)))
    }

    pub(crate) fn reset_errors(&self) {
        self.errors.lock().clear();
        self.denials.iter().for_each(|counter| counter.store(0, Ordering::Relaxed));
    }

    /// Returns the client id for a new connection. Each pair counts from a random number, so that an id names
    /// one client of the whole application. Ids stay below 2^53, which a double can hold.
    pub(crate) fn next_client(&self) -> u64 {
        let first = self.first_client.get_or_init(|| dkc_platform::random::unique_u64() >> 12);
        first + self.commands.clients_numbered.fetch_add(1, Ordering::Relaxed) + 1
    }
}
