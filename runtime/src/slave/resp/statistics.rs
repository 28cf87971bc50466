//! Counters of Redis's commands, under the names of `INFO`.

use std::sync::atomic::{AtomicU64, Ordering};

use dkc_core::ids::Namespace;

use crate::slave::statistics::{Counters, add, counters};

counters!(
    /// Of all commands.
    CommandCounters:
    total_commands_processed,
    keyspace_hits,
    keyspace_misses,
    clients_numbered,
    errors_cross_slot,
);

/// Of one pair.
#[derive(Default)]
pub struct Statistics {
    pub commands: CommandCounters,
}

impl Counters for Statistics {
    fn counters(&self) -> Vec<(&'static str, &AtomicU64)> {
        self.commands.counters()
    }
}

/// What monitoring reads as the name of a counter that all protocols have.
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

    pub fn count_read(&self, is_hit: bool) {
        let CommandCounters { keyspace_hits, keyspace_misses, .. } = &self.commands;
        add(if is_hit { keyspace_hits } else { keyspace_misses }, 1);
    }

    /// Says once what helps.
    pub fn count_cross_slot(&self, namespace: &Namespace) {
        if self.commands.errors_cross_slot.fetch_add(1, Ordering::Relaxed) == 0 {
            let helps =
                format!("a pair of a namespace such as {{{namespace}}}, whose keys all lie in one slot");
            tracing::warn!(%namespace, helps, "a client's command or transaction has keys in different slots: refused");
        }
    }

    /// The number of a new connection.
    pub fn next_client(&self) -> u64 {
        self.commands.clients_numbered.fetch_add(1, Ordering::Relaxed) + 1
    }
}
