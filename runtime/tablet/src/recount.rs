//! Recounts the records of a tablet after a split.
//!
//! The split reads no rows, so it only divides the counts in proportion to the slots. Each following empty
//! batch counts some rows, until the exact counts can replace the estimates.
//!
//! *Invariant:* `counted` includes exactly the rows before `at`. Every change to such a row also updates
//! `counted`.

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes, BytesMut};
use dkc_base::ids::Namespace;
use dkc_kv::codec::{BadBytes, Reader};

use crate::apply::ApplyContext;
use crate::rows::{
    FORMAT, KIND_DATA, RECOUNT_ROW, check_format, peek_record, split_data_row, try_scan_range,
};
use crate::{Rows, Tablet};

/// The maximum number of data rows that one empty batch counts. No other entry of the tablet is applied
/// meanwhile. Releases may use different limits, because the invariant holds for each replica separately.
pub(crate) const RECOUNT_PER_BATCH_MAX: usize = 2_048;
/// The maximum number of bytes that one empty batch reads for the recount.
const RECOUNT_BYTES_MAX: usize = 4 << 20;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Count {
    pub records: u64,
    pub bytes: u64,
}

impl Count {
    pub(crate) fn add(&mut self, bytes: u64) {
        self.records += 1;
        self.bytes += bytes;
    }

    pub(crate) fn take(&mut self, bytes: u64) {
        self.records = self.records.saturating_sub(1);
        self.bytes = self.bytes.saturating_sub(bytes);
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Recount {
    /// The first data row that has not been counted.
    pub at: Vec<u8>,
    pub counted: BTreeMap<Namespace, Count>,
    /// Whether the current batch has changed the recount, so that its row must be written.
    pub is_changed: bool,
}

impl Recount {
    pub(crate) fn begin() -> Recount {
        Recount { at: vec![KIND_DATA], counted: BTreeMap::new(), is_changed: true }
    }

    /// Returns the counts to update for a changed row, or `None` if the recount has not reached the row.
    pub(crate) fn counts_to_update(&mut self, row: &[u8], namespace: &Namespace) -> Option<&mut Count> {
        if row >= &self.at[..] {
            return None;
        }
        self.is_changed = true;
        Some(self.counted.entry(namespace.clone()).or_default())
    }

    /// Resets a namespace's counts after a flush.
    pub(crate) fn forget(&mut self, namespace: &Namespace) {
        self.is_changed |= self.counted.remove(namespace).is_some();
    }

    pub(crate) fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(64 + self.at.len());
        out.put_u8(FORMAT);
        out.put_u32(self.at.len() as u32);
        out.put_slice(&self.at);
        out.put_u32(self.counted.len() as u32);
        for (namespace, count) in &self.counted {
            out.put_u8(namespace.as_str().len() as u8);
            out.put_slice(namespace.as_str().as_bytes());
            out.put_u64(count.records);
            out.put_u64(count.bytes);
        }
        out.freeze()
    }

    pub(crate) fn decode(bytes: &Bytes) -> Result<Recount, BadBytes> {
        let mut reader = Reader::new(bytes, "recount row");
        check_format(&mut reader)?;
        let length = reader.count(1)?;
        let at = reader.slice(length)?.to_vec();
        let mut counted = BTreeMap::new();
        for _ in 0..reader.count(17)? {
            let namespace = reader.namespace()?;
            counted.insert(namespace, Count { records: reader.u64()?, bytes: reader.u64()? });
        }
        reader.end()?;
        Ok(Recount { at, counted, is_changed: false })
    }
}

/// Counts one batch's worth of rows. Returns the row at which to continue, or `None` at the end.
fn count_batch<R: Rows>(
    recount: &mut Recount,
    tablet: &Tablet,
    rows: &R,
) -> Result<Option<Vec<u8>>, R::Error> {
    let namespaces = &tablet.namespaces;
    let (mut visited, mut bytes, mut next) = (0, 0, None);
    try_scan_range(rows, &recount.at, &[KIND_DATA + 1], |row, value| {
        if visited == RECOUNT_PER_BATCH_MAX || bytes >= RECOUNT_BYTES_MAX {
            next = Some(row.to_vec());
            return Ok(false);
        }
        visited += 1;
        bytes += row.len() + value.len();
        let (version, _, value_bytes) = peek_record(value)?;
        let (name, key) = split_data_row(row)?;
        let state = namespaces.iter().find(|(namespace, _)| namespace.as_str() == name);
        if let Some((namespace, _)) = state.filter(|(_, state)| version > state.flushed_version) {
            recount.counted.entry(namespace.clone()).or_default().add((key.len() + value_bytes) as u64);
        }
        Ok(true)
    })?;
    Ok(next)
}

/// Returns a namespace's exact count for a read, by finishing a copy of the recount. Returns `None` if no
/// recount is running, or if more than one batch of it is left.
pub(crate) fn exact_count<R: Rows>(
    tablet: &Tablet,
    rows: &R,
    namespace: &Namespace,
) -> Result<Option<Count>, R::Error> {
    let Some(mut recount) = tablet.recount.clone() else { return Ok(None) };
    let next = count_batch(&mut recount, tablet, rows)?;
    Ok(next.is_none().then(|| recount.counted.remove(namespace).unwrap_or_default()))
}

/// Counts the next rows, and replaces the estimates when it reaches the end. It must run before the batch
/// removes any row, because it reads the stored rows and does not see the batch's changes.
pub(crate) fn advance<R: Rows>(context: &mut ApplyContext<'_, R>) -> Result<(), R::Error> {
    let Some(mut recount) = context.tablet.recount.take() else { return Ok(()) };
    match count_batch(&mut recount, context.tablet, context.rows)? {
        Some(at) => {
            (recount.at, recount.is_changed) = (at, true);
            context.tablet.recount = Some(recount);
        }
        None => {
            for (namespace, state) in &mut context.tablet.namespaces {
                let count = recount.counted.get(namespace).copied().unwrap_or_default();
                (state.records, state.bytes, state.is_changed) = (count.records, count.bytes, true);
            }
            context.changes.insert(RECOUNT_ROW.to_vec(), None);
        }
    }
    Ok(())
}
