//! Finds the commands of a one-slot namespace that would fail or become slower if it were spread.

use std::cell::LazyCell;

use bytes::Bytes;
use dkc_cluster::control::crossings::CrossingEffect;
use dkc_cluster::ring::routing_part;
use dkc_kv::operation::{Act, OPERATIONS_MAX, Script};
use dkc_kv::{Key, Operation, Value};
use dkc_resp::Request;

use super::Resp;

/// The effect of spreading on a request, and one of its keys.
type Finding<'k> = Option<(CrossingEffect, &'k Bytes)>;

impl Resp {
    /// Counts a request that is about to be routed. Queued commands count together, at `EXEC`.
    pub(super) fn count_crossing(&self, request: &Request) {
        if self.namespace.tag_hash().is_none() {
            return;
        }
        let transaction = &self.transaction;
        let finding = match (request, transaction.is_open()) {
            (Request::Exec, true) => of_transaction(|| transaction.operations(), &transaction.watched),
            (_, true) => None,
            (Request::Script { script, .. }, false) => of_keys(script.keys.iter()),
            (request, false) => request.operation().and_then(of_command),
        };
        if let Some((effect, key)) = finding {
            self.service.activity.crossings().add(self.command, effect, key);
        }
    }

    /// Counts a script whose answer says that it needs one slot. Only the server sees the keys that it uses.
    pub(super) fn count_undeclared_keys(&self, answer: &Value, first_key: Option<&Key>) {
        if Script::needs_one_slot(answer) {
            let key = first_key.map_or(&[][..], |key| &key.bytes[..]);
            self.service.activity.crossings().add("script", CrossingEffect::UndeclaredKeys, key);
        }
    }
}

fn of_keys<'k>(mut keys: impl Iterator<Item = &'k Bytes>) -> Finding<'k> {
    let first = keys.next()?;
    let same_count = keys.position(|key| key != first && routing_part(key) != routing_part(first))?;
    let is_too_many = 2 + same_count + keys.count() > OPERATIONS_MAX;
    Some((if is_too_many { CrossingEffect::TooManyKeys } else { CrossingEffect::Slower }, first))
}

fn of_command(operation: &Operation) -> Finding<'_> {
    if operation.act.has_patterns() {
        return Some((CrossingEffect::Slower, &operation.key));
    }
    of_keys(operation.keys())
}

fn of_transaction<'k, I: Iterator<Item = &'k Operation>>(
    operations: impl Fn() -> I,
    watched: &'k [(Bytes, u64)],
) -> Finding<'k> {
    let is_on_keys = |operation: &&Operation| !matches!(operation.act, Act::Publish(_) | Act::Namespace(_));
    let on_keys = || operations().filter(is_on_keys);
    // The slave runs a command on the whole namespace before or after the commands on keys. Only a flush can
    // be atomic with them.
    let mut atomic = operations().skip_while(|operation| watched.is_empty() && !is_on_keys(operation));
    let is_divisible = |operation: &Operation| {
        operation.act.may_span_slots() && (of_keys(operation.keys()).is_none() || operation.split().is_some())
    };
    let joins_flushes = LazyCell::new(|| on_keys().all(is_divisible));
    let is_separate = |act: &Act| matches!(act, Act::Namespace(_)) && !(act.is_flush() && *joins_flushes);
    if atomic.any(|operation| is_separate(&operation.act))
        && let Some(later) = atomic.find(is_on_keys)
    {
        return Some((CrossingEffect::WholeNamespace, &later.key));
    }
    if let Some(excess) = operations().nth(OPERATIONS_MAX) {
        return Some((CrossingEffect::TooManyKeys, &excess.key));
    }
    of_keys(on_keys().flat_map(Operation::keys).chain(watched.iter().map(|(key, _)| key)))
}
