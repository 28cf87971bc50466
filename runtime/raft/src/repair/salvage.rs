//! Recovers the state of a replica from the disk of a stopped server.
//!
//! Every entry of the log is applied, committed or not, because one disk cannot show which entries a quorum
//! had. The changes stay in memory and are never written to the state store's files, so the disk is not
//! modified.
//!
//! Another tablet has the outcome of a prepared part, so [`resolve_parts`] applies it in a separate step.

use std::io;

use dkc_base::ids::{GroupId, NodeId, TabletId};
use dkc_base::ordering::Gather;
use dkc_cluster::salvage::{LogPosition, SalvagedReplica, SalvagedTablet, SlotRange};
use dkc_kv::Write;
use dkc_kv::operation::transaction::{AttemptId, TransactionStep};
use dkc_log::GroupLog;
use dkc_storage::StorageError;
use dkc_tablet::{Batch, EntryTerms, Item, Split};

use crate::limits::READ_BYTES_MAX;
use crate::machine::{Machine, MachineError};
use crate::read::consistent_snapshot::FrozenTablet;
use crate::replication::log_store::LogStore;
use crate::types::{Entry, Payload, Proposal, first_log_id};

/// The reason why a replica could not be recovered.
#[derive(Debug, thiserror::Error)]
pub enum SalvageError {
    #[error(transparent)]
    Machine(#[from] MachineError),
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error("the log of group {group} cannot be read: {source}")]
    Log { group: GroupId, source: io::Error },
    #[error("the log of group {group} lacks entry {index}")]
    Gap { group: GroupId, index: u64 },
}

/// A recovered tablet, with its description and a snapshot from which to read it.
pub struct RecoveredTablet {
    pub tablet: SalvagedTablet,
    pub cut: FrozenTablet,
}

/// Applies the rest of the meta group's log. Returns `None` if the replica never had an entry.
pub fn replay_meta(machine: &Machine, log: GroupLog) -> Result<Option<SalvagedReplica>, SalvageError> {
    replay(machine, log, |_| Ok(()))?;
    Ok(machine.applied().map(|_| replica(machine)))
}

/// Applies the rest of a tablet's log and returns the tablet. Also returns each child that a split in the log
/// creates, unless the child has its own state on this disk.
pub fn replay_tablet(
    machine: &Machine,
    tablet: TabletId,
    log: GroupLog,
    has_state: impl Fn(TabletId) -> bool,
) -> Result<Vec<RecoveredTablet>, SalvageError> {
    let mut found = Vec::new();
    replay(machine, log, |entry| {
        if let Some(split) = split_of(entry).filter(|split| !has_state(split.child)) {
            found.extend(recover_split_child(machine, tablet, &split)?);
        }
        Ok(())
    })?;
    if let (Some(cut), Some(slots)) = (FrozenTablet::capture(machine)?, machine.slots()) {
        let slots = SlotRange { first: *slots.start(), last: *slots.end() };
        found.push(RecoveredTablet {
            tablet: describe_replica(machine, tablet, slots, replica(machine), None),
            cut,
        });
    }
    Ok(found)
}

fn replay(
    machine: &Machine,
    log: GroupLog,
    mut before: impl FnMut(&Entry) -> Result<(), SalvageError>,
) -> Result<(), SalvageError> {
    let group = log.group();
    let log = LogStore(log, Default::default());
    loop {
        let next = machine.applied().map_or(0, |applied| applied.index + 1);
        let read = log.read(next, u64::MAX, READ_BYTES_MAX);
        let entries = read.map_err(|source| SalvageError::Log { group, source })?;
        if entries.is_empty() {
            return Ok(());
        }
        for (index, entry) in (next..).zip(entries) {
            if entry.log_id.index != index {
                return Err(SalvageError::Gap { group, index });
            }
            before(&entry)?;
            apply_or_skip(machine, group, &entry)?;
        }
    }
}

/// Skips an entry that cannot be applied, because the rest of the tablet is still worth saving.
fn apply_or_skip(machine: &Machine, group: GroupId, entry: &Entry) -> Result<(), MachineError> {
    match machine.apply(entry) {
        Err(MachineError::Entry(failure)) => {
            tracing::error!(%group, index = entry.log_id.index, failure, "an entry cannot be applied");
            machine.skip(entry)
        }
        applied => applied.map(drop),
    }
}

/// Applies the committed parts of a replayed tablet as if its log ended with their resolves, and returns the
/// new state.
pub fn resolve_parts(
    machine: &Machine,
    tablet: TabletId,
    has_committed: impl Fn(AttemptId) -> bool,
) -> Result<Option<FrozenTablet>, SalvageError> {
    let parts: Vec<_> =
        machine.with_transactions(|all| all.parts().map(|(id, part)| (id, part.key.clone())).collect());
    let terms = EntryTerms { value_max_bytes: machine.value_max_bytes(), has_budget: true, starts: None };
    let mut log_id = machine.applied().unwrap_or_else(first_log_id);
    for (id, key) in parts.into_iter().filter(|(id, _)| has_committed(*id)) {
        let write = Write::Operations(Box::new(TransactionStep::Resolve { id, is_committed: true }.at(key)));
        let item = Item { session: 0, sequence: 0, answered_below: 0, is_retry: false, write };
        // The highest epoch is never outdated.
        let batch = Batch { now_ms: machine.clock_ms(), epoch: u32::MAX, items: vec![item] };
        let payload = Payload::Normal(Proposal(batch.encode_with_terms(terms)));
        log_id.index += 1;
        apply_or_skip(machine, tablet.group(), &Entry { log_id, payload })?;
    }
    Ok(FrozenTablet::capture(machine)?)
}

fn split_of(entry: &Entry) -> Option<Split> {
    match &entry.payload {
        Payload::Normal(proposal) => Split::decode(&proposal.0)?.ok(),
        _ => None,
    }
}

/// Recovers the child of a split from the parent's state just before the split, of which the child gets the
/// upper slots. Returns `None` if the parent no longer has the child's first slot, or if it refuses the
/// split because of an unfinished transaction.
fn recover_split_child(
    machine: &Machine,
    parent: TabletId,
    split: &Split,
) -> Result<Option<RecoveredTablet>, SalvageError> {
    if machine.has_unfinished_transactions() {
        return Ok(None);
    }
    let Some(slots) = machine.slots().filter(|slots| slots.contains(&split.first_slot)) else {
        return Ok(None);
    };
    let slots = SlotRange { first: split.first_slot, last: *slots.end() };
    let end = LogPosition { term: first_log_id().leader_id.term, index: first_log_id().index };
    let replica = SalvagedReplica { end, voters: vec![split.voters.iter().copied().gather()] };
    let cut = FrozenTablet::capture(machine)?;
    Ok(cut.map(|cut| RecoveredTablet {
        tablet: describe_replica(machine, split.child, slots, replica, Some(parent)),
        cut,
    }))
}

fn describe_replica(
    machine: &Machine,
    tablet: TabletId,
    slots: SlotRange,
    replica: SalvagedReplica,
    split_from: Option<TabletId>,
) -> SalvagedTablet {
    let (clock_ms, records) = (machine.clock_ms(), machine.counted().0);
    SalvagedTablet { tablet, slots, replica, clock_ms, records, split_from }
}

fn replica(machine: &Machine) -> SalvagedReplica {
    let end = machine.applied().unwrap_or_else(first_log_id);
    let membership = machine.membership();
    let sets = membership.membership().get_joint_config();
    let voters = sets.iter().map(|set| set.iter().copied().map(NodeId).gather()).collect();
    SalvagedReplica { end: LogPosition { term: end.leader_id.term, index: end.index }, voters }
}

#[cfg(all(test, not(feature = "simulation")))]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};
    use std::path::Path;
    use std::sync::mpsc;

    use bytes::Bytes;
    use dkc_cluster::ring::{ALL_SLOTS, SlotId, slot_of};
    use dkc_kv::operation::StringAct;
    use dkc_kv::{Expiry, Key, Operation, Operations, Read, Reply, StoreMode};
    use dkc_log::{LogOptions, SharedLog};
    use dkc_storage::{Storage, StorageOptions};
    use openraft::impls::EmptyNode;

    use super::*;
    use crate::codec::encode_entry;
    use crate::machine::TabletBounds;
    use crate::types::{Membership, log_id};

    const TABLET: TabletId = TabletId(0);
    const CHILD: TabletId = TabletId(1);
    const MIDDLE: SlotId = SlotId(8_000);

    fn open(directory: &Path) -> (SharedLog, Storage) {
        let options = LogOptions { segment_bytes: 1 << 20, group_cache_bytes: 0, queue_bytes_max: 1 << 20 };
        let log = SharedLog::open(&directory.join("log"), options).unwrap();
        (log, Storage::open(&directory.join("state"), StorageOptions::default()).unwrap())
    }

    fn machine(store: &Storage) -> Machine {
        let bounds = TabletBounds { value_max_bytes: 1 << 20, slots: ALL_SLOTS, node: NodeId(u64::MAX) };
        Machine::open(TABLET.group(), store.tablet(TABLET).unwrap(), bounds).unwrap()
    }

    fn key(text: &str) -> Key {
        Key { namespace: Default::default(), bytes: Bytes::copy_from_slice(text.as_bytes()) }
    }

    fn set(text: &str) -> Payload {
        let (mode, expiry, value) = (StoreMode::Set, Expiry::Never, Bytes::from_static(b"v"));
        batch_of(Write::Store { key: key(text), mode, flags: 0, expiry, value })
    }

    fn batch_of(write: Write) -> Payload {
        let item = Item { session: 0, sequence: 0, answered_below: 0, is_retry: false, write };
        Payload::Normal(Proposal(Batch { now_ms: 7, epoch: 1, items: vec![item] }.encode()))
    }

    fn voters() -> Payload {
        let nodes = [1, 2, 3].map(|id| (id, EmptyNode {}));
        Payload::Membership(Membership::new(vec![[1, 2, 3].into()], BTreeMap::from(nodes)).unwrap())
    }

    fn split() -> Payload {
        let voters = [1, 2, 3].map(NodeId).to_vec();
        let split = Split { child: CHILD, first_slot: MIDDLE, epoch: 1, voters };
        Payload::Normal(Proposal(split.encode()))
    }

    /// Appends entries of term 3 without applying them.
    fn append(log: &SharedLog, payloads: Vec<Payload>) {
        let entry = |(index, payload)| Entry { log_id: log_id(3, index), payload };
        let entries: Vec<Entry> = (0..).zip(payloads).map(entry).collect();
        let (sender, receiver) = mpsc::channel();
        let encoded = entries.iter().map(|entry| (entry.log_id.index, encode_entry(entry))).collect();
        log.group(TABLET.group()).append(encoded, None, Box::new(move |done| drop(sender.send(done))));
        receiver.recv().unwrap().unwrap();
    }

    fn keys(found: &RecoveredTablet) -> Vec<Bytes> {
        let scan = Read::Scan {
            namespace: Default::default(),
            prefix: Bytes::new(),
            after: Bytes::new(),
            limit: 100,
        };
        match found.cut.open().unwrap().read(&scan).unwrap() {
            Reply::Keys { keys, .. } => keys,
            other => panic!("{other:?}"),
        }
    }

    /// Returns two keys, one in a slot below `MIDDLE` and one in the other half.
    fn on_either_side() -> (String, String) {
        let texts = || (0..).map(|n| format!("k{n}"));
        let is_low = |text: &String| slot_of(&Default::default(), text.as_bytes()) < MIDDLE;
        (texts().find(is_low).unwrap(), texts().find(|text| !is_low(text)).unwrap())
    }

    #[test]
    fn every_entry_of_a_log_is_read_and_the_disk_stays_as_it_is() {
        let directory = tempfile::tempdir().unwrap();
        for _ in 0..2 {
            let (log, store) = open(directory.path());
            if log.group(TABLET.group()).state().last_index.is_none() {
                append(&log, vec![voters(), set("a"), set("b")]);
            }
            let machine = machine(&store);
            assert_eq!(machine.applied(), None, "nothing was ingested");
            let found = replay_tablet(&machine, TABLET, log.group(TABLET.group()), |_| false).unwrap();
            assert_eq!(found.len(), 1);
            let SalvagedTablet { tablet, replica, clock_ms, records, split_from, .. } = &found[0].tablet;
            assert_eq!((*tablet, *clock_ms, *records, *split_from), (TABLET, 7, 2, None));
            assert_eq!(replica.end, LogPosition { term: 3, index: 2 });
            assert_eq!(replica.voters, [BTreeSet::from([1, 2, 3].map(NodeId))]);
            assert_eq!(keys(&found[0]), ["a", "b"]);
        }
    }

    #[test]
    fn salvage_replays_a_logged_split_and_gives_the_child_tablet_its_keys() {
        let directory = tempfile::tempdir().unwrap();
        let (log, store) = open(directory.path());
        let (low, high) = on_either_side();
        append(&log, vec![voters(), set(&low), set(&high), split(), set("gone")]);
        let machine = machine(&store);
        let found = replay_tablet(&machine, TABLET, log.group(TABLET.group()), |_| false).unwrap();
        let [child, parent] = &found[..] else { panic!("{} tablets", found.len()) };
        assert_eq!((child.tablet.tablet, child.tablet.split_from), (CHILD, Some(TABLET)));
        assert_eq!(child.tablet.slots, SlotRange { first: MIDDLE, last: *ALL_SLOTS.end() });
        assert!(keys(child).contains(&Bytes::from(high.clone())));
        let last = SlotId(MIDDLE.0 - 1);
        assert_eq!(parent.tablet.slots, SlotRange { first: SlotId(0), last });
        assert_eq!(parent.tablet.replica.end.index, 4);
        assert_eq!(keys(parent), [low]);
        assert!(!store.has_tablet(CHILD), "no group starts on this disk");
    }

    #[test]
    fn salvage_creates_no_child_for_a_split_that_a_prepared_transaction_blocked() {
        let directory = tempfile::tempdir().unwrap();
        let (log, store) = open(directory.path());
        let (low, high) = on_either_side();
        let step = TransactionStep::Prepare { id: Default::default(), decider: key("d"), holds_locks: false };
        let prepare = batch_of(Write::Operations(Box::new(step.at(key(&low)))));
        append(&log, vec![voters(), prepare, split(), set(&high)]);
        let machine = machine(&store);
        let found = replay_tablet(&machine, TABLET, log.group(TABLET.group()), |_| false).unwrap();
        let [parent] = &found[..] else { panic!("{} tablets", found.len()) };
        assert_eq!(keys(parent), [high]);
    }

    #[test]
    fn salvage_applies_only_committed_transactions_and_only_once() {
        let directory = tempfile::tempdir().unwrap();
        let (log, store) = open(directory.path());
        let prepare = |nonce: u64, name: &str| {
            let id = AttemptId { nonce, ..AttemptId::default() };
            let all = vec![Operation { key: key(name).bytes, act: StringAct::Increment { by: 1 }.into() }];
            let part = Operations { key: key(name), watched: Some(Vec::new()), all };
            let step = TransactionStep::Prepare { id, decider: key("d"), holds_locks: false };
            batch_of(Write::Operations(Box::new(part.with_step(step))))
        };
        append(&log, vec![voters(), prepare(1, "committed"), prepare(2, "undecided")]);
        let machine = machine(&store);
        let mut found = replay_tablet(&machine, TABLET, log.group(TABLET.group()), |_| false).unwrap();
        assert!(keys(&found[0]).is_empty());
        for _ in 0..2 {
            found[0].cut = resolve_parts(&machine, TABLET, |id| id.nonce == 1).unwrap().unwrap();
            assert_eq!(keys(&found[0]), ["committed"]);
            let reply = found[0].cut.open().unwrap().read(&Read::Get { key: key("committed") }).unwrap();
            assert!(matches!(&reply, Reply::Record(record) if record.value == "1"), "{reply:?}");
        }
    }

    #[test]
    fn a_split_child_that_already_exists_uses_its_own_log() {
        let directory = tempfile::tempdir().unwrap();
        let (log, store) = open(directory.path());
        append(&log, vec![voters(), split()]);
        let machine = machine(&store);
        let found = replay_tablet(&machine, TABLET, log.group(TABLET.group()), |tablet| tablet == CHILD);
        let found: Vec<_> = found.unwrap().iter().map(|found| found.tablet.tablet).collect();
        assert_eq!(found, [TABLET]);
    }

    #[test]
    fn a_log_with_a_gap_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let (log, store) = open(directory.path());
        let (sender, receiver) = mpsc::channel();
        let entry = Entry { log_id: log_id(3, 5), payload: set("a") };
        let group = log.group(TABLET.group());
        group.append(vec![(5, encode_entry(&entry))], None, Box::new(move |done| drop(sender.send(done))));
        receiver.recv().unwrap().unwrap();
        let failed = replay_tablet(&machine(&store), TABLET, group, |_| false);
        assert!(matches!(failed, Err(SalvageError::Gap { index: 0, .. })));
    }
}
