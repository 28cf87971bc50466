//! Counts Redis commands under the names that `INFO` uses.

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

/// The Redis statistics of one pair.
#[derive(Default)]
pub struct Statistics {
    pub commands: CommandCounters,
    /// The uptime and command count at the last rate calculation, and the resulting commands per second.
    rate: Mutex<(Duration, u64, u64)>,
}

impl Counters for Statistics {
    fn counters(&self) -> Vec<(&'static str, &AtomicU64)> {
        self.commands.counters()
    }
}

/// Translates the name of a protocol-independent counter into the name that Redis uses in `INFO`.
pub fn name_in_info(name: &'static str) -> &'static str {
    match name {
        "total_connections" => "total_connections_received",
        "bytes_read" => "total_net_input_bytes",
        "bytes_written" => "total_net_output_bytes",
        "errors" => "total_error_replies",
        name => name,
    }
}

impl Statistics {
    pub fn count_command(&self) {
        add(&self.commands.total_commands_processed, 1);
    }

    /// Returns the command rate since the previous calculation. It is recalculated at most once a second.
    pub fn commands_per_s(&self, uptime: Duration) -> u64 {
        let (mut rate, count) =
            (self.rate.lock(), self.commands.total_commands_processed.load(Ordering::Relaxed));
        if let ms @ 1000.. = uptime.saturating_sub(rate.0).as_millis() as u64 {
            *rate = (uptime, count, (count - rate.1) * 1000 / ms);
        }
        rate.2
    }

    pub fn count_reads(&self, keys: usize, hits: usize) {
        let CommandCounters { keyspace_hits, keyspace_misses, .. } = &self.commands;
        add(keyspace_hits, hits as u64);
        add(keyspace_misses, (keys - hits) as u64);
    }

    /// Counts a `CROSSSLOT` error. The first one is logged, because its text has the remedy.
    pub fn count_cross_slot(&self, namespace: &Namespace, error: &str) {
        if self.commands.errors_cross_slot.fetch_add(1, Ordering::Relaxed) == 0 {
            tracing::warn!(%namespace, error, "a client's command or transaction has keys in different slots: refused");
        }
    }

    /// Returns the client id for a new connection.
    pub fn next_client(&self) -> u64 {
        self.commands.clients_numbered.fetch_add(1, Ordering::Relaxed) + 1
    }
}
