//! Implements the read-only compound actions. Compound writes are in `compound_writes.rs`.

use dkc_kv::operation::stream::StreamId;
use dkc_kv::operation::{CollectionScan, CompoundAct, SortedSetAct, StreamAct, StreamStart};
use dkc_kv::{Key, Value};

use super::collection::scan::ScanRange;
use super::{ActResult, key_of, misrouted_error};
use crate::Rows;
use crate::head::CollectionKind;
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
            CompoundAct::ScanFields { after, count } => self.scan_hash(
                self.open(key, CollectionKind::Hash)?,
                ScanRange::of_all(*after, *count),
                false,
            ),
            CompoundAct::ScanPrefix { scan, after, count, prefix } => {
                let range = ScanRange { after: *after, count: *count, prefix };
                match scan {
                    CollectionScan::Hash | CollectionScan::Fields => self.scan_hash(
                        self.open(key, CollectionKind::Hash)?,
                        range,
                        *scan == CollectionScan::Hash,
                    ),
                    CollectionScan::Set => self.scan_set(self.open(key, CollectionKind::Set)?, range),
                    CollectionScan::SortedSet => {
                        self.scan_sorted_set(self.open(key, CollectionKind::SortedSet)?, range)
                    }
                }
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
            | CompoundAct::SetIf { .. }
            | CompoundAct::SelectBits { .. }
            | CompoundAct::TrimReferenced { .. }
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
