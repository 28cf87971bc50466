//! Encodes the answers to plain gets from the rows that are in memory.

use std::ops::Range;

use bytes::BytesMut;
use dkc_base::mutant::Mutant;
use dkc_cluster::ring::SlotId;
use dkc_cluster::wire::gets::put_answer;
use dkc_kv::borrowed::RecordRef;
use dkc_platform::contain::catch;
use dkc_tablet::data_rows::DataRows;

use super::Machine;
use crate::types::LogId;

/// A larger value is left to the general path, which copies it once less.
const VALUE_MAX_BYTES: usize = 4 * 1024;
/// After answers of this size, the other keys are left to the general path, which waits for room.
const ANSWERS_MAX_BYTES: usize = 256 * 1024;
/// The room that is reserved for each answer at first.
const ANSWER_TYPICAL_BYTES: usize = 160;

/// Answers from one applied state. They may be stale, so the caller must check its lease afterwards.
pub(crate) struct EncodedAnswers {
    bytes: BytesMut,
    /// The start of each key's answer, and the end of the last. An empty answer is a missing one.
    offsets: Vec<usize>,
    pub applied: LogId,
    pub last_slot: SlotId,
}

impl EncodedAnswers {
    /// Returns the answers for these positions, unless one of them is missing.
    pub(crate) fn of_keys(&self, keys: &Range<usize>) -> Option<&[u8]> {
        let offsets = &self.offsets[keys.start..=keys.end];
        offsets.is_sorted_by(|start, end| start < end).then(|| &self.bytes[offsets[0]..offsets[keys.len()]])
    }
}

impl Machine {
    /// Returns `None` if the state is locked or unreadable, or if `Tablet::plain_reader` declines.
    pub(crate) fn get_from_memory(&self, rows: &DataRows, now_ms: u64) -> Option<EncodedAnswers> {
        let state = self.state.read_if_free()?;
        let (tablet, applied) = (state.tablet()?, state.applied?);
        let reader = tablet.plain_reader(rows, now_ms)?;
        let mut bytes = BytesMut::with_capacity(ANSWERS_MAX_BYTES.min(rows.count() * ANSWER_TYPICAL_BYTES));
        let mut offsets = Vec::with_capacity(rows.count() + 1);
        let answer = |value: Option<Option<&[u8]>>| {
            offsets.push(bytes.len());
            let value = value.or(Mutant::ColdKeyReadAsAbsent.is_active().then_some(None));
            if let Some(found) = value.and_then(|value| reader.record_in(value))
                && found.is_none_or(|RecordRef { value, .. }| value.len() <= VALUE_MAX_BYTES)
                && bytes.len() < ANSWERS_MAX_BYTES
            {
                put_answer(found, &mut bytes);
            }
        };
        catch(|| self.store.visit_in_memory(rows.iter(), answer)).ok()?.ok()?;
        offsets.push(bytes.len());
        Some(EncodedAnswers { bytes, offsets, applied, last_slot: *tablet.slots().end() })
    }
}
