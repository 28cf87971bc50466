//! Lists the Prometheus metrics of servers and slaves, each with its name, type and help text.
//!
//! The nodes' output and the manual's reference are both generated from these tables, so each name is defined
//! only once.

/// The definition of one metric.
#[derive(Debug, PartialEq, Eq)]
pub struct Metric {
    /// The name in the Prometheus text format.
    pub name: &'static str,
    /// The Prometheus type.
    pub kind: Kind,
    /// The help text.
    pub help: &'static str,
}

/// The Prometheus metric types that dkc uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, derive_more::Display)]
#[display(rename_all = "lowercase")]
pub enum Kind {
    /// A value that only grows while the node runs.
    Counter,
    /// A value that can rise and fall.
    Gauge,
    /// A distribution of values, counted in buckets.
    Histogram,
}

/// Generates a static for each row, and a table that lists all of them.
macro_rules! metrics {
    ($(#[$about:meta])* $table:ident: $($constant:ident = $name:literal, $kind:ident, $help:literal;)+) => {
        $(#[doc = $help] pub static $constant: Metric = Metric { name: $name, kind: Kind::$kind, help: $help };)+
        $(#[$about])*
        pub static $table: &[&Metric] = &[$(&$constant),+];
    };
}

metrics! {
    /// The metrics of a server as a whole.
    SERVER:
    OPERATIONS = "dkc_operations_total", Counter, "Requests received, by kind (read or write). Each command of a writing transaction or pipeline counts as a write.";
    WRITE_LATENCY = "dkc_write_seconds", Histogram, "Write latency at the tablet's leader, from proposal to reply.";
    CONNECTIONS = "dkc_connections", Gauge, "Connections at the node port.";
    RELAYED = "dkc_relayed_total", Counter, "Requests forwarded for slaves that cannot reach the target server.";
    MEMORY = "dkc_memory_bytes", Gauge, "Resident memory.";
    UPTIME = "dkc_uptime_seconds", Gauge, "Time since the start.";
    RING_VERSION = "dkc_ring_version", Gauge, "Version of the ring map known here.";
    MEMORY_MAX = "dkc_memory_max_bytes", Gauge, "The memory budget, as set by memory_bytes.";
    STATE_DISK = "dkc_state_disk_bytes", Gauge, "Size of the state store's files on disk.";
    STATE_LIVE = "dkc_state_live_bytes", Gauge, "Approximate size of the live records of all replicas on this server.";
    QUOTA = "dkc_quota_bytes", Gauge, "The quota of the namespace.";
    QUOTA_USED = "dkc_quota_used_bytes", Gauge, "Quota used by the namespace in the tablets that this server leads.";
    QUOTA_EVICTED = "dkc_quota_evicted_keys", Gauge, "Keys evicted from the namespace by the tablets that this server leads. The sum over all servers only grows.";
    STATE_GROWING = "dkc_state_growing_bytes", Gauge, "Memory of recent writes that are not yet being flushed to table files.";
    STATE_FROZEN = "dkc_state_frozen_bytes", Gauge, "Memory of writes that are being flushed to table files.";
    STATE_WAITS = "dkc_state_waits_total", Counter, "Times that applying writes had to wait for a flush.";
    STATE_WAITED = "dkc_state_waited_seconds_total", Counter, "Total time that applying writes waited for flushes.";
    COMPACTION_DEBT = "dkc_compaction_debt_bytes", Gauge, "Bytes that compaction still has to rewrite.";
    COMPACTION_SLOWING = "dkc_compaction_slowing_writes", Gauge, "1 while the server slows writes, so that compaction keeps up.";
    COMPACTION_DELAY = "dkc_compaction_write_delay_seconds_total", Counter, "Total time for which the server has slowed writes, so that compaction keeps up.";
    TABLETS_SLOWED = "dkc_tablets_slowed", Gauge, "Tablets whose writes this server slows as the leader, so that a replica catches up.";
    LOG = "dkc_log_bytes", Gauge, "Size of the Raft log's segments.";
    LOG_LIVE = "dkc_log_live_bytes", Gauge, "Bytes of the Raft log that are still needed.";
    LOG_SYNCS = "dkc_log_syncs_total", Counter, "Writes of the log, each with one fdatasync.";
    LOG_ENTRIES = "dkc_log_entries_total", Counter, "Entries appended.";
    LOG_TROUBLE = "dkc_log_trouble", Gauge, "1 while the log cannot write and nothing is acknowledged.";
    DISK_SYNC = "dkc_disk_sync_seconds", Gauge, "Typical time to make a log write durable, over the last 30 seconds.";
    DISK_SYNC_MAX = "dkc_disk_sync_max_seconds", Gauge, "Longest recent time to make a log write durable, including a write still in progress.";
    CLOCK_AHEAD = "dkc_clock_ahead_seconds", Gauge, "How far the host's clock is ahead of the cluster's agreed time. Negative if it is behind.";
    PEER_ROUND_TRIP = "dkc_peer_round_trip_seconds", Gauge, "Round-trip time to another server.";
    PEER_SENT_AGAIN = "dkc_peer_sent_again_ratio", Gauge, "Share of the packets to another server that were retransmitted.";
    PEER_UNANSWERED = "dkc_peer_unanswered_seconds", Gauge, "How long another server has been silent. 0 while it answers.";
    GROUPS_HIBERNATING = "dkc_groups_hibernating", Gauge, "Raft groups without running timers, because they are idle.";
    REPLICAS_STOPPED = "dkc_replicas_stopped", Gauge, "Replicas on this server that have stopped, because they cannot apply a log entry or their data cannot be read.";
    REPLICAS_REBUILT = "dkc_replicas_rebuilt_total", Counter, "Replicas that this server has rebuilt by itself, because their data could not be read.";
    TABLETS_DIFFERING = "dkc_tablets_differing", Gauge, "Tablets on this server whose replicas differed when they were last compared.";
    DISK_FREE = "dkc_disk_free_bytes", Gauge, "Free space on the file system of the data directory.";
    DISK_SIZE = "dkc_disk_size_bytes", Gauge, "Size of the file system of the data directory.";
    DISK_RESERVE = "dkc_disk_reserve_bytes", Gauge, "Free space below which the server accepts no more data.";
    TABLETS_MISSING_REPLICAS = "dkc_tablets_missing_replicas", Gauge, "Tablets of the cluster with fewer running replicas than they should have, as this server sees it.";
    TABLETS_WITHOUT_LEADER = "dkc_tablets_without_leader", Gauge, "Tablets of the cluster that have no leader or no quorum, as this server sees it.";
    FAILURES_TOLERATED = "dkc_failures_tolerated", Gauge, "Further servers that the cluster can lose and still accept writes, as this server sees it.";
    BACKUP_TIME = "dkc_backup_timestamp_seconds", Gauge, "Time of the last complete backup that this server knows of, or 0. Use the maximum over all servers.";
    FEED_LAG = "dkc_feed_lag_seconds", Gauge, "Age of the newest state that a continuous backup or a standby has stored, by consumer. Use the minimum over all servers.";
    FEED_BUFFER = "dkc_feed_buffer_bytes", Gauge, "Recent changes that the server keeps for consumers of the change feed, up to feed_buffer_bytes.";
    STANDBY_LAG = "dkc_standby_lag_seconds", Gauge, "Age of the state that this standby cluster shows. Only one of its servers reports it.";
    CERTIFICATE_EXPIRY = "dkc_certificate_expiry_timestamp_seconds", Gauge, "Time at which a certificate expires: that of the node, of a server's issuer, or of the authority. Slaves report it too.";
    RECENT_ELECTIONS = "dkc_recent_elections", Gauge, "Elections in the last minute that replaced a leader that was still connected, in the group of this server that had the most.";
    COMPARISONS = "dkc_replica_comparisons_total", Counter, "Comparisons of a tablet's replicas that this server has completed as the leader.";
    TASK_STALLS = "dkc_task_stall_seconds_total", Counter, "Time for which tasks held a worker thread for over 250 ms without a pause, by task. Slaves report it too.";
    TASK_TIME = "dkc_task_processor_seconds_total", Counter, "Processor time of each running task. Only a node that was started with DKC_TASK_TIMES=1 reports it.";
    INFO = "dkc_info", Gauge, "Always 1. The label uuid identifies this server.";
    MAINTENANCE = "dkc_maintenance", Gauge, "1 for each node in maintenance, by uuid and, for a server, by number. 0 for this server while it is in service.";
    MEMBER = "dkc_member", Gauge, "1 for each host that has a server of the ring. Only the voters of the meta group report it.";
}

metrics! {
    /// The metrics of a slave. In addition, each counter of `stats` is exported as `dkc_slave_NAME_total`.
    SLAVE:
    SLAVE_CONNECTIONS = "dkc_slave_connections", Gauge, "Open connections of applications.";
    SLAVE_MEMORY = "dkc_slave_memory_bytes", Gauge, "Resident memory.";
    SLAVE_MEMORY_FREE = "dkc_slave_memory_free_bytes", Gauge, "Memory of slave_memory_bytes that is still available to connections.";
    SLAVE_SERVER_UP = "dkc_slave_server_up", Gauge, "1 while connected to the server.";
    SLAVE_RELAYED = "dkc_slave_relayed_total", Counter, "Requests relayed through another server, because the slave cannot reach this server directly.";
    SLAVE_OLD_PASSWORD = "dkc_slave_old_password_connections", Gauge, "Open connections that logged in with the old password of a pair.";
    SLAVE_OLD_LOGINS = "dkc_slave_old_password_logins_total", Counter, "Logins with the old password of a pair. It also reveals clients with short connections.";
    SLAVE_REFUSALS = "dkc_slave_refusals_total", Counter, "Redis commands that were refused because of a limit or of keys in different slots, by reason.";
    SLAVE_LAST_REFUSAL = "dkc_slave_refusal_timestamp_seconds", Gauge, "Time of the latest such refusal, by reason. 0 if there was none.";
    SLAVE_BATCH_LATENCY = "dkc_slave_batch_seconds", Histogram, "Latency of a batch of application requests, from its last byte to its last reply.";
    SLAVE_PROBLEM = "dkc_problem", Gauge, "1 for each problem that a backup node sees. The labels problem, kind and effect are its id, kind and severity in status.";
    SLAVE_PROBLEMS_CHECKED = "dkc_problems_checked_timestamp_seconds", Gauge, "Minute in which a backup node last checked its cluster. 0 while its service does not run.";
    SLAVE_INFO = "dkc_slave_info", Gauge, "Always 1. The label uuid identifies this slave.";
}

metrics! {
    /// The metrics of each Raft group on a server. They have the label `group`.
    GROUP:
    RAFT_TERM = "dkc_raft_term", Gauge, "Raft term.";
    RAFT_IS_LEADER = "dkc_raft_is_leader", Gauge, "1 on the leader.";
    RAFT_LEADER = "dkc_raft_leader", Gauge, "Node id of the leader, 0 = unknown.";
    RAFT_LAST_INDEX = "dkc_raft_last_index", Gauge, "Last entry in the log.";
    RAFT_APPLIED_INDEX = "dkc_raft_applied_index", Gauge, "Last entry applied.";
    RAFT_PURGED_INDEX = "dkc_raft_purged_index", Gauge, "Last entry purged.";
}
