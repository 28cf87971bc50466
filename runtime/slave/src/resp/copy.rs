//! Implements `MOVE` and `COPY … DB`, which the servers run like any command across slots.

use std::borrow::Cow;

use dkc_kv::operation::transaction::TransactionStep;
use dkc_kv::{Command, Key, Operations, Value, Write};
use dkc_resp::{KeyTransfer, Request};
use dkc_router::RouteError;

use super::Resp;
use super::answer::value_of;

const IN_TRANSACTION: &str = "ERR MOVE and COPY to another database are not supported inside a transaction";
const WITH_UPSTREAM: &str =
    "ERR MOVE and COPY to another database are not supported on a pair with an upstream";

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

    pub(super) async fn transfer(&mut self, transfer: KeyTransfer) -> Result<Value, RouteError> {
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
        self.write_across_databases(request, &target).await
    }

    /// Commits a transaction whose last command writes `target` in another namespace. If that command fails,
    /// its error is the whole answer, and nothing has changed.
    pub(super) async fn commit_across_databases(
        &self,
        transaction: Operations,
        target: &Key,
    ) -> Result<Value, RouteError> {
        let step =
            TransactionStep::InNamespace { namespace: target.namespace.clone(), must_be_absent: false };
        self.write_across_databases(transaction.with_step(step), target).await
    }

    async fn write_across_databases(&self, request: Operations, target: &Key) -> Result<Value, RouteError> {
        let outcome = self.write_through(request.into_command()).await;
        // `write_through` evicts only the keys of the transaction's own namespace from the cache.
        self.service.note_write(&Command::Write(Write::Delete { key: target.clone(), version: None }));
        value_of(outcome)
    }
}
