//! Implements `stats` and its subcommands, with the field names that monitoring tools read. Counters of
//! memcached features that a slave lacks are 0. Counters that only the servers could know, such as the reads
//! of expired records, are omitted.

use std::fmt::Display;
use std::sync::atomic::Ordering;

use bytes::BytesMut;
use dkc_kv::quota::Policy;
use dkc_memcache::{ERROR, write_end, write_stat};
use dkc_platform::clock::of_servers;
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeVal;

use super::{Memcache, VERSION};
use crate::keys::NOT_COUNTED;
use crate::output::Output;
use crate::protocol::Service;
use crate::reach::CUT_OFF;

/// Counters that are always 0, because a slave has no slabs, LRU lists, crawler or log watchers, and its
/// listener never pauses.
const ZEROS: [&str; 22] = [
    "listen_disabled_num",
    "time_in_listen_disabled_us",
    "conn_yields",
    "slab_reassign_running",
    "slabs_moved",
    "lru_crawler_running",
    "lru_crawler_starts",
    "lru_maintainer_juggles",
    "log_watchers",
    "log_watcher_sent",
    "log_watcher_skipped",
    "slab_global_page_pool",
    "evicted_unfetched",
    "evicted_active",
    "reclaimed",
    "crawler_reclaimed",
    "crawler_items_checked",
    "lrutail_reflocked",
    "moves_to_cold",
    "moves_to_warm",
    "moves_within_lru",
    "direct_reclaims",
];

/// The counters of `stats items` that are always 0.
const ITEMS_ZEROS: [&str; 6] =
    ["evicted_nonzero", "evicted_time", "evicted_unfetched", "tailrepairs", "reclaimed", "crawler_reclaimed"];

/// The entries of `stats settings` that have fixed values.
const SETTINGS: [(&str, &str); 16] = [
    ("udpport", "0"),
    ("shutdown_command", "no"),
    ("stat_key_prefix", ":"),
    ("cas_enabled", "yes"),
    ("binding_protocol", "auto-negotiate"),
    ("auth_enabled_sasl", "no"),
    ("maxconns_fast", "yes"),
    ("slab_reassign", "no"),
    ("slab_automove", "0"),
    ("lru_crawler", "no"),
    ("lru_maintainer_thread", "no"),
    ("lru_segmented", "no"),
    ("temp_lru", "no"),
    ("flush_enabled", "yes"),
    ("dump_enabled", "yes"),
    ("track_sizes", "no"),
];

pub(super) async fn stats(service: &Service<Memcache>, word: &[u8], output: &mut Output) {
    let fail =
        |output: &mut Output, reason: &str| output.put(format!("SERVER_ERROR {reason}\r\n").as_bytes());
    match word {
        b"" if service.reach.is_cut_off() => return fail(output, CUT_OFF),
        b"" => write_general(service, output.buffer()).await,
        b"reset" => {
            service.statistics.prefixes.clear();
            service.reset_shown_counts();
            return output.put(b"RESET\r\n");
        }
        b"settings" => write_settings(service, output.buffer()).await,
        b"items" => match service.count_for_stats(&service.namespace).await {
            Some(counted) => write_items(service, counted, output.buffer()).await,
            None => return fail(output, NOT_COUNTED),
        },
        // A slave has no slabs, because the data is on the servers.
        b"slabs" => {
            ["active_slabs", "total_malloced"].iter().for_each(|name| write_stat(output.buffer(), name, &0))
        }
        b"sizes" => write_stat(output.buffer(), "sizes_status", &"disabled"),
        b"conns" | b"extstore" => {}
        _ => return output.put(ERROR),
    }
    write_end(output.buffer());
}

async fn write_general(service: &Service<Memcache>, out: &mut BytesMut) {
    let (counted, quota, evicted) = futures::join!(
        service.count_for_stats(&service.namespace),
        service.quota_for_stats(&service.namespace),
        service.evicted_for_stats(&service.namespace)
    );
    let usage = getrusage(UsageWho::RUSAGE_SELF).ok();
    let connections = service.traffic.connections();
    let facts: [(&str, &dyn Display); 10] = [
        ("pid", &std::process::id()),
        ("uptime", &service.started.elapsed().as_secs()),
        ("time", &(of_servers::now_ms() / 1000)),
        ("version", &VERSION),
        ("pointer_size", &usize::BITS),
        ("threads", &thread_count()),
        ("max_connections", &service.connections_max.load(Ordering::Relaxed)),
        ("curr_connections", &connections),
        ("connection_structures", &connections),
        ("accepting_conns", &1),
    ];
    for (name, value) in facts {
        write_stat(out, name, value);
    }
    if let Some(usage) = usage {
        write_stat(out, "rusage_user", &format_seconds(usage.user_time()));
        write_stat(out, "rusage_system", &format_seconds(usage.system_time()));
    }
    for (name, count) in service.shown_counts() {
        write_stat(out, name, &count);
    }
    if let Some((records, bytes)) = counted {
        write_stat(out, "curr_items", &records);
        write_stat(out, "bytes", &bytes);
    }
    if let Some(quota) = quota {
        write_stat(out, "limit_maxbytes", &quota.map_or(0, |quota| quota.bytes_max));
    }
    evicted.iter().for_each(|count| write_stat(out, "evictions", count));
    ZEROS.iter().for_each(|name| write_stat(out, name, &0));
}

fn thread_count() -> usize {
    tokio::runtime::Handle::current().metrics().num_workers()
}

/// Formats a time with all six decimals, because monitoring tools parse the seconds and microseconds as two
/// integers.
fn format_seconds(time: TimeVal) -> String {
    format!("{}.{:06}", time.tv_sec(), time.tv_usec())
}

async fn write_settings(service: &Service<Memcache>, out: &mut BytesMut) {
    let is_detailed = if service.statistics.prefixes.is_on() { "yes" } else { "no" };
    write_stat(out, "item_size_max", &service.value_max_bytes);
    write_stat(out, "maxconns", &service.connections_max.load(Ordering::Relaxed));
    write_stat(out, "num_threads", &thread_count());
    write_stat(out, "detail_enabled", &is_detailed);
    let has_password = if service.credentials.has_password() { "yes" } else { "no" };
    ["auth_enabled_ascii", "ssl_enabled"].iter().for_each(|name| write_stat(out, name, &has_password));
    if let Some(quota) = service.quota_for_stats(&service.namespace).await {
        let evicts = quota.is_some_and(|quota| quota.policy != Policy::Refuse);
        write_stat(out, "maxbytes", &quota.map_or(0, |quota| quota.bytes_max));
        write_stat(out, "evictions", if evicts { &"on" } else { &"off" });
    }
    SETTINGS.iter().for_each(|(name, value)| write_stat(out, name, value));
}

/// Writes `stats items`. All keys are reported as slab class 1, which is omitted while it is empty.
async fn write_items(service: &Service<Memcache>, counted: (u64, u64), out: &mut BytesMut) {
    let (records @ 1.., bytes) = counted else { return };
    write_stat(out, "items:1:number", &records);
    write_stat(out, "items:1:mem_requested", &bytes);
    let evicted = service.evicted_for_stats(&service.namespace).await;
    evicted.iter().for_each(|count| write_stat(out, "items:1:evicted", count));
    ITEMS_ZEROS.iter().for_each(|name| write_stat(out, &format!("items:1:{name}"), &0));
}
