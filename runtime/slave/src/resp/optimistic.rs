//! Repeats a command whose write depends on a key in another slot or database. Each attempt reads that key
//! with its version, and commits a transaction that watches the version.
//!
//! This module is needed only while the servers cannot evaluate commands across slots.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dkc_kv::operation::Act;
use dkc_kv::{Key, Operation, Operations, Value};
use dkc_platform::retry::Retry;
use dkc_router::RouteError;

use super::Resp;
use super::answer::value_of;
use crate::memory::MemoryShare;

const RETRY_PAUSE: Duration = Duration::from_millis(1);
const KEEPS_CHANGING: &str = "TRYAGAIN the key kept changing, and the command has had no effect";

impl Resp {
    /// Returns the first reply other than [`Value::NilArray`], with which an attempt reports that a key has
    /// changed since it was read.
    pub(super) async fn retry_on_conflict<F: Future<Output = Result<Value, RouteError>>>(
        &self,
        share: &MemoryShare,
        attempt: impl Fn() -> F,
    ) -> Result<Value, RouteError> {
        let mut retry = Retry::within(self.service.router.deadline(), RETRY_PAUSE);
        let used_bytes = share.used_bytes();
        while retry.next_attempt().await.is_some() {
            match attempt().await? {
                Value::NilArray => share.settle(used_bytes),
                reply => return Ok(reply),
            }
        }
        Ok(Value::error(KEEPS_CHANGING))
    }

    /// Runs actions on one key of the selected database as a transaction.
    pub(super) async fn run_on_key(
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

/// Returns the first error among a transaction's answers, or else `success`. A transaction that has not
/// committed keeps its reply.
pub(super) fn first_error_or(reply: Value, success: Value) -> Value {
    let Value::Array(answers) = reply else { return reply };
    answers.into_iter().find(|answer| answer.error_text().is_some()).unwrap_or(success)
}
