//! Records which configuration fields the previous release can read. The set of fields of a release is its
//! *vocabulary*.
//!
//! A node refuses to start if its file has an unknown field. When the shell writes a file for the previous
//! release, it must therefore omit the newer fields. It writes no file for an earlier one.
//!
//! *Invariant:* a field that appears in none of the lists below belongs to the newest vocabulary.

use dkc_kv::quota;
use serde::{Deserialize, Serialize, Serializer};
use serde_yaml::Value;

use super::{FormatHold, NodeConfig, PARAMETERS, Parameter, Parameters, Setting};

/// The set of configuration fields that a program can read. The number rises after each release.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Vocabulary(pub u32);

/// The parameters that every file has. Any other one is written only while it differs from its default, so
/// that a new parameter changes no file.
const ALWAYS_WRITTEN: &[&str] = &[
    "heartbeat_ms",
    "election_timeout_min_ms",
    "election_timeout_max_ms",
    "read",
    "request_deadline_ms",
    "value_max_bytes",
    "connections_max",
    "tablet_queue_max",
    "log_segment_bytes",
    "persist_interval_ms",
    "automerge",
    "merge_bytes_per_s",
    "merge_incoming_max",
    "log_level",
    "log_format",
    "slave_memory_bytes",
    "client_idle_timeout_ms",
    "client_stall_timeout_ms",
    "memory_bytes",
    "serviceout_after_ms",
    "split_operations_per_s",
    "split_after_ms",
    "metrics_port",
    "slave_metrics_port",
    "before_start_units",
    "before_start_pid_file",
    "before_start_pid_file_pause_s",
    "before_start_pause_s",
    "before_start_command",
    "restart_pause_s",
    "stop_max_s",
    "round_trip_ms",
    "leader_zone",
    "script_timeout_ms",
    "quotas",
];
/// The other parameters of the previous release.
const PREVIOUS_OPTIONAL: &[&str] = &[
    "metrics_address",
    "metrics_protection",
    "metrics_token_sha256",
    "feed_buffer_bytes",
    "memcached_value_max_bytes",
    "hold_formats",
    "worker_threads",
    "slave_worker_threads",
    "fitted_parameters",
    "backup_node",
    "moved_namespaces",
    "apps_without_tls",
    "pipelines_by_slot",
];
/// The fields of a pair in the previous release.
const PREVIOUS_PAIR_FIELDS: &[&str] = &[
    "listen",
    "protocol",
    "namespace",
    "upstream",
    "upstream.address",
    "upstream.writes",
    "upstream_access",
    "upstream_access.user",
    "upstream_access.password_file",
    "upstream_access.ca_file",
    "upstream_access.database",
    "upstream_access.sentinel",
    "upstream_access.cluster",
    "upstream_access.seeds",
    "upstream_access.sentinel_user",
    "upstream_access.sentinel_password_file",
    "staleness_max_ms",
    "cache",
    "cache.bytes",
    "cache.ttl_ms",
    "password_sha256",
    "old_password_sha256",
    "emulate",
    "announce",
    "atomic",
];

const QUOTAS: &str = "quotas";

impl Vocabulary {
    /// The vocabulary of a program that does not report one.
    pub const UNREPORTED: Vocabulary = Vocabulary(1);
    /// The vocabulary of release 0.5.0.
    pub const PREVIOUS: Vocabulary = Vocabulary(10);
    /// The vocabulary of this program.
    pub const NEWEST: Vocabulary = Vocabulary(11);

    /// Returns whether the shell can configure a program with this vocabulary.
    pub fn is_supported(self) -> bool {
        self >= Vocabulary::PREVIOUS
    }

    /// Returns whether a program with this vocabulary is known to read this value of the parameter. A release
    /// does not know the hold of its own formats, and does not need it.
    pub fn has_setting(self, name: &str, value: &Setting) -> bool {
        self >= Vocabulary::NEWEST
            || (ALWAYS_WRITTEN.contains(&name) && self.nearest_setting(name, value).is_none())
            || (self.is_supported()
                && PREVIOUS_OPTIONAL.contains(&name)
                && (name != FormatHold::PARAMETER || value.to_string() != FormatHold::PREVIOUS.release()))
    }

    /// Returns `quotas` without `:all` for the previous release, which cannot read that suffix. Omitting the
    /// parameter instead would lift every quota. Returns `None` for any value that needs no such change.
    pub fn nearest_setting(self, name: &str, value: &Setting) -> Option<Setting> {
        let text = (self < Vocabulary::NEWEST && name == QUOTAS).then(|| value.to_string())?;
        let mut all = quota::parse(&text).ok().filter(|all| all.values().any(|quota| quota.all_databases))?;
        all.values_mut().for_each(|quota| quota.all_databases = false);
        Some(Setting::Text(quota::spell(&all)))
    }

    /// Returns the fields of a file's pairs that this vocabulary lacks, such as `upstream.address`.
    fn unknown_pair_fields(self, file: &Value) -> Vec<String> {
        let names = |section: &Value| {
            let keys = section.as_mapping().into_iter().flat_map(|fields| fields.keys());
            Vec::from_iter(keys.filter_map(Value::as_str).map(str::to_owned))
        };
        let mut fields = Vec::new();
        for pair in file["role"]["slave"]["pairs"].as_sequence().into_iter().flatten() {
            for name in names(pair) {
                fields.extend(names(&pair[&name]).iter().map(|inner| format!("{name}.{inner}")));
                fields.push(name);
            }
        }
        fields.retain(|field| self < Vocabulary::NEWEST && !PREVIOUS_PAIR_FIELDS.contains(&field.as_str()));
        fields
    }

    /// Returns whether a program with this vocabulary is known to read the parameters and the pairs in the
    /// YAML text `file`. Other fields are not checked.
    pub fn reads(self, file: &str) -> bool {
        let Ok(file) = serde_yaml::from_str::<Value>(file) else { return false };
        let mut parameters = file["parameters"].as_mapping().into_iter().flatten();
        self.is_supported()
            && self.unknown_pair_fields(&file).is_empty()
            && parameters.all(|(name, value)| self.has_entry(name, value))
    }

    fn has_entry(self, name: &Value, value: &Value) -> bool {
        let (Some(name), Ok(value)) = (name.as_str(), serde_yaml::from_value(value.clone())) else {
            return false;
        };
        name == "cache_bytes" || self.has_setting(name, &value)
    }
}

impl Serialize for Parameters {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let defaults = Parameters::default();
        let is_written = |row: &&Parameter| {
            ALWAYS_WRITTEN.contains(&row.name) || row.value_in(self) != row.value_in(&defaults)
        };
        serializer.collect_map(PARAMETERS.iter().filter(is_written).map(|row| (row.name, row.value_in(self))))
    }
}

impl Parameters {
    /// Renders the parameters for a slave that joins with a token. It gets no records of the cluster, and its
    /// metrics stay on loopback, because its token could not be replaced later.
    pub fn for_joining_slave(&self) -> String {
        let memcached_value_max_bytes = self.memcached_value_max_bytes;
        let mut sent = Parameters { memcached_value_max_bytes, ..Parameters::default() };
        PARAMETERS
            .iter()
            .filter(|row| ALWAYS_WRITTEN.contains(&row.name))
            .for_each(|row| row.copy(self, &mut sent));
        if let Some(nearest) =
            Vocabulary::PREVIOUS.nearest_setting(QUOTAS, &Setting::Text(self.quotas.clone()))
        {
            sent.quotas = nearest.to_string();
        }
        sent.to_yaml()
    }
}

impl NodeConfig {
    /// Returns the configuration as YAML for a program with this vocabulary.
    ///
    /// Unknown parameters are omitted, because that program could not use them. An unknown option of a pair
    /// causes an error that names it. Omitting an option would be unsafe, because a pair without its password
    /// would be open to everyone.
    pub fn in_words_of(&self, vocabulary: Vocabulary) -> Result<Value, String> {
        if !vocabulary.is_supported() {
            return Err("a configuration from this release".into());
        }
        let mut file = self.to_value();
        if let Some(Value::Mapping(parameters)) = file.get_mut("parameters") {
            if let Some(nearest) =
                vocabulary.nearest_setting(QUOTAS, &Setting::Text(self.parameters.quotas.clone()))
            {
                parameters.insert(QUOTAS.into(), nearest.to_string().into());
            }
            parameters.retain(|name, value| vocabulary.has_entry(name, value));
        }
        match &vocabulary.unknown_pair_fields(&file)[..] {
            [] => Ok(file),
            unknown => Err(format!("{} of a pair", unknown.join(", "))),
        }
    }

    /// Returns the content of `node.yaml`.
    pub fn to_value(&self) -> Value {
        serde_yaml::to_value(self).expect("a configuration is plain data")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_previous_vocabulary_has_the_settings_of_0_5_0_and_no_later_ones() {
        let known =
            PARAMETERS.iter().filter(|row| Vocabulary::PREVIOUS.has_setting(row.name, &row.default_value()));
        assert_eq!((known.count(), ALWAYS_WRITTEN.len() + PREVIOUS_OPTIONAL.len()), (48, 48));
        let readers =
            |file: &str| [Vocabulary(9), Vocabulary::PREVIOUS, Vocabulary::NEWEST].map(|it| it.reads(file));
        for known in [
            "parameters: {hold_formats: 0.4.0, pipelines_by_slot: a, heartbeat_ms: 60, quotas: 'all:1GiB:lru'}",
            "role: {slave: {pairs: [{atomic: true, upstream_access: {seeds: []}}]}}",
        ] {
            assert_eq!(readers(known), [false, true, true], "{known}");
        }
        for later in [
            "parameters: {later: 1}",
            "parameters: {quotas: 'a:1GiB:lru:all'}",
            "parameters: {hold_formats: 0.5.0}",
            "role: {slave: {pairs: [{later: 1}]}}",
            "role: {slave: {pairs: [{upstream: {later: 1}}]}}",
        ] {
            assert_eq!(readers(later), [false, false, true], "{later}");
        }
    }

    #[test]
    fn a_joining_slave_gets_neither_the_feed_buffer_nor_the_address_for_metrics() {
        let wanted = Parameters { request_deadline_ms: 1234, ..Parameters::default() };
        let all =
            Parameters { feed_buffer_bytes: 1 << 30, metrics_address: "0.0.0.0".into(), ..wanted.clone() };
        assert_eq!(serde_yaml::from_str::<Parameters>(&all.for_joining_slave()).unwrap(), wanted);
    }
}
