//! Defines the report that names slow commands, hot keys, big keys and busy clients.
//!
//! *Invariant:* a report contains no values. Its keys and client names are escaped, single-line text.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use dkc_base::ids::{Namespace, SlaveId};
use dkc_base::ordering::Order;
use serde::{Deserialize, Serialize};

/// The most rows in each list of a report.
pub const ACTIVITY_ROWS_MAX: usize = 10;

/// The recent activity of one or more slaves. Each list has its worst row first.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Activity {
    /// The slowest recent commands, with one row for each command and key.
    pub slow_commands: Vec<SlowCommand>,
    /// The keys with the most requests.
    pub hot_keys: Vec<HotKey>,
    /// The keys with the largest values in a single request or reply.
    pub big_keys: Vec<BigKey>,
    /// The connections that cause the most work.
    pub busy_clients: Vec<BusyClient>,
}

/// A command that took longer than the threshold of the slow log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlowCommand {
    /// The slave that served the command.
    pub slave: SlaveId,
    /// The time at which the command ended, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// The time from sending the command to the servers until its reply was ready.
    pub took_us: u64,
    /// The name of the command.
    pub command: String,
    /// The command's first key, if it has one.
    pub key: Option<String>,
    /// The namespace in which the command ran.
    pub namespace: Namespace,
    /// The client's address.
    pub client: String,
}

/// A key with many requests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HotKey {
    /// The key.
    pub key: String,
    /// The key's namespace.
    pub namespace: Namespace,
    /// The rate of requests, estimated from samples.
    pub requests_per_s: u64,
}

/// A key with a large value in a request or reply.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BigKey {
    /// The key.
    pub key: String,
    /// The key's namespace.
    pub namespace: Namespace,
    /// The most bytes that one command has read or written.
    pub bytes: u64,
}

/// A connection with many requests or much data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BusyClient {
    /// The slave to which the client is connected.
    pub slave: SlaveId,
    /// The client's address.
    pub client: String,
    /// The name from `CLIENT SETNAME`, or an empty string.
    pub name: String,
    /// The rate of requests. A request for several keys counts once for each key that is sent separately.
    pub requests_per_s: u64,
    /// The rate of data in its requests and replies.
    pub bytes_per_s: u64,
}

impl BusyClient {
    /// Combines requests and bytes into one measure of work. A request counts as much as 1 KiB of data.
    pub fn work(requests: u64, bytes: u64) -> u64 {
        requests.saturating_mul(1024).saturating_add(bytes)
    }
}

impl Activity {
    /// Combines the reports of several pairs or slaves, and keeps the worst rows of each list.
    pub fn merged(reports: impl IntoIterator<Item = Activity>) -> Activity {
        let (mut rates, mut sizes) = (BTreeMap::<_, u64>::new(), BTreeMap::<_, u64>::new());
        let mut slowest = BTreeMap::new();
        let mut clients = Vec::new();
        for report in reports {
            for HotKey { key, namespace, requests_per_s } in report.hot_keys {
                let sum = rates.entry((namespace, key)).or_default();
                *sum = sum.saturating_add(requests_per_s);
            }
            for BigKey { key, namespace, bytes } in report.big_keys {
                let most = sizes.entry((namespace, key)).or_default();
                *most = bytes.max(*most);
            }
            for slow in report.slow_commands {
                let identity = (slow.namespace.clone(), slow.command.clone(), slow.key.clone());
                let known: &mut SlowCommand = slowest.entry(identity).or_insert_with(|| slow.clone());
                if known.took_us < slow.took_us {
                    *known = slow;
                }
            }
            clients.extend(report.busy_clients);
        }
        let hot = |((namespace, key), requests_per_s)| HotKey { key, namespace, requests_per_s };
        let big = |((namespace, key), bytes)| BigKey { key, namespace, bytes };
        Activity {
            slow_commands: worst(slowest.into_values().collect(), |slow| slow.took_us),
            hot_keys: worst(rates.into_iter().map(hot).collect(), |hot| hot.requests_per_s),
            big_keys: worst(sizes.into_iter().map(big).collect(), |big| big.bytes),
            busy_clients: worst(clients, |busy| BusyClient::work(busy.requests_per_s, busy.bytes_per_s)),
        }
    }
}

fn worst<T>(mut rows: Vec<T>, measure: impl Fn(&T) -> u64) -> Vec<T> {
    rows.order_by_key(|row| Reverse(measure(row)));
    rows.truncate(ACTIVITY_ROWS_MAX);
    rows
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_of_a_key_add_up_over_slaves_and_sizes_do_not() {
        let report = |keys: &[(&str, u64)]| {
            let row = |(key, number): &(&str, u64)| {
                let (key, namespace) = (key.to_string(), Namespace::default());
                let hot = HotKey { key: key.clone(), namespace: namespace.clone(), requests_per_s: *number };
                (hot, BigKey { key, namespace, bytes: *number })
            };
            let (hot_keys, big_keys) = keys.iter().map(row).unzip();
            Activity { hot_keys, big_keys, ..Activity::default() }
        };
        let merged = Activity::merged([report(&[("a", 5), ("b", 4)]), report(&[("b", 3)])]);
        assert_eq!(merged.hot_keys, report(&[("b", 7), ("a", 5)]).hot_keys);
        assert_eq!(merged.big_keys, report(&[("a", 5), ("b", 4)]).big_keys);
    }
}
