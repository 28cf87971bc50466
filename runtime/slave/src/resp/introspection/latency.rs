//! Implements `SLOWLOG`, `LATENCY`, `INFO commandstats` and `OBJECT FREQ` from the pair's measurements
//! (`activity/mod.rs`). Times are measured in the slave, so they include the network and replication.

use bytes::Bytes;
use dkc_kv::Value;
use dkc_kv::number::parse_exact;
use dkc_resp::slave::{LatencyVerb, SlowLogVerb};

use crate::activity::{CommandTime, SlowEntry};
use crate::resp::{CommandResult, Resp, text};

/// The only event name that `LATENCY` reports. Redis has further ones, such as `fork`.
const EVENT: &str = "command";

fn integer(number: u64) -> Value {
    Value::Integer(i64::try_from(number).unwrap_or(i64::MAX))
}

fn slow_entry(entry: &SlowEntry) -> Value {
    let name = entry.name.split('|').map(|word| text(word.to_uppercase()));
    let others = (entry.pipelined > 1).then(|| text(format!("... ({} pipelined commands)", entry.pipelined)));
    Value::Array(vec![
        integer(entry.id),
        integer(entry.at_ms / 1000),
        integer(entry.duration_us),
        Value::Array(name.chain(entry.key.clone().map(Value::Text)).chain(others).collect()),
        text(entry.client.address()),
        Value::Text(entry.client.name.clone()),
    ])
}

fn histogram(time: &CommandTime) -> [Value; 2] {
    let buckets = time.histogram();
    let calls = buckets.last().map_or(0, |(_, count)| *count);
    let buckets = buckets.into_iter().flat_map(|(bound_us, count)| [integer(bound_us), integer(count)]);
    [
        text(time.name),
        Value::fields([("calls", integer(calls)), ("histogram_usec", Value::Map(buckets.collect()))]),
    ]
}

impl Resp {
    /// Answers `SLOWLOG`. A client sees and resets only the entries of the databases that it may select.
    pub(crate) fn slow_log(&self, verb: SlowLogVerb, args: &[Bytes]) -> CommandResult {
        let is_visible =
            |entry: &SlowEntry| self.admission.may_open(&self.service.name_in_pair(&entry.namespace));
        let mut log = self.service.activity.slow_log();
        let count = match (verb, args) {
            (SlowLogVerb::Len, _) => {
                return Ok(Value::count(log.entries().filter(|item| is_visible(item)).count()));
            }
            (SlowLogVerb::Reset, _) => {
                log.remove_entries(is_visible);
                return Ok(Value::OKAY);
            }
            (SlowLogVerb::Get, []) => 10,
            (SlowLogVerb::Get, [count]) => {
                let count = parse_exact(count).filter(|count| *count >= -1);
                usize::try_from(count.ok_or("ERR count should be greater than or equal to -1")?)
                    .unwrap_or(usize::MAX)
            }
            (SlowLogVerb::Get, _) => {
                return Err(
                    "ERR unknown subcommand or wrong number of arguments for 'get'. Try SLOWLOG HELP.".into(),
                );
            }
        };
        Ok(Value::Array(log.entries().filter(|item| is_visible(item)).take(count).map(slow_entry).collect()))
    }

    pub(crate) fn latency(&self, verb: LatencyVerb, args: &[Bytes]) -> Value {
        let is_named =
            |name: &str| args.iter().any(|word: &Bytes| word.eq_ignore_ascii_case(name.as_bytes()));
        let mut log = self.service.activity.slow_log();
        match (verb, log.spikes.back().copied()) {
            (LatencyVerb::Histogram, _) => {
                // The command times are behind the same lock.
                drop(log);
                let is_wanted = |time: &&CommandTime| {
                    args.is_empty()
                        || is_named(time.name)
                        || time.name.split_once('|').is_some_and(|(item, _)| is_named(item))
                };
                let times = self.service.activity.command_times().sorted();
                Value::Map(times.iter().filter(is_wanted).flat_map(histogram).collect())
            }
            (LatencyVerb::Latest, Some((at_s, duration_ms))) => Value::Array(vec![Value::Array(vec![
                text(EVENT),
                integer(at_s),
                integer(duration_ms),
                integer(log.worst_ms),
            ])]),
            (LatencyVerb::History, _) if is_named(EVENT) => {
                let spike = |(at_s, duration_ms): &(u64, u64)| {
                    Value::Array(vec![integer(*at_s), integer(*duration_ms)])
                };
                Value::Array(log.spikes.iter().map(spike).collect())
            }
            (LatencyVerb::Reset, Some(_)) if args.is_empty() || is_named(EVENT) => {
                log.spikes.clear();
                log.worst_ms = 0;
                Value::Integer(1)
            }
            (LatencyVerb::Reset, _) => Value::Integer(0),
            (LatencyVerb::Doctor, None) => text("No latency spike was recorded.\n"),
            (LatencyVerb::Doctor, Some((_, duration_ms))) => text(format!(
                "Latency spikes: {}. The latest took {duration_ms} ms, and the worst {} ms.\n\
                 SLOWLOG GET names the commands. `dkc top` also shows hot keys, big keys and busy clients, and \
                 `dkc status` shows slow disks and links.\n",
                log.spikes.len(),
                log.worst_ms
            )),
            (LatencyVerb::Latest | LatencyVerb::History, _) => Value::Array(Vec::new()),
        }
    }

    /// Returns the fields of `INFO commandstats`, separated by spaces.
    pub(crate) fn command_fields(&self) -> String {
        let field = |CommandTime { name, calls, total_us, .. }: &CommandTime| {
            let mean_us = *total_us as f64 / *calls as f64;
            format!("cmdstat_{name}:calls={calls},usec={total_us},usec_per_call={mean_us:.2} ")
        };
        self.service.activity.command_times().sorted().iter().map(field).collect()
    }
}
