//! Notices the calls in a one-slot namespace that would exceed a limit of commands across slots. The plan for
//! spreading the namespace refuses them.
//!
//! *Invariant (R1):* no row and no reply depends on these findings, so replicas may differ in them.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use dkc_base::ids::Namespace;
use dkc_cluster::control::crossings::{OversizedCall, SpreadLimit};
use dkc_cluster::ring::routing_part;
use dkc_kv::Operation;
use dkc_kv::operation::{Act, Combination, KeyAct, SetAct, SortedSetAct};
use parking_lot::Mutex;

use crate::across::INPUTS_MAX_BYTES;
use crate::budget::Meter;
use crate::operations::key_of;
use crate::view::View;
use crate::{ELEMENTS_MAX, Rows, Tablet, answer_max_bytes};

/// A script across slots with more calls than this is likely to reach its time limit.
const SCRIPT_CALLS_MAX: u64 = 1_000;

/// The findings of one tablet, which it shares with its copies for evaluations.
#[derive(Debug, Clone, Default)]
pub(crate) struct OversizedCalls(Arc<Mutex<BTreeMap<(Namespace, SpreadLimit), OversizedCall>>>);

fn would_span_slots<'k>(namespace: &Namespace, mut keys: impl Iterator<Item = &'k Bytes>) -> bool {
    namespace.tag_hash().is_some()
        && keys.next().is_some_and(|first| keys.any(|key| routing_part(key) != routing_part(first)))
}

impl OversizedCalls {
    fn note(&self, namespace: &Namespace, limit: SpreadLimit, (size, size_max): (u64, u64), key: &[u8]) {
        if size > size_max {
            let (mut all, call) = (self.0.lock(), OversizedCall::new(namespace.clone(), limit, size, key));
            let known = all.entry((namespace.clone(), limit)).or_insert_with(|| call.clone());
            if size > known.size {
                *known = call;
            }
        }
    }

    /// Notes a script with these declared keys that has ended after so many calls.
    pub(crate) fn note_script(&self, namespace: &Namespace, keys: &[Bytes], calls: u64) {
        if calls > SCRIPT_CALLS_MAX && would_span_slots(namespace, keys.iter()) {
            self.note(namespace, SpreadLimit::ScriptCalls, (calls, SCRIPT_CALLS_MAX), &keys[0]);
        }
    }
}

impl Tablet {
    /// Returns the findings since this replica was opened.
    pub fn oversized_calls(&self) -> Vec<OversizedCall> {
        self.oversized_calls.0.lock().values().cloned().collect()
    }
}

impl<R: Rows> View<'_, R> {
    /// Measures the inputs of an operation that is about to run, by the rules of `across/values.rs`.
    #[inline]
    pub(crate) fn note_if_oversized(
        &self,
        namespace: &Namespace,
        operation: &Operation,
    ) -> Result<(), R::Error> {
        use SortedSetAct::{MergeInto, Merged};
        let combination = match &operation.act {
            Act::Key(KeyAct::Rename { .. } | KeyAct::Copy { .. }) => None,
            Act::Set(SetAct::Combine { combination, .. } | SetAct::CombineInto { combination, .. }) => {
                Some(*combination)
            }
            Act::SortedSet(Merged { merge, .. } | MergeInto { merge }) => Some(merge.combination),
            Act::Set(SetAct::IntersectionLength { .. })
            | Act::SortedSet(SortedSetAct::IntersectionLength { .. }) => Some(Combination::Intersection),
            _ => return Ok(()),
        };
        self.measure_inputs(namespace, operation, combination)
    }

    fn measure_inputs(
        &self,
        namespace: &Namespace,
        operation: &Operation,
        combination: Option<Combination>,
    ) -> Result<(), R::Error> {
        if !would_span_slots(namespace, operation.keys()) {
            return Ok(());
        }
        // The command's own meter must not count these lookups (R1).
        let view = View { meter: &Meter::unenforced(), ..*self };
        let (skipped, count) = match combination {
            Some(_) => (usize::from(operation.act.is_write()), usize::MAX),
            None => (0, 1),
        };
        let mut sizes = Vec::new();
        for key in operation.keys().skip(skipped).take(count) {
            let found = view.find_without_value(&key_of(namespace, key))?;
            sizes.push(found.present().and(found.head()).map_or((0, 0), |head| (head.elements, head.bytes)));
        }
        let loaded_max = match combination {
            Some(Combination::Intersection) => sizes.iter().min(),
            Some(Combination::Difference) => sizes.first(),
            _ => None,
        };
        let loaded = sizes.iter().filter(|size| loaded_max.is_none_or(|most| *size <= most));
        let (elements, bytes) = loaded.fold((0, 0), |sum, size| (sum.0 + size.0, sum.1 + size.1));
        let (of_elements, of_bytes, bytes_max) = match combination {
            Some(_) => (SpreadLimit::LoadedElements, SpreadLimit::LoadedBytes, INPUTS_MAX_BYTES),
            None => (
                SpreadLimit::MovedElements,
                SpreadLimit::MovedBytes,
                answer_max_bytes(self.tablet.value_max_bytes),
            ),
        };
        let findings = &self.tablet.oversized_calls;
        findings.note(namespace, of_elements, (elements, ELEMENTS_MAX as u64), &operation.key);
        findings.note(namespace, of_bytes, (bytes, bytes_max as u64), &operation.key);
        Ok(())
    }
}
