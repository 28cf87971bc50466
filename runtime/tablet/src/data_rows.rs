//! Reads many small strings of one namespace without an allocation for each.

use dkc_base::ids::Namespace;
use dkc_cluster::ring::SlotId;
use dkc_kv::borrowed::RecordRef;
use dkc_kv::standby::Mode;

use crate::rows::{NamespaceState, borrow_string, data_prefix_bytes, put_data_row};
use crate::{Tablet, is_own};

/// The keys of several data rows in one buffer.
pub struct DataRows {
    namespace: Namespace,
    bytes: Vec<u8>,
    /// The start of each row, and the end of the last.
    offsets: Vec<usize>,
}

impl DataRows {
    /// Creates an empty list, with room for a typical frame of reads.
    pub fn new(namespace: Namespace) -> DataRows {
        let mut offsets = Vec::with_capacity(64);
        offsets.push(0);
        DataRows { namespace, bytes: Vec::with_capacity(2048), offsets }
    }

    /// Adds the row of a key. `slot` must be the key's slot.
    pub fn push(&mut self, slot: SlotId, key: &[u8]) {
        put_data_row(slot, &self.namespace, key, &mut self.bytes);
        self.offsets.push(self.bytes.len());
    }

    /// Returns the namespace of all keys.
    pub fn namespace(&self) -> &Namespace {
        &self.namespace
    }

    /// Returns the number of rows.
    pub fn count(&self) -> usize {
        self.offsets.len() - 1
    }

    /// Returns the key at a position, as the client has sent it.
    pub fn key(&self, at: usize) -> &[u8] {
        &self.bytes[self.offsets[at] + data_prefix_bytes(&self.namespace)..self.offsets[at + 1]]
    }

    /// Returns the keys of the rows, in the order in which they were added.
    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        self.offsets.windows(2).map(|ends| &self.bytes[ends[0]..ends[1]])
    }
}

/// Finds the replies to gets in the values of data rows.
pub struct PlainReader<'t> {
    tablet: &'t Tablet,
    namespace: &'t NamespaceState,
    now_ms: u64,
}

impl Tablet {
    /// Returns `None` unless the tablet is a primary's, and serves the namespace and the slots of all rows,
    /// and none of them is locked. `now_ms` is the time of the servers.
    pub fn plain_reader(&self, rows: &DataRows, now_ms: u64) -> Option<PlainReader<'_>> {
        let namespace = self.namespaces.get(&rows.namespace)?;
        let is_served = self.mode() == Mode::Primary
            && self.moved(&rows.namespace).is_none()
            && rows.iter().all(|row| is_own(row, &self.slots));
        let is_locked = self.transactions.has_locks()
            && (0..rows.count()).any(|at| self.transactions.is_locked(&rows.namespace, rows.key(at)));
        (is_served && !is_locked).then_some(PlainReader { tablet: self, namespace, now_ms })
    }
}

impl PlainReader<'_> {
    /// Returns the record in a data row, or `Some(None)` if the key does not exist. Returns `None` if only
    /// [`Tablet::read`] can answer: the row is a head or invalid, or [`Tablet::is_overdue`] applies.
    #[inline]
    pub fn record_in<'v>(&self, row_value: Option<&'v [u8]>) -> Option<Option<RecordRef<'v>>> {
        let Some(row_value) = row_value else { return Some(None) };
        let record = borrow_string(row_value)?;
        if !self.tablet.is_live(self.namespace, record.version, record.expires_at_ms) {
            return Some(None);
        }
        record.expires_at_ms.is_none_or(|at| at > self.now_ms).then_some(Some(record))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use bytes::Bytes;
    use dkc_cluster::ring::{ALL_SLOTS, slot_of};
    use dkc_kv::operation::{Act, SetAct};
    use dkc_kv::{Expiry, Key, Operation, Operations, Read, Reply, StoreMode, Write};

    use super::*;
    use crate::rows::write_changes;
    use crate::{Batch, Item};

    #[test]
    fn the_fast_path_for_gets_agrees_with_the_general_reader_or_declines() {
        let (namespace, mut store) = (Namespace::default(), BTreeMap::new());
        let mut tablet = Tablet::open(&store, 1024, ALL_SLOTS).unwrap();
        let key = |name: &'static str| Key { namespace: namespace.clone(), bytes: name.into() };
        let set = |name, expiry| Write::Store {
            key: key(name),
            mode: StoreMode::Set,
            flags: 7,
            expiry,
            value: name.into(),
        };
        let add = Operation { key: "set".into(), act: Act::Set(SetAct::Add { members: vec!["m".into()] }) };
        let writes = [
            set("flushed", Expiry::Never),
            Write::Flush { namespace: namespace.clone(), after_ms: 0 },
            set("expired", Expiry::After(1)),
            set("overdue", Expiry::At(100)),
            set("live", Expiry::At(101)),
            Write::Operations(Box::new(Operations::one(namespace.clone(), add))),
        ];
        for (now_ms, write) in (1..).zip(writes) {
            let items = vec![Item { session: 0, sequence: 0, answered_below: 0, is_retry: false, write }];
            let (_, changes) = tablet.apply(&store, &Batch { now_ms, epoch: 1, items }).unwrap();
            write_changes(&mut store, changes);
        }
        let (names, mut rows) =
            (["absent", "flushed", "expired", "overdue", "set", "live"], DataRows::new(namespace.clone()));
        names.iter().for_each(|name| rows.push(slot_of(&namespace, name.as_bytes()), name.as_bytes()));
        assert_eq!(rows.key(5), b"live");
        let reader = tablet.plain_reader(&rows, 100).unwrap();
        let found: Vec<_> =
            rows.iter().map(|row| reader.record_in(store.get(row).map(Bytes::as_ref))).collect();
        let Ok(Some(Reply::Record(live))) = tablet.read(&store, &Read::Get { key: key("live") }, 1) else {
            panic!()
        };
        assert_eq!(found, [Some(None), Some(None), Some(None), None, None, Some(Some((&live).into()))]);
        tablet.slots = SlotId(0)..=SlotId(0);
        assert!(tablet.plain_reader(&rows, 100).is_none());
    }
}
