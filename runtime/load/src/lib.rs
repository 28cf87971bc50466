//! Implements the load generator of `dkc bench`.
//!
//! It opens many connections, each with a fixed number of requests in flight. It speaks the memcached text
//! protocol and RESP, so it can also measure memcached and Redis. Only the shell uses this crate. It is
//! optimised in a release build, unlike the shell, so that the generator does not limit what it measures.
//!
//! ```text
//! Load ──▶ run ──▶ one task for each connection ──▶ slave, memcached or Redis
//!                    workload ─▶ protocol ─▶ histogram ──▶ Figures
//! ```
//!
//! # Invariants
//!
//! - The generator writes and deletes only keys that start with `bench:`.
//! - It depends on no other crate of dkc, so it shares no parser with the server that it measures.
//!
//! # Where to start reading
//!
//! 1. [`Load`] holds the parameters of a run, and [`Figures`] holds its results.
//! 2. [`run`] starts the connections and adds up their counts.
//! 3. [`subprocess`] runs the same load on a slave's host.

mod cleanup;
mod histogram;
mod protocol;
pub mod subprocess;
mod workload;

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use cleanup::WrittenKeys;
pub use histogram::Histogram;
pub use protocol::Protocol;
use protocol::{ReplyStatus, next_answer, write_get, write_set};
use serde::{Deserialize, Serialize};
pub use subprocess::LoadResult;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use workload::{Generator, Values};

/// Maximum number of connections in one run.
pub const CLIENTS_MAX: u32 = 4096;
/// Maximum number of requests in flight on one connection.
pub const PIPELINE_MAX: u32 = 1024;
/// Maximum number of keys in one read.
pub const KEYS_PER_READ_MAX: u32 = 1000;
/// Timeout per reply, after which the load generator closes the connection.
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Load {
    /// The server's address, as `HOST:PORT`.
    pub target: String,
    pub protocol: Protocol,
    pub clients: u32,
    pub pipeline: u32,
    pub value_bytes: usize,
    /// Keys are `bench:0` to `bench:<keys - 1>`.
    pub keys: u64,
    /// Percentage of requests that are reads.
    pub read_percent: u32,
    /// Number of keys in one read. Each key counts as one operation.
    pub keys_per_read: u32,
    /// Write every key once, in order, instead of random keys for a time.
    pub is_fill: bool,
    /// Whether to delete the written keys afterwards.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub removes: bool,
    /// Keys follow Zipf's law.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_skewed: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_random_values: bool,
    pub duration: Duration,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Figures {
    pub operations: u64,
    pub errors: u64,
    pub misses: u64,
    pub seconds: f64,
    pub operations_per_s: f64,
    pub p50_us: u64,
    pub p99_us: u64,
    pub p99_9_us: u64,
    pub max_us: u64,
    /// The longest time in which no request of the whole run was answered: the outage an application sees
    /// during a failover.
    pub longest_silence_ms: u64,
}

#[derive(Default)]
struct Tally {
    latencies: Histogram,
    errors: u64,
    misses: u64,
    first_error: Option<String>,
}

/// Tracks the time of the latest reply to any client and the longest gap between replies, in microseconds.
#[derive(Default)]
struct ReplyGaps {
    last_us: AtomicU64,
    longest_us: AtomicU64,
}

impl ReplyGaps {
    fn record_reply(&self, now_us: u64) {
        let before = self.last_us.fetch_max(now_us, Ordering::Relaxed);
        self.longest_us.fetch_max(now_us.saturating_sub(before), Ordering::Relaxed);
    }
}

/// Runs the load and returns its figures, with the first error if there were any.
///
/// The future is boxed so that it is compiled in this crate, with optimisation, and not in the caller's.
pub fn run(load: &Load) -> Pin<Box<dyn Future<Output = std::io::Result<LoadResult>> + Send + '_>> {
    Box::pin(run_clients(load))
}

async fn run_clients(load: &Load) -> std::io::Result<LoadResult> {
    // Connect once first, so that a wrong address fails at once instead of producing a run full of errors.
    TcpStream::connect(&load.target).await?;
    let written = Arc::new(WrittenKeys::below(if load.removes { load.keys } else { 0 }));
    let values = if load.has_random_values { Values::random } else { Values::repeated };
    let values = Arc::new(values(load.value_bytes));
    let started = Instant::now();
    let silence = Arc::new(ReplyGaps::default());
    let clients: Vec<_> = (0..load.clients)
        .map(|n| {
            let keys = Keys::new(load, n, written.clone(), values.clone());
            tokio::spawn(run_client(load.clone(), keys, started, silence.clone()))
        })
        .collect();
    let mut sum = Tally::default();
    for client in clients {
        let tally = client.await.map_err(std::io::Error::other)?;
        sum.latencies.merge(&tally.latencies);
        sum.errors += tally.errors;
        sum.misses += tally.misses;
        sum.first_error = sum.first_error.or(tally.first_error);
    }
    let seconds = started.elapsed().as_secs_f64();
    if load.removes
        && let Err(error) = written.remove(&load.target, load.protocol, REPLY_TIMEOUT).await
    {
        sum.errors += 1;
        sum.first_error.get_or_insert(format!("keys bench:N remain: {error}"));
    }
    let operations = sum.latencies.total();
    let figures = Figures {
        operations,
        errors: sum.errors,
        misses: sum.misses,
        seconds,
        operations_per_s: operations as f64 / seconds,
        p50_us: sum.latencies.percentile_us(0.5),
        p99_us: sum.latencies.percentile_us(0.99),
        p99_9_us: sum.latencies.percentile_us(0.999),
        max_us: sum.latencies.max_us(),
        longest_silence_ms: silence.longest_us.load(Ordering::Relaxed) / 1000,
    };
    Ok(LoadResult { figures, first_error: sum.first_error })
}

async fn run_client(load: Load, mut keys: Keys, started: Instant, silence: Arc<ReplyGaps>) -> Tally {
    let mut tally = Tally::default();

    while keys.has_more(started) {
        if let Err(error) = run_connection(&load, started, &mut keys, &mut tally, &silence).await {
            tally.errors += 1;
            tally.first_error.get_or_insert_with(|| error.to_string());
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
    tally
}

async fn run_connection(
    load: &Load,
    started: Instant,
    keys: &mut Keys,
    tally: &mut Tally,
    silence: &ReplyGaps,
) -> std::io::Result<()> {
    let mut stream = TcpStream::connect(&load.target).await?;
    stream.set_nodelay(true)?;
    let (mut out, mut input) = (Vec::new(), Vec::with_capacity(64 * 1024));
    while keys.has_more(started) {
        out.clear();
        let mut open = 0;
        while open < load.pipeline && keys.has_more(started) {
            keys.write_request(load, &mut out);
            open += 1;
        }
        let sent = Instant::now();
        stream.write_all(&out).await?;
        while open > 0 {
            let read = tokio::time::timeout(REPLY_TIMEOUT, stream.read_buf(&mut input)).await;
            if read.map_err(|_| std::io::Error::other("no reply within 30 s"))?? == 0 {
                return Err(std::io::Error::other("the connection was closed"));
            }
            let answered = take_answers(load, &mut input, &mut open, tally);
            if answered > 0 {
                tally.latencies.add(sent.elapsed().as_micros() as u64, answered);
                silence.record_reply(started.elapsed().as_micros() as u64);
            }
        }
    }
    Ok(())
}

/// Generates one client's requests: random keys until the time is up or, for a fill, each key of its share
/// once.
struct Keys {
    generator: Generator,
    values: Arc<Values>,
    fill: Option<std::iter::StepBy<std::ops::Range<u64>>>,
    next_fill: Option<u64>,
    written: Arc<WrittenKeys>,
    duration: Duration,
}

impl Keys {
    fn new(load: &Load, client: u32, written: Arc<WrittenKeys>, values: Arc<Values>) -> Keys {
        let mut fill =
            load.is_fill.then(|| (u64::from(client)..load.keys).step_by(load.clients.max(1) as usize));
        Keys {
            generator: Generator::of_client(client),
            values,
            next_fill: fill.as_mut().and_then(Iterator::next),
            fill,
            written,
            duration: load.duration,
        }
    }

    fn has_more(&self, started: Instant) -> bool {
        match self.fill {
            Some(_) => self.next_fill.is_some(),
            None => started.elapsed() < self.duration,
        }
    }

    fn write_request(&mut self, load: &Load, out: &mut Vec<u8>) {
        if let (Some(fill), Some(key)) = (&mut self.fill, self.next_fill) {
            self.next_fill = fill.next();
            return self.write_set(load, out, key);
        }
        if self.generator.next() % 100 < u64::from(load.read_percent) {
            let keys: Vec<String> =
                (0..load.keys_per_read).map(|_| format!("bench:{}", self.random_key(load))).collect();
            write_get(load.protocol, out, &keys);
        } else {
            let key = self.random_key(load);
            self.write_set(load, out, key);
        }
    }

    fn write_set(&mut self, load: &Load, out: &mut Vec<u8>, key: u64) {
        self.written.note(key);
        write_set(load.protocol, out, &format!("bench:{key}"), self.values.pick(&mut self.generator));
    }

    fn random_key(&mut self, load: &Load) -> u64 {
        if load.is_skewed {
            self.generator.skewed_key(load.keys)
        } else {
            self.generator.uniform_key(load.keys)
        }
    }
}

/// Removes all complete replies from the input. Returns the number of keys that they answered, counting both
/// hits and misses.
fn take_answers(load: &Load, input: &mut Vec<u8>, open: &mut u32, tally: &mut Tally) -> u64 {
    let (mut used, mut answered) = (0, 0);
    while let Some(answer) = next_answer(load.protocol, &input[used..]) {
        let requested = if answer.is_read { u64::from(load.keys_per_read) } else { 1 };
        match answer.seen {
            ReplyStatus::Error => {
                tally.errors += 1;
                let text = String::from_utf8_lossy(&input[used..used + answer.length]).trim().to_owned();
                tally.first_error.get_or_insert(text);
            }
            ReplyStatus::Answered => {
                tally.misses += if answer.is_read { requested.saturating_sub(answer.values) } else { 0 };
                answered += requested;
            }
        }
        used += answer.length;
        *open = open.saturating_sub(1);
    }
    input.drain(..used);
    answered
}
