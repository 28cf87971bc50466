//! Implements `PFADD`, `PFCOUNT` and `PFMERGE`. A HyperLogLog is stored as a string.

use bytes::Bytes;
use dkc_kv::hyperloglog::HyperLogLog;
use dkc_kv::{Key, Value};

use crate::Rows;
use crate::apply::ApplyContext;
use crate::operations::{ActResult, key_of, refuse};
use crate::view::View;

impl<R: Rows> View<'_, R> {
    fn hyperloglog(&self, key: &Key) -> ActResult<Option<HyperLogLog>, R> {
        self.text(key)?.map(|text| HyperLogLog::decode(&text).or_else(refuse)).transpose()
    }

    pub(crate) fn union_of(&self, key: &Key, others: &[Bytes]) -> ActResult<HyperLogLog, R> {
        let mut all = self.hyperloglog(key)?.unwrap_or_default();
        for other in others {
            if let Some(other) = self.hyperloglog(&key_of(&key.namespace, other))? {
                all.merge(&other);
            }
        }
        Ok(all)
    }
}

impl<R: Rows> ApplyContext<'_, R> {
    pub(crate) fn hyperloglog_add(&mut self, key: &Key, elements: &[Bytes]) -> ActResult<Value, R> {
        let present = self.view().hyperloglog(key)?;
        let (mut is_changed, mut counter) = (present.is_none(), present.unwrap_or_default());
        elements.iter().for_each(|element| is_changed |= counter.add(element));
        if is_changed {
            self.change_string(key, counter.encode().into())?;
        }
        Ok(Value::flag(is_changed))
    }

    pub(crate) fn hyperloglog_merge(&mut self, key: &Key, sources: &[Bytes]) -> ActResult<Value, R> {
        let all = self.view().union_of(key, sources)?;
        self.change_string(key, all.encode().into())?;
        Ok(Value::OKAY)
    }
}
