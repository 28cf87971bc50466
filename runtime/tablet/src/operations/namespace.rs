//! Implements the commands that see all keys of a one-slot namespace atomically, such as `KEYS` and `DBSIZE`.

use bytes::Bytes;
use dkc_base::ids::Namespace;
use dkc_kv::glob::matches;
use dkc_kv::operation::NamespaceAct;
use dkc_kv::{KEY_MAX_BYTES, Value};

use super::collection::check_count;
use super::{ActResult, ELEMENTS_MAX, key_of, misrouted_error};
use crate::Rows;
use crate::rows::data_row;
use crate::view::View;

/// `RANDOMKEY` chooses among this many neighbouring keys.
const SAMPLE_KEYS: usize = 64;

impl<R: Rows> View<'_, R> {
    pub(super) fn namespace(&self, namespace: &Namespace, act: &NamespaceAct) -> ActResult<Value, R> {
        Ok(match act {
            // After a split, the stored counts are only estimates until the records have been counted again.
            NamespaceAct::Count if self.tablet.recount.is_some() => {
                Value::count(self.keys(namespace, b"*", None)?.len())
            }
            NamespaceAct::Count => {
                Value::Integer(self.tablet.namespaces.get(namespace).map_or(0, |state| state.records as i64))
            }
            NamespaceAct::Keys { pattern, kind, is_scan } => {
                let keys = Value::texts(self.keys(namespace, pattern, kind.as_deref())?);
                if *is_scan { Value::Array(vec![Value::Text("0".into()), keys]) } else { keys }
            }
            NamespaceAct::Events => Value::Text(self.tablet.events(namespace).to_string().into()),
            NamespaceAct::RandomKey { seed } => Value::of(self.random_key(namespace, *seed)?),
            NamespaceAct::Flush => return misrouted_error(),
        })
    }

    /// Chooses one of the keys that follow a random name, or else one of the first keys.
    fn random_key(&self, namespace: &Namespace, seed: u64) -> ActResult<Option<Bytes>, R> {
        let prefix = data_row(&key_of(namespace, &Bytes::new()));
        for from in [&seed.to_be_bytes()[..], &[]] {
            let mut names = Vec::new();
            self.scan(&prefix, from, &mut |name, _| {
                names.push(self.meter.load(name));
                names.len() < SAMPLE_KEYS
            })?;
            let first = seed as usize % names.len().max(1);
            names.rotate_left(first);
            for name in names {
                if self.find_row(&key_of(namespace, &name))?.live().is_some() {
                    return Ok(Some(name));
                }
            }
        }
        // The rows that were tried belong to expired or flushed keys.
        Ok(self.keys(namespace, b"*", None)?.pop())
    }

    fn keys(&self, namespace: &Namespace, pattern: &[u8], kind: Option<&[u8]>) -> ActResult<Vec<Bytes>, R> {
        let fixed = pattern.split(|byte| b"*?[\\".contains(byte)).next().unwrap_or_default();
        let fixed = &fixed[..fixed.len().min(KEY_MAX_BYTES)];
        let (mut matching, mut seen) = (Vec::new(), 0);
        let prefix = [&data_row(&key_of(namespace, &Bytes::new())), fixed].concat();
        self.scan(&prefix, &[], &mut |rest, _| {
            let name = [fixed, rest].concat();
            if matches(pattern, &name) {
                matching.push(self.meter.load(&name));
            }
            seen += 1;
            seen <= ELEMENTS_MAX
        })?;
        check_count(seen as u64)?;
        let mut keys = Vec::new();
        for name in matching {
            let found = self.find_row(&key_of(namespace, &name))?;
            let word = found.head().map_or("string", |head| head.kind.word());
            if found.live().is_some() && kind.is_none_or(|kind| kind == word.as_bytes()) {
                keys.push(found.key.bytes);
            }
        }
        Ok(keys)
    }
}
