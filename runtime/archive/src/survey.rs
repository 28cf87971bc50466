//! Checks a chunk before a restore, and sums up what the plan needs to know about its records.

use dkc_base::ids::Namespace;
use dkc_cluster::control::{ExportedContent, ExportedRecord};
use dkc_cluster::ring::{SlotId, slot_of};
use dkc_inventory::planning::forecast::Growth;

use crate::live::quota_bytes;
use crate::{ArchiveError, Backup, Chunk, RecordCounts, Selection};

/// A summary of the selected records of one chunk.
#[derive(Default)]
pub struct Survey {
    pub counted: RecordCounts,
    /// Whether a record of an application has not expired.
    pub has_live: bool,
    /// Whether a record of an application has expired.
    pub has_expired: bool,
    /// For consecutive records of one slot, the slot, the first key and the bytes that a quota counts.
    /// [`Growth`] is compiled without optimisation, so it is not called for each record.
    slots: Vec<(SlotId, Vec<u8>, u64)>,
}

impl Survey {
    /// Reads and checks a chunk as [`Backup::read`] does. `target` is the namespace that gets its records.
    pub fn of(
        backup: &Backup,
        chunk: &Chunk,
        selection: Selection<'_>,
        target: &Namespace,
        now_ms: u64,
    ) -> Result<Survey, ArchiveError> {
        let mut survey = Survey::default();
        let (counted, _) =
            backup.read_each(chunk, selection, &mut |record| survey.add(target, record, now_ms))?;
        if chunk.namespace.is_settings() {
            (survey.has_live, survey.has_expired) = (false, false);
        }
        Ok(Survey { counted, ..survey })
    }

    fn add(&mut self, namespace: &Namespace, record: &ExportedRecord, now_ms: u64) {
        let is_live = is_live(record, now_ms);
        self.has_live |= is_live;
        self.has_expired |= !is_live;
        let key = record.key.to_bytes().unwrap_or_default();
        let (slot, bytes) = (slot_of(namespace, &key), quota_bytes(record, now_ms));
        match self.slots.last_mut() {
            Some((last, _, sum)) if *last == slot => *sum += bytes,
            _ => self.slots.push((slot, key, bytes)),
        }
    }

    /// Counts the records as new keys of the target namespace.
    pub fn add_to(&self, growth: &mut Growth, namespace: &Namespace) {
        for (_, key, bytes) in &self.slots {
            growth.add(namespace, key, *bytes, 0);
        }
    }
}

/// Returns whether anything of a record remains if it is stored at `now_ms`.
fn is_live(record: &ExportedRecord, now_ms: u64) -> bool {
    let lasts = |at_ms: Option<u64>| at_ms.is_none_or(|at_ms| at_ms > now_ms);
    lasts(record.expires_at_ms)
        && match &record.content {
            ExportedContent::ExpiringHash(fields) => fields.iter().any(|(.., at_ms)| lasts(*at_ms)),
            _ => true,
        }
}

#[cfg(test)]
mod tests {
    use dkc_cluster::control::Blob;
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::growth::add_as_new;
    use crate::live::tombstone;

    proptest! {
        #[test]
        fn a_survey_gives_the_growth_of_its_single_records(keys in vec((0..3_u8, 0..200_u64), 0..40)) {
            let (namespace, mut survey) = (Namespace::default(), Survey::default());
            let (mut growth, mut wanted) = (Growth::default(), Growth::default());
            for (tag, at_ms) in keys {
                let mut record = tombstone(Blob::Text(format!("{{{tag}}}{at_ms}")));
                record.expires_at_ms = Some(at_ms);
                survey.add(&namespace, &record, 50);
                add_as_new(&mut wanted, &namespace, &record, 50);
            }
            survey.add_to(&mut growth, &namespace);
            prop_assert_eq!(growth, wanted);
        }
    }
}
