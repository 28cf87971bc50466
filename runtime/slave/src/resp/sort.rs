//! Implements `SORT … STORE` with a destination in another slot. The source's tablet sorts, and the slave
//! stores the result in a transaction that watches the source (see `optimistic.rs`).
//!
//! *Invariant:* the destination changes only at a moment at which the source has the sorted elements.

use std::sync::Arc;

use bytes::Bytes;
use dkc_kv::operation::{Act, Content, KeyAct, Sort};
use dkc_kv::{Expiry, Fault, Key, Operation, Operations, Value};
use dkc_router::RouteError;

use super::Resp;
use super::answer::value_of;
use crate::memory::MemoryShare;

/// The arguments of a `SORT … STORE` across slots.
pub(crate) struct SortStore {
    source: Bytes,
    destination: Bytes,
    /// The options without `STORE`.
    options: Sort,
}

impl Resp {
    /// Returns `None` for any other command, and for a `SORT` that must keep to one slot: the slave cannot
    /// watch the keys of a pattern, and clients of Redis Cluster expect `CROSSSLOT`.
    pub(super) fn as_sort_store(&self, operation: &Operation) -> Option<SortStore> {
        let Act::Sort(sort) = &operation.act else { return None };
        if operation.act.has_patterns() || self.service.emulation.is_cluster() {
            return None;
        }
        let mut options = Sort::clone(sort);
        let destination = options.into.take()?;
        Some(SortStore { source: operation.key.clone(), destination, options })
    }

    pub(super) async fn sort_store(
        &self,
        sort: &SortStore,
        share: &Arc<MemoryShare>,
    ) -> Result<Value, RouteError> {
        self.retry_on_conflict(share, || self.attempt_sort(sort, share)).await
    }

    async fn attempt_sort(&self, sort: &SortStore, share: &Arc<MemoryShare>) -> Result<Value, RouteError> {
        let reads = vec![Act::Key(KeyAct::Version), Act::Sort(Box::new(sort.options.clone()))];
        let sorted = self.run_on_key(&sort.source, reads, Vec::new(), share).await?;
        let (version, elements) = match version_and_elements(sorted) {
            Ok(both) => both,
            Err(reply) => return Ok(reply),
        };
        let count = Value::count(elements.len());
        let (writes, watched) = (vec![store_act(elements)], vec![(sort.source.clone(), version)]);
        Ok(match self.run_on_key(&sort.destination, writes, watched, share).await? {
            Value::Array(answers) => {
                answers.into_iter().find(|answer| answer.error_text().is_some()).unwrap_or(count)
            }
            // A server is too old for transactions across slots.
            Value::Fault(Fault::CrossSlot) => Value::error(self.cross_slot()),
            other => other,
        })
    }

    /// Runs actions on one key as a transaction.
    async fn run_on_key(
        &self,
        key: &Bytes,
        acts: Vec<Act>,
        watched: Vec<(Bytes, u64)>,
        share: &Arc<MemoryShare>,
    ) -> Result<Value, RouteError> {
        let all = acts.into_iter().map(|act| Operation { key: key.clone(), act }).collect();
        let key = Key { namespace: self.namespace.clone(), bytes: key.clone() };
        let command = Operations { key, watched: Some(watched), all }.into_command();
        value_of(self.execute_with_reply_memory(command, share).await)
    }
}

/// Unpacks the answer to the read of the source. The error is the client's reply.
fn version_and_elements(sorted: Value) -> Result<(u64, Vec<Bytes>), Value> {
    let Value::Array(answers) = &sorted else { return Err(sorted) };
    let [Value::Integer(version), Value::Array(elements)] = &answers[..] else {
        return Err(answers.last().unwrap_or(&sorted).clone());
    };
    // A `GET` without `*` yields nil, which Redis stores as an empty string.
    let text = |element: &Value| if let Value::Text(text) = element { text.clone() } else { Bytes::new() };
    Ok((*version as u64, elements.iter().map(text).collect()))
}

/// Returns the write that replaces the destination. Only `RESTORE` can carry more than `value_max_bytes`.
fn store_act(elements: Vec<Bytes>) -> Act {
    if elements.is_empty() {
        return Act::Key(KeyAct::Delete { others: Vec::new() });
    }
    Act::Key(KeyAct::Restore { content: Content::List(elements), expiry: Expiry::Never, replaces: true })
}
