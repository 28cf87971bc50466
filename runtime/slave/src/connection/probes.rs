//! Finds out whether an `mg` or `gat` can be part of a run, and so share a log entry with the writes after
//! it. It cannot if its record is stale and must be claimed, or if its value is large and needs reserved
//! memory, because a run cannot pause for either. So before the batch is executed, the slave *probes* the
//! record with an ordinary read, which costs no log entry.
//!
//! Another client may change a record between the probe and the run. A value that has grown is still returned
//! if there is memory for it. If a record has become stale, the reader claims it after the run, provided that
//! its version is unchanged.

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

/// Reads the records that [`PipelineBatch::probes`] lists, at most `reads_max` at a time, and tells the batch
/// their sizes. It omits a stale record that no reader has claimed for recomputing yet.
/// Returns false if there was nothing to probe.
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
        // No server has answered in time. Stop probing, because each further group of reads would probably
        // wait for the whole timeout too.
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

/// Returns the size of the value, which is 0 for an absent key. Returns `None` if the record is stale and no
/// reader has claimed it yet, because an `mg` would then need a further write to claim it.
fn size_if_fresh(reply: &Reply) -> Option<usize> {
    match reply {
        Reply::Record(record) if record.recache.is_stale && record.recache.winner == Winner::Nobody => None,
        reply => Some(reply.value_bytes()),
    }
}
