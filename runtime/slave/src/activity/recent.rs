//! Finds the hot keys, big keys and busy clients of the last 10 to 20 seconds.

use std::time::{Duration, Instant};

use dkc_base::ids::SlaveId;
use dkc_base::text::in_one_line;
use dkc_cluster::control::{ACTIVITY_ROWS_MAX, Activity, BigKey, BusyClient, HotKey};
use dkc_kv::Key;

use super::meter::ClientLabel;
use super::top_list::{Row, TopList};
use super::{KeyRef, Meter, shortened_key};

/// Requests are counted in periods of this length. Reports cover the current period and the previous one.
const PERIOD: Duration = Duration::from_secs(10);
/// A key is reported as big if one command's written and returned data total at least this size.
const BIG_MIN_BYTES: usize = 10 * 1024;
/// Controls the sampling of hot keys. At the start of a period every request is sampled. After this many
/// requests, one in two is sampled on average, after twice as many one in three, and so on. A million
/// requests thus cost about 25,000 samples.
const REQUESTS_PER_SAMPLING_STEP: u64 = 4096;
/// A key with fewer samples is not reported as hot, because its rate would be mostly noise.
const SAMPLES_MIN: u64 = 4;

#[derive(Clone)]
struct KeyRequests {
    key: Key,
    samples: u64,
    requests: u64,
}

impl Row for KeyRequests {
    fn weight(&self) -> u64 {
        self.requests
    }
    fn add_previous_period(&mut self, earlier: &Self) {
        self.samples += earlier.samples;
        self.requests += earlier.requests;
    }
}

#[derive(Clone)]
struct KeySize {
    key: Key,
    bytes: u64,
}

impl Row for KeySize {
    fn weight(&self) -> u64 {
        self.bytes
    }
    fn add_previous_period(&mut self, earlier: &Self) {
        self.bytes = self.bytes.max(earlier.bytes);
    }
}

#[derive(Clone)]
struct ClientLoad {
    client: ClientLabel,
    requests: u64,
    bytes: u64,
}

impl Row for ClientLoad {
    fn weight(&self) -> u64 {
        BusyClient::work(self.requests, self.bytes)
    }
    fn add_previous_period(&mut self, earlier: &Self) {
        self.requests += earlier.requests;
        self.bytes += earlier.bytes;
    }
}

/// The load of one pair.
#[derive(Default)]
pub(super) struct RecentLoad {
    /// The start of the time that the lists cover, and the end of the current period.
    span: Option<(Instant, Instant)>,
    hot: TopList<KeyRequests>,
    big: TopList<KeySize>,
    clients: TopList<ClientLoad>,
    /// The number of key accesses in the current period, sampled or not.
    requests: u64,
    /// The number of requests to skip before the next sample.
    skip: u64,
    /// The current average distance between samples. The next sample counts as this many requests.
    gap: u64,
    random: u64,
}

impl RecentLoad {
    /// Begins a new period if the current one is over. Call this before any other method.
    pub(crate) fn advance(&mut self, now: Instant) {
        match self.span {
            Some((_, end)) if now < end => return,
            Some((_, end)) if now < end + PERIOD => {
                self.span = Some((end - PERIOD, now + PERIOD));
                self.hot.rotate();
                self.big.rotate();
                self.clients.rotate();
            }
            _ => *self = RecentLoad { span: Some((now, now + PERIOD)), ..RecentLoad::default() },
        }
        (self.requests, self.skip, self.gap) = (0, 0, 1);
    }

    pub(crate) fn record_key(&mut self, key: KeyRef<'_>, bytes: usize) {
        let fingerprint = || dkc_kv::fingerprint(key.0.as_str(), key.1);
        if bytes >= BIG_MIN_BYTES {
            let row = self.big.row(fingerprint(), || KeySize { key: shortened_key(key), bytes: 0 });
            row.bytes = row.bytes.max(bytes as u64);
        }
        self.requests += 1;
        if self.skip > 0 {
            self.skip -= 1;
            return;
        }
        let row =
            self.hot.row(fingerprint(), || KeyRequests { key: shortened_key(key), samples: 0, requests: 0 });
        row.samples += 1;
        row.requests += self.gap;
        // The gaps are random, so that a client that cycles through its keys is sampled evenly.
        self.gap = 1 + self.requests / REQUESTS_PER_SAMPLING_STEP;
        self.random = dkc_resp::next_seed(self.random);
        self.skip = (self.random >> 16) % (2 * self.gap - 1);
    }

    pub(crate) fn record_client(&mut self, meter: &Meter, requests: usize, bytes: usize) {
        let client = &meter.client;
        let row = self.clients.row(client.connection, || ClientLoad {
            client: client.clone(),
            requests: 0,
            bytes: 0,
        });
        row.requests += requests as u64;
        row.bytes += bytes as u64;
        // Update the row if the client has changed its name. Comparing addresses is enough: the row keeps the
        // old name's bytes alive, so a new name cannot have the same address.
        if !std::ptr::eq(&*row.client.name, &*client.name) {
            row.client.name = client.name.clone();
        }
    }

    /// Returns a report without slow commands.
    pub(crate) fn report(&self, slave: SlaveId, now: Instant) -> Activity {
        let covered = self.span.map_or(Duration::ZERO, |(started, _)| now.saturating_duration_since(started));
        let per_s = |count: u64| count.saturating_mul(1000).div_ceil((covered.as_millis() as u64).max(1000));
        let hot = |row: KeyRequests| HotKey {
            key: in_one_line(&row.key.bytes),
            namespace: row.key.namespace,
            requests_per_s: per_s(row.requests),
        };
        let big = |row: KeySize| BigKey {
            key: in_one_line(&row.key.bytes),
            namespace: row.key.namespace,
            bytes: row.bytes,
        };
        let busy = |row: ClientLoad| BusyClient {
            slave,
            client: row.client.address(),
            name: in_one_line(&row.client.name),
            requests_per_s: per_s(row.requests),
            bytes_per_s: per_s(row.bytes),
        };
        let hottest = self.hot.heaviest(ACTIVITY_ROWS_MAX).into_iter();
        Activity {
            slow_commands: Vec::new(),
            hot_keys: hottest.filter(|row| row.samples >= SAMPLES_MIN).map(hot).collect(),
            big_keys: self.big.heaviest(ACTIVITY_ROWS_MAX).into_iter().map(big).collect(),
            busy_clients: self.clients.heaviest(ACTIVITY_ROWS_MAX).into_iter().map(busy).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(name: impl Into<String>) -> Key {
        Key { namespace: Default::default(), bytes: name.into().into() }
    }

    fn record(load: &mut RecentLoad, key: &Key, bytes: usize) {
        load.record_key((&key.namespace, &key.bytes), bytes);
    }

    #[test]
    fn a_key_with_a_fiftieth_of_a_million_requests_is_found_with_its_rate() {
        let (mut load, started) = (RecentLoad::default(), Instant::now());
        load.advance(started);
        for number in 0..1_000_000 {
            // The hot key comes at a fixed interval, which a fixed gap between samples could miss.
            record(&mut load, &key(if number % 50 == 7 { "hot".into() } else { number.to_string() }), 10);
        }
        let report = load.report(SlaveId(0), started + Duration::from_secs(5));
        let [HotKey { key, requests_per_s, .. }] = &report.hot_keys[..] else { panic!("{report:?}") };
        assert!(key == "hot" && (3200..=4800).contains(requests_per_s), "{report:?}");
    }

    #[test]
    fn a_key_is_reported_escaped_and_truncated_for_two_periods() {
        let (mut load, started) = (RecentLoad::default(), Instant::now());
        load.advance(started);
        record(&mut load, &key(format!("\u{1b}[2J\n{}", "k".repeat(60_000))), BIG_MIN_BYTES);
        record(&mut load, &key("small"), BIG_MIN_BYTES - 1);
        let mut big_keys_after = |time: Duration| {
            load.advance(started + time);
            load.report(SlaveId(0), started + time)
                .big_keys
                .into_iter()
                .map(|row| row.key)
                .collect::<Vec<_>>()
        };
        assert_eq!(big_keys_after(PERIOD), [format!("\\u{{1b}}[2J\\n{}...", "k".repeat(195))]);
        assert!(big_keys_after(2 * PERIOD).is_empty());
    }
}
