//! Decides when a script that changed nothing may be answered without a log entry, like a read.
//!
//! Without an entry, the session does not learn of the call, so another attempt at the same call would run
//! the script again. That run might write, for example by popping a job that has arrived meanwhile. The
//! client must then get the answer of that run (X1). Two rules ensure this for scripts that may write:
//!
//! - A retry always gets an entry, so a delayed earlier attempt finds it in the session.
//! - A sender that has given up on an attempt ignores a late reply, unless the answer is large. A large
//!   answer may be the only copy of data that the script removed. So a batch with a large answer always gets
//!   an entry.
//!
//! Senders of every release follow the second rule only if [`Write::may_be_unlogged`] is true. Any
//! other evaluated command that may write gets an entry, such as a transaction with a `DUMP`.
//!
//! The first call of a session gets an entry too, because a tablet runs no retry of an unknown session.
//!
//! *Invariant (T1):* a script that has seen an expiry gets an entry. The entry moves the log's clock, so the
//! key cannot return under a leader with a slower clock.

use dkc_base::ids::Namespace;
use dkc_kv::operation::Act;
use dkc_kv::{Key, Operation, Operations, Reply, Value, Write};

use crate::apply::ApplyContext;
use crate::sessions::KEPT_VALUE_MAX_BYTES;
use crate::{Item, Outcome, Rows};

/// The facts about an evaluated write or batch that decide whether it needs a log entry.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct EvaluationFacts {
    /// The part of `ApplyContext::change_count` that a command's effects account for.
    pub recorded_changes: u64,
    /// False if the write consists only of reads and of scripts that are declared as read-only.
    pub may_write: bool,
    /// Whether the answer may depend on an expiry time that the batch's time has passed, but that the
    /// replicated clock may not have reached.
    pub saw_expiry: bool,
    /// Whether the write is a retry, or its answer is too large for the session to keep.
    pub is_retry_or_large: bool,
}

impl EvaluationFacts {
    /// Adds the facts about one item of a batch.
    pub(crate) fn add(&mut self, other: EvaluationFacts, item: &Item, answer: &Value) {
        self.may_write |= other.may_write;
        self.saw_expiry |= other.saw_expiry;
        self.is_retry_or_large |= item.is_retry || is_large(answer);
    }

    /// Whether the batch needs a log entry although it has changed nothing.
    pub(crate) fn needs_entry(self) -> bool {
        self.saw_expiry || (self.may_write && self.is_retry_or_large)
    }
}

fn is_large(answer: &Value) -> bool {
    answer.size_bytes() > KEPT_VALUE_MAX_BYTES
}

/// Whether the reply to one attempt at a script may be used although another attempt has been sent since.
/// This holds only for a large answer. If the script may write, such an answer always has a log entry, so no
/// other attempt runs the script again.
pub fn is_final_for_all_attempts(reply: &Reply) -> bool {
    matches!(reply, Reply::Value(answer) if is_large(answer))
}

fn is_anything_due<R: Rows>(context: &ApplyContext<'_, R>) -> bool {
    context.tablet.expiry_not_before_ms.is_some_and(|at_ms| at_ms <= context.tablet.clock_ms())
}

/// Whether the check of a transaction's watched keys may find one of them expired.
pub(crate) fn watches_may_expire<R: Rows>(context: &ApplyContext<'_, R>, operations: &Operations) -> bool {
    operations.watched.as_ref().is_some_and(|keys| !keys.is_empty()) && is_anything_due(context)
}

/// Whether the operation may find a key or a field that has expired but has not been removed yet.
pub(crate) fn sees_expiry<R: Rows>(
    context: &ApplyContext<'_, R>,
    namespace: &Namespace,
    operation: &Operation,
) -> Result<bool, R::Error> {
    if !is_anything_due(context) {
        return Ok(false);
    }
    if matches!(operation.act, Act::Namespace(_)) || operation.act.has_patterns() {
        return Ok(true);
    }
    for bytes in operation.keys() {
        if is_key_due(context, &Key { namespace: namespace.clone(), bytes: bytes.clone() })? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether the key or one of its fields has expired but has not been removed yet.
pub(crate) fn is_key_due<R: Rows>(context: &ApplyContext<'_, R>, key: &Key) -> Result<bool, R::Error> {
    if !is_anything_due(context) {
        return Ok(false);
    }
    let due_ms = context.find_row(key)?.present.and_then(|present| present.due_ms());
    Ok(due_ms.is_some_and(|at_ms| at_ms <= context.tablet.clock_ms()))
}

/// Returns the outcomes that these evaluated items would have if they were applied.
pub(crate) fn outcomes(items: &[Item]) -> Vec<Outcome> {
    let answer = |item: &Item| match &item.write {
        Write::Effects(effects) => effects.answer.clone(),
        _ => None,
    };
    items.iter().map(|item| answer(item).map(Reply::Value).map_or(Outcome::Unknown, Outcome::Reply)).collect()
}
