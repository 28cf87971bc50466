//! Reads the records of `mg` and `gat` commands before their batch runs, so that later writes can share their
//! log entry. A stale record needs a further write, and a large value needs reserved memory. Neither is
//! possible in the middle of a run. A probe is an ordinary read and costs no log entry.
//!
//! Another client may change a record between the probe and the run. A value that has grown is still
//! returned. If a record has become stale, the reader claims the right to recompute it after the run,
//! provided that its version is unchanged.

use std::collections::HashMap;
use std::sync::Arc;

use dkc_kv::{Command, Key, Read, Reply, Winner};
use dkc_router::{AdmitValue, Call, RouteError, Router};

use crate::batch::{PipelineBatch, SMALL_MAX_BYTES};
use crate::protocol::Protocol;

struct SmallValues;

impl AdmitValue for SmallValues {
    fn admit(&self, bytes: usize) -> bool {
        bytes <= SMALL_MAX_BYTES
    }
}

/// Probes the batch's records and notes which are small and fresh, with at most `reads_max` reads in flight.
/// Returns false if the batch needed no probe.
pub(super) async fn probe<P: Protocol>(
    router: &Router,
    batch: &mut PipelineBatch<P>,
    reads_max: usize,
) -> bool {
    let probes = batch.probes();
    let mut keys: Vec<&Key> = Vec::new();
    for (_, key) in &probes {
        if !keys.contains(&key) {
            keys.push(key);
        }
    }
    let mut sizes = HashMap::new();
    for keys in keys.chunks(reads_max) {
        let read = |key: &&Key| Command::Read(Read::Get { key: (*key).clone() });
        let calls = keys.iter().map(|key| Call { reply_is_bounded: true, ..Call::from(read(key)) }).collect();
        let outcomes = router.execute_admitted(calls, Some(Arc::new(SmallValues))).await;
        for (key, outcome) in keys.iter().zip(&outcomes) {
            sizes.extend(outcome.as_ref().ok().and_then(size_if_fresh).map(|bytes| (*key, bytes)));
        }
        // Stop probing, because every further read would wait for the same timeout.
        if outcomes.iter().any(|outcome| matches!(outcome, Err(RouteError::Unreachable { .. }))) {
            break;
        }
    }
    for (place, key) in &probes {
        if let Some(bytes) = sizes.get(key) {
            batch.note_fresh(*place, *bytes);
        }
    }
    !probes.is_empty()
}

/// Returns the size of the value, or `None` if the record is stale and no reader has claimed the right to
/// recompute it. Only such a record needs a further write.
fn size_if_fresh(reply: &Reply) -> Option<usize> {
    match reply {
        Reply::Record(record) if record.recache.is_stale && record.recache.winner == Winner::Nobody => None,
        reply => Some(reply.value_bytes()),
    }
}
