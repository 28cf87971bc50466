//! Defines all parameters in one table, with their type, default, unit, range, reloadability and description.
//!
//! The [`Parameters`] struct, its defaults, the output of `show config`, the validation of input and the
//! reload logic are all derived from this table.

use std::collections::BTreeMap;
use std::net::IpAddr;

use dkc_base::ordering::Gather;
use dkc_base::units::{Unit, UnitError};
use dkc_kv::quota::Quotas;
use dkc_kv::{VALUE_MAX_BYTES_DEFAULT, VALUE_MAX_BYTES_LIMIT, quota};
use serde::de::{self, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};

use super::PasswordHash;
use super::hold::FormatHold;
use super::setting::{Setting, ValueKind, choice};

/// The minimum election timeout, in heartbeats. With fewer, one late packet could replace a leader.
const HEARTBEATS_PER_ELECTION_MIN: u64 = 3;
/// The time that a heartbeat may spend on disks and processors at both ends. `has_lease_over` adds it to the
/// network's round trips.
const LEASE_MARGIN_MS: u64 = 25;
/// The lowest non-zero value of `serviceout_after_ms`. With a lower value, a restart or an upgrade could be
/// mistaken for a lost server.
pub const SERVICEOUT_AFTER_MIN_MS: u64 = 60_000;
/// The space that a log segment needs in addition to the largest value. It covers the segment's header and
/// the record's key, session and header.
const SEGMENT_ROOM_BYTES: u64 = 1024 * 1024;

/// The description of one parameter, which is a row of [`PARAMETERS`].
pub struct Parameter {
    /// The name that is used in files and on the command line.
    pub name: &'static str,
    /// The unit, or an empty string if the parameter has none.
    pub unit: &'static str,
    /// The allowed values.
    pub range: Range,
    /// The moment at which a changed value takes effect.
    pub change: Change,
    /// One or two sentences for `show config`.
    pub explanation: &'static str,
    readers: Readers,
    get: fn(&Parameters) -> Setting,
    set: fn(&mut Parameters, &Setting) -> bool,
}

/// The roles that use a parameter.
#[derive(Clone, Copy)]
enum Readers {
    All,
    Servers,
    Slaves,
}

/// The values that a parameter accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, derive_more::Display)]
pub enum Range {
    /// A whole number in an inclusive range.
    #[display("a number from {min} to {max}")]
    Number {
        /// The smallest allowed value.
        min: u64,
        /// The largest allowed value.
        max: u64,
    },
    /// One of these words.
    #[display("{}", _0.join(" or "))]
    Words(&'static [&'static str]),
    /// Non-empty text without control characters.
    #[display("a line of 1 to {max_bytes} bytes")]
    Text {
        /// The maximum length.
        max_bytes: usize,
    },
}

/// A parameter of an earlier release that files may still contain. It has no effect.
pub struct RetiredParameter {
    /// The name that is used in files.
    pub name: &'static str,
    /// The parameter that replaces it.
    pub instead: &'static str,
}

/// The retired parameters. The value of `cache_bytes` is not carried over, because it sized a single cache
/// and would be far too small as the whole memory budget.
pub(crate) const RETIRED: [RetiredParameter; 1] =
    [RetiredParameter { name: "cache_bytes", instead: "memory_bytes" }];

/// The moment at which a changed parameter takes effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, derive_more::Display)]
pub enum Change {
    /// A running node applies the value when it reloads its configuration.
    #[display("at once")]
    Dynamic,
    /// The node applies the value at its next start.
    #[display("restart needed")]
    RestartNeeded,
}

/// The address and the protection of a node's metrics port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MetricsAccess {
    /// The address on which the port listens.
    pub address: IpAddr,
    /// The digest of the bearer token. If there is one, the port accepts only TLS.
    pub token: Option<PasswordHash>,
}

/// The value that leaves a text parameter unset.
pub(crate) const NONE: &str = "none";
/// The log levels, from least to most verbose.
const LOG_LEVELS: [&str; 6] = ["off", "error", "warn", "info", "debug", "trace"];
/// The upper bound of the parameters that delay a node's start or restart. It exists because the shell's
/// health check has to wait for the pause.
const BEFORE_START_PAUSE_MAX_S: u64 = 600;
/// The maximum number of a node's worker threads.
pub const THREADS_MAX: usize = 1024;

const KIB: u64 = 1024;
const MIB: u64 = 1024 * KIB;

choice! {
    /// The way in which a leader makes reads linearizable.
    ReadPolicy {
        /// The leader relies on its lease. This is fast, but assumes that clocks run at nearly the same rate.
        Lease = "lease",
        /// The leader confirms its leadership with a round of heartbeats for every batch of reads.
        Index = "index",
    }
}

choice! {
    /// The value of a parameter that is either on or off.
    Switch {
        /// The feature is enabled.
        On = "on",
        /// The feature is disabled.
        Off = "off",
    }
}

choice! {
    /// The format of log output.
    LogFormat {
        /// Each event is a human-readable line.
        Text = "text",
        /// Each event is a JSON object on one line.
        Json = "json",
    }
}

const fn number(min: u64, max: u64) -> Range {
    Range::Number { min, max }
}

/// Reads a parameter's value from a file. A size or time may be written with its unit.
fn next_value<'de, M: MapAccess<'de>, T: Deserialize<'de> + ValueKind>(
    map: &mut M,
    unit: &str,
) -> Result<T, M::Error> {
    let Some(unit) = Unit::named(unit) else { return map.next_value() };
    let number = Setting::Number(map.next_value_seed(unit)?);
    T::from_setting(&number).ok_or_else(|| de::Error::custom(UnitError::TooLarge))
}

/// The values of the table's column that says when a change takes effect.
#[expect(non_upper_case_globals, reason = "the table uses them like variants")]
mod effect {
    use super::{Change, Readers};

    pub(crate) const Dynamic: (Change, Readers) = (Change::Dynamic, Readers::All);
    pub(crate) const RestartNeeded: (Change, Readers) = (Change::RestartNeeded, Readers::All);
    pub(crate) const ServerRestart: (Change, Readers) = (Change::RestartNeeded, Readers::Servers);
    pub(crate) const SlaveRestart: (Change, Readers) = (Change::RestartNeeded, Readers::Slaves);
}

macro_rules! parameters {
    ($($name:ident: $type:ty = $default:expr, $unit:literal, $range:expr, $change:ident, $explanation:literal;)+) => {
        /// The values of all parameters of a node. The names of sizes and times end with their unit.
        #[derive(Debug, Clone, PartialEq, Eq)]
        pub struct Parameters {
            $(#[doc = $explanation] pub $name: $type,)+
            /// The retired parameter `cache_bytes`. It is still accepted, so that a node starts when only its
            /// program was upgraded. It has no effect and is not serialised.
            pub retired_cache_bytes: Option<u64>,
        }

        impl Default for Parameters {
            fn default() -> Parameters {
                Parameters { $($name: $default,)+ retired_cache_bytes: None }
            }
        }

        /// This is written by hand, because a field's unit decides which texts it accepts. Missing fields get
        /// their defaults, and unknown or repeated fields are refused.
        impl<'de> Deserialize<'de> for Parameters {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Parameters, D::Error> {
                #[derive(Clone, Copy, Deserialize)]
                #[serde(field_identifier)]
                #[allow(non_camel_case_types)]
                enum Field { $($name,)+ cache_bytes }
                const NAMES: &[&str] = &[$(stringify!($name),)+ "cache_bytes"];

                struct Fields;
                impl<'de> Visitor<'de> for Fields {
                    type Value = Parameters;
                    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                        f.write_str("struct Parameters")
                    }
                    fn visit_map<M: MapAccess<'de>>(self, mut map: M) -> Result<Parameters, M::Error> {
                        let (mut parameters, mut is_seen) = (Parameters::default(), [false; NAMES.len()]);
                        while let Some(field) = map.next_key::<Field>()? {
                            if std::mem::replace(&mut is_seen[field as usize], true) {
                                return Err(de::Error::duplicate_field(NAMES[field as usize]));
                            }
                            match field {
                                $(Field::$name => parameters.$name = next_value(&mut map, $unit)?,)+
                                Field::cache_bytes => parameters.retired_cache_bytes = map.next_value()?,
                            }
                        }
                        Ok(parameters)
                    }
                }
                deserializer.deserialize_struct("Parameters", NAMES, Fields)
            }
        }

        /// The table of all parameters.
        pub static PARAMETERS: &[Parameter] = &[$(Parameter {
            name: stringify!($name),
            unit: $unit,
            range: $range,
            change: effect::$change.0,
            readers: effect::$change.1,
            explanation: $explanation,
            get: |parameters| parameters.$name.to_setting(),
            set: |parameters, setting| {
                ValueKind::from_setting(setting).map(|value| parameters.$name = value).is_some()
            },
        },)+];
    };
}

parameters! {
    heartbeat_ms: u64 = 75, "ms", number(10, 5_000), ServerRestart,
        "Time between a leader's heartbeats. Followers notice a dead leader after missing several.";
    election_timeout_min_ms: u64 = 250, "ms", number(50, 60_000), ServerRestart,
        "Shortest time that a follower waits for a silent leader before it starts an election. Must be at \
         least 3 heartbeats.";
    election_timeout_max_ms: u64 = 450, "ms", number(50, 60_000), ServerRestart,
        "Longest time that a follower waits for a silent leader. Must be above election_timeout_min_ms, so \
         that followers do not all start an election at once. A rolling restart is refused if this is below \
         90 % of the election_timeout_min_ms of a running server.";
    round_trip_ms: u64 = 0, "ms", number(0, 2_000), ServerRestart,
        "Usual round-trip time between servers in different regions. Set it if that exceeds 100 ms, to \
         lengthen election timeouts and leases. `status` suggests a value.";
    leader_zone: String = NONE.to_owned(), "", Range::Text { max_bytes: 64 }, Dynamic,
        "Preferred zone for leaders, normally the zone of your applications (`register host --zone`). A \
         tablet is led from there whenever it has a running replica there.";
    read: ReadPolicy = ReadPolicy::Index, "", Range::Words(ReadPolicy::WORDS), Dynamic,
        "How a leader makes reads linearizable. `index` asks a majority of the replicas. `lease` saves \
         that round trip, but can return an old value if a host is paused together with its clock.";
    request_deadline_ms: u64 = 10_000, "ms", number(100, 600_000), Dynamic,
        "How long a slave retries before it reports an error to the application.";
    value_max_bytes: u64 = VALUE_MAX_BYTES_DEFAULT as u64, "bytes", number(KIB, VALUE_MAX_BYTES_LIMIT as u64), RestartNeeded,
        "Size of the largest value. New clusters get 64MiB. After the cluster's first start, it can be raised \
         but not lowered.";
    connections_max: u32 = 4096, "connections", number(16, 1_000_000), Dynamic,
        "Maximum number of open connections of a node. Slaves never use up the connections between servers. \
         A slave at the limit admits up to a quarter more from local users who have few connections.";
    slave_memory_bytes: u64 = 256 * MIB, "bytes", number(16 * MIB, 1024 * 1024 * MIB), Dynamic,
        "Memory that a slave may use for the requests and replies of all clients. A quarter is reserved \
         for small requests. Each connection takes about 16 KiB more, or 32 KiB with TLS.";
    client_idle_timeout_ms: u64 = 24 * 3_600_000, "ms", number(1_000, 366 * 24 * 3_600_000), Dynamic,
        "How long an application's connection may be idle before the slave closes it.";
    client_stall_timeout_ms: u64 = 60_000, "ms", number(1_000, 3_600_000), Dynamic,
        "How long an application may take to finish sending a request or to read its replies. It drops to \
         three seconds while other connections wait for memory.";
    script_timeout_ms: u64 = 10_000, "ms", number(0, 20_000), Dynamic,
        "How long a Lua script may run, blocking the writes of its tablet. A script that runs longer is \
         stopped and changes nothing. 0 disables scripts.";
    quotas: String = NONE.to_owned(), "", Range::Text { max_bytes: 8000 }, Dynamic,
        "Size limits of namespaces, for example `cache:2GiB:lru,jobs:500MB:refuse`. At the limit, `lru` \
         evicts the least recently used keys, `ttl` evicts the keys that expire soonest, and `refuse` \
         refuses writes. With `:all` after the policy, the namespace's Redis databases share the limit.";
    tablet_queue_max: u32 = 16_384, "writes", number(16, 1_000_000), Dynamic,
        "Maximum number of writes queued for one tablet. Further writes are refused as busy.";
    log_segment_bytes: u64 = 64 * MIB, "bytes", number(2 * MIB, 1024 * MIB), Dynamic,
        "Size of one file of the Raft log, capped at 1/16 of the disk. Must be at least 1 MiB more than \
         value_max_bytes.";
    memory_bytes: u64 = 256 * MIB, "bytes", number(64 * MIB, 1024 * 1024 * MIB), ServerRestart,
        "Memory budget of one server: 6/16 for recent writes that are not yet in table files, 2/16 for the \
         block cache, 1/16 for the row cache, 1/16 for the newest log entries, 2/16 for writes that are not \
         yet durable, and the rest for everything else. While there are few recent writes, the row cache \
         borrows their share.";
    feed_buffer_bytes: u64 = 64 * MIB, "bytes", number(MIB, 1024 * 1024 * MIB), Dynamic,
        "Recent changes that one server keeps for a continuous backup, a standby or data watch, in addition to \
         memory_bytes. A consumer that falls further behind must copy again. Unused while nobody follows.";
    persist_interval_ms: u64 = 60_000, "ms", number(100, 600_000), Dynamic,
        "Longest time before applied writes are flushed from memory to table files. Until then the Raft log \
         keeps them durable.";
    automerge: Switch = Switch::On, "", Range::Words(Switch::WORDS), Dynamic,
        "Whether MERGE and COMPMERGE follow automatically after SERVICEIN and SERVICEOUT.";
    serviceout_after_ms: u64 = 0, "ms", number(0, 30 * 24 * 3_600_000), Dynamic,
        "Take a server out of the ring (SERVICEOUT) after it has been unreachable for this long, and \
         rebuild its replicas on the others. 0 disables this, and the minimum is otherwise 1m. Nothing \
         happens while two servers are unreachable, or unless there are more servers than replicas.";
    merge_bytes_per_s: u64 = 32 * MIB, "bytes/s", number(64 * KIB, 1024 * 1024 * MIB), Dynamic,
        "Bandwidth that one node may use to send snapshots to new replicas. The limit leaves capacity for \
         applications during a merge.";
    merge_incoming_max: u32 = 2, "tablets", number(1, 64), Dynamic,
        "Maximum number of new replicas that catch up on one node at the same time.";
    split_operations_per_s: u64 = 2_000, "operations/s", number(0, 1_000_000_000), Dynamic,
        "Split a tablet when its load reaches this and also exceeds 1.5 times an average server's load. 0 \
         disables splitting by load.";
    split_after_ms: u64 = 60_000, "ms", number(600, 24 * 3_600_000), Dynamic,
        "How long a tablet's load must stay that high (see split_operations_per_s) before it is split.";
    metrics_port: u16 = 0, "", number(0, 65_535), Dynamic,
        "Port on metrics_address where a server serves /metrics for Prometheus. 0 disables it. Only one \
         server on a host can use the port.";
    slave_metrics_port: u16 = 0, "", number(0, 65_535), Dynamic,
        "Port on metrics_address where a slave serves /metrics for Prometheus. 0 disables it. Only one \
         slave on a host can use the port.";
    metrics_address: String = "127.0.0.1".to_owned(), "", Range::Text { max_bytes: 64 }, Dynamic,
        "IP address on which nodes serve metrics. 0.0.0.0 or :: means all addresses of the host. The \
         command `prometheus` sets it for a central Prometheus.";
    metrics_protection: Switch = Switch::On, "", Range::Words(Switch::WORDS), Dynamic,
        "Whether metrics on an address other than loopback need TLS and a bearer token. With `off`, anyone \
         who can reach the port can read them over plain HTTP.";
    metrics_token_sha256: String = NONE.to_owned(), "", Range::Text { max_bytes: 64 }, Dynamic,
        "SHA-256 of the bearer token for protected metrics, in hex. The command `prometheus` generates the \
         token and sets this.";
    before_start_units: String = NONE.to_owned(), "", Range::Text { max_bytes: 500 }, Dynamic,
        "systemd units to start before the node, for example `network.target app.service`. They are added \
         to Wants= and After= of its unit. Ignored without systemd.";
    before_start_pid_file: String = NONE.to_owned(), "", Range::Text { max_bytes: 500 }, Dynamic,
        "PID file of another service. At each start the node waits until that process runs. After five \
         minutes the start fails and is retried.";
    before_start_pid_file_pause_s: u64 = 0, "s", number(0, BEFORE_START_PAUSE_MAX_S), Dynamic,
        "Extra wait at each start, after the process in before_start_pid_file was found.";
    before_start_pause_s: u64 = 0, "s", number(0, BEFORE_START_PAUSE_MAX_S), Dynamic,
        "Wait at each start, before the node does anything else.";
    before_start_command: String = NONE.to_owned(), "", Range::Text { max_bytes: 1000 }, Dynamic,
        "Command that `sh -c` runs before each start, as the node's user and inside its sandbox, for at \
         most five minutes. If it fails, the node does not start. DKC_DIR holds the node's directory.";
    restart_pause_s: u64 = 2, "s", number(1, BEFORE_START_PAUSE_MAX_S), Dynamic,
        "How long systemd waits before it restarts a failed node. Without systemd, dkc's supervisor starts \
         with a wait of 100 ms.";
    stop_max_s: u64 = 60, "s", number(20, 3_600), Dynamic,
        "How long a stopping node may take to hand over leadership and shut down before systemd kills it. \
         Without systemd, dkc's supervisor waits 20 s.";
    log_level: String = "info".to_owned(), "", Range::Text { max_bytes: 200 }, Dynamic,
        "Log level: error, warn, info, debug or trace. Modules can have their own, for example \
         `info,dkcd::raft=debug`.";
    log_format: LogFormat = LogFormat::Text, "", Range::Words(LogFormat::WORDS), Dynamic,
        "Log each event as a line of text or as a JSON object.";
    memcached_value_max_bytes: u64 = 0, "bytes", number(0, VALUE_MAX_BYTES_LIMIT as u64), SlaveRestart,
        "Size of the largest value that memcached pairs accept, up to value_max_bytes. 0 means \
         value_max_bytes, or 1MiB if that is 64MiB, as in a new cluster.";
    hold_formats: String = FormatHold::OFF.to_owned(), "", Range::Words(FormatHold::WORDS), Dynamic,
        "Keep the data readable for this release, so that a rollback stays possible. Commands that need a \
         newer disk format are refused. `upgrade` sets it.";
    worker_threads: u64 = 0, "threads", number(0, THREADS_MAX as u64), ServerRestart,
        "Threads on which a server handles requests. 0 means the variable DKC_WORKER_THREADS, \
         or else all cores but one, or one thread with fewer than four cores.";
    slave_worker_threads: u64 = 0, "threads", number(0, THREADS_MAX as u64), SlaveRestart,
        "Threads on which a registered slave handles requests. 0 means the variable DKC_WORKER_THREADS, \
         or else half of the cores.";
    fitted_parameters: String = NONE.to_owned(), "", Range::Text { max_bytes: 256 }, Dynamic,
        "The parameters that dkc has fitted to the hosts. dkc maintains this list. Reset it to keep \
         their values as your own.";
    backup_node: String = NONE.to_owned(), "", Range::Text { max_bytes: 16384 }, SlaveRestart,
        "The backup node and its settings. Use `backup enable` to change them. Only that node restarts.";
    moved_namespaces: String = NONE.to_owned(), "", Range::Text { max_bytes: 65536 }, Dynamic,
        "The old and the present name of each namespace that has changed its layout. \
         `modify namespace` maintains this list.";
    apps_without_tls: String = NONE.to_owned(), "", Range::Text { max_bytes: 65536 }, Dynamic,
        "The applications whose pairs on loopback also accept their password without TLS. \
         `register app` adds to this list.";
    pipelines_by_slot: String = NONE.to_owned(), "", Range::Text { max_bytes: 65536 }, SlaveRestart,
        "The namespaces, separated by commas, whose Redis pairs keep a pipeline's order only within each \
         slot, as Redis Cluster does. Scripts and transactions for different tablets then run concurrently.";
}

impl Parameter {
    /// Returns the parameter with this name.
    pub fn named(name: &str) -> Option<&'static Parameter> {
        PARAMETERS.iter().find(|parameter| parameter.name == name)
    }

    /// Returns whether a server or a slave reads the parameter only at its start. The other role still
    /// reloads it, because nodes report their values, and servers pass them on to joining slaves.
    pub(super) fn needs_restart(&self, is_server: bool) -> bool {
        let is_used = match self.readers {
            Readers::All => true,
            Readers::Servers => is_server,
            Readers::Slaves => !is_server,
        };
        is_used && self.change == Change::RestartNeeded
    }

    /// Returns the parameter's default value.
    pub fn default_value(&self) -> Setting {
        self.value_in(&Parameters::default())
    }

    /// Returns this parameter's value in `parameters`.
    pub fn value_in(&self, parameters: &Parameters) -> Setting {
        (self.get)(parameters)
    }

    /// Gives `parameters` the value that this parameter has in `source`.
    pub fn copy(&self, source: &Parameters, parameters: &mut Parameters) {
        (self.set)(parameters, &self.value_in(source));
    }

    /// Converts a value to its stored form, in which a size or time such as `2GiB` is a plain number. An
    /// invalid value is returned unchanged, so that `check` can quote it as it was typed.
    pub fn normalized(&self, value: Setting) -> Setting {
        self.read(&value).unwrap_or(value)
    }

    /// Formats a value for display, such as `256MiB` for `268435456`. Sizes and times are also accepted as
    /// input in this form.
    pub fn spell(&self, value: &Setting) -> String {
        match (Unit::named(self.unit), value) {
            (Some(unit), Setting::Number(number)) => unit.spell(*number),
            _ => value.to_string(),
        }
    }

    /// Describes the allowed values, such as `a time from 10ms to 5s`.
    pub fn allowed(&self) -> String {
        match (Unit::named(self.unit), self.range) {
            (Some(unit), Range::Number { min, max }) => {
                format!("{} from {} to {}", unit.noun(), unit.spell(min), unit.spell(max))
            }
            (_, range) => range.to_string(),
        }
    }

    /// Describes when a change takes effect. The `before_start_*` parameters are `Dynamic` because applying
    /// them restarts nothing, but a node only uses them when it starts.
    pub fn takes_effect(&self) -> String {
        if self.name.starts_with("before_start_") { "next start".into() } else { self.change.to_string() }
    }

    /// Validates a value for this parameter. The error describes the allowed values.
    pub fn check(&self, value: &Setting) -> Result<(), String> {
        self.read(value).map(|_| ())
    }

    /// Validates a value and returns it, with a size or time converted to a plain number.
    fn read(&self, typed: &Setting) -> Result<Setting, String> {
        let value = match (Unit::named(self.unit), typed) {
            (Some(unit), Setting::Text(text)) => {
                Setting::Number(unit.parse(text).map_err(|reason| match reason {
                    UnitError::NotASize | UnitError::NotATime | UnitError::TooLarge => self.refusal(typed),
                    reason => format!("{} cannot be {typed}: {reason}", self.name),
                })?)
            }
            _ => typed.clone(),
        };
        let is_valid = match (self.range, &value) {
            (Range::Number { min, max }, Setting::Number(number)) => (min..=max).contains(number),
            (Range::Words(choices), Setting::Text(word)) => choices.contains(&word.as_str()),
            (Range::Text { max_bytes }, Setting::Text(text)) => {
                !text.is_empty() && text.len() <= max_bytes && !text.chars().any(char::is_control)
            }
            _ => false,
        };
        if is_valid { Ok(value) } else { Err(self.refusal(typed)) }
    }

    fn refusal(&self, value: &Setting) -> String {
        format!("{} is {}, not {}", self.name, self.allowed(), self.spell(value))
    }

    fn set(&self, parameters: &mut Parameters, value: &Setting) -> Result<(), String> {
        if (self.set)(parameters, &self.read(value)?) { Ok(()) } else { Err(self.refusal(value)) }
    }
}

impl RetiredParameter {
    /// Returns the retired parameter with this name.
    pub fn named(name: &str) -> Option<&'static RetiredParameter> {
        RETIRED.iter().find(|retired| retired.name == name)
    }
}

impl Parameters {
    /// Returns the defaults with `overrides` applied. Every name and value is validated, and so is their
    /// combination.
    pub fn with_overrides(overrides: &BTreeMap<String, Setting>) -> Result<Parameters, String> {
        let mut parameters = Parameters::default();
        for (name, value) in overrides {
            Parameter::named(name).ok_or_else(|| unknown_name_message(name))?.set(&mut parameters, value)?;
        }
        parameters.check().map_err(|(_, reason)| reason)?;
        Ok(parameters)
    }

    /// Returns the overrides that give a new cluster the largest values, in addition to the `chosen` ones.
    /// There are none if the operator has chosen the limit, or log segments that are too small for it.
    ///
    /// The defaults in the table stay lower, because existing clusters keep their limit.
    pub fn initial_limits(chosen: &BTreeMap<String, Setting>) -> BTreeMap<String, Setting> {
        let largest = VALUE_MAX_BYTES_LIMIT as u64;
        let mut limits = BTreeMap::from([
            ("value_max_bytes".to_owned(), Setting::Number(largest)),
            ("log_segment_bytes".to_owned(), Setting::Number(largest + SEGMENT_ROOM_BYTES)),
        ]);
        limits.retain(|name, _| !chosen.contains_key(name));
        let all: BTreeMap<String, Setting> = chosen.clone().into_iter().chain(limits.clone()).gather();
        if chosen.contains_key("value_max_bytes") || Parameters::with_overrides(&all).is_err() {
            limits.clear();
        }
        limits
    }

    /// Applies extra checks, currently only of `log_level`, to values that an operator is setting now. Stored
    /// values are exempt, because earlier releases accepted them.
    pub fn check_new(overrides: &BTreeMap<String, Setting>) -> Result<(), String> {
        match overrides.get("log_level") {
            Some(Setting::Text(level)) => check_log_level(level),
            _ => Ok(()),
        }
    }

    /// Replaces sizes and times such as `2GiB` by plain numbers, which earlier releases can read.
    pub fn normalize(overrides: &mut BTreeMap<String, Setting>) {
        for (name, value) in overrides {
            if let Some(parameter) = Parameter::named(name) {
                *value = parameter.normalized(value.clone());
            }
        }
    }

    /// Renders the parameters as YAML, in the form that `node.yaml` uses.
    pub fn to_yaml(&self) -> String {
        serde_yaml::to_string(self).expect("parameters are numbers and words")
    }

    /// Validates each parameter, and then their combination. The error holds the name of the first invalid
    /// parameter and the reason.
    pub fn check(&self) -> Result<(), (&'static str, String)> {
        for parameter in PARAMETERS {
            parameter.check(&parameter.value_in(self)).map_err(|reason| (parameter.name, reason))?;
        }
        self.check_elections()?;
        self.check_serviceout()?;
        self.check_segments()?;
        self.metrics_access()?;
        self.quotas().map_err(|reason| ("quotas", reason))?;
        self.check_before_start()
    }

    /// Returns the quota of each namespace that has one. This cannot fail for validated parameters.
    pub fn quotas(&self) -> Result<Quotas, String> {
        quota::parse(unless_none(&self.quotas).unwrap_or_default())
    }

    /// Returns where metrics are served and who may read them. This cannot fail for validated parameters.
    /// The error holds the name of the invalid parameter and the reason.
    pub fn metrics_access(&self) -> Result<MetricsAccess, (&'static str, String)> {
        let address: IpAddr = self.metrics_address.parse().map_err(|_| {
            let reason =
                format!("metrics_address is an IP address such as 0.0.0.0, not {}", self.metrics_address);
            ("metrics_address", reason)
        })?;
        let token = unless_none(&self.metrics_token_sha256).map(|hex| PasswordHash::try_from(hex.to_owned()));
        let token = token
            .transpose()
            .map_err(|reason| ("metrics_token_sha256", format!("metrics_token_sha256 is {reason}")))?;
        let is_protected = !address.is_loopback() && self.metrics_protection == Switch::On;
        if is_protected && token.is_none() {
            let reason = format!(
                "metrics on {address} need a token: run `prometheus -n CLUSTER --to DIR` to generate one, or \
                 set metrics_protection=off"
            );
            return Err(("metrics_address", reason));
        }
        Ok(MetricsAccess { address, token: token.filter(|_| is_protected) })
    }

    /// Returns `before_start_pid_file`, unless it is `none`.
    pub fn awaited_pid_file(&self) -> Option<&str> {
        unless_none(&self.before_start_pid_file)
    }

    /// Returns `before_start_command`, unless it is `none`.
    pub fn command_before_start(&self) -> Option<&str> {
        unless_none(&self.before_start_command)
    }

    /// Returns `leader_zone`, unless it is `none`.
    pub fn zone_of_leaders(&self) -> Option<&str> {
        unless_none(&self.leader_zone)
    }

    /// Returns `before_start_units`, unless it is `none`.
    pub fn units_before_start(&self) -> Option<&str> {
        unless_none(&self.before_start_units)
    }

    /// Returns the range of the election timeout in milliseconds, extended by `round_trip_ms`.
    ///
    /// With the default timeouts, servers whose `round_trip_ms` is anywhere from 0 to 200 pass
    /// [`Parameters::check_beside`], so a rolling restart can change it within that range.
    pub fn election_ms(&self) -> std::ops::Range<u64> {
        let round_trip_ms = self.round_trip_ms;
        self.election_timeout_min_ms + round_trip_ms * 5 / 4..self.election_timeout_max_ms + round_trip_ms * 2
    }

    /// Returns the length of the leader's read lease in milliseconds, counted from the last confirmation by a
    /// majority.
    ///
    /// A follower that has confirmed the leader votes for no other candidate during its own maximum election
    /// timeout. By default the lease is half as long, which leaves a margin for clock drift.
    pub fn read_lease_ms(&self) -> u64 {
        self.election_ms().start * 9 / 10
    }

    /// Returns whether a leader keeps its lease without gaps at this round-trip time. That takes two round
    /// trips, because heartbeats are one round trip apart and a lease counts from when its heartbeat was
    /// sent.
    pub fn has_lease_over(&self, round_trip_ms: u64) -> bool {
        2 * round_trip_ms + LEASE_MARGIN_MS <= self.read_lease_ms()
    }

    /// Checks that servers with these parameters and servers with `other` can run in one cluster. No leader's
    /// lease may outlast the period in which a follower refuses to vote.
    pub fn check_beside(&self, other: &Parameters) -> Result<(), String> {
        for (leader, follower) in [(self, other), (other, self)] {
            if leader.read_lease_ms() > follower.election_ms().end {
                return Err(format!(
                    "nine tenths of election_timeout_min_ms ({}) of one server are more than election_timeout_max_ms \
                     ({}) of another",
                    leader.election_ms().start,
                    follower.election_ms().end
                ));
            }
        }
        Ok(())
    }

    fn check_elections(&self) -> Result<(), (&'static str, String)> {
        let shortest = self.heartbeat_ms * HEARTBEATS_PER_ELECTION_MIN;
        if self.election_timeout_min_ms < shortest {
            let reason = format!(
                "election_timeout_min_ms is {}, but must be at least {HEARTBEATS_PER_ELECTION_MIN} heartbeats \
                 ({shortest} ms), or one late packet replaces a leader",
                self.election_timeout_min_ms
            );
            return Err(("election_timeout_min_ms", reason));
        }
        if self.election_timeout_max_ms <= self.election_timeout_min_ms {
            let reason = format!(
                "election_timeout_max_ms is {}, but must be more than election_timeout_min_ms ({}), or elections \
                 collide",
                self.election_timeout_max_ms, self.election_timeout_min_ms
            );
            return Err(("election_timeout_max_ms", reason));
        }
        Ok(())
    }

    fn check_serviceout(&self) -> Result<(), (&'static str, String)> {
        match self.serviceout_after_ms {
            0 | SERVICEOUT_AFTER_MIN_MS.. => Ok(()),
            short => {
                let reason = format!(
                    "serviceout_after_ms is {}, but must be 0 or at least {}, so that a restarting server is not removed",
                    Unit::Milliseconds.spell(short),
                    Unit::Milliseconds.spell(SERVICEOUT_AFTER_MIN_MS)
                );
                Err(("serviceout_after_ms", reason))
            }
        }
    }

    fn check_before_start(&self) -> Result<(), (&'static str, String)> {
        if self.awaited_pid_file().is_some_and(|path| !path.starts_with('/')) {
            let reason = format!(
                "before_start_pid_file is {NONE} or begins with /, not {}",
                self.before_start_pid_file
            );
            return Err(("before_start_pid_file", reason));
        }
        let units = self.units_before_start().unwrap_or_default();
        if let Some(unit) = units.split(' ').find(|unit| !unit.is_empty() && !is_systemd_unit(unit)) {
            let reason =
                format!("before_start_units is {NONE} or names of units such as app.service, not {unit}");
            return Err(("before_start_units", reason));
        }
        Ok(())
    }

    fn check_segments(&self) -> Result<(), (&'static str, String)> {
        let segment_min_bytes = self.value_max_bytes + SEGMENT_ROOM_BYTES;
        if self.log_segment_bytes < segment_min_bytes {
            let reason = format!(
                "log_segment_bytes is {}, but must be at least {} to hold a value of value_max_bytes ({})",
                Unit::Bytes.spell(self.log_segment_bytes),
                Unit::Bytes.spell(segment_min_bytes),
                Unit::Bytes.spell(self.value_max_bytes)
            );
            return Err(("log_segment_bytes", reason));
        }
        Ok(())
    }
}

fn unless_none(text: &str) -> Option<&str> {
    (text != NONE).then_some(text)
}

/// Refuses a bare word that is not a log level. The log filter would take it for a module name, and would
/// silence all other modules.
fn check_log_level(text: &str) -> Result<(), String> {
    let is_level = |word: &str| LOG_LEVELS.iter().any(|level| level.eq_ignore_ascii_case(word));
    let mut choices = text.split(',').map(str::trim);
    match choices.find(|word| !word.is_empty() && !word.contains('=') && !is_level(word)) {
        None => Ok(()),
        Some(word) => {
            let levels = LOG_LEVELS.join(" or ");
            Err(format!("log_level is {levels}, or PART=LEVEL after a comma, not {word}"))
        }
    }
}

/// Returns whether `name` is a valid unit name according to `systemd.unit(5)`. The check is strict because
/// the name is written into a unit file.
fn is_systemd_unit(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b":-_.\\@".contains(&byte);
    let kinds = [".service", ".target", ".socket", ".mount", ".path", ".timer", ".device"];
    name.bytes().all(is_allowed) && kinds.iter().any(|kind| name.len() > kind.len() && name.ends_with(kind))
}

fn unknown_name_message(name: &str) -> String {
    if let Some(retired) = RetiredParameter::named(name) {
        return format!("'{name}' is not a parameter any more; {} replaces it", retired.instead);
    }
    let names: Vec<&str> = PARAMETERS.iter().map(|parameter| parameter.name).collect();
    format!("'{name}' is not a parameter; use one of {}", names.join(", "))
}
