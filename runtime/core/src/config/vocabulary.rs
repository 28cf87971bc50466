//! What the programs of each release read of a node's configuration. A program refuses a file with a word
//! that it does not know, and its node does not start: so whoever writes a file for a program of an earlier
//! release leaves out what that one cannot read.
//!
//! *Invariant:* the words of a release that is out never change. What a later one adds is in no list, and
//! belongs to the newest.

use serde::{Deserialize, Serialize};
use serde_yaml::Value;

use super::{NodeConfig, Parameters, Protocol, Role};

/// The words that a program reads: a number for each release that added some.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Vocabulary(pub u32);

/// Parameters of the first release that are still there.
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
/// What the first release says of a pair.
const PAIR_FIRST: &[&str] = &["listen", "protocol", "namespace"];
/// What the second release added to that.
const PAIR_SECOND: &[&str] = &["upstream", "staleness_max_ms", "cache", "password_sha256"];

/// A parameter that only the first release has.
const CACHE_BYTES: &str = "cache_bytes";
/// The word of the first release for what is called `redis` since.
const RESP: &str = "resp";
/// A parameter whose default has changed since the first release, and what it was.
const PERSIST_INTERVAL_FIRST_MS: u64 = 5_000;

impl Vocabulary {
    /// Of programs that do not say what they read.
    pub const FIRST: Vocabulary = Vocabulary(1);
    /// Of the release that says which versions it speaks, but not this one.
    pub const SECOND: Vocabulary = Vocabulary(2);
    /// Of this program.
    pub const NEWEST: Vocabulary = Vocabulary(3);

    fn has(self, first: &[&str], second: &[&str], word: &str) -> bool {
        self >= Vocabulary::NEWEST
            || first.contains(&word)
            || (self == Vocabulary::SECOND && second.contains(&word))
    }

    fn has_parameter(self, name: &str) -> bool {
        self.has(FIRST, SECOND, name) || (self == Vocabulary::FIRST && name == CACHE_BYTES)
    }

    /// Whether a file has no other words.
    pub fn reads(self, file: &str) -> bool {
        let Ok(file) = serde_yaml::from_str::<Value>(file) else { return false };
        let has_only = |fields: Option<&Value>, is_known: &dyn Fn(&str) -> bool| {
            let fields = fields.and_then(Value::as_mapping);
            fields.is_none_or(|fields| fields.keys().all(|name| name.as_str().is_some_and(is_known)))
        };
        let pairs = file.get("role").and_then(|role| role.get("slave")?.get("pairs")?.as_sequence());
        let is_known = |word: &str| self.has(PAIR_FIRST, PAIR_SECOND, word);
        let is_resp =
            |pair: &Value| pair.get("protocol").and_then(Value::as_str) != Some(Protocol::Redis.name());
        has_only(file.get("parameters"), &|name| self.has_parameter(name))
            && (self >= Vocabulary::NEWEST || file.get("moved").is_none())
            && pairs
                .into_iter()
                .flatten()
                .all(|pair| has_only(Some(pair), &is_known) && (self > Vocabulary::FIRST || is_resp(pair)))
    }
}

impl NodeConfig {
    /// The content of a file for a program that knows these words only. Parameters that it does not know are
    /// left out: it could not go by them. What a pair has beyond its words cannot be left out, and is named:
    /// without its password a pair would be open to everybody.
    pub fn in_words_of(&self, vocabulary: Vocabulary) -> Result<Value, String> {
        if vocabulary < Vocabulary::NEWEST && !self.moved.is_empty() {
            return Err("changed addresses of servers".into());
        }
        let mut said = self.clone();
        if vocabulary == Vocabulary::FIRST
            && said.parameters.persist_interval_ms == Parameters::default().persist_interval_ms
        {
            said.parameters.persist_interval_ms = PERSIST_INTERVAL_FIRST_MS;
        }
        let mut file = serde_yaml::to_value(&said).expect("a configuration is plain data");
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
            pairs.iter_mut().try_for_each(|pair| pair_in_words_of(vocabulary, pair))?;
        }
        Ok(file)
    }
}

fn pair_in_words_of(vocabulary: Vocabulary, pair: &mut Value) -> Result<(), String> {
    let Value::Mapping(fields) = pair else { return Ok(()) };
    let is_unknown = |word: &&str| !vocabulary.has(PAIR_FIRST, PAIR_SECOND, word);
    let unknown: Vec<&str> = fields.keys().filter_map(Value::as_str).filter(is_unknown).collect();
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
    use super::super::{PARAMETERS, Pair, PairCache, Role, SlaveRole};
    use super::*;
    use crate::ids::{ClusterId, NodeUuid, SlaveId};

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
    fn a_program_is_told_what_it_reads_and_no_more() {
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
    fn what_a_pair_cannot_do_without_is_named() {
        let near = Pair { cache: Some(PairCache { bytes: 1 << 20, ttl_ms: 9 }), ..redis() };
        let config = slave(near);
        config.in_words_of(Vocabulary::SECOND).unwrap();
        assert_eq!(config.in_words_of(Vocabulary::FIRST).unwrap_err(), "cache of a pair");
    }
}
