//! Decides when a tablet should start a [`Capability`] that no action needs by its type.
//!
//! The leader starts such a capability with a log entry of its own, before the batch that has a use for it.
//!
//! *Invariant:* only a write leads to a start, because a start ends the rollback to earlier releases.

use bytes::Bytes;
use dkc_kv::kind::{ActKind, WriteKind};
use dkc_kv::operation::evaluated::NO_EVALUATION;
use dkc_kv::operation::stream::GroupAct;
use dkc_kv::operation::terms::NO_ATOMIC_FLUSH;
use dkc_kv::operation::transaction::{Decision, TransactionStep};
use dkc_kv::operation::{
    Act, Aggregate, Combination, CompoundAct, Content, KeyAct, ListAct, OPERATIONS_MAX, SetAct, SortedSetAct,
    StreamAct, StringAct,
};
use dkc_kv::{Capability, Expiry, KEY_MAX_BYTES, Operation, Operations, Value, Write};

use crate::sessions::KEPT_VALUE_MAX_BYTES;
use crate::{Batch, Item, Tablet};

const UNTIL_UPGRADED: &str = "only when all servers run dkc 0.4.0 or later, and hold_formats is off";

/// Returns the error for an action while the leader cannot meet [`Need::REQUIRED`], if the action has that
/// need. `before` is the number of operations that precede it in its write.
pub fn refusal_of_act(act: &Act, before: usize) -> Option<String> {
    if before >= OPERATIONS_MAX {
        Some(format!(
            "the write is too long: it can have more than {OPERATIONS_MAX} commands {UNTIL_UPGRADED}"
        ))
    } else if act.adds_long_name() {
        let limit = format!("a field or member can have more than {KEY_MAX_BYTES} bytes");
        Some(format!("element is too long: {limit} {UNTIL_UPGRADED}"))
    } else if matches!(act.kind(), ActKind::WriteWhole(_)) {
        Some(format!("a value can move to another slot {UNTIL_UPGRADED}"))
    } else {
        None
    }
}

/// Returns the error for a write while the leader cannot meet [`Need::REQUIRED`], if the write has that need.
pub fn refusal_before_large_elements(write: &Write) -> Option<String> {
    if let WriteKind::Layout(_) = write.kind() {
        return Some(dkc_kv::layout::NEEDS_UPGRADE.into());
    }
    let Write::Operations(all) = write else { return None };
    if all.flushes_across_tablets() {
        return Some(NO_ATOMIC_FLUSH.into());
    }
    if all.check().is_some() {
        return Some(NO_EVALUATION.into());
    }
    all.commands().iter().enumerate().find_map(|(before, operation)| refusal_of_act(&operation.act, before))
}

/// A reason to start a capability.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Need {
    /// The capability to start.
    pub capability: Capability,
    /// Whether a write fails without it. Otherwise the write only follows the rules of earlier releases.
    pub is_required: bool,
}

impl Need {
    /// A field or member is longer than a key, a write has more than `OPERATIONS_MAX` operations, or a flush
    /// spans tablets.
    pub const REQUIRED: Need = Need { capability: Capability::LargeElements, is_required: true };
    /// A reply may be large, a command of a transaction may exceed a limit, a restore sends a table, or a
    /// part stores the time of its transaction.
    pub const LARGE_DATA: Need = Need { capability: Capability::LargeElements, is_required: false };
    /// A stream has consumers, whose times should follow Redis 7.4.
    pub const CONSUMERS: Need = Need { capability: Capability::Transactions, is_required: false };
    /// The scores that a command stores depend on the order in which it aggregates its sources.
    pub const MERGE_ORDER: Need = Need { capability: Capability::ConditionalDeletes, is_required: false };
    /// A write may change nothing. Its key should then keep its version, so that `WATCH` sees no conflict.
    pub const KEPT_VERSIONS: Need = Need { capability: Capability::ConditionalDeletes, is_required: false };
    /// A transaction across slots meets a delayed flush.
    pub const DELAYED_FLUSH: Need = Need { capability: Capability::ConditionalDeletes, is_required: false };
    /// The expiry of a very large string is renewed, which should not write its value again.
    pub const RENEWED_STRING: Need = Need { capability: Capability::ConditionalDeletes, is_required: false };
    /// A script's answer exceeds the limit of other commands (`double_answer_max_bytes`).
    pub const DOUBLE_ANSWER: Need = Need { capability: Capability::ConditionalDeletes, is_required: false };
    /// The tablet's clock is ahead of the servers' time.
    pub const CLOCK_SET_BACK: Need = Need { capability: Capability::ConditionalDeletes, is_required: false };

    /// Returns the log entry that starts the capability. `batch` is the batch that has this need.
    pub fn entry(self, batch: &Batch) -> Bytes {
        let mut entry = Batch { items: Vec::new(), ..*batch };
        if self.capability > Capability::Transactions {
            return entry.encode_starting(self.capability);
        }
        // Release 0.3.0 starts this capability with an action, and knows no other way.
        if let Some(key) = batch.items.iter().find_map(|item| item.write.key()) {
            let start = Operation { key: key.bytes.clone(), act: CompoundAct::TrackConsumers.into() };
            let write = Write::Operations(Box::new(Operations::one(key.namespace.clone(), start)));
            entry.items.push(Item { session: 0, sequence: 0, answered_below: 0, is_retry: false, write });
        }
        entry.encode()
    }
}

/// Whether the operation stores elements that would make a large reply when a later command removes them.
pub fn adds_large_elements(operation: &Operation) -> bool {
    let act = &operation.act;
    let adds_elements = match act {
        Act::Key(KeyAct::Restore { content, .. }) => !matches!(content, Content::String(_)),
        _ => act.is_for_collection() && dkc_kv::quota::may_grow(act),
    };
    adds_elements && act.encoded_bytes() > KEPT_VALUE_MAX_BYTES
}

/// Whether the action removes and returns several elements, which can make a large reply together.
fn pops_several(act: &Act) -> bool {
    matches!(
        act,
        Act::List(ListAct::Pop { count: Some(2..), .. } | ListAct::PopFirst { count: 2.., .. })
            | Act::Set(SetAct::Pop { count: Some(2..), .. })
            | Act::SortedSet(
                SortedSetAct::Pop { count: Some(2..), .. } | SortedSetAct::PopFirst { count: 2.., .. }
            )
    )
}

/// Whether a write is known to have a large reply, because of its many commands or of other tablets' answers.
fn has_large_reply(all: &Operations) -> bool {
    match all.step() {
        Some(TransactionStep::Decide(Decision { other_bytes, writers, .. }))
            if *other_bytes > KEPT_VALUE_MAX_BYTES as u64 =>
        {
            !writers.is_empty() || all.has(Act::changes_data)
        }
        _ => all.all.len() * size_of::<Value>() > KEPT_VALUE_MAX_BYTES && all.has(Act::changes_data),
    }
}

/// Whether only the tablet can tell that the action exceeds `value_max_bytes`.
fn extends_string(act: &Act) -> bool {
    use StringAct::{Append, BitFields, SetBit, SetRange};
    matches!(act, Act::String(Append { .. } | SetRange { .. } | SetBit { .. } | BitFields { .. }))
        && act.is_write()
}

/// Returns whether the stored scores can depend on the order of aggregation, which changed after 0.4.0.
fn depends_on_merge_order(act: &Act) -> bool {
    let Act::SortedSet(SortedSetAct::MergeInto { merge }) = act else { return false };
    let may_give_nan = merge.weights.iter().any(|weight| weight.0 == 0.0 || weight.0.is_infinite());
    let is_long_sum = merge.aggregate == Aggregate::Sum && merge.sources.len() > 2;
    match merge.combination {
        Combination::Union => is_long_sum,
        Combination::Intersection => is_long_sum || may_give_nan,
        Combination::Difference => false,
    }
}

/// Whether release 0.4.0 gives the key a new version even if the action changes nothing.
fn may_rewrite_unchanged(act: &Act) -> bool {
    use GroupAct::{Acknowledge, DeleteConsumer};
    matches!(
        act,
        Act::String(
            StringAct::SetBit { .. }
                | StringAct::BitFields { .. }
                | StringAct::GetAndExpire { expiry: Some(Expiry::Never) }
        ) | Act::Stream(StreamAct::Group { act: Acknowledge(_) | DeleteConsumer(_), .. })
    ) && act.is_write()
}

/// Returns the capability with which an action behaves as in Redis, if earlier releases differ.
pub fn need_of_act(act: &Act) -> Option<Need> {
    if uses_consumer(act) {
        Some(Need::CONSUMERS)
    } else if may_rewrite_unchanged(act) {
        Some(Need::KEPT_VERSIONS)
    } else {
        depends_on_merge_order(act).then_some(Need::MERGE_ORDER)
    }
}

fn uses_consumer(act: &Act) -> bool {
    use GroupAct::{AutoClaim, Claim, CreateConsumer};
    matches!(
        act,
        Act::Stream(
            StreamAct::ReadGroup { .. }
                | StreamAct::Group { act: CreateConsumer(_) | Claim { .. } | AutoClaim { .. }, .. }
        )
    )
}

impl Tablet {
    /// Returns the reasons to start a capability before this batch, with the most urgent one last. The caller
    /// checks that all replicas support the capability.
    pub fn needs_before(&self, batch: &Batch) -> Vec<Need> {
        if self.capability == Capability::NEWEST || batch.items.is_empty() {
            return Vec::new();
        }
        let mut needs = Vec::new();
        let mut add = |need: Need, is_due: &dyn Fn() -> bool| {
            if need.capability > self.capability && !needs.contains(&need) && is_due() {
                needs.push(need);
            }
        };
        add(Need::LARGE_DATA, &|| self.has_missed_large_data);
        add(Need::RENEWED_STRING, &|| self.has_renewed_large_string);
        for item in &batch.items {
            add(Need::REQUIRED, &|| matches!(item.write.kind(), WriteKind::Layout(_)));
            let Write::Operations(all) = &item.write else { continue };
            all.commands().iter().filter_map(|it| need_of_act(&it.act)).for_each(|need| add(need, &|| true));
            add(Need::DELAYED_FLUSH, &|| {
                all.terms().is_some() && self.flush_at_ms(&all.key.namespace).is_some()
            });
            add(Need::LARGE_DATA, &|| all.all.len() > 1 && all.has(extends_string));
            add(Need::LARGE_DATA, &|| all.all.iter().any(adds_large_elements));
            add(Need::LARGE_DATA, &|| all.has(pops_several) || has_large_reply(all));
            add(Need::LARGE_DATA, &|| matches!(item.write.kind(), WriteKind::LoadTable { .. }));
            add(Need::LARGE_DATA, &|| all.terms().is_some() && all.has(Act::stores_time));
            add(Need::REQUIRED, &|| refusal_before_large_elements(&item.write).is_some());
        }
        needs.sort_unstable();
        needs
    }

    /// Makes the next batch start a capability.
    pub fn start_with_next_batch(&mut self, capability: Capability) {
        self.starts_capability = Some(capability);
    }

    /// Whether the tablet has started the capability that the need asks for.
    pub fn meets(&self, need: Need) -> bool {
        self.capability >= need.capability
    }

    /// Whether fields and members can be as large as values, and sessions keep large replies.
    pub fn has_large_elements(&self) -> bool {
        self.capability >= Capability::LargeElements
    }
}
