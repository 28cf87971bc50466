//! Tests servers that are far apart: whether requests are answered, their latency, and the time to replace a
//! dead leader.

use std::cell::Cell;
use std::time::Duration;

use dkc_cluster::config::ReadPolicy;
use dkc_kv::{Command, Expiry, Read, StoreMode, Write};
use dkc_platform::simulation;
use dkc_platform::simulation::process::CrashKind;
use tokio::time::Instant;

use crate::clients::{Client, key};
use crate::cluster::Cluster;

const KEYS: u32 = 10;
const STEADY: Duration = Duration::from_secs(20);
/// The time that steady disks and the other network links add to a request.
const SLACK: Duration = Duration::from_millis(25);
/// The time that unsteady disks may add: one sync that is in progress, and the write's own sync.
const SLOW_SYNCS: Duration = Duration::from_millis(2 * simulation::disk::SYNC_SLOW_MAX_MS);
/// The time from a power cut to the next leader, without network latency.
const ELECTION: Duration = Duration::from_millis(1_500);

fn command(number: u32, is_write: bool) -> Command {
    let key = key(number % KEYS);
    if is_write {
        Command::Write(Write::Store {
            key,
            mode: StoreMode::Set,
            flags: 0,
            expiry: Expiry::Never,
            value: number.to_string().into(),
        })
    } else {
        Command::Read(Read::Get { key })
    }
}

/// Uses the cluster for this duration, and returns the latencies of the slowest read and the slowest write.
async fn longest(client: &Client, during: Duration) -> [Duration; 2] {
    let (mut longest, until, mut number) = ([Duration::ZERO; 2], Instant::now() + during, 0);
    while Instant::now() < until {
        for (is_write, longest) in [false, true].into_iter().zip(&mut longest) {
            let since = Instant::now();
            client.execute(command(number, is_write)).await.expect("it is answered");
            *longest = since.elapsed().max(*longest);
        }
        number += 1;
    }
    longest
}

/// Returns the longest latencies, first in a steady state and then after a server has lost power.
async fn play(
    policy: ReadPolicy,
    round_trip: Duration,
    allowed_ms: u64,
    is_steady: bool,
) -> [[Duration; 2]; 2] {
    let cluster = Cluster::with_latency(policy, round_trip, allowed_ms);
    cluster.found().await.expect("it is founded");
    cluster
        .all()
        .iter()
        .for_each(|member| simulation::world().disk(member.host()).lock().is_steady = is_steady);
    let client = Client::new(1, &cluster, cluster.initial_members.clone());
    longest(&client, Duration::from_secs(3)).await;
    let steady = longest(&client, STEADY).await;
    cluster.all()[0].end(CrashKind::PowerCut);
    [steady, longest(&client, Duration::from_secs(5)).await]
}

#[test]
fn reads_and_writes_are_answered_at_any_network_latency() {
    check_latencies(ReadPolicy::Index);
    check_latencies(ReadPolicy::Lease);
}

fn check_latencies(policy: ReadPolicy) {
    for (round_trip_ms, allowed_ms) in [(0, 0), (20, 0), (80, 0), (120, 120), (200, 200), (200, 0)] {
        let round_trip = Duration::from_millis(round_trip_ms);
        for (seed, slack) in [(1, SLACK), (2, SLACK + SLOW_SYNCS), (3, SLACK)] {
            let found = Cell::default();
            simulation::run(seed, || async {
                found.set(play(policy, round_trip, allowed_ms, slack == SLACK).await)
            });
            let [[read, write], [read_after_partition, _]] = found.get();
            println!(
                "{round_trip_ms} ms, {allowed_ms} allowed, seed {seed}: {read:?} {write:?} {read_after_partition:?}"
            );
            // If the configured round-trip time is too short, reads have to wait, but they are still
            // answered.
            if allowed_ms > 0 || round_trip_ms <= 100 {
                let confirmation = if policy == ReadPolicy::Lease { round_trip / 2 } else { round_trip };
                assert!(read <= slack + confirmation && write <= slack + round_trip);
                assert!(read_after_partition <= ELECTION + round_trip * 10);
            }
        }
    }
}
