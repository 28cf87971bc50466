//! Stores one record for each attempt in system rows.
//!
//! A record takes the lowest free row number. Records live for milliseconds, so rows that were named after
//! their attempts would fill the store with tombstones.

use std::collections::{BTreeMap, BTreeSet};

use dkc_kv::codec::{BadBytes, pack, unpack};
use dkc_kv::operation::transaction::AttemptId;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::overlay::Overlay;
use crate::rows::KIND_SYSTEM;

/// The records of one kind. `LETTER` is the second byte of their rows' keys.
#[derive(Debug, Clone)]
pub(crate) struct Table<T, const LETTER: u8> {
    records: BTreeMap<AttemptId, (u32, T)>,
    /// The unused row numbers below the highest that was ever used.
    free: BTreeSet<u32>,
}

impl<T, const LETTER: u8> Default for Table<T, LETTER> {
    fn default() -> Self {
        Table { records: BTreeMap::new(), free: BTreeSet::new() }
    }
}

impl<T: Serialize + DeserializeOwned, const LETTER: u8> Table<T, LETTER> {
    fn row(number: u32) -> Vec<u8> {
        [&[KIND_SYSTEM, LETTER][..], &number.to_be_bytes()].concat()
    }

    fn end(&self) -> u32 {
        (self.records.len() + self.free.len()) as u32
    }

    /// Loads a row, unless it is of another kind. Rows must be loaded in ascending order.
    pub(crate) fn load(&mut self, row: &[u8], value: &[u8]) -> Result<Option<AttemptId>, BadBytes> {
        let number = row.strip_prefix(&[KIND_SYSTEM, LETTER]).and_then(|number| number.try_into().ok());
        let Some(number) = number.map(u32::from_be_bytes) else { return Ok(None) };
        let (id, record) = unpack(value, "transaction row")?;
        self.free.extend(self.end()..number);
        self.records.insert(id, (number, record));
        Ok(Some(id))
    }

    pub(crate) fn insert(&mut self, id: AttemptId, record: T, changes: &mut Overlay) {
        self.remove(id, changes);
        let number = self.free.pop_first().unwrap_or_else(|| self.end());
        changes.insert(Self::row(number), Some(pack(&(id, &record))));
        self.records.insert(id, (number, record));
    }

    pub(crate) fn remove(&mut self, id: AttemptId, changes: &mut Overlay) -> Option<T> {
        let (number, record) = self.records.remove(&id)?;
        self.free.insert(number);
        changes.insert(Self::row(number), None);
        Some(record)
    }

    pub(crate) fn clear(&mut self, changes: &mut Overlay) {
        changes
            .extend(std::mem::take(self).records.into_values().map(|(number, _)| (Self::row(number), None)));
    }

    pub(crate) fn get(&self, id: AttemptId) -> Option<&T> {
        self.records.get(&id).map(|(_, record)| record)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (AttemptId, &T)> {
        self.records.iter().map(|(id, (_, record))| (*id, record))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.records.is_empty()
    }
}
