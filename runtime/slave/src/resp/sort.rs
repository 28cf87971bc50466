//! Implements `SORT … STORE` with a destination in another slot. The servers normally run it like any command
//! across slots. Beside servers of 0.3.0 and under `hold_formats`, the source's tablet sorts, and the slave
//! stores the result in a transaction that watches the source (see `optimistic.rs`).
//!
//! *Invariant:* the destination changes only at a moment at which the source has the sorted elements.

use std::sync::Arc;

use bytes::Bytes;
use dkc_kv::operation::{Act, Content, KeyAct, Sort};
use dkc_kv::{Expiry, Fault, Operation, Value};
use dkc_router::RouteError;

use super::Resp;
use super::optimistic::first_error_or;
use crate::memory::MemoryShare;

const TOO_LARGE: &str = "TOOLARGE the result is too large for another slot; \
    give the source and the destination the same hash tag";

/// The arguments of a `SORT … STORE` across slots.
pub(crate) struct SortStore {
    source: Bytes,
    destination: Bytes,
    /// The options without `STORE`.
    options: Sort,
}

impl SortStore {
    /// Returns `None` for any other command, and for a `SORT` with patterns, whose keys cannot be watched.
    pub(super) fn of(operation: &Operation) -> Option<SortStore> {
        let Act::Sort(sort) = &operation.act else { return None };
        if operation.act.has_patterns() {
            return None;
        }
        let mut options = Sort::clone(sort);
        let destination = options.into.take()?;
        Some(SortStore { source: operation.key.clone(), destination, options })
    }
}

impl Resp {
    pub(super) async fn sort_store(
        &self,
        sort: &SortStore,
        share: &Arc<MemoryShare>,
    ) -> Result<Value, RouteError> {
        let act = Act::Sort(Box::new(Sort { into: Some(sort.destination.clone()), ..sort.options.clone() }));
        let reply = self.run(Operation { key: sort.source.clone(), act }, share).await?;
        if reply != Value::Fault(Fault::CrossSlot) {
            return Ok(reply);
        }
        self.retry_on_conflict(share, || self.attempt_sort(sort, share)).await
    }

    async fn attempt_sort(&self, sort: &SortStore, share: &Arc<MemoryShare>) -> Result<Value, RouteError> {
        let reads = vec![Act::Key(KeyAct::Version), Act::Sort(Box::new(sort.options.clone()))];
        let sorted = self.run_on_key(&sort.source, reads, Vec::new(), share).await?;
        let Value::Array(answers) = &sorted else { return Ok(sorted) };
        let [Value::Integer(version), Value::Array(elements)] = &answers[..] else {
            return Ok(match answers.last().unwrap_or(&sorted) {
                Value::Fault(Fault::AnswerTooLarge) => Value::error(TOO_LARGE),
                error => error.clone(),
            });
        };
        let count = Value::count(elements.len());
        let (writes, watched) = (vec![store_act(elements)], vec![(sort.source.clone(), *version as u64)]);
        drop(sorted);
        Ok(first_error_or(self.run_on_key(&sort.destination, writes, watched, share).await?, count))
    }
}

/// Returns the write that replaces the destination. Servers up to release 0.3.0 accept more than
/// `value_max_bytes` only in a `RESTORE`.
fn store_act(elements: &[Value]) -> Act {
    if elements.is_empty() {
        return Act::Key(KeyAct::Delete { others: Vec::new() });
    }
    // A `GET` without `*` yields nil, which Redis stores as an empty string.
    let text = |element: &Value| if let Value::Text(text) = element { text.clone() } else { Bytes::new() };
    let content = Content::List(elements.iter().map(text).collect());
    Act::Key(KeyAct::Restore { content, expiry: Expiry::Never, replaces: true })
}
