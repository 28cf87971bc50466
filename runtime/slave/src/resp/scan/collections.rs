//! Runs the steps of `HSCAN`, `SSCAN` and `ZSCAN` whose pattern has a fixed prefix, and reads only the names
//! with that prefix.
//!
//! Such a step runs outside a batch, because a server of 0.5.0 would refuse a whole frame for it. The first
//! step of a scan ignores the prefix and stays in its batch, so that pipelined scans of small collections,
//! which finish in one step, still share their round trips.

use std::sync::Arc;

use bytes::Bytes;
use dkc_kv::glob::fixed_prefix;
use dkc_kv::operation::{Act, CollectionScan, CompoundAct, HashAct, SetAct, SortedSetAct};
use dkc_kv::{Operation, Refusal, Value};
use dkc_resp::Derivation;
use dkc_router::RouteError;

use crate::memory::MemoryShare;
use crate::resp::Resp;

/// One step of a scan, with and without its prefix.
pub(crate) struct PrefixScan {
    narrow: Act,
    plain: Operation,
    derivation: Derivation,
}

impl PrefixScan {
    /// Returns `None` unless the request continues a scan whose pattern has a fixed prefix.
    pub(crate) fn of(operation: &Operation, derivation: &Derivation) -> Option<Box<PrefixScan>> {
        let Derivation::Page { pattern, .. } = derivation else { return None };
        let (scan, after, count) = match (&operation.act, operation.act.as_compound()) {
            (Act::Hash(HashAct::Scan { after, count }), _) => (CollectionScan::Hash, *after, *count),
            (_, Some(CompoundAct::ScanFields { after, count })) => (CollectionScan::Fields, *after, *count),
            (Act::Set(SetAct::Scan { after, count }), _) => (CollectionScan::Set, *after, *count),
            (Act::SortedSet(SortedSetAct::Scan { after, count }), _) => {
                (CollectionScan::SortedSet, *after, *count)
            }
            _ => return None,
        };
        let prefix = Some(fixed_prefix(pattern)).filter(|prefix| after != 0 && !prefix.is_empty())?;
        let narrow =
            CompoundAct::ScanPrefix { scan, after, count, prefix: Bytes::copy_from_slice(prefix) }.into();
        Some(Box::new(PrefixScan { narrow, plain: operation.clone(), derivation: derivation.clone() }))
    }
}

impl Resp {
    pub(crate) async fn scan_prefix(
        &self,
        PrefixScan { narrow, plain, derivation }: PrefixScan,
        share: &Arc<MemoryShare>,
    ) -> Result<Value, RouteError> {
        let page = match self.run(Operation { key: plain.key.clone(), act: narrow }, share).await {
            Err(error) if error.refusal() == Some(Refusal::NotEverywhere) => self.run(plain, share).await,
            page => page,
        };
        self.service.statistics.count_reads(1, 1);
        Ok(derivation.reply(page?))
    }
}
