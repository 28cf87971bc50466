//! Implements `PFADD`, `PFCOUNT` and `PFMERGE`. A HyperLogLog is stored as a string.

use std::cell::RefCell;

use bytes::Bytes;
use dkc_kv::hyperloglog::HyperLogLog;
use dkc_kv::{Key, Value};

use crate::Rows;
use crate::apply::ApplyContext;
use crate::operations::{ActResult, key_of, refuse};
use crate::view::View;

thread_local! {
    /// The last counter that this thread has counted, with the result. Redis keeps that in the value, which a
    /// read cannot change here.
    static LAST_COUNTED: RefCell<Option<(Vec<u8>, i64)>> = const { RefCell::new(None) };
}

fn decode<R: Rows>(text: &[u8]) -> ActResult<HyperLogLog, R> {
    HyperLogLog::decode(text).or_else(refuse)
}

impl<R: Rows> View<'_, R> {
    fn hyperloglog(&self, key: &Key) -> ActResult<Option<HyperLogLog>, R> {
        self.text(key)?.map(|text| decode::<R>(&text)).transpose()
    }

    pub(crate) fn count_of_union(&self, key: &Key, others: &[Bytes]) -> ActResult<i64, R> {
        if !others.is_empty() {
            return Ok(self.union_of(key, others)?.count());
        }
        let Some(text) = self.text(key)? else { return Ok(0) };
        let known = LAST_COUNTED.with_borrow(|last| last.as_ref().filter(|it| it.0 == text).map(|it| it.1));
        if let Some(count) = known {
            return Ok(count);
        }
        let count = decode::<R>(&text)?.count();
        LAST_COUNTED.set(Some((text.to_vec(), count)));
        Ok(count)
    }

    fn union_of(&self, key: &Key, others: &[Bytes]) -> ActResult<HyperLogLog, R> {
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
        let text = self.view().text(key)?;
        if text.as_ref().is_some_and(|text| HyperLogLog::is_dense_with(text, elements)) {
            return Ok(Value::flag(false));
        }
        if let Some(added) = text.as_ref().and_then(|text| HyperLogLog::add_to_dense(text, elements)) {
            self.change_string(key, added.into())?;
            return Ok(Value::flag(true));
        }
        let present = text.map(|text| decode::<R>(&text)).transpose()?;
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
