//! Evaluates commands, scripts and transactions whose keys span slots.
//!
//! [`evaluate`] turns a request into operations that each stay in one slot, and runs them through [`Drafts`].
//! The coordinator records them, and commits them only if they give the same answers again.
//!
//! *Invariant:* the reply and the writes depend on the data only through the used parts of recorded answers.

mod drafts;
mod elements;
mod engine;
mod request;
mod scratch;
mod sort;
#[cfg(test)]
mod tests;
mod values;

use dkc_cluster::ring::slot_of;
use dkc_kv::{Operation, Operations, Value};
pub use drafts::{AnswerUse, Call, DraftChanges, Drafts};
pub use engine::CALLS_MAX;
use engine::{Engine, into_reply};
pub use values::INPUTS_MAX_BYTES;

use crate::evaluation::{Leader, ScriptAbort};
use crate::transactions::{has_pattern_across_slots, is_in_one_slot};

/// Returns whether a client's request neither stays in one slot, nor is a transaction whose commands can
/// simply be divided among their tablets.
#[inline]
pub fn needs_evaluation(request: &Operations) -> bool {
    let namespace = &request.key.namespace;
    if request.step().is_some() || namespace.tag_hash().is_some() {
        return request.transfer_target().is_some();
    }
    let leaves_slot = |command: &Operation| {
        command.keys().skip(1).any(|key| slot_of(namespace, key) != slot_of(namespace, &command.key))
            || has_pattern_across_slots(namespace, command)
    };
    request.all.iter().any(leaves_slot)
        || (request.has(|act| !act.may_span_slots()) && !is_in_one_slot(request))
}

/// Evaluates a request, and returns the reply that it would get in one slot. The caller checks the watched
/// keys. After `Err`, it must commit none of the recorded writes.
pub fn evaluate(
    request: &Operations,
    drafts: &mut dyn Drafts,
    leader: &dyn Leader,
) -> Result<Value, ScriptAbort> {
    into_reply(Engine::new(request, drafts, leader).evaluate())
}
