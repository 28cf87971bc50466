//! Keeps the batches that this node has proposed, so that it can apply their entries without decoding them.
//!
//! *Invariant (R1):* a batch is used only for an entry with exactly its bytes. Builds with debug assertions
//! also decode the entry, and compare the writes.

use bytes::Bytes;
use dkc_kv::codec::BadBytes;
use dkc_tablet::{Batch, EntryTerms};
use parking_lot::Mutex;

/// A larger batch is not kept, because it would stay in memory twice while its entry is replicated.
const ENTRY_MAX_BYTES: usize = 1024 * 1024;

#[derive(Default)]
pub(crate) struct ProposedBatches(Mutex<Vec<(Bytes, Batch, EntryTerms)>>);

/// An encoded entry. Its batch is forgotten when this value is dropped.
pub(crate) struct ProposedEntry<'p> {
    pub bytes: Bytes,
    batches: &'p ProposedBatches,
}

impl ProposedBatches {
    /// Encodes a batch with [`Batch::to_entry`], and keeps it for [`Self::decode`].
    pub(crate) fn encode(
        &self,
        mut batch: Batch,
        terms: EntryTerms,
        encoded: Vec<Option<Bytes>>,
    ) -> ProposedEntry<'_> {
        let bytes = batch.to_entry(terms, &encoded);
        // An empty batch carries no terms.
        if bytes.len() <= ENTRY_MAX_BYTES && !batch.items.is_empty() {
            self.0.lock().push((bytes.clone(), batch, terms));
        }
        ProposedEntry { bytes, batches: self }
    }

    /// Returns the batch of any entry, and its terms.
    pub(crate) fn decode(&self, entry: &Bytes) -> Result<(Batch, Option<EntryTerms>), BadBytes> {
        let Some((_, batch, terms)) = self.0.lock().extract_if(.., |(bytes, ..)| bytes == entry).next()
        else {
            return Batch::decode_with_terms(entry);
        };
        if cfg!(debug_assertions) {
            let (decoded, decoded_terms) = Batch::decode_with_terms(entry)?;
            let [ours, theirs] = [&batch, &decoded].map(|batch| batch.items.iter().map(|item| &item.write));
            assert!(
                ours.eq(theirs) && decoded_terms == Some(terms),
                "R1: {batch:?} was logged as {decoded:?}"
            );
        }
        Ok((batch, Some(terms)))
    }
}

impl Drop for ProposedEntry<'_> {
    fn drop(&mut self) {
        self.batches.0.lock().retain(|(bytes, ..)| bytes.as_ptr() != self.bytes.as_ptr());
    }
}

#[cfg(test)]
mod tests {
    use dkc_kv::{Key, Write};
    use dkc_tablet::Item;

    use super::*;

    #[test]
    fn a_batch_serves_only_its_own_entry_and_is_forgotten_with_its_proposal() {
        let terms = EntryTerms { value_max_bytes: 1024, has_budget: true, starts: None };
        let batch = |name: &'static str| {
            let write = Write::Delete {
                key: Key { namespace: Default::default(), bytes: name.into() },
                version: None,
            };
            let item = Item { session: 1, sequence: 1, answered_below: 1, is_retry: false, write };
            Batch { now_ms: 1, epoch: 1, items: vec![item] }
        };
        let batches = ProposedBatches::default();
        let [applied, lost] = ["a", "b"].map(|name| batches.encode(batch(name), terms, Vec::new()));
        let of_other_leader = batch("c").encode_with_terms(terms);
        assert_eq!(batches.decode(&of_other_leader).unwrap(), (batch("c"), Some(terms)));
        assert_eq!(batches.decode(&applied.bytes).unwrap(), (batch("a"), Some(terms)));
        assert_eq!(batches.0.lock().len(), 1);
        drop(lost);
        assert!(batches.0.lock().is_empty());
    }
}
