//! Implements `INFO`, with the field names that clients and monitoring tools read. Clients and traffic
//! describe the slave, keys all databases, and the quota the selected database.
//!
//! *Invariant:* a field that dkc cannot know is left out. Only `INFO keyspace` fails instead, because an
//! empty section would mean that there are no keys.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use dkc_cluster::feed::LinkState;
use dkc_kv::quota::{Policy, Quota};
use dkc_platform::clock::of_servers;
use dkc_platform::concurrent::join_all;
use dkc_platform::host;
use dkc_platform::resident::resident_bytes;
use dkc_tablet::rows::ROW_OVERHEAD_BYTES;
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike;

use super::databases::Database;
use super::statistics::name_in_info;
use crate::keys::NOT_COUNTED;
use crate::resp::{REDIS_VERSION, Resp};

/// The only section that is not part of the default output.
const COMMANDS: &str = "Commandstats";
const SECTIONS: [&str; 12] = [
    "Server",
    "Clients",
    "Memory",
    "Persistence",
    "Stats",
    "Replication",
    "CPU",
    "Modules",
    COMMANDS,
    "Errorstats",
    "Cluster",
    "Keyspace",
];

/// dkc has never written a `dump.rdb`, and its log corresponds to an append-only file that needs no rewrite.
const PERSISTENCE: &str = "loading:0 async_loading:0 rdb_bgsave_in_progress:0 rdb_last_save_time:0 rdb_saves:0 \
    rdb_last_bgsave_time_sec:-1 rdb_current_bgsave_time_sec:-1 aof_enabled:1 aof_rewrite_in_progress:0 \
    aof_rewrite_scheduled:0 aof_rewrites:0 aof_last_rewrite_time_sec:-1 aof_current_rewrite_time_sec:-1";
/// The counters of things that a slave never does.
const NEVER: &str = "latest_fork_usec:0 total_forks:0 sync_full:0 sync_partial_ok:0 sync_partial_err:0 \
    migrate_cached_sockets:0";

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

/// The figures that the cluster supplies. Each is `None` if no requested section needs it, or if the cluster
/// has not answered in time.
struct ClusterFigures {
    /// The quota of the selected database, if it has one.
    quota: Option<Option<Quota>>,
    /// The size of the databases that this quota counts.
    limited_bytes: Option<u64>,
    databases: Option<Vec<Database>>,
    link: Option<LinkState>,
}

impl ClusterFigures {
    /// Returns a field with the sum over all databases, or nothing if a part is unknown.
    fn sum(&self, name: &str, part: impl Fn(&Database) -> Option<u64>) -> String {
        let sum = self.databases.as_ref().and_then(|all| all.iter().map(part).sum::<Option<u64>>());
        sum.map(|sum| format!("{name}:{sum} ")).unwrap_or_default()
    }
}

fn stored_bytes(database: &Database) -> u64 {
    database.bytes + database.keys * ROW_OVERHEAD_BYTES
}

impl Resp {
    pub(crate) async fn info(&self, args: &[Bytes]) -> Result<String, String> {
        let is_named = |name: &str| args.iter().any(|word| word.eq_ignore_ascii_case(name.as_bytes()));
        let is_wanted = |section: &str| {
            [section, "all", "everything"].into_iter().any(is_named)
                || (section != COMMANDS && (args.is_empty() || is_named("default")))
        };
        let is_in_reach = !self.service.reach.is_cut_off();
        let [memory, stats, keys] =
            ["memory", "stats", "keyspace"].map(|name| is_wanted(name) && is_in_reach);
        let has_role = is_wanted("replication");
        let (quota, databases, link) = futures::join!(
            async { memory.then(|| self.service.quota_for_stats(&self.namespace))?.await },
            async { (memory || stats || keys).then(|| self.databases(stats || keys, stats))?.await },
            async { has_role.then(|| self.link_to_master())?.await },
        );
        let limited_bytes = async { self.limited_bytes(quota??, databases.as_deref()?).await }.await;
        let figures = ClusterFigures { quota, limited_bytes, databases, link };
        if is_named("keyspace") && keyspace_fields(&figures).is_none() {
            return Err(format!("CLUSTERDOWN the keys cannot be counted, because {NOT_COUNTED}"));
        }
        let section = |name| {
            let fields = self.section(name, &figures)?;
            Some(fields.split_whitespace().fold(format!("# {name}\r\n"), |all, field| all + field + "\r\n"))
        };
        Ok(Vec::from_iter(SECTIONS.into_iter().filter(|name| is_wanted(name)).filter_map(section))
            .join("\r\n"))
    }

    /// Adds up the databases that share the selected one's quota.
    async fn limited_bytes(&self, quota: Quota, databases: &[Database]) -> Option<u64> {
        let counted = databases.iter().map(|database| async move {
            let is_counted = database.number == self.database
                || quota.all_databases
                    && database.keys > 0
                    && self.service.quota_for_stats(&database.namespace).await? == Some(quota);
            Some(if is_counted { stored_bytes(database) } else { 0 })
        });
        join_all(counted).await.into_iter().sum()
    }

    /// Returns the fields of a section, separated by spaces, or `None` if the section is unknown now.
    fn section(&self, name: &str, figures: &ClusterFigures) -> Option<String> {
        let service = &self.service;
        Some(match name {
            "Server" => self.server_fields(of_servers::now_ms()),
            "Clients" => {
                let (subscribed, tracking) = service.common.clients.subscribed_and_tracking();
                format!(
                    "connected_clients:{} cluster_connections:0 maxclients:{} blocked_clients:{} \
                     tracking_clients:{tracking} pubsub_clients:{subscribed}",
                    service.traffic.connections(),
                    service.connections_max.load(Ordering::Relaxed),
                    service.traffic.blocked_count()
                )
            }
            "Memory" => self.memory_fields(figures),
            "Persistence" => PERSISTENCE.into(),
            "Stats" => self.stats_fields(figures),
            COMMANDS => self.command_fields(),
            "Errorstats" => {
                let errors = service.statistics.errors().into_iter();
                errors.map(|(code, count)| format!("errorstat_{code}:count={count} ")).collect()
            }
            "Replication" => self.replication_fields(figures.link),
            "CPU" => [(UsageWho::RUSAGE_SELF, ""), (UsageWho::RUSAGE_CHILDREN, "_children")]
                .map(processor_fields)
                .concat(),
            "Cluster" => format!("cluster_enabled:{}", u8::from(service.emulation.is_cluster())),
            "Keyspace" => keyspace_fields(figures)?,
            _ => String::new(),
        })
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

    fn stats_fields(&self, figures: &ClusterFigures) -> String {
        let (service, statistics) = (&self.service, &self.service.statistics);
        let more = [
            ("total_error_replies", statistics.errors().values().sum()),
            ("instantaneous_ops_per_sec", statistics.commands_per_s(service.started.elapsed())),
        ];
        let counts = service.shown_counts().into_iter().filter(|(name, _)| *name != "errors").chain(more);
        let counts = counts.map(|(name, count)| format!("{}:{count} ", name_in_info(name)));
        let denials = statistics.denials().map(|(name, count)| format!("acl_access_denied_{name}:{count} "));
        counts.chain(denials).collect::<String>()
            + &figures.sum("expired_keys", |database| Some(database.expiry?.expired))
            + &figures.sum("evicted_keys", |database| database.evicted)
            + NEVER
    }

    /// If the selected database has a quota, `used_memory` is the size that it counts and `maxmemory` is the
    /// quota, because alerts divide one by the other. Otherwise `used_memory` is the slave's resident memory.
    fn memory_fields(&self, figures: &ClusterFigures) -> String {
        let (resident, memory) = (resident_bytes(), &self.service.memory);
        let peak =
            getrusage(UsageWho::RUSAGE_SELF).ok().map(|usage| resident.max(usage.max_rss() as u64 * 1024));
        let (used, peak) = match figures.quota {
            Some(Some(_)) => (figures.limited_bytes, None),
            Some(None) => (Some(resident), peak),
            None => (None, None),
        };
        let (scripts, script_bytes) = self.service.common.scripts.usage();
        let sizes = [
            ("used_memory", used),
            ("used_memory_rss", Some(resident)),
            ("used_memory_peak", peak),
            ("used_memory_scripts", Some(script_bytes)),
            ("total_system_memory", host::memory_bytes()),
            ("maxmemory", figures.quota.map(|quota| quota.map_or(0, |quota| quota.bytes_max))),
        ];
        let policy = figures.quota.map(|quota| quota.map_or(Policy::Refuse, |quota| quota.policy).in_redis());
        sizes.into_iter().filter_map(|(name, bytes)| Some(size_fields(name, bytes?))).collect::<String>()
            + &policy.map(|policy| format!("maxmemory_policy:{policy} ")).unwrap_or_default()
            + &figures.sum("used_memory_dataset", |database| Some(stored_bytes(database)))
            + &format!(
                "number_of_cached_scripts:{scripts} mem_clients_normal:{}",
                memory.total_bytes().saturating_sub(memory.free_bytes())
            )
    }
}

fn processor_fields((who, suffix): (UsageWho, &str)) -> String {
    let Ok(usage) = getrusage(who) else { return String::new() };
    let [system, user] =
        [usage.system_time(), usage.user_time()].map(|time| time.num_microseconds() as f64 / 1e6);
    format!("used_cpu_sys{suffix}:{system:.6} used_cpu_user{suffix}:{user:.6} ")
}

/// Monitoring tools require exactly three numbers in a database's line, so the size is a separate field.
fn keyspace_fields(figures: &ClusterFigures) -> Option<String> {
    let line = |Database { number, keys, expiry, .. }: &Database| {
        // After a flush, the servers count the flushed keys as expiring until they have removed them.
        let (expiring, ttl_ms) =
            (expiry.as_ref()?.expiring.min(*keys), expiry.as_ref()?.average_ttl_ms(of_servers::now_ms()));
        Some(format!("db{number}:keys={keys},expires={expiring},avg_ttl={ttl_ms} "))
    };
    let lines: String =
        figures.databases.as_ref()?.iter().filter(|it| it.keys > 0).map(line).collect::<Option<_>>()?;
    Some(if lines.is_empty() { lines } else { lines + &figures.sum("keyspace_bytes", |it| Some(it.bytes)) })
}
