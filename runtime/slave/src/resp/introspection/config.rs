//! Implements `CONFIG GET` and `CONFIG SET`. Only the operator can change parameters, so a client may set a
//! parameter only to its current value. There are two exceptions. A client may change
//! `notify-keyspace-events`, which the cluster stores (`key_events.rs`). It may also change the settings of
//! the slow log and the latency monitor, which the slave keeps in memory until it reopens the pair.

use std::ops::RangeInclusive;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use dkc_kv::Value;
use dkc_kv::events::KeyEvents;
use dkc_kv::glob::matches;
use dkc_kv::number::parse_exact;
use dkc_kv::quota::Policy;
use dkc_resp::units::size_bytes;

use crate::activity::SLOW_LOG_MAX;
use crate::databases::DATABASES;
use crate::keys::NOT_COUNTED;
use crate::resp::answer::error_message;
use crate::resp::{CommandResult, Resp, SYNTAX, text};

const EVENTS: &str = "notify-keyspace-events";
const SLOW_THRESHOLD: &str = "slowlog-log-slower-than";
const SLOW_LENGTH: &str = "slowlog-max-len";
const SPIKE_THRESHOLD: &str = "latency-monitor-threshold";

fn number_in(word: &[u8], range: RangeInclusive<i64>) -> Result<i64, String> {
    let number = parse_exact(word).ok_or("argument couldn't be parsed into an integer")?;
    let out_of_range = || format!("argument must be between {} and {} inclusive", range.start(), range.end());
    if range.contains(&number) { Ok(number) } else { Err(out_of_range()) }
}

/// Whether `wanted` is a spelling of the setting's current value.
fn is_in_effect(name: &str, value: &str, wanted: &[u8]) -> bool {
    let wanted = String::from_utf8_lossy(wanted).to_ascii_lowercase();
    match name {
        "maxmemory" | "proto-max-bulk-len" => size_bytes(&wanted) == size_bytes(value),
        _ => wanted == value,
    }
}

impl Resp {
    /// Returns the names and values of the settings that `is_requested` selects.
    async fn settings(
        &self,
        is_requested: impl Fn(&str) -> bool,
    ) -> Result<Vec<(&'static str, String)>, String> {
        let quota = if is_requested("maxmemory") || is_requested("maxmemory-policy") {
            let quota = self.service.quota_for_stats(&self.namespace).await;
            quota.ok_or_else(|| format!("CLUSTERDOWN the quota is unknown, because {NOT_COUNTED}"))?
        } else {
            None
        };
        let (slow_us, slow_length, spike_ms) = {
            let log = self.service.activity.slow_log();
            (log.threshold_us, log.entries_max(), log.spike_threshold_ms)
        };
        let all = [
            ("appendonly", "yes".to_owned()),
            ("appendfsync", "always".to_owned()),
            ("cluster-enabled", if self.service.emulation.is_cluster() { "yes" } else { "no" }.to_owned()),
            ("databases", DATABASES.to_string()),
            (SPIKE_THRESHOLD, spike_ms.to_string()),
            ("maxclients", self.service.connections_max.load(Ordering::Relaxed).to_string()),
            ("maxmemory", quota.map_or(0, |quota| quota.bytes_max).to_string()),
            ("maxmemory-policy", quota.map_or(Policy::Refuse, |quota| quota.policy).in_redis().to_owned()),
            (
                EVENTS,
                if is_requested(EVENTS) {
                    Box::pin(self.restore_key_events(&["*".into()])).await?;
                    self.key_events().await.map_err(|error| error_message(&error))?
                } else {
                    String::new()
                },
            ),
            ("port", self.tcp_port().to_string()),
            ("proto-max-bulk-len", self.service.value_max_bytes.to_string()),
            // Only a standby reports itself as a replica, and it refuses writes.
            ("replica-read-only", "yes".to_owned()),
            ("save", String::new()),
            ("slave-read-only", "yes".to_owned()),
            (SLOW_THRESHOLD, slow_us.to_string()),
            (SLOW_LENGTH, slow_length.to_string()),
            ("timeout", self.service.timeouts.idle().as_secs().to_string()),
        ];
        Ok(all.into_iter().filter(|(name, _)| is_requested(name)).collect())
    }

    pub(crate) async fn config_get(&self, patterns: &[Bytes]) -> CommandResult {
        let found = self
            .settings(|name| {
                patterns.iter().any(|pattern| matches(&pattern.to_ascii_lowercase(), name.as_bytes()))
            })
            .await?;
        Ok(Value::fields(found.into_iter().map(|(name, value)| (name, text(value)))))
    }

    pub(crate) async fn config_set(&self, args: &[Bytes]) -> CommandResult {
        let (pairs, []) = args.as_chunks() else { return Err(SYNTAX.into()) };
        let (mut events, mut numbers) = (None, Vec::new());
        for [name, wanted] in pairs {
            let name = String::from_utf8_lossy(name);
            let failed = |reason: &str| {
                format!("ERR CONFIG SET failed (possibly related to argument '{name}') - {reason}")
            };
            match self.settings(|known| name.eq_ignore_ascii_case(known)).await?.pop() {
                None => {
                    return Err(format!(
                        "ERR Unknown option or number of arguments for CONFIG SET - '{name}'"
                    ));
                }
                Some((EVENTS, _)) => {
                    events = Some(
                        KeyEvents::parse(wanted, self.database as u8)
                            .ok_or_else(|| failed("Invalid event class character. Use 'Ag$lshzxeKEtmdn'."))?,
                    )
                }
                Some((known @ (SLOW_THRESHOLD | SLOW_LENGTH | SPIKE_THRESHOLD), _)) => {
                    let range = match known {
                        SLOW_THRESHOLD => -1..=i64::MAX,
                        SLOW_LENGTH => 0..=SLOW_LOG_MAX as i64,
                        _ => 0..=i64::MAX,
                    };
                    numbers.push((known, number_in(wanted, range).map_err(|reason| failed(&reason))?));
                }
                Some(("cluster-enabled" | "databases", _)) => {
                    return Err(failed("can't set immutable config"));
                }
                Some((known, value)) if is_in_effect(known, &value, wanted) => {}
                Some(_) => return Err(failed("parameters are set with dkc")),
            }
        }
        if let Some(events) = events {
            Box::pin(self.set_key_events(events.to_string())).await?;
        }
        let mut log = self.service.activity.slow_log();
        for (name, number) in numbers {
            match name {
                SLOW_THRESHOLD => log.threshold_us = number,
                SLOW_LENGTH => log.set_entries_max(number as usize),
                _ => log.spike_threshold_ms = number as u64,
            }
        }
        Ok(Value::OKAY)
    }
}
