//! Implements `INFO`, with the field names that clients and monitoring tools read. Clients and traffic
//! describe the slave. Keys and the quota describe the selected database.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use dkc_kv::expiry_counts::ExpiryCounts;
use dkc_kv::quota::{Policy, Quota};
use dkc_platform::clock::of_servers;
use dkc_platform::resident::resident_bytes;
use dkc_tablet::rows::ROW_OVERHEAD_BYTES;
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike;

use super::statistics::name_in_info;
use crate::resp::{REDIS_VERSION, Resp};

/// The only section that is not part of the default output.
const COMMANDS: &str = "Commandstats";
const SECTIONS: [&str; 11] = [
    "Server",
    "Clients",
    "Memory",
    "Persistence",
    "Stats",
    "Replication",
    "CPU",
    "Modules",
    COMMANDS,
    "Cluster",
    "Keyspace",
];

/// Formats a byte count as two fields, `NAME` and `NAME_human`.
fn size_fields(name: &str, count: u64) -> String {
    let human = match count.max(1).ilog(1024).min(4) {
        0 => format!("{count}B"),
        power => format!(
            "{:.2}{}",
            count as f64 / 1024_u64.pow(power) as f64,
            ["K", "M", "G", "T"][power as usize - 1]
        ),
    };
    format!("{name}:{count} {name}_human:{human} ")
}

/// The figures of the selected database. Each is `None` if no requested section needs it or the cluster did
/// not answer in time. `quota` is also `None` if the database has no quota.
#[derive(Clone, Copy)]
struct DatabaseStats {
    /// The quota and the number of evicted keys.
    quota: Option<(Quota, u64)>,
    /// The number of keys and their size.
    counted: Option<(u64, u64)>,
    expiry: Option<ExpiryCounts>,
}

impl Resp {
    pub(crate) async fn info(&self, args: &[Bytes]) -> String {
        let is_named = |name: &str| args.iter().any(|word| word.eq_ignore_ascii_case(name.as_bytes()));
        let is_wanted = |section: &str| {
            [section, "all", "everything"].into_iter().any(is_named)
                || (section != COMMANDS && (args.is_empty() || is_named("default")))
        };
        let (service, namespace) = (&self.service, &self.namespace);
        let (memory, stats, keys) = (is_wanted("memory"), is_wanted("stats"), is_wanted("keyspace"));
        let is_role_wanted = is_wanted("replication");
        let (quota, counted, expiry, ()) = futures::join!(
            async { (memory || stats).then(|| service.quota_for_stats(namespace))?.await },
            async { (memory || keys).then(|| service.count_for_stats(namespace))?.await },
            async { (stats || keys).then(|| service.expiry_counts_for_stats(namespace))?.await },
            async {
                if is_role_wanted {
                    self.refresh_role().await;
                }
            },
        );
        let section = |name| {
            self.section(name, DatabaseStats { quota, counted, expiry })
                .split_whitespace()
                .fold(format!("# {name}\r\n"), |all, field| all + field + "\r\n")
        };
        SECTIONS.into_iter().filter(|name| is_wanted(name)).map(section).collect::<Vec<_>>().join("\r\n")
    }

    /// Returns the fields of a section, separated by spaces.
    fn section(&self, name: &str, stats: DatabaseStats) -> String {
        let (service, now_ms) = (&self.service, of_servers::now_ms());
        match (name, stats.counted) {
            ("Server", _) => self.server_fields(now_ms),
            ("Clients", _) => format!(
                "connected_clients:{} maxclients:{} blocked_clients:{}",
                service.traffic.connections(),
                service.connections_max.load(Ordering::Relaxed),
                service.traffic.blocked_count()
            ),
            ("Memory", _) => memory_fields(stats),
            // Report that nothing is waiting to be saved, because every acknowledged write is already
            // durable.
            ("Persistence", _) => format!(
                "loading:0 async_loading:0 rdb_changes_since_last_save:0 rdb_bgsave_in_progress:0 \
                 rdb_last_save_time:{} rdb_last_bgsave_status:ok aof_enabled:1 aof_rewrite_in_progress:0 \
                 aof_rewrite_scheduled:0 aof_last_bgrewrite_status:ok aof_last_write_status:ok",
                now_ms / 1000
            ),
            ("Stats", _) => self.stats_fields(stats),
            (COMMANDS, _) => self.command_fields(),
            ("Replication", _) => self.replication_fields(),
            ("CPU", _) => getrusage(UsageWho::RUSAGE_SELF)
                .map(|usage| {
                    let [system, user] = [usage.system_time(), usage.user_time()]
                        .map(|time| time.num_microseconds() as f64 / 1e6);
                    format!("used_cpu_sys:{system:.6} used_cpu_user:{user:.6}")
                })
                .unwrap_or_default(),
            ("Cluster", _) => format!("cluster_enabled:{}", u8::from(service.emulation.is_cluster())),
            // Monitoring tools require exactly three numbers in this line, so the size is a separate field.
            ("Keyspace", Some((records @ 1.., bytes))) => {
                let expiry = stats.expiry.unwrap_or_default();
                // Cap the number of expiring keys at the number of keys. After a flush, the servers still
                // count the flushed keys as expiring until they have removed them in the background.
                let (expiring, ttl_ms) = (expiry.expiring.min(records), expiry.average_ttl_ms(now_ms));
                format!(
                    "db{}:keys={records},expires={expiring},avg_ttl={ttl_ms} keyspace_bytes:{bytes}",
                    self.database
                )
            }
            _ => String::new(),
        }
    }

    /// Returns the pair's port, or 0 for a Unix socket.
    pub(super) fn tcp_port(&self) -> u16 {
        self.service.listen.rsplit(':').next().and_then(|port| port.parse().ok()).unwrap_or(0)
    }

    fn server_fields(&self, now_ms: u64) -> String {
        let service = &self.service;
        let up_s = service.started.elapsed().as_secs();
        let port = self.tcp_port();
        format!(
            "redis_version:{REDIS_VERSION} dkcd_version:{} redis_git_sha1:00000000 redis_git_dirty:0 \
             redis_mode:{} os:Linux arch_bits:64 multiplexing_api:epoll process_id:{} \
             run_id:{:040x} tcp_port:{port} server_time_usec:{now_ms}000 uptime_in_seconds:{up_s} \
             uptime_in_days:{}",
            env!("CARGO_PKG_VERSION"),
            self.purpose.mode(&service.emulation),
            std::process::id(),
            service.common.run.get_or_init(dkc_platform::random::unique_u64),
            up_s / 86_400
        )
    }

    fn stats_fields(&self, DatabaseStats { quota, expiry, .. }: DatabaseStats) -> String {
        let service = &self.service;
        let more = [
            ("evicted_keys", quota.map_or(0, |(_, evicted)| evicted)),
            ("instantaneous_ops_per_sec", service.statistics.commands_per_s(service.started.elapsed())),
            ("latest_fork_usec", 0),
        ];
        service
            .shown_counts()
            .into_iter()
            .chain(expiry.map(|counts| ("expired_keys", counts.expired)))
            .chain(more)
            .map(|(name, count)| format!("{}:{count} ", name_in_info(name)))
            .collect()
    }
}

/// Returns the fields of `INFO memory`. If the database has a quota, `used_memory` is the size of its data
/// and `maxmemory` is the quota, because alerts divide one by the other. Without a quota, `used_memory` is
/// the slave's resident memory.
fn memory_fields(DatabaseStats { quota, counted, .. }: DatabaseStats) -> String {
    let resident = resident_bytes();
    let peak = getrusage(UsageWho::RUSAGE_SELF).map_or(0, |usage| usage.max_rss() as u64 * 1024);
    let (most, policy) = quota.map_or((0, Policy::Refuse), |(quota, _)| (quota.bytes_max, quota.policy));
    let stored = counted.map_or(0, |(records, bytes)| bytes + records * ROW_OVERHEAD_BYTES);
    let used = if quota.is_some() { stored } else { resident };
    let all = [
        ("used_memory", used),
        ("used_memory_rss", resident),
        ("used_memory_peak", peak.max(used)),
        ("maxmemory", most),
    ];
    all.map(|(name, count)| size_fields(name, count)).concat()
        + "mem_fragmentation_ratio:1.00 maxmemory_policy:"
        + policy.in_redis()
}
