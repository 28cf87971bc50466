//! Implements the read-only compound actions. Compound writes are in `compound_writes.rs`.

use dkc_kv::operation::stream::StreamId;
use dkc_kv::operation::{CompoundAct, HashAct, SortedSetAct, StreamAct, StreamStart};
use dkc_kv::{Key, Value};

use super::{ActResult, key_of, misrouted_error};
use crate::Rows;
use crate::view::View;

impl<R: Rows> View<'_, R> {
    #[deny(clippy::wildcard_enum_match_arm)]
    pub(super) fn compound(&self, key: &Key, act: &CompoundAct) -> ActResult<Value, R> {
        match act {
            CompoundAct::RankWithScore { member, is_reverse } => {
                let rank = SortedSetAct::Rank { member: member.clone(), is_reverse: *is_reverse };
                let rank @ Value::Integer(_) = self.sorted_set(key, &rank)? else {
                    return Ok(Value::NilArray);
                };
                let score = self.sorted_set(key, &SortedSetAct::Score { member: member.clone() })?;
                Ok(Value::Array(vec![rank, score]))
            }
            CompoundAct::ScanFields { after, count } => {
                let mut page = self.hash(key, &HashAct::Scan { after: *after, count: *count })?;
                if let Value::Array(parts) = &mut page
                    && let Some(Value::Array(pairs)) = parts.last_mut()
                {
                    *pairs = pairs.drain(..).step_by(2).collect();
                }
                Ok(page)
            }
            CompoundAct::ReadStreams { others, starts, count } => {
                let after = |(name, start): (_, &StreamStart)| match start {
                    StreamStart::After(id) => Ok(*id),
                    StreamStart::LastEntry => {
                        Ok(self.last_entry_id(&key_of(&key.namespace, name))?.and_then(StreamId::previous))
                    }
                };
                let names = std::iter::once(&key.bytes).chain(others);
                let after = names.zip(starts).map(after).collect::<ActResult<_, R>>()?;
                self.stream(key, &StreamAct::Read { others: others.clone(), after, count: *count })
            }
            CompoundAct::InspectGroup { group, act, now_ms } => self.inspect_group(key, group, act, *now_ms),
            CompoundAct::TrackConsumers => Ok(Value::OKAY),
            CompoundAct::IsConsumerUnseen { group, consumer, since_ms } => {
                Ok(Value::Integer(self.is_consumer_unseen(key, group, consumer, *since_ms)?.into()))
            }
            CompoundAct::SetIfEqual { .. }
            | CompoundAct::SetMany { .. }
            | CompoundAct::TakeFields(..)
            | CompoundAct::GetFieldsAndExpire(..)
            | CompoundAct::SetFields { .. }
            | CompoundAct::SetFieldsIfKey { .. }
            | CompoundAct::RestoreExpiringHash { .. }
            | CompoundAct::Transaction(_) => misrouted_error(),
        }
    }
}
