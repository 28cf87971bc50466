//! `bench` loads a slave's memcached listener with many clients, and prints throughput and latencies. Like an
//! application, the load generator runs on the slave's host. The slave may be on this machine, on another
//! host, or started just for this run.

mod idle_slaves;
mod own_slave;
mod place;

use std::time::Duration;

use dkc_base::ids::Namespace;
use dkc_base::units::Unit;
use dkc_load::{Figures, Load, LoadResult, Protocol};
use own_slave::OwnSlave;
use place::{LoadLocation, run_on_host};
use serde::Serialize;

use crate::errors::changes::{self, Change};
use crate::errors::{CommandError, codes};
use crate::execution::session::Session;
use crate::ui::{Format, Listing};
use crate::words::arguments::OptionalCluster;
use crate::words::syntax::{Mark, Syntax};

/// Measure a cluster's throughput and latency through a slave
///
/// Writes keys `bench:0` to `bench:KEYS-1` in the namespace `dkc-bench`, reads them with --reads, and removes
/// them afterwards. Each connection keeps a fixed number of requests in flight. The longest silence is the
/// longest time without any reply: the outage that applications see during a failover.
///
/// A temporary slave is started on this machine; it needs the cluster's authority key and network access to
/// the servers. If a slave has a memcached pair for `dkc-bench`, the load runs on that slave's host instead.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "EXAMPLES\n  bench -n c0\n  bench -n c0 --clients 64 --pipeline 16 --reads 90 --seconds 10\n  bench -n c0 --own-slave\n  bench --address 127.0.0.1:11211\n  bench --address redis://127.0.0.1:6379      # a peer, with the same loader"
)]
#[command(add = syntax().mark(Mark::NotOnPage))]
pub struct Args {
    #[command(flatten)]
    pub of: OptionalCluster,
    /// Use this memcached listener instead; prefix redis:// for a RESP server, redis+waitaof:// to follow
    /// each write by WAITAOF 1 1
    #[arg(short = 'a', long, value_name = "ADDRESS:PORT")]
    pub address: Option<String>,
    /// Start a slave on this machine for the run instead of using one of the cluster's
    #[arg(long, conflicts_with = "address")]
    pub own_slave: bool,
    /// Also simulate N idle slaves on this machine, which only follow the ring
    #[arg(long, value_name = "N", conflicts_with = "address", value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub idle_slaves: Option<u32>,
    /// Number of concurrent connections
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=i64::from(dkc_load::CLIENTS_MAX)))]
    pub clients: u32,
    /// Requests in flight per connection
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=i64::from(dkc_load::PIPELINE_MAX)))]
    pub pipeline: u32,
    /// Percentage of reads; the rest are writes
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u32).range(0..=100))]
    pub reads: u32,
    /// Keys per read request; each counts as one operation
    #[arg(long, value_name = "KEYS", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=i64::from(dkc_load::KEYS_PER_READ_MAX)))]
    pub multiget: u32,
    /// Use a few keys far more often than the rest (Zipf's law), as applications do
    #[arg(long, conflicts_with = "fill")]
    pub skewed: bool,
    /// Write random bytes, which cannot be compressed, instead of one repeated letter
    #[arg(long)]
    pub random_values: bool,
    /// Write every key once, in order, then stop
    #[arg(long, conflicts_with_all = ["reads", "seconds", "multiget"])]
    pub fill: bool,
    /// Afterwards remove the keys that were written (default, except with --fill)
    #[arg(long, conflicts_with = "keep")]
    pub remove: bool,
    /// Keep them
    #[arg(long)]
    pub keep: bool,
    /// Size of each value, such as 100 or 4KiB
    #[arg(long, default_value_t = 100, value_parser = parse_value_size)]
    pub size: u32,
    /// Number of distinct keys
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..=1_000_000_000))]
    pub keys: u64,
    /// How long to run, in seconds or as a time such as 2m
    #[arg(long, default_value_t = 10, value_parser = parse_run_time)]
    pub seconds: u64,
}

/// Returns the namespace of the load, in which it cannot evict an application's keys.
fn namespace() -> Namespace {
    "dkc-bench".parse().expect("a valid name")
}

fn syntax() -> Syntax {
    Syntax::new()
        .verbs("benchmark")
        .mark(Mark::ExactTarget)
        .search("perf performance stress")
        .idiom("check perf|performance", "")
        .idiom("run bench|benchmark", "")
        .idiom("load|stress test", "")
        .at_prompt()
        .idiom("redis-benchmark", "")
}

fn parse_value_size(word: &str) -> Result<u32, String> {
    match crate::words::arguments::parse_size(word)? {
        bytes @ 1..=1_048_576 => Ok(bytes as u32),
        _ => Err("expected a size from 1B to 1MiB".into()),
    }
}

fn parse_run_time(word: &str) -> Result<u64, String> {
    match Unit::Seconds.parse(word).map_err(|error| error.to_string())? {
        seconds @ 1..=86_400 => Ok(seconds),
        _ => Err("expected a time from 1s to 24h".into()),
    }
}

#[derive(Serialize)]
struct Row<'a> {
    target: &'a str,
    clients: u32,
    pipeline: u32,
    reads_percent: u32,
    keys_per_read: u32,
    value_bytes: u32,
    #[serde(flatten)]
    figures: &'a Figures,
}

pub(crate) async fn run(session: &mut Session, mut args: Args) -> Result<(), CommandError> {
    args.remove |= !args.keep && !args.fill;
    let place = match &args.address {
        Some(address) => {
            let (target, protocol) = parse_target(address);
            LoadLocation::Local { target, protocol }
        }
        None => {
            let name = session.cluster_name(args.of.name.as_ref())?;
            place::choose(&session.inventory()?, &name, args.own_slave)?
        }
    };
    let _idle = match args.idle_slaves {
        Some(count) => {
            idle_slaves::start(session, &session.cluster_name(args.of.name.as_ref())?, count).await?
        }
        None => Vec::new(),
    };
    // The load generator has its own connections, possibly on another host, so its writes are noted here.
    if args.fill || args.remove || args.reads < 100 {
        changes::note(Change::Write);
    }
    let (target, ran) = match place {
        LoadLocation::Local { target, protocol } => {
            let load = args.load(target.clone(), protocol);
            (target, run_here(&load).await?)
        }
        LoadLocation::Hosts(slaves) => run_on_host(session, &args, &slaves).await?,
        LoadLocation::OwnSlave(name) => {
            let slave = OwnSlave::start(session, &name).await?;
            let ran = run_here(&args.load(slave.listen.clone(), Protocol::Memcache)).await;
            slave.end().await;
            (format!("{name} (own slave)"), ran?)
        }
    };
    report(session, &args, &target, &ran)
}

impl Args {
    fn load(&self, target: String, protocol: Protocol) -> Load {
        Load {
            target,
            protocol,
            clients: self.clients,
            pipeline: self.pipeline,
            value_bytes: self.size as usize,
            keys: self.keys,
            read_percent: self.reads,
            keys_per_read: self.multiget,
            is_fill: self.fill,
            removes: self.remove,
            is_skewed: self.skewed,
            has_random_values: self.random_values,
            duration: Duration::from_secs(self.seconds),
        }
    }
}

async fn run_here(load: &Load) -> Result<LoadResult, CommandError> {
    dkc_load::run(load).await.map_err(|cause| {
        bench_error(format!("bench of {}", load.target))
            .cause(cause.to_string())
            .now("no request was sent")
            .next("status slave     (is it running?)")
    })
}

fn bench_error(message: String) -> CommandError {
    CommandError::new(&codes::FAILED_BENCH, message)
}

fn report(session: &Session, args: &Args, target: &str, ran: &LoadResult) -> Result<(), CommandError> {
    let figures = &ran.figures;
    session.show(Format::Table, &listing(args, target, figures));
    let Some(error) = &ran.first_error else { return Ok(()) };
    let all = figures.errors + figures.operations;
    Err(bench_error(format!("bench of {target}: {} of {all} requests failed", figures.errors))
        .cause(error.clone()))
}

fn listing(args: &Args, target: &str, figures: &Figures) -> Listing {
    let mut listing = Listing::new(&[
        "TARGET",
        "OPS/S",
        "P50",
        "P99",
        "P99.9",
        "MAX",
        "LONGEST SILENCE",
        "MISSES",
        "ERRORS",
    ]);
    let ms = |us: u64| format!("{}.{:02} ms", us / 1000, us % 1000 / 10);
    let row = vec![
        target.to_owned(),
        format!("{:.0}", figures.operations_per_s),
        ms(figures.p50_us),
        ms(figures.p99_us),
        ms(figures.p99_9_us),
        ms(figures.max_us),
        format!("{} ms", figures.longest_silence_ms),
        figures.misses.to_string(),
        figures.errors.to_string(),
    ];
    let document = Row {
        target,
        clients: args.clients,
        pipeline: args.pipeline,
        reads_percent: args.reads,
        keys_per_read: args.multiget,
        value_bytes: args.size,
        figures,
    };
    listing.push(row, document);
    listing
}

fn parse_target(address: &str) -> (String, Protocol) {
    match address.split_once("://") {
        Some(("redis", rest)) => (rest.to_owned(), Protocol::Redis),
        Some(("redis+waitaof", rest)) => (rest.to_owned(), Protocol::RedisDurable),
        Some((_, rest)) => (rest.to_owned(), Protocol::Memcache),
        None => (address.to_owned(), Protocol::Memcache),
    }
}
