//! The Raft log stays small while writes go on without a pause: what the state store has made durable is
//! purged.

use std::time::{Duration, Instant};

use dkc_cluster::control::ControlReply;

use crate::lab::{Lab, Server};

const VALUE_BYTES: usize = 250_000;
const SEGMENT_BYTES: u64 = 2 << 20;
/// Far more than the log may keep: four segments, what comes in between two ingestions, and two spares.
const WRITTEN_MIN: usize = 80 << 20;
const LOG_MAX: u64 = 32 << 20;

fn log_bytes(server: &Server) -> u64 {
    let files = std::fs::read_dir(server.directory.join("data/log")).expect("the log's directory");
    // Segments come and go.
    files.flatten().filter_map(|file| file.metadata().ok()).map(|file| file.len()).sum()
}

#[test]
fn it_is_purged_while_writes_go_on() {
    let lab = Lab::founded(1, 1, |parameters| {
        parameters.log_segment_bytes = SEGMENT_BYTES;
        parameters.persist_interval_ms = 100;
    });
    let server = &lab.servers[0];
    let value = "v".repeat(VALUE_BYTES);
    let (mut written, mut largest, began) = (0, 0, Instant::now());
    // A second at least, so that there are rounds in a fast run, too.
    while written < WRITTEN_MIN || began.elapsed() < Duration::from_secs(1) {
        assert!(matches!(server.set(&format!("k{}", written % 7), &value), ControlReply::Data(_)));
        written += VALUE_BYTES;
        largest = largest.max(log_bytes(server));
    }
    assert!(largest < LOG_MAX, "{} MB of log at {} MB written", largest >> 20, written >> 20);
}
