//! Interprets the parameters whose values are lists, names or "automatic".

use dkc_kv::{VALUE_MAX_BYTES_DEFAULT, VALUE_MAX_BYTES_LIMIT};

use super::hold::FormatHold;
use super::parameters::{NONE, Parameters};
use super::{Pair, Protocol};

impl Parameters {
    /// The name of the parameter that limits the values of memcached pairs.
    pub const MEMCACHED_VALUE_MAX: &'static str = "memcached_value_max_bytes";
    /// The name of the parameter that records the backup node.
    pub const BACKUP_NODE: &'static str = "backup_node";
    /// The name of the parameter that records the namespaces that have changed their layout.
    pub const MOVED_NAMESPACES: &'static str = "moved_namespaces";
    /// The name of the parameter that lists the applications with a password but without TLS.
    pub const APPS_WITHOUT_TLS: &'static str = "apps_without_tls";
    /// The name of the parameter that lists the namespaces whose pipelines are ordered by slot.
    pub const PIPELINES_BY_SLOT: &'static str = "pipelines_by_slot";
    /// The name of the parameter for a server's threads.
    pub const WORKER_THREADS: &'static str = "worker_threads";
    /// The name of the parameter for a slave's threads.
    pub const SLAVE_WORKER_THREADS: &'static str = "slave_worker_threads";

    /// Returns the disk formats that `hold_formats` holds, unless it is `off`.
    pub fn format_hold(&self) -> Option<FormatHold> {
        FormatHold::named(&self.hold_formats)
    }

    /// Returns whether a pair with a password accepts connections without TLS too.
    pub fn allows_no_tls(&self, pair: &Pair) -> bool {
        let listed = Some(&self.apps_without_tls).filter(|list| *list != NONE);
        listed.zip(pair.app_on_loopback()).is_some_and(|(all, own)| all.split(',').any(|it| it.trim() == own))
    }

    /// Returns whether a pair keeps a pipeline's order only within each slot. The list may name either layout
    /// of the namespace.
    pub fn orders_by_slot(&self, pair: &Pair) -> bool {
        pair.protocol == Protocol::Redis
            && self.pipelines_by_slot != NONE
            && Self::names_in(&self.pipelines_by_slot).any(|name| Self::is_namespace_of(name, pair))
    }

    /// Returns the names in a value of `pipelines_by_slot`.
    pub fn names_in(list: &str) -> impl Iterator<Item = &str> {
        list.split([',', ' ', ';']).filter(|name| !name.is_empty())
    }

    /// Returns whether this name is the pair's namespace, in either layout.
    pub fn is_namespace_of(name: &str, pair: &Pair) -> bool {
        let bare = |name: &str| name.replace(['{', '}'], "");
        bare(name) == bare(pair.namespace.as_str())
    }

    /// Returns the number of a server's worker threads, if it is set.
    pub fn worker_threads(&self) -> Option<usize> {
        (self.worker_threads > 0).then_some(self.worker_threads as usize)
    }

    /// Returns the number of a slave's worker threads, if it is set.
    pub fn slave_worker_threads(&self) -> Option<usize> {
        (self.slave_worker_threads > 0).then_some(self.slave_worker_threads as usize)
    }

    /// Returns the size of the largest value that memcached pairs accept.
    pub fn memcached_value_max_bytes(&self) -> usize {
        let of_cluster = self.value_max_bytes as usize;
        match self.memcached_value_max_bytes {
            bytes @ 1.. => of_cluster.min(bytes as usize),
            _ if of_cluster == VALUE_MAX_BYTES_LIMIT => VALUE_MAX_BYTES_DEFAULT,
            _ => of_cluster,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{BadConfig, NodeConfig};
    use super::*;

    const FILE: &str = "\
version: 1
cluster: c0
cluster_id: 11111111-1111-4111-8111-111111111111
node_uuid: 33333333-3333-4333-8333-333333333331
role:
  slave:
    id: 0
    pairs: []
servers:
- {number: 1, node_id: 1, node_uuid: 22222222-2222-4222-8222-222222222221, address: 10.77.0.11:8020}
parameters:
  heartbeat_ms: 75
";

    fn with(lines: &str) -> Result<NodeConfig, BadConfig> {
        NodeConfig::parse(&format!("{FILE}{lines}"), "node.yaml")
    }

    #[test]
    fn optional_parameters_are_written_only_if_they_are_set() {
        let plain = with("  hold_formats: off\n").unwrap();
        assert!(!plain.to_yaml().contains("hold_formats"));
        let set = with("  hold_formats: 0.3.0\n  memcached_value_max_bytes: 2KiB\n").unwrap();
        assert_eq!(set.parameters.format_hold().map(FormatHold::release), Some("0.3.0"));
        assert_eq!(
            (plain.parameters.memcached_value_max_bytes, set.parameters.memcached_value_max_bytes),
            (0, 2048)
        );
        assert_eq!(NodeConfig::parse(&set.to_yaml(), "node.yaml").unwrap(), set);
        let change = plain.change_to(&set);
        assert_eq!(change.dynamic, ["hold_formats"]);
        assert_eq!(change.restart_needed, ["memcached_value_max_bytes"]);
        let error = with("  hold_formats: always\n").unwrap_err();
        assert!(
            error.what.contains("hold_formats is off or 0.2.0 or 0.3.0 or 0.4.0 or 0.5.0, not always"),
            "{error}"
        );
    }

    #[test]
    fn a_joining_slave_gets_the_limit_of_memcached_and_not_the_hold() {
        let set = with("  hold_formats: 0.3.0\n  memcached_value_max_bytes: 2048\n").unwrap();
        let received: Parameters = serde_yaml::from_str(&set.parameters.for_joining_slave()).unwrap();
        assert_eq!(received, Parameters { memcached_value_max_bytes: 2048, ..Parameters::default() });
    }

    #[test]
    fn memcached_has_1_mib_in_a_new_cluster_and_otherwise_the_limit_of_the_cluster() {
        let limit_mib = |lines: &str| {
            let file = with(&format!("  log_segment_bytes: 65MiB\n{lines}")).unwrap();
            file.parameters.memcached_value_max_bytes() >> 20
        };
        assert_eq!(limit_mib(""), 1);
        assert_eq!(limit_mib("  value_max_bytes: 8MiB\n"), 8);
        assert_eq!(limit_mib("  value_max_bytes: 64MiB\n"), 1);
        assert_eq!(limit_mib("  value_max_bytes: 64MiB\n  memcached_value_max_bytes: 64MiB\n"), 64);
        assert_eq!(limit_mib("  value_max_bytes: 8MiB\n  memcached_value_max_bytes: 64MiB\n"), 8);
    }
}
