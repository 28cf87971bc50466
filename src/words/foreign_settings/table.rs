//! Lists the settings of Redis and memcached that operators look for, each with its equivalent in dkc.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use dkc_cluster::config::Protocol::{self, Memcache, Redis};

use self::Equivalent::{Command, Forwarded, Pair, Parameter, Quota};

#[derive(Clone, Copy)]
pub(crate) enum Equivalent {
    /// A parameter, an example value, and a function that translates the typed value.
    Parameter(&'static str, &'static str, fn(&str) -> Option<String>),
    /// The quota of the namespace that clients of this protocol use.
    Quota(Protocol),
    /// A function that turns the pair's address and the typed value into options of `modify pair`.
    Pair(Protocol, fn(&str, &str) -> String),
    /// The setting works with `CONFIG SET`. This is an example value.
    Forwarded(&'static str),
    /// A fixed line.
    Command(&'static str),
}

/// The row for the other directives that `serve` accepts and ignores.
pub(crate) const TUNING: (&str, Equivalent) = ("dkc has no such setting", Command("show config"));

/// Each row has the names, with dashes for underscores, then one sentence and the equivalent.
pub(crate) const SETTINGS: &[(&str, &str, Equivalent)] = &[
    ("maxmemory", "dkc keeps data on disk, and limits the size of each namespace with a quota", Quota(Redis)),
    ("maxmemory-policy", "eviction is part of a namespace's quota, as lru, ttl or refuse", Quota(Redis)),
    (
        "memory-limit cache-memlimit maxbytes limit-maxbytes",
        "dkc keeps data on disk, and evicts keys only from a namespace that has a quota",
        Quota(Memcache),
    ),
    ("requirepass", PASSWORD, Pair(Redis, |_, _| "--password".into())),
    ("auth-file enable-sasl", PASSWORD, Pair(Memcache, |_, _| "--password".into())),
    ("tls-port tls-cert-file tls-key-file tls-ca-cert-file", TLS, Pair(Redis, |_, _| "--password".into())),
    ("enable-ssl", TLS, Pair(Memcache, |_, _| "--password".into())),
    ("port", ADDRESS, Pair(Redis, with_port)),
    ("tcpport", ADDRESS, Pair(Memcache, with_port)),
    ("bind", PUBLIC_ADDRESS, Pair(Redis, with_ip)),
    ("listen", PUBLIC_ADDRESS, Pair(Memcache, with_ip)),
    (
        "protected-mode",
        "a pair that other hosts can reach always needs a password",
        Command("help modify pair"),
    ),
    (
        "unixsocket unix-socket",
        "a pair listens on a Unix socket if --listen is a path",
        Command("help register pair"),
    ),
    (
        "cluster-enabled",
        "a pair can answer the clients of Redis Cluster",
        Pair(Redis, |_, value| if value == "no" { "--reset emulate" } else { "--emulate cluster" }.into()),
    ),
    (
        "appendonly appendfsync",
        "dkc always syncs a write to disk before it replies, so only backups are left to set up",
        Command("help backup enable"),
    ),
    (
        "save dbfilename appendfilename appenddirname",
        "dkc keeps every write on disk, and its snapshots are backups",
        Command("help backup enable"),
    ),
    ("dir", "each host has a data directory, which --data-dir sets", Command("help modify host")),
    (
        "maxclients maxconns conn-limit",
        "connections_max limits the connections of each node",
        Parameter("connections_max", "10000", unchanged),
    ),
    (
        "timeout idle-timeout",
        "a slave closes a connection that is idle for client_idle_timeout_ms",
        Parameter("client_idle_timeout_ms", "5m", idle_time),
    ),
    (
        "loglevel verbosity",
        "log_level is error, warn, info, debug or trace",
        Parameter("log_level", "debug", log_level),
    ),
    ("logfile syslog-enabled", "each node keeps its own log, which logs prints", Command("help logs")),
    (
        "lua-time-limit busy-reply-threshold",
        "dkc stops a script that runs longer than script_timeout_ms",
        Parameter("script_timeout_ms", "5s", script_time),
    ),
    (
        "proto-max-bulk-len",
        "value_max_bytes limits the size of a value, to at most 64MiB",
        Parameter("value_max_bytes", "64MiB", redis_size),
    ),
    (
        "max-item-size item-size-max",
        "memcached_value_max_bytes limits the values of memcached clients",
        Parameter("memcached_value_max_bytes", "2MiB", memcached_size),
    ),
    (
        "maxmemory-clients client-output-buffer-limit client-query-buffer-limit",
        "slave_memory_bytes limits the memory of all connections of a slave together",
        Parameter("slave_memory_bytes", "512MiB", redis_size),
    ),
    ("notify-keyspace-events", "CONFIG SET stores it for one namespace", Forwarded("KEA")),
    ("slowlog-log-slower-than", UNTIL_RESTART, Forwarded("10000")),
    ("slowlog-max-len", UNTIL_RESTART, Forwarded("128")),
    ("latency-monitor-threshold", UNTIL_RESTART, Forwarded("10")),
    (
        "databases",
        "a Redis pair has 16 databases, and further pairs can serve other namespaces",
        Command("help register pair"),
    ),
    (
        "aclfile rename-command",
        "dkc stores users, whose rules allow or forbid commands",
        Command("help data user set"),
    ),
    (
        "replicaof slaveof masterauth masteruser primaryauth primaryuser",
        "the servers replicate automatically, and data migrate follows another Redis",
        Command("help data migrate"),
    ),
    (
        "min-replicas-to-write min-slaves-to-write",
        "a write always waits for a majority of the replicas, whose number --replicas sets",
        Command("help modify cluster"),
    ),
    ("loadmodule", "dkc has no modules, but it runs Lua scripts and functions", Command("help EVAL")),
    ("threads num-threads slab-growth-factor udp-port", TUNING.0, TUNING.1),
];

const PASSWORD: &str = "a password belongs to a pair; dkc generates it, and the pair then needs TLS";
const TLS: &str = "a pair with a password uses TLS, with a certificate from dkc";
const ADDRESS: &str = "each pair has its own address";
const PUBLIC_ADDRESS: &str =
    "each pair has its own address, and needs a password if other hosts can reach it";
const UNTIL_RESTART: &str = "CONFIG SET changes it for one pair, until the slave restarts";

fn unchanged(value: &str) -> Option<String> {
    Some(value.to_owned())
}

/// Redis's 0 means no limit, so it becomes the longest time.
fn idle_time(seconds: &str) -> Option<String> {
    Some(if seconds == "0" { "366d".into() } else { format!("{}s", seconds.parse::<u32>().ok()?) })
}

/// Redis's 0 means no limit, but dkc's would disable scripts.
fn script_time(ms: &str) -> Option<String> {
    Some(if ms.parse::<u32>().ok()? == 0 { "20s" } else { ms }.into())
}

fn log_level(level: &str) -> Option<String> {
    let level = match level {
        "debug" | "verbose" | "1" | "2" => "debug",
        "notice" | "info" | "0" => "info",
        "warning" | "warn" => "warn",
        "nothing" | "error" => "error",
        _ => return None,
    };
    Some(level.into())
}

fn redis_size(size: &str) -> Option<String> {
    Some(dkc_resp::units::size_bytes(size).map_or(size.to_owned(), |bytes| bytes.to_string()))
}

/// memcached's `k` and `m` are powers of 1024.
fn memcached_size(size: &str) -> Option<String> {
    redis_size(&format!("{}b", size.trim_end_matches('b')))
}

fn with_port(listen: &str, port: &str) -> String {
    let host = listen.rsplit_once(':').map_or("127.0.0.1", |(host, _)| host);
    format!("--new-listen {host}:{}", port.parse::<u16>().ok().filter(|port| *port > 0).unwrap_or(6380))
}

fn with_ip(listen: &str, addresses: &str) -> String {
    let now = listen.parse::<SocketAddr>().unwrap_or((Ipv4Addr::LOCALHOST, 6379).into());
    let ip = match addresses.split_whitespace().next() {
        Some("*") | None => Ipv4Addr::UNSPECIFIED.into(),
        Some(first) => first.parse::<IpAddr>().unwrap_or(Ipv4Addr::LOCALHOST.into()),
    };
    let password = if now.ip().is_loopback() && !ip.is_loopback() { " --password" } else { "" };
    format!("--new-listen {}{password}", SocketAddr::new(ip, now.port()))
}
