//! Decides how a transaction runs its flushes in a spread namespace.
//!
//! A flush is queued as a command of the slave. `EXEC` turns it into an operation if the servers can commit
//! it with the rest. Otherwise the slave runs it before or after the commands on keys.

use dkc_base::ids::Namespace;
use dkc_cluster::ring::slot_of;
use dkc_kv::Operation;
use dkc_resp::Request;

use super::{QueuedCommand, Transaction};
use crate::protocol::flush_operation;

pub(super) const MISPLACED_FLUSH: &str = "EXECABORT Transaction discarded because its flush cannot be atomic \
    with a script, a SORT pattern, a command such as RENAME across slots, or a WATCH in another database. \
    Send the flush before MULTI or after all commands on keys.";

/// Returns whether a command of the slave must keep its place relative to the commands on keys.
pub(super) fn is_ordered(request: &Request) -> bool {
    !matches!(request, Request::Connection(command) if command.name != "select")
}

impl QueuedCommand {
    pub(super) fn is_separate_flush(&self) -> bool {
        matches!(self, QueuedCommand::Server(Request::Flush) | QueuedCommand::FlushAll(None))
    }

    fn has_operations(&self) -> bool {
        !self.operations().is_empty()
    }
}

impl Transaction {
    /// Returns the place from which the queue must be atomic, unless the transaction uses no keys.
    fn atomic_from(&self) -> Option<usize> {
        if self.is_watching() { Some(0) } else { self.queue.iter().position(QueuedCommand::has_operations) }
    }

    /// Turns flushes into operations, unless a command such as `SELECT` separates them from the commands on
    /// keys. Returns whether it has changed any.
    pub(super) fn join_flushes(&mut self, namespace: &Namespace) -> bool {
        let is_divisible = |operation: &Operation| {
            let slot = slot_of(namespace, &operation.key);
            operation.act.may_span_slots() && operation.keys().all(|key| slot_of(namespace, key) == slot)
        };
        let may_join = self.watched_elsewhere.is_empty() && self.operations().all(is_divisible);
        let Some(first) = self.atomic_from().filter(|_| may_join) else { return false };
        let is_border = |queued: &QueuedCommand| {
            !queued.is_separate_flush()
                && matches!(queued, QueuedCommand::Server(request) if is_ordered(request))
        };
        let start = self.queue[..first].iter().rposition(is_border).map_or(0, |border| border + 1);
        let mut has_joined = false;
        for queued in self.queue[start..].iter_mut().take_while(|queued| !is_border(queued)) {
            *queued = match queued {
                QueuedCommand::Server(Request::Flush) => QueuedCommand::Operation(flush_operation()),
                QueuedCommand::FlushAll(None) => QueuedCommand::FlushAll(Some(flush_operation())),
                _ => continue,
            };
            has_joined = true;
        }
        has_joined
    }

    /// Undoes `join_flushes`.
    pub(super) fn separate_flushes(&mut self) {
        for queued in &mut self.queue {
            *queued = match queued {
                QueuedCommand::Operation(operation) if operation.act.is_flush() => {
                    QueuedCommand::Server(Request::Flush)
                }
                QueuedCommand::FlushAll(_) => QueuedCommand::FlushAll(None),
                _ => continue,
            };
        }
    }

    /// Returns whether a separate flush can run neither before nor after the atomic commands.
    pub(super) fn has_misplaced_flush(&self) -> bool {
        self.atomic_from().is_some_and(|first| {
            let mut rest = self.queue[first..].iter();
            rest.any(QueuedCommand::is_separate_flush) && rest.any(QueuedCommand::has_operations)
        })
    }
}
