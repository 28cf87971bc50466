//! Lists the directives of Redis and Valkey that `serve` does not apply. A `*` in a name stands for any text.

/// The directives that change neither who has access nor which data is kept. Those for replication, clusters
/// and TLS only tune a feature, and [`REFUSED`] has the directives that switch it on.
const HARMLESS: &str = "
    acl-pubsub-default acllog-max-len active* always-show-logo aof-* appendfsync auto-aof-*
    busy-reply-threshold client-output-buffer-limit client-query-buffer-limit cluster-* commandlog-* crash-*
    daemonize disable-thp dynamic-hz enable-debug-command enable-module-command enable-protected-configs
    hash-max-* hll-* hz ignore-warnings io-threads* jemalloc-* latency-* lazyfree-* lfu-* list-*
    locale-collate logfile loglevel lua-time-limit masterauth masteruser maxmemory-clients
    maxmemory-eviction-tenacity maxmemory-samples min-*-max-lag no-appendfsync-on-rewrite oom-score-*
    pidfile primaryauth primaryuser proc-title-template rdb* repl-* replica-* set-max-* set-proc-title
    shutdown-* slave-* slowlog-* stop-writes-on-bgsave-error stream-node-* supervised syslog-* tcp-* timeout
    sanitize-dump-payload tls-* tracking-table-max-keys unixsocketperm zset-max-*
    *cpulist array-* availability-zone bf-* bind-source-addr cf-* dual-channel-replication-enabled
    events-per-io-thread extended-redis-compatibility hash-seed hide-user-data-from-log key-memory-histograms
    loading-process-events-interval-bytes log-* lookahead lua-replicate-commands max-new-* mptcp
    prefetch-batch-max-size propagation-error-behavior rdma-* search-* slot-migration-* socket-mark-id
    stream-idmp-* ts-* unixsocketgroup vset-* watchdog-period";

/// Each row has names, the value with which they ask for nothing, and the equivalent of any other value.
const REFUSED: [(&str, &str, &str); 12] = [
    ("user aclfile", "", "set requirepass, and create users with ACL SETUSER, which dkc stores"),
    (
        "rename-command",
        "",
        "disable the command with the new name \"\", or create a user without it: ACL SETUSER NAME -COMMAND",
    ),
    ("tls-port", "0", "for TLS, use a cluster and dkc register pair --password"),
    ("unixsocket", "", "use the TCP port, or a cluster and dkc register pair --listen PATH"),
    ("replicaof slaveof", "no one", "to follow a Redis, use a cluster and dkc data migrate"),
    ("min-*-to-write", "0", "for several copies of the data, use dkc launch cluster"),
    ("cluster-enabled sentinel", "no", "use --emulate cluster or --emulate sentinel:NAME"),
    ("notify-keyspace-events", "", "run CONFIG SET notify-keyspace-events once, which dkc stores"),
    ("proto-max-bulk-len", "", "use --parameter value_max_bytes=SIZE, with at most 64MiB"),
    ("rdma-port", "0", "use the TCP port"),
    ("gopher-enabled import-mode", "no", "set it to no"),
    ("loadmodule", "", "dkc has no modules, but it runs Lua scripts and functions"),
];

fn is_among(name: &str, patterns: &str) -> bool {
    patterns.split_whitespace().any(|pattern| match pattern.split_once('*') {
        Some((start, end)) => name.starts_with(start) && name.ends_with(end),
        None => name == pattern,
    })
}

/// Returns whether a name belongs to the families of Redis directives that only tune a server.
pub fn is_tuning_directive(name: &str) -> bool {
    is_among(name, HARMLESS)
}

/// Fails unless the directive can be left out safely. The error shows an unknown name only if `is_printable`.
pub(crate) fn check(name: &str, value: &str, is_printable: bool) -> Result<(), String> {
    match REFUSED.into_iter().find(|(names, ..)| is_among(name, names)) {
        Some((_, off, _)) if value == off => Ok(()),
        Some((.., equivalent)) => Err(format!("serve does not support {name}; {equivalent}")),
        None if is_tuning_directive(name) => Ok(()),
        None => {
            let shown = if is_printable { format!(" {name}") } else { String::new() };
            Err(format!("unknown setting{shown}; correct or remove it (see dkc help serve)"))
        }
    }
}
