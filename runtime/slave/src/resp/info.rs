//! Implements `INFO`, with the field names that clients and monitoring tools read. Memory, clients and
//! traffic describe the slave. Keys and the quota describe the selected database.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use dkc_kv::quota::{Policy, Quota};
use dkc_platform::clock;
use dkc_platform::resident::resident_bytes;
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike;

use super::statistics::name_in_info;
use super::{REDIS_VERSION, Resp};

const SECTIONS: [&str; 10] = [
    "Server",
    "Clients",
    "Memory",
    "Persistence",
    "Stats",
    "Replication",
    "CPU",
    "Modules",
    "Cluster",
    "Keyspace",
];

/// Formats a byte count as two fields, `NAME` and `NAME_human`.
fn bytes(name: &str, count: u64) -> String {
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

impl Resp {
    pub(super) async fn info(&self, words: &[Bytes]) -> String {
        let is_wanted = |section: &str| {
            words.is_empty()
                || [section, "all", "default", "everything"]
                    .iter()
                    .any(|name| words.iter().any(|word| word.eq_ignore_ascii_case(name.as_bytes())))
        };
        let quota = async {
            (is_wanted("memory") || is_wanted("stats"))
                .then(|| self.service.quota_soon(&self.namespace))?
                .await
        };
        let counted =
            async { is_wanted("keyspace").then(|| self.service.count_soon(&self.namespace))?.await };
        let (quota, counted) = futures::join!(quota, counted);
        let section = |name| {
            self.section(name, quota, counted)
                .split_whitespace()
                .fold(format!("# {name}\r\n"), |all, field| all + field + "\r\n")
        };
        SECTIONS.into_iter().filter(|name| is_wanted(name)).map(section).collect::<Vec<_>>().join("\r\n")
    }

    /// Returns the fields of a section, separated by spaces.
    fn section(&self, name: &str, quota: Option<(Quota, u64)>, counted: Option<(u64, u64)>) -> String {
        let (service, now_ms) = (&self.service, clock::now_ms());
        match (name, counted) {
            ("Server", _) => self.server_fields(now_ms),
            ("Clients", _) => format!(
                "connected_clients:{} maxclients:{} blocked_clients:{}",
                service.traffic.connections(),
                service.connections_max.load(Ordering::Relaxed),
                service.traffic.blocked()
            ),
            ("Memory", _) => memory_fields(quota),
            // Every acknowledged write is already durable.
            ("Persistence", _) => format!(
                "loading:0 async_loading:0 rdb_changes_since_last_save:0 rdb_bgsave_in_progress:0 \
                 rdb_last_save_time:{} rdb_last_bgsave_status:ok aof_enabled:1 aof_rewrite_in_progress:0 \
                 aof_rewrite_scheduled:0 aof_last_bgrewrite_status:ok aof_last_write_status:ok",
                now_ms / 1000
            ),
            ("Stats", _) => self.stats_fields(quota),
            ("Replication", _) => "role:master connected_slaves:0 master_repl_offset:0".into(),
            ("CPU", _) => getrusage(UsageWho::RUSAGE_SELF)
                .map(|usage| {
                    let [system, user] = [usage.system_time(), usage.user_time()]
                        .map(|time| time.num_microseconds() as f64 / 1e6);
                    format!("used_cpu_sys:{system:.6} used_cpu_user:{user:.6}")
                })
                .unwrap_or_default(),
            ("Cluster", _) => "cluster_enabled:0".into(),
            // Keys with a TTL are not counted separately, so `expires` and `avg_ttl` are 0. Monitoring tools
            // require all three numbers and would misread a fourth, so the size is a separate field.
            ("Keyspace", Some((records @ 1.., bytes))) => {
                format!("db{}:keys={records},expires=0,avg_ttl=0 keyspace_bytes:{bytes}", self.database)
            }
            _ => String::new(),
        }
    }

    fn server_fields(&self, now_ms: u64) -> String {
        let service = &self.service;
        let up_s = service.started.elapsed().as_secs();
        let port = service.listen.rsplit(':').next().and_then(|port| port.parse::<u16>().ok()).unwrap_or(0);
        format!(
            "redis_version:{REDIS_VERSION} dkcd_version:{} redis_git_sha1:00000000 redis_git_dirty:0 \
             redis_mode:standalone os:Linux arch_bits:64 multiplexing_api:epoll process_id:{} \
             run_id:{:040x} tcp_port:{port} server_time_usec:{now_ms}000 uptime_in_seconds:{up_s} \
             uptime_in_days:{}",
            env!("CARGO_PKG_VERSION"),
            std::process::id(),
            service.common.run.get_or_init(dkc_platform::random::unique_u64),
            up_s / 86_400
        )
    }

    fn stats_fields(&self, quota: Option<(Quota, u64)>) -> String {
        let service = &self.service;
        let more = [
            ("evicted_keys", quota.map_or(0, |(_, evicted)| evicted)),
            ("instantaneous_ops_per_sec", service.statistics.commands_per_s(service.started.elapsed())),
            ("latest_fork_usec", 0),
        ];
        service
            .shown_counts()
            .into_iter()
            .chain(more)
            .map(|(name, count)| format!("{}:{count} ", name_in_info(name)))
            .collect()
    }
}

fn memory_fields(quota: Option<(Quota, u64)>) -> String {
    let used = resident_bytes();
    let peak = getrusage(UsageWho::RUSAGE_SELF).map_or(0, |usage| usage.max_rss() as u64 * 1024);
    let (most, policy) = quota.map_or((0, Policy::Refuse), |(quota, _)| (quota.bytes_max, quota.policy));
    let all = [
        ("used_memory", used),
        ("used_memory_rss", used),
        ("used_memory_peak", peak.max(used)),
        ("maxmemory", most),
    ];
    all.map(|(name, count)| bytes(name, count)).concat()
        + "mem_fragmentation_ratio:1.00 maxmemory_policy:"
        + policy.in_redis()
}
