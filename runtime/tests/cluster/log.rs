//! Tests that the Raft log stays small under continuous writes, because the entries that the state store has
//! made durable are purged. A follower must catch up nevertheless.

use std::time::{Duration, Instant};

use dkc_cluster::control::{ControlReply, ControlRequest};

use crate::lab::{Lab, Server, wait_for};
use crate::slave::metric;

const VALUE_BYTES: usize = 250_000;
const SEGMENT_BYTES: u64 = 2 << 20;
/// The most that the test writes between two ingestions, so that the log's size does not depend on the speed
/// of the machine.
const ROUND_BYTES: usize = 5 << 20;
/// Far more than the log may keep, which is four segments, the writes between two ingestions, and two spare
/// segments.
const WRITTEN_MIN: usize = 80 << 20;
const LOG_MAX: u64 = 32 << 20;
const INGESTION_TIMEOUT: Duration = Duration::from_secs(60);

fn log_bytes(server: &Server) -> u64 {
    let files = std::fs::read_dir(server.directory.join("data/log")).expect("the log's directory");
    // A segment may be deleted while the directory is being read.
    files.flatten().filter_map(|file| file.metadata().ok()).map(|file| file.len()).sum()
}

#[test]
fn the_log_is_purged_during_continuous_writes() {
    let lab = Lab::bootstrapped(1, 1, |parameters| {
        parameters.log_segment_bytes = SEGMENT_BYTES;
        parameters.persist_interval_ms = 100;
    });
    let server = &lab.servers[0];
    let value = "v".repeat(VALUE_BYTES);
    let (mut written, mut largest) = (0, 0);
    let mut write = |key: &str, value: &str| {
        assert!(matches!(server.set(key, value), ControlReply::Data(_)));
        largest = largest.max(log_bytes(server));
    };
    let is_ingested = || {
        let in_memory = metric(server, "dkc_state_growing_bytes") + metric(server, "dkc_state_frozen_bytes");
        in_memory < VALUE_BYTES as u64
    };
    while written < WRITTEN_MIN {
        for _ in 0..ROUND_BYTES / VALUE_BYTES {
            write(&format!("k{}", written % 7), &value);
            written += VALUE_BYTES;
        }
        // Small writes go on, because a purge must not need a pause.
        let until = Instant::now() + INGESTION_TIMEOUT;
        while !is_ingested() {
            assert!(Instant::now() < until, "no ingestion at {} MB written", written >> 20);
            (0..10).for_each(|_| write("small", "v"));
        }
    }
    assert!(largest < LOG_MAX, "{} MB of log at {} MB written", largest >> 20, written >> 20);
}

/// At its rate limit, the snapshot would take minutes, and the log would outgrow its room many times.
#[test]
fn a_follower_catches_up_although_writes_outrun_the_rate_of_copies() {
    const KEYS: usize = 32;
    let mut lab = Lab::bootstrapped(3, 1, |parameters| {
        parameters.log_segment_bytes = SEGMENT_BYTES;
        parameters.persist_interval_ms = 200;
        parameters.merge_bytes_per_s = 64 << 10;
    });
    let preferred = lab.servers[0].meta().ring.tablets[0].preferred_leader;
    let leader = lab.servers.iter().position(|server| server.entry.node_id == preferred).expect("a member");
    let away = (leader + 1) % 3;
    let tablet = |server: &Server| server.try_status()?.tablets.pop();
    wait_for("the follower has a log", || tablet(&lab.servers[away]).is_some_and(|it| it.applied_index > 0));
    lab.servers[away].kill();
    let (value, mut writes) = ("v".repeat(VALUE_BYTES), 0);
    let mut write = |server: &Server| {
        writes += 1;
        assert!(matches!(server.set(&format!("k{}", writes % KEYS), &value), ControlReply::Data(_)));
        assert!(log_bytes(server) < 2 * LOG_MAX, "{} MB of log", log_bytes(server) >> 20);
    };
    let is_purged = |server: &Server| {
        let ControlReply::Text(metrics) = server.ask(&ControlRequest::Metrics) else { return false };
        let purged = metrics.lines().filter(|line| line.starts_with("dkc_raft_purged_index"));
        purged.filter_map(|line| line.rsplit(' ').next()?.parse().ok()).any(|index: usize| index > KEYS)
    };
    wait_for("the log is purged", || {
        write(&lab.servers[leader]);
        lab.servers.iter().filter(|server| server.is_running()).all(is_purged)
    });

    lab.servers[away].start();
    let (leader, away) = (&lab.servers[leader], &lab.servers[away]);
    wait_for("the leader sends a snapshot, and does not count the replica", || {
        let status = leader.status();
        let is_sending = status.transfers.iter().any(|transfer| transfer.bytes_sent > 0);
        is_sending && status.members.iter().all(|member| member.is_up) && status.tolerates == 0
    });
    wait_for("the follower catches up", || {
        let before = tablet(leader).expect("a replica").last_index;
        write(leader);
        tablet(away).is_some_and(|replica| replica.last_index >= before)
    });
    wait_for("the replica counts", || leader.status().tolerates == 1);
}
