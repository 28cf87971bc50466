//! Derives the sizes of a new cluster from the processors and the memory of its hosts.
//!
//! *Invariant:* a chosen value is never replaced.

use std::collections::BTreeMap;

use dkc_base::ordering::Gather;

use super::Parameters;
use super::parameters::{Parameter, THREADS_MAX};
use super::setting::Setting;
use crate::ring::tablets_wanted;

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;
/// A server's budget is this fraction of its memory. Linux caches the data files in the rest.
const MEMORY_DIVISOR: u64 = 4;
const CONNECTIONS_PER_GIB: u64 = 2_500;
const COPY_BYTES_PER_CORE: u64 = 16 * MIB;
/// Each tablet applies its writes in one task. More replicas than this cost more Raft rounds than they gain.
const REPLICAS_PER_SERVER_MAX: usize = 16;

/// The fitted values of a parameter: a multiple of `step` from `min` to `max`.
struct Scale {
    name: &'static str,
    step: u64,
    min: u64,
    max: u64,
}

/// A larger budget mainly lengthens the replay after a crash.
const MEMORY: Scale = Scale { name: "memory_bytes", step: 64 * MIB, min: 64 * MIB, max: 8 * GIB };
/// Slaves get the same limit, and their hosts may be smaller.
const CONNECTIONS: Scale = Scale { name: "connections_max", step: 5_000, min: 0, max: 20_000 };
/// The maximum leaves room on a link of 1 Gbit/s, because virtual hosts do not report their link's speed.
const COPIES: Scale = Scale { name: "merge_bytes_per_s", step: 32 * MIB, min: 0, max: 96 * MIB };

impl Scale {
    /// Returns the fitted value that is nearest to `wanted`.
    fn nearest(&self, wanted: u64) -> u64 {
        (wanted.clamp(self.min, self.max) + self.step / 2) / self.step * self.step
    }

    fn default_value(&self) -> u64 {
        match Parameter::named(self.name).map(Parameter::default_value) {
            Some(Setting::Number(number)) => number,
            _ => 0,
        }
    }

    /// Returns the fitted value if it is at least half a step above the default.
    fn raised(&self, wanted: u64) -> Option<u64> {
        Some(self.nearest(wanted)).filter(|value| *value >= self.default_value() + self.step / 2)
    }
}

/// The parameters that [`fit`] may set.
pub const FITTABLE: [&str; 4] = [CONNECTIONS.name, MEMORY.name, COPIES.name, Parameters::WORKER_THREADS];

/// The processors and the memory of a host, within the limits of its cgroup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HostSize {
    /// The number of processors, at least 1.
    pub cores: usize,
    /// The size of the memory.
    pub memory_bytes: u64,
}

/// A host of the cluster's servers, and the other nodes on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SharedHost {
    /// The size of the whole host.
    pub size: HostSize,
    /// The number of the cluster's own servers on the host.
    pub servers: usize,
    /// The number of other clusters' servers.
    pub other_servers: usize,
    /// The memory budgets of other clusters' servers and of all slaves.
    pub other_bytes: u64,
}

impl SharedHost {
    /// Returns the part of the host that one server can count on.
    pub fn share(&self) -> HostSize {
        let all = (self.servers + self.other_servers).max(1);
        let left = self.size.memory_bytes.saturating_sub(self.other_bytes) / self.servers.max(1) as u64;
        let memory_bytes = left.min(self.size.memory_bytes / all as u64);
        HostSize { cores: (self.size.cores / all).max(1), memory_bytes }
    }
}

/// The sizes that suit a cluster's hosts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fit {
    /// The smallest share of a host. It decides, because all servers have the same parameters.
    pub share: HostSize,
    /// The worker threads of a server with that share.
    pub threads: usize,
    /// The initial number of tablets.
    pub tablets: usize,
    /// The parameters that were not chosen, and whose defaults do not suit the hosts.
    pub parameters: BTreeMap<String, Setting>,
}

/// Returns a server's default number of worker threads.
///
/// The log's writer and the store's compaction have threads of their own. A request passes through several
/// short tasks. On one thread they run back to back, and on two each hand-over wakes the other thread, which
/// costs more than the work. So a small host gets only one.
pub fn server_threads(cores: usize) -> usize {
    if cores > 3 { (cores - 1).min(THREADS_MAX) } else { 1 }
}

/// Returns a slave's default number of worker threads. It leaves half of the processors to its applications.
pub fn slave_threads(cores: usize) -> usize {
    (cores / 2).clamp(1, THREADS_MAX)
}

/// Returns the sizes for a cluster with the `chosen` parameters, or `None` if there are no hosts.
pub fn fit(hosts: &[SharedHost], replicas: u32, chosen: &BTreeMap<String, Setting>) -> Option<Fit> {
    let cores = hosts.iter().map(|host| host.share().cores).min()?;
    let memory_bytes = hosts.iter().map(|host| host.share().memory_bytes).min()?;
    let threads = match chosen.get(Parameters::WORKER_THREADS) {
        Some(Setting::Number(threads @ 1..)) => *threads as usize,
        _ => server_threads(cores),
    };
    // A server that has its host to itself counts the processors at each start, and follows a resized host.
    let is_crowded = |host: &SharedHost| server_threads(host.share().cores) < server_threads(host.size.cores);
    let near_default = MEMORY.default_value() * 3 / 4..MEMORY.default_value() * 3 / 2;
    let budget = MEMORY.nearest(memory_bytes / MEMORY_DIVISOR);
    let values = [
        (MEMORY.name, (!near_default.contains(&budget)).then_some(budget)),
        (CONNECTIONS.name, CONNECTIONS.raised(memory_bytes / (GIB / CONNECTIONS_PER_GIB))),
        (COPIES.name, COPIES.raised((cores as u64).saturating_mul(COPY_BYTES_PER_CORE))),
        (Parameters::WORKER_THREADS, hosts.iter().any(is_crowded).then_some(threads as u64)),
    ];
    let open = values.into_iter().filter(|(name, _)| !chosen.contains_key(*name));
    Some(Fit {
        share: HostSize { cores, memory_bytes },
        threads,
        tablets: tablets(hosts.iter().map(|host| host.servers).sum(), replicas as usize, threads),
        parameters: open.filter_map(|(name, value)| Some((name.into(), Setting::Number(value?)))).gather(),
    })
}

/// Gives each server a replica for every two threads, and the same number of leaders.
fn tablets(servers: usize, replicas: usize, threads: usize) -> usize {
    let per_server = threads.div_ceil(2).min(REPLICAS_PER_SERVER_MAX);
    (per_server.div_ceil(replicas.min(servers).max(1)) * servers).max(tablets_wanted(servers))
}

#[cfg(test)]
mod tests {
    use super::super::Parameters;
    use super::*;

    fn host(cores: usize, memory_mib: u64) -> SharedHost {
        let size = HostSize { cores, memory_bytes: memory_mib * MIB };
        SharedHost { size, servers: 1, other_servers: 0, other_bytes: 0 }
    }

    /// Returns the threads, the tablets, the memory in MiB, and the rate of copies in MiB.
    fn sizes(hosts: &[SharedHost]) -> (usize, usize, u64, u64) {
        let fit = fit(hosts, 3, &BTreeMap::new()).unwrap();
        for (name, value) in &fit.parameters {
            assert!(FITTABLE.contains(&name.as_str()), "{name}={value}");
        }
        let all = Parameters::with_overrides(&fit.parameters).unwrap();
        (fit.threads, fit.tablets, all.memory_bytes / MIB, all.merge_bytes_per_s / MIB)
    }

    #[test]
    fn sizes_follow_the_smallest_share_of_a_host() {
        assert_eq!(sizes(&[host(1, 100); 3]), (1, 3, 64, 32));
        assert_eq!(sizes(&[host(2, 1024); 3]), (1, 3, 256, 32));
        assert_eq!(sizes(&[host(4, 16_384); 3]), (3, 3, 4096, 64));
        assert_eq!(sizes(&[host(16, 65_536); 3]), (15, 9, 8192, 96));
        assert_eq!(sizes(&[host(4096, 1 << 30); 3]), (1024, 18, 8192, 96));
        assert_eq!(sizes(&[host(16, 65_536), host(8, 65_536), host(16, 4096)]), (7, 6, 1024, 96));
        assert_eq!(
            sizes(&[SharedHost { servers: 3, other_servers: 1, ..host(16, 16_384) }]),
            (3, 3, 1024, 64)
        );
        assert_eq!(sizes(&[SharedHost { other_bytes: 12 * GIB, ..host(4, 16_384) }]).2, 1024);
    }

    #[test]
    fn chosen_values_stay_and_only_shared_hosts_fix_the_threads() {
        let set = |host, chosen| fit(&[host], 3, chosen).unwrap().parameters;
        let (none, large) = (BTreeMap::new(), host(16, 65_536));
        assert_eq!(set(host(2, 1024), &none), none);
        assert!(Parameters::with_overrides(&set(large, &none)).unwrap().connections_max >= 16_000);
        assert!(!set(large, &none).contains_key("worker_threads"));
        assert_eq!(set(SharedHost { servers: 2, ..large }, &none)["worker_threads"], Setting::Number(7));
        let chosen = BTreeMap::from([("memory_bytes".to_owned(), Setting::Number(256 * MIB))]);
        assert!(!set(large, &chosen).contains_key("memory_bytes"));
    }

    #[test]
    fn a_server_with_15_threads_holds_at_least_8_replicas() {
        for (servers, replicas) in (1..=40).flat_map(|servers| (1..=7).map(move |count| (servers, count))) {
            assert!(tablets(servers, replicas, 15) * replicas.min(servers) >= 8 * servers);
            assert_eq!(tablets(servers, replicas, 1), tablets_wanted(servers));
        }
    }
}
