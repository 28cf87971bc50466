//! Implements `MOVE` and `COPY … DB`, which the servers run like any command across slots.
//!
//! Servers of 0.3.0 cannot do that, and `hold_formats` prevents it. The slave then reads the source with
//! `DUMP`, and sends one transaction that restores it in the other namespace. It starts again if the source's
//! version has changed in between.
//!
//! Every Redis write changes the version, also one to an expiry or a consumer group. Memcached's `touch`
//! does not, so the target can miss a concurrent one. A dump has no memcached flags.
//!
//! *Invariant:* the source is deleted only by the transaction that creates the target.

use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;
use dkc_kv::operation::transaction::TransactionStep;
use dkc_kv::operation::{Act, KeyAct};
use dkc_kv::{Command, Fault, Key, Operation, Operations, Value, Write};
use dkc_resp::{KeyTransfer, Request};
use dkc_router::RouteError;

use super::Resp;
use super::answer::value_of;
use super::optimistic::first_error_or;
use crate::memory::MemoryShare;

const NOT_TRANSFERRED: Value = Value::Integer(0);
const IN_TRANSACTION: &str = "ERR MOVE and COPY to another database are not supported inside a transaction";
const WITH_UPSTREAM: &str =
    "ERR MOVE and COPY to another database are not supported on a pair with an upstream";
const TOO_LARGE: &str =
    "TOOLARGE the value is too large for MOVE or COPY to another database; copy its elements in batches";

impl Resp {
    /// Turns a `COPY` to the selected database into an ordinary operation, and refuses a transfer that could
    /// not be atomic. Any other request is returned unchanged.
    pub(super) fn check_transfer(&self, request: Request) -> Result<Request, Cow<'static, str>> {
        let Some(transfer) = KeyTransfer::of(&request) else { return Ok(request) };
        if transfer.database == Some(self.database) && !self.transaction.has_select() {
            transfer.within_database()
        } else if self.transaction.is_open() {
            Err(IN_TRANSACTION.into())
        } else if self.service.upstream.is_some() {
            Err(WITH_UPSTREAM.into())
        } else {
            Ok(request)
        }
    }

    pub(super) async fn transfer(
        &mut self,
        transfer: KeyTransfer,
        share: &Arc<MemoryShare>,
    ) -> Result<Value, RouteError> {
        let database = transfer.database.unwrap_or(self.database);
        let target = match self.open_database(database).await {
            Ok(namespace) => Key { namespace, bytes: transfer.target.clone() },
            Err(reason) => return Ok(Value::error(reason)),
        };
        let source = Key { namespace: self.namespace.clone(), bytes: transfer.source.clone() };
        let request = if transfer.deletes_source {
            Operations::move_to(source, target.namespace.clone())
        } else {
            Operations::copy_to(source, target.clone(), transfer.replaces)
        };
        let reply = self.write_across_databases(request, &target).await?;
        if reply != Value::Fault(Fault::CrossSlot) {
            return Ok(reply);
        }
        self.retry_on_conflict(share, || self.attempt_transfer(&transfer, &target, share)).await
    }

    /// Returns the client's reply, or [`Value::NilArray`] if a key has changed since it was read.
    async fn attempt_transfer(
        &self,
        transfer: &KeyTransfer,
        target: &Key,
        share: &Arc<MemoryShare>,
    ) -> Result<Value, RouteError> {
        let must_be_absent = !transfer.replaces;
        if must_be_absent && self.has_key(target).await? {
            return Ok(NOT_TRANSFERRED);
        }
        let source = Key { namespace: self.namespace.clone(), bytes: transfer.source.clone() };
        let reads = [KeyAct::Version, KeyAct::ExpiresAt { in_seconds: false }, KeyAct::Dump].map(Act::Key);
        let dump = self.run_on_key(&source.bytes, reads.into(), Vec::new(), share).await?;
        let (version, restore) = match version_and_restore(dump, target) {
            Ok(both) => both,
            Err(reply) => return Ok(reply),
        };
        let delete = transfer.deletes_source.then(|| on_key(&source, KeyAct::Delete { others: Vec::new() }));
        let watched = Some(vec![(source.bytes.clone(), version)]);
        let commit = Operations { key: source, watched, all: delete.into_iter().chain([restore]).collect() };
        let reply = self.commit_across_databases(commit, target, must_be_absent).await?;
        Ok(first_error_or(reply, Value::Integer(1)))
    }

    /// Commits a transaction whose last command writes `target` in another namespace. If that command fails,
    /// its error is the whole answer, and nothing has changed.
    pub(super) async fn commit_across_databases(
        &self,
        transaction: Operations,
        target: &Key,
        must_be_absent: bool,
    ) -> Result<Value, RouteError> {
        let step = TransactionStep::InNamespace { namespace: target.namespace.clone(), must_be_absent };
        self.write_across_databases(transaction.with_step(step), target).await
    }

    async fn write_across_databases(&self, request: Operations, target: &Key) -> Result<Value, RouteError> {
        let outcome = self.write_through(request.into_command()).await;
        // `write_through` evicts only the keys of the transaction's own namespace from the cache.
        self.service.note_write(&Command::Write(Write::Delete { key: target.clone(), version: None }));
        value_of(outcome)
    }

    async fn has_key(&self, key: &Key) -> Result<bool, RouteError> {
        let exists = on_key(key, KeyAct::Exists { others: Vec::new() });
        let command = Operations::one(key.namespace.clone(), exists).into_command();
        Ok(value_of(self.service.router.execute(command).await)? == Value::Integer(1))
    }
}

fn on_key(key: &Key, act: KeyAct) -> Operation {
    Operation { key: key.bytes.clone(), act: Act::Key(act) }
}

/// Converts the source's dump into its version and the write of the target. The error is the client's reply.
fn version_and_restore(dump: Value, target: &Key) -> Result<(u64, Operation), Value> {
    let Value::Array(answers) = &dump else { return Err(dump) };
    let (version, expires_at_ms, payload) = match &answers[..] {
        [Value::Integer(version), Value::Integer(at_ms), Value::Text(payload)] => (*version, *at_ms, payload),
        [] | [.., Value::Nil] => return Err(NOT_TRANSFERRED),
        [.., Value::Fault(Fault::AnswerTooLarge)] => return Err(Value::error(TOO_LARGE)),
        [.., error] => return Err(error.clone()),
    };
    // A key without an expiry has the time -1 in `PEXPIRETIME`, and 0 in `RESTORE`.
    let time = Bytes::from(expires_at_ms.max(0).to_string());
    let words: [Bytes; 6] =
        ["restore".into(), target.bytes.clone(), time, payload.clone(), "absttl".into(), "replace".into()];
    match dkc_resp::request(&words, 0).map_err(Value::error)? {
        Request::Operation(restore) => Ok((version as u64, restore)),
        _ => unreachable!("`RESTORE` is an operation on its key"),
    }
}
