//! Checks the keys that a connection has watched before it selected another database.
//!
//! A transaction that only reads runs first, and the slave checks those keys afterwards. If they are still
//! unchanged, they were unchanged when it ran. A write must be atomic with the check. The protocol can carry
//! that for one command on one key, with watched keys in one slot. The slave refuses other writes with an
//! error, because a client would retry forever after nil.
//!
//! *Invariant:* `EXEC` never succeeds after a watched key of any database has changed.

use std::sync::Arc;

use dkc_base::ids::Namespace;
use dkc_cluster::ring::slot_of;
use dkc_kv::{Key, Operations, Value};
use dkc_router::RouteError;

use super::{Transaction, command_of};
use crate::memory::MemoryShare;
use crate::resp::Resp;
use crate::resp::answer::value_of;

const NOT_ATOMIC: &str = "EXECABORT Transaction discarded because its writes cannot be atomic with a WATCH \
    in another database. Keep the watched and the written keys in one database.";

impl Transaction {
    /// Handles `SELECT`. Moves `watched` to `watched_elsewhere`, and refills it with the keys that the
    /// connection watches in the database `next`.
    pub(crate) fn switch_database(&mut self, previous: &Namespace, next: &Namespace) {
        if let Some((first, _)) = self.watched.first() {
            let key = Key { namespace: previous.clone(), bytes: first.clone() };
            let watched = Some(std::mem::take(&mut self.watched));
            self.watched_elsewhere.push(Operations { key, watched, all: Vec::new() });
        }
        if let Some(place) = self.watched_elsewhere.iter().position(|check| check.key.namespace == *next) {
            self.watched = self.watched_elsewhere.swap_remove(place).watched.unwrap_or_default();
        }
    }
}

impl Resp {
    /// Runs the commands and watched keys of the selected database, if there are any, and the `checks` of the
    /// other databases. Returns the array of answers, or the reply to a transaction that has had no effect.
    pub(super) async fn run_with_checks(
        &self,
        selected: Option<Operations>,
        checks: Vec<Operations>,
        share: &Arc<MemoryShare>,
    ) -> Result<Value, RouteError> {
        let answer = match selected {
            None => Value::Array(Vec::new()),
            Some(selected) if checks.is_empty() || !selected.is_write() => {
                value_of(self.execute_with_reply_memory(command_of(selected), share).await)?
            }
            Some(selected) if self.service.upstream.is_none() && can_commit_together(&selected, &checks) => {
                let both = Operations { all: selected.all, ..checks[0].clone() };
                let answer = self.commit_across_databases(both, &selected.key).await?;
                if answer.error_text().is_none_or(|text| text.starts_with("EXECABORT")) {
                    return Ok(answer);
                }
                // The command has failed before the servers checked the watched keys.
                Value::Array(vec![answer])
            }
            Some(_) => Value::error(NOT_ATOMIC),
        };
        for check in checks {
            let checked = value_of(self.execute_with_reply_memory(command_of(check), share).await)?;
            if !matches!(checked, Value::Array(_)) {
                return Ok(checked);
            }
        }
        Ok(answer)
    }
}

/// Returns whether `TransactionStep::InNamespace` can express the transaction.
fn can_commit_together(selected: &Operations, checks: &[Operations]) -> bool {
    let ([command], [check]) = (&selected.all[..], checks) else { return false };
    let Key { namespace, bytes } = &check.key;
    selected.watched.as_ref().is_none_or(Vec::is_empty)
        && command.act.may_span_slots()
        && command.keys().all(|key| *key == command.key)
        && check.named_keys().all(|key| slot_of(namespace, key) == slot_of(namespace, bytes))
}
