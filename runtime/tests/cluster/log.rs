//! Tests that the Raft log stays small under continuous writes, because the entries that the state store has
//! made durable are purged.

use std::time::{Duration, Instant};

use dkc_cluster::control::ControlReply;

use crate::lab::{Lab, Server};

const VALUE_BYTES: usize = 250_000;
const SEGMENT_BYTES: u64 = 2 << 20;
/// Far more than the log may keep, which is four segments, the writes between two ingestions, and two spare
/// segments.
const WRITTEN_MIN: usize = 80 << 20;
const LOG_MAX: u64 = 32 << 20;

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
    let (mut written, mut largest, started) = (0, 0, Instant::now());
    // Write for at least a second, so that even a fast run has several rounds.
    while written < WRITTEN_MIN || started.elapsed() < Duration::from_secs(1) {
        assert!(matches!(server.set(&format!("k{}", written % 7), &value), ControlReply::Data(_)));
        written += VALUE_BYTES;
        largest = largest.max(log_bytes(server));
    }
    assert!(largest < LOG_MAX, "{} MB of log at {} MB written", largest >> 20, written >> 20);
}
