//! Records which configuration fields each release can read. The set of fields of a release is its
//! *vocabulary*.
//!
//! A node refuses to start if its file has an unknown field. When the shell writes a file for an earlier
//! release, it must therefore omit the newer fields.
//!
//! *Invariant:* the vocabulary of a published release never changes. A field that appears in none of the
//! lists below belongs to the newest vocabulary.

use serde::{Deserialize, Serialize};
use serde_yaml::Value;

use super::{FormatHold, NodeConfig, Parameter, Parameters, Protocol, ReadPolicy, Role, Setting};

/// The set of configuration fields that a program can read. The number rises after each release. Only
/// development builds between 0.1.0 and 0.2.0 have the numbers 4 to 6.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Vocabulary(pub u32);

/// The parameters of the first release that still exist.
const FIRST: &[&str] = &[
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
];
/// Parameters that the second release added.
const SECOND: &[&str] = &[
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
];
/// Parameters that the third release added.
const THIRD: &[&str] = &["round_trip_ms", "leader_zone", "script_timeout_ms", "quotas"];
/// Parameters that the seventh vocabulary added.
const SEVENTH: &[&str] = &["feed_buffer_bytes"];
/// Parameters that the ninth vocabulary added.
const NINTH: &[&str] = &[
    "memcached_value_max_bytes",
    "hold_formats",
    "worker_threads",
    "slave_worker_threads",
    "fitted_parameters",
    "backup_node",
    "moved_namespaces",
];
/// The values of `hold_formats` in the ninth vocabulary.
const NINTH_HOLDS: &[&str] = &["off", "0.2.0", "0.3.0"];
/// Parameters that the tenth vocabulary added.
const TENTH: &[&str] = &["apps_without_tls", "pipelines_by_slot"];
/// The fields of a pair in the first release.
const FIRST_PAIR_FIELDS: &[&str] = &["listen", "protocol", "namespace"];
/// Fields of a pair that the second release added.
const SECOND_PAIR_FIELDS: &[&str] = &["upstream", "staleness_max_ms", "cache", "password_sha256"];
/// Fields of a pair that the third release added.
const THIRD_PAIR_FIELDS: &[&str] = &["upstream_access"];
/// Fields of a pair that the fifth vocabulary added.
const FIFTH_PAIR_FIELDS: &[&str] = &["old_password_sha256"];
/// Fields of a pair that the sixth vocabulary added.
const SIXTH_PAIR_FIELDS: &[&str] = &["emulate", "announce"];
/// Fields of a pair that the eighth vocabulary added. It added no parameter.
const EIGHTH_PAIR_FIELDS: &[&str] = &["atomic"];
/// The sections inside a pair, each with its fields as of the third release. The second release has the same
/// fields in the sections that it knows.
const PAIR_SECTIONS: &[(&str, &[&str])] = &[
    ("upstream", &["address", "writes"]),
    ("upstream_access", &["user", "password_file", "ca_file", "database", "sentinel", "cluster"]),
    ("cache", &["bytes", "ttl_ms"]),
];

/// Fields of `upstream_access` that the fourth vocabulary added. It added no other field.
const PAIR_SECTIONS_FOURTH: &[&str] = &["seeds", "sentinel_user", "sentinel_password_file"];

/// The parameters that open the metrics port to the network.
const METRICS_ACCESS: [&str; 3] = ["metrics_address", "metrics_protection", "metrics_token_sha256"];
/// A parameter that only the first release has.
const CACHE_BYTES: &str = "cache_bytes";
/// The first release's name for the protocol `redis`.
const RESP: &str = "resp";
/// The first release's default of `persist_interval_ms`. A file for that release gets it in place of the
/// current default.
const PERSIST_INTERVAL_FIRST_MS: u64 = 5_000;
/// The third release's default of `script_timeout_ms`.
const SCRIPT_TIMEOUT_THIRD_MS: u64 = 2_000;

impl Vocabulary {
    /// The vocabulary of programs that report no versions at all.
    pub const FIRST: Vocabulary = Vocabulary(1);
    /// The vocabulary of programs that report their versions, but not their vocabulary.
    pub const SECOND: Vocabulary = Vocabulary(2);
    /// The vocabulary of the first release that reports its vocabulary.
    pub const THIRD: Vocabulary = Vocabulary(3);
    /// The vocabulary that added seed addresses and a password for Sentinels.
    pub const FOURTH: Vocabulary = Vocabulary(4);
    /// The vocabulary that added password rotation and the metrics address.
    pub const FIFTH: Vocabulary = Vocabulary(5);
    /// The vocabulary that added the emulation of Redis Cluster and Sentinel.
    pub const SIXTH: Vocabulary = Vocabulary(6);
    /// The vocabulary of release 0.2.0.
    pub const SEVENTH: Vocabulary = Vocabulary(7);
    /// The vocabulary of release 0.3.0.
    pub const EIGHTH: Vocabulary = Vocabulary(8);
    /// The vocabulary of release 0.4.0.
    pub const NINTH: Vocabulary = Vocabulary(9);
    /// The vocabulary of release 0.5.0.
    pub const TENTH: Vocabulary = Vocabulary(10);
    /// The vocabulary of this program.
    pub const NEWEST: Vocabulary = Vocabulary(11);

    /// Returns whether this vocabulary includes `word`. `added` lists the words that each release added,
    /// oldest first.
    fn has(self, added: &[&[&str]], word: &str) -> bool {
        self >= Vocabulary::NEWEST || added.iter().take(self.0 as usize).any(|known| known.contains(&word))
    }

    /// Returns the fields of a pair that this vocabulary lacks, such as `cache` or `upstream.address`.
    fn unknown_fields(self, pair: &Value) -> Vec<String> {
        let names = |section: &Value| -> Vec<String> {
            let keys = section.as_mapping().into_iter().flat_map(|fields| fields.keys());
            keys.map(|key| key.as_str().unwrap_or_default().to_owned()).collect()
        };
        let mut unknown = Vec::new();
        for name in names(pair) {
            if !self.has(
                &[
                    FIRST_PAIR_FIELDS,
                    SECOND_PAIR_FIELDS,
                    THIRD_PAIR_FIELDS,
                    &[],
                    FIFTH_PAIR_FIELDS,
                    SIXTH_PAIR_FIELDS,
                    &[],
                    EIGHTH_PAIR_FIELDS,
                ],
                &name,
            ) {
                unknown.push(name);
            } else if let Some((_, known)) = PAIR_SECTIONS.iter().find(|(section, _)| *section == name) {
                let added = [*known, &[], &[], PAIR_SECTIONS_FOURTH];
                let inner = names(&pair[&name]).into_iter().filter(|field| !self.has(&added, field));
                unknown.extend(inner.map(|field| format!("{name}.{field}")));
            }
        }
        unknown
    }

    /// Returns whether a program with this vocabulary knows the parameter.
    pub fn has_parameter(self, name: &str) -> bool {
        self.has(&[FIRST, SECOND, THIRD, &[], &METRICS_ACCESS, &[], SEVENTH, &[], NINTH, TENTH], name)
            || (self == Vocabulary::FIRST && name == CACHE_BYTES)
    }

    /// Returns whether a program with this vocabulary knows the parameter and this value of it. A release
    /// does not know the hold of its own formats, and does not need it.
    pub fn has_setting(self, name: &str, value: &Setting) -> bool {
        self.has_parameter(name) && (name != FormatHold::PARAMETER || self.has_hold(&value.to_string()))
    }

    fn has_hold(self, release: &str) -> bool {
        self >= Vocabulary::NEWEST
            || NINTH_HOLDS.contains(&release)
            || (self == Vocabulary::TENTH && release == "0.4.0")
    }

    /// Returns whether a program with this vocabulary knows the parameters, the pairs and the `moved` section
    /// in the YAML text `file`. Other fields are not checked.
    pub fn reads(self, file: &str) -> bool {
        let Ok(file) = serde_yaml::from_str::<Value>(file) else { return false };
        let has_only = |fields: Option<&Value>, is_known: &dyn Fn(&str) -> bool| {
            let fields = fields.and_then(Value::as_mapping);
            fields.is_none_or(|fields| fields.keys().all(|name| name.as_str().is_some_and(is_known)))
        };
        let pairs = file.get("role").and_then(|role| role.get("slave")?.get("pairs")?.as_sequence());
        let is_resp =
            |pair: &Value| pair.get("protocol").and_then(Value::as_str) != Some(Protocol::Redis.name());
        has_only(file.get("parameters"), &|name| self.has_parameter(name))
            && file["parameters"][FormatHold::PARAMETER].as_str().is_none_or(|hold| self.has_hold(hold))
            && (self >= Vocabulary::THIRD || file.get("moved").is_none())
            && pairs.into_iter().flatten().all(|pair| {
                self.unknown_fields(pair).is_empty() && (self > Vocabulary::FIRST || is_resp(pair))
            })
    }
}

impl Parameters {
    /// Renders the parameters for a slave that joins with a token. Its release is unknown, and it refuses a
    /// parameter that it does not know. Parameters that are newer than `join` itself are therefore left out
    /// while they have their default value. Those after the third release are always left out: only servers
    /// use the feed's buffer, and the slave's metrics stay on loopback, because its token could not be
    /// replaced later.
    pub fn for_joining_slave(&self) -> String {
        let mut all = serde_yaml::to_value(self).expect("parameters are numbers and words");
        let is_sent = |name: &str| {
            Vocabulary::SECOND.has_parameter(name)
                || (Vocabulary::THIRD.has_parameter(name) && self.is_set(name))
        };
        if let Value::Mapping(all) = &mut all {
            all.retain(|name, _| name.as_str().is_some_and(is_sent));
        }
        serde_yaml::to_string(&all).expect("parameters are numbers and words")
    }

    /// Returns whether a node's file may leave out this parameter. The `fetch` of an earlier shell skips a
    /// file with an unknown parameter, so those after the third release are written only if they are set.
    pub fn is_implied(&self, name: &str) -> bool {
        Parameter::named(name).is_some() && !Vocabulary::THIRD.has_parameter(name) && !self.is_set(name)
    }

    /// Keeps the defaults that have changed since a node's program was released. `present` has the values in
    /// the node's file, and `is_chosen` says whether the operator has set a parameter.
    pub fn keep_former_defaults(
        &mut self,
        vocabulary: Vocabulary,
        present: &Parameters,
        is_chosen: &dyn Fn(&str) -> bool,
    ) {
        if vocabulary < Vocabulary::SEVENTH
            && present.script_timeout_ms == SCRIPT_TIMEOUT_THIRD_MS
            && !is_chosen("script_timeout_ms")
        {
            self.script_timeout_ms = SCRIPT_TIMEOUT_THIRD_MS;
        }
        if present.read == ReadPolicy::Lease && !is_chosen("read") {
            self.read = ReadPolicy::Lease;
        }
    }

    fn is_set(&self, name: &str) -> bool {
        Parameter::named(name).is_some_and(|row| row.value_in(self) != row.default_value())
    }
}

impl NodeConfig {
    /// Returns the configuration as YAML for a program with this vocabulary.
    ///
    /// Unknown parameters are omitted, because that program could not use them. An unknown option of a pair,
    /// or an unsupported `moved` section, causes an error that names it. Omitting an option would be unsafe,
    /// because a pair without its password would be open to everyone.
    pub fn in_words_of(&self, vocabulary: Vocabulary) -> Result<Value, String> {
        if vocabulary < Vocabulary::THIRD && !self.moved.is_empty() {
            return Err("changed addresses of servers".into());
        }
        let mut adapted = self.clone();
        if vocabulary == Vocabulary::FIRST
            && adapted.parameters.persist_interval_ms == Parameters::default().persist_interval_ms
        {
            adapted.parameters.persist_interval_ms = PERSIST_INTERVAL_FIRST_MS;
        }
        let mut file = serde_yaml::to_value(&adapted).expect("a configuration is plain data");
        if let Some(Value::Mapping(parameters)) = file.get_mut("parameters") {
            parameters.retain(|name, _| name.as_str().is_some_and(|name| vocabulary.has_parameter(name)));
            if let Some(bytes) =
                self.parameters.retired_cache_bytes.filter(|_| vocabulary == Vocabulary::FIRST)
            {
                parameters.insert(CACHE_BYTES.into(), bytes.into());
            }
        }
        if let Role::Slave(_) = &self.role
            && let Some(Value::Sequence(pairs)) =
                file.get_mut("role").and_then(|role| role.get_mut("slave")?.get_mut("pairs"))
        {
            pairs.iter_mut().try_for_each(|pair| pair_in_vocabulary(vocabulary, pair))?;
        }
        Ok(file)
    }
}

fn pair_in_vocabulary(vocabulary: Vocabulary, pair: &mut Value) -> Result<(), String> {
    let unknown = vocabulary.unknown_fields(pair);
    let Value::Mapping(fields) = pair else { return Ok(()) };
    if !unknown.is_empty() {
        return Err(format!("{} of a pair", unknown.join(", ")));
    }
    if vocabulary == Vocabulary::FIRST
        && fields.get("protocol").and_then(Value::as_str) == Some(Protocol::Redis.name())
    {
        fields.insert("protocol".into(), RESP.into());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use dkc_base::ids::{ClusterId, NodeUuid, SlaveId};

    use super::super::{PARAMETERS, Pair, PairCache, Role, SlaveRole};
    use super::*;

    fn slave(pair: Pair) -> NodeConfig {
        NodeConfig {
            version: 1,
            moved: Default::default(),
            cluster: "c0".parse().unwrap(),
            cluster_id: ClusterId(uuid::Uuid::from_u128(1)),
            node_uuid: NodeUuid(uuid::Uuid::from_u128(2)),
            role: Role::Slave(SlaveRole { id: SlaveId(0), pairs: vec![pair] }),
            servers: Vec::new(),
            parameters: Parameters { memory_bytes: 1 << 30, ..Parameters::default() },
        }
    }

    fn redis() -> Pair {
        Pair::new("127.0.0.1:6379", Protocol::Redis, Default::default())
    }

    #[test]
    fn a_program_gets_only_the_fields_that_it_can_read() {
        let config = slave(redis());
        let newest = config.in_words_of(Vocabulary::NEWEST).unwrap();
        assert_eq!(newest["parameters"].as_mapping().unwrap().len(), PARAMETERS.len());
        let second = config.in_words_of(Vocabulary::SECOND).unwrap();
        assert_eq!(second["parameters"].as_mapping().unwrap().len(), FIRST.len() + SECOND.len());
        assert_eq!(second["parameters"]["memory_bytes"], Value::from(1 << 30));
        let first = config.in_words_of(Vocabulary::FIRST).unwrap();
        let names: Vec<&str> =
            first["parameters"].as_mapping().unwrap().keys().map(|name| name.as_str().unwrap()).collect();
        assert_eq!(names, FIRST);
        assert_eq!(first["parameters"]["persist_interval_ms"], Value::from(5_000));
        assert_eq!(first["role"]["slave"]["pairs"][0]["protocol"], Value::from("resp"));
        let text = |content: &Value| serde_yaml::to_string(content).unwrap();
        let reads =
            |vocabulary: Vocabulary| [&first, &second, &newest].map(|file| vocabulary.reads(&text(file)));
        assert_eq!(reads(Vocabulary::FIRST), [true, false, false]);
        assert_eq!(reads(Vocabulary::SECOND), [true, true, false]);
        assert_eq!(reads(Vocabulary::NEWEST), [true, true, true]);
    }

    #[test]
    fn the_third_vocabulary_has_its_own_fields_and_no_later_ones() {
        let third = slave(redis()).in_words_of(Vocabulary::THIRD).unwrap();
        assert_eq!(third["parameters"].as_mapping().unwrap().len(), FIRST.len() + SECOND.len() + THIRD.len());
        let text = serde_yaml::to_string(&third).unwrap();
        assert!(Vocabulary::THIRD.reads(&text) && !Vocabulary::SECOND.reads(&text));

        let readers = |file: &str| {
            [Vocabulary::SECOND, Vocabulary::THIRD, Vocabulary::NEWEST].map(|known| known.reads(file))
        };
        let with_pair = |pair: &str| readers(&format!("role: {{slave: {{pairs: [{pair}]}}}}"));
        assert_eq!(readers("moved: {}"), [false, true, true]);
        assert_eq!(readers("parameters: {later: 1}"), [false, false, true]);
        assert_eq!(with_pair("{upstream: {address: a}}"), [true, true, true]);
        assert_eq!(with_pair("{upstream_access: {sentinel: a}}"), [false, true, true]);
        assert_eq!(with_pair("{upstream_access: {later: a}}"), [false, false, true]);
        let mut pair: Value = serde_yaml::from_str("upstream: {address: a, later: b}").unwrap();
        assert_eq!(pair_in_vocabulary(Vocabulary::THIRD, &mut pair).unwrap_err(), "upstream.later of a pair");
    }

    #[test]
    fn the_fourth_vocabulary_has_no_password_rotation_and_no_metrics_address() {
        let reads_pair =
            |pair: &str| Vocabulary::FOURTH.reads(&format!("role: {{slave: {{pairs: [{pair}]}}}}"));
        assert!(reads_pair("{upstream_access: {seeds: []}}") && !reads_pair("{old_password_sha256: a}"));
        let fourth = slave(redis()).in_words_of(Vocabulary::FOURTH).unwrap();
        assert!(fourth["parameters"].get("quotas").is_some());
        assert!(fourth["parameters"].get("metrics_address").is_none());
        let open = Parameters { metrics_address: "0.0.0.0".into(), ..Parameters::default() };
        assert!(!open.for_joining_slave().contains("metrics_address"));
    }

    #[test]
    fn the_fifth_vocabulary_has_no_feed_buffer_and_no_emulation() {
        let fifth = slave(redis()).in_words_of(Vocabulary::FIFTH).unwrap();
        let listed = FIRST.len() + SECOND.len() + THIRD.len() + METRICS_ACCESS.len();
        assert_eq!(fifth["parameters"].as_mapping().unwrap().len(), listed);
        assert!(fifth["parameters"].get("feed_buffer_bytes").is_none());
        assert!(Vocabulary::FIFTH.reads("role: {slave: {pairs: [{old_password_sha256: a}]}}"));
        let emulating = slave(Pair { emulate: "cluster".parse().ok(), ..redis() });
        assert_eq!(emulating.in_words_of(Vocabulary::FIFTH).unwrap_err(), "emulate of a pair");
    }

    #[test]
    fn the_seventh_vocabulary_has_the_fields_of_0_2_0_and_no_later_ones() {
        let emulating = slave(Pair { emulate: "cluster".parse().ok(), ..redis() });
        let seventh = emulating.in_words_of(Vocabulary::SEVENTH).unwrap();
        assert_eq!(seventh["parameters"].as_mapping().unwrap().len(), 39, "0.2.0 has 39 parameters");
        let text = serde_yaml::to_string(&seventh).unwrap();
        assert!(Vocabulary::SEVENTH.reads(&text) && !Vocabulary::SIXTH.reads(&text));
        for later in ["parameters: {later: 1}", "role: {slave: {pairs: [{later: 1}]}}"] {
            assert!(!Vocabulary::SEVENTH.reads(later) && Vocabulary::NEWEST.reads(later), "{later}");
        }
    }

    #[test]
    fn the_eighth_vocabulary_has_the_fields_of_0_3_0_and_no_later_ones() {
        let mut atomic = redis();
        atomic.atomic = true;
        let eighth = slave(atomic).in_words_of(Vocabulary::EIGHTH).unwrap();
        assert_eq!(eighth["parameters"].as_mapping().unwrap().len(), 39, "0.3.0 has 39 parameters");
        let text = serde_yaml::to_string(&eighth).unwrap();
        assert!(Vocabulary::EIGHTH.reads(&text) && !Vocabulary::SEVENTH.reads(&text));
        for later in ["parameters: {later: 1}", "role: {slave: {pairs: [{later: 1}]}}"] {
            assert!(!Vocabulary::EIGHTH.reads(later) && Vocabulary::NEWEST.reads(later), "{later}");
        }
    }

    #[test]
    fn the_ninth_vocabulary_has_the_settings_of_0_4_0_and_no_later_ones() {
        let known = Parameter::all().filter(|row| Vocabulary::NINTH.has_parameter(row.name));
        assert_eq!(known.count(), 46, "0.4.0 has 46 parameters");
        let held = "parameters: {hold_formats: 0.3.0}";
        assert!(Vocabulary::NINTH.reads(held) && !Vocabulary::EIGHTH.reads(held));
        for later in ["parameters: {later: 1}", "parameters: {hold_formats: 0.4.0}"] {
            assert!(!Vocabulary::NINTH.reads(later) && Vocabulary::NEWEST.reads(later), "{later}");
        }
    }

    #[test]
    fn the_tenth_vocabulary_has_the_settings_of_0_5_0_and_no_later_ones() {
        let known = Parameter::all().filter(|row| Vocabulary::TENTH.has_parameter(row.name));
        assert_eq!(known.count(), 48, "0.5.0 has 48 parameters");
        assert!(Vocabulary::TENTH.reads("parameters: {hold_formats: 0.4.0, pipelines_by_slot: a}"));
        for later in ["parameters: {later: 1}", "parameters: {hold_formats: 0.5.0}"] {
            assert!(!Vocabulary::TENTH.reads(later) && Vocabulary::NEWEST.reads(later), "{later}");
        }
    }

    #[test]
    fn a_joining_slave_gets_no_parameter_that_is_newer_than_the_third_release() {
        let raised = Parameters { feed_buffer_bytes: 1 << 30, ..Parameters::default() };
        assert_eq!(raised.for_joining_slave(), Parameters::default().for_joining_slave());
        let names = PARAMETERS.iter().map(|row| row.name);
        let omitted: Vec<_> = names.filter(|name| !Vocabulary::THIRD.has_parameter(name)).collect();
        assert_eq!(
            omitted,
            [SEVENTH, &METRICS_ACCESS[..]].concat(),
            "does a joining slave need the new one?"
        );
    }

    #[test]
    fn pair_features_that_an_older_vocabulary_lacks_are_reported() {
        let cached = Pair { cache: Some(PairCache { bytes: 1 << 20, ttl_ms: 9 }), ..redis() };
        let config = slave(cached);
        config.in_words_of(Vocabulary::SECOND).unwrap();
        assert_eq!(config.in_words_of(Vocabulary::FIRST).unwrap_err(), "cache of a pair");
        let mut atomic = redis();
        atomic.atomic = true;
        assert_eq!(slave(atomic).in_words_of(Vocabulary::SEVENTH).unwrap_err(), "atomic of a pair");
    }
}
