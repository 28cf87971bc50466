//! The child process, which carries out the models' requests on the real store and the real log.

use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::mpsc;

use bytes::Bytes;
use dkc_base::ids::{GroupId, TabletId};
use dkc_cluster::ring::SlotId;
use dkc_log::{Done, LogError, LogOptions, SharedLog};
use dkc_tablet::{Changes, Rows};

use super::log_model::GROUPS;
use super::requests::{
    Content, LogChange, LoggedGroup, ReadBack, Reply, Request, Row, SLOTS, StoreRequest, fingerprint,
    receive, send,
};
use super::{disk_image, tracer};
use crate::ingest::IngestionJob;
use crate::{
    Install, NewTablet, ReclaimOutcome, Storage, StorageError, StorageOptions, TabletSnapshot, TabletStore,
};

/// Small segments and caches, so that a few requests switch segments and read from the files.
const LOG_OPTIONS: LogOptions =
    LogOptions { segment_bytes: 64 << 10, group_cache_bytes: 8 << 10, queue_bytes_max: 1 << 20 };
const STORE_OPTIONS: StorageOptions =
    StorageOptions { cache_bytes: 256 << 10, group_row_cache_bytes: 64 << 10, memtable_bytes: 64 << 10 };
const CHUNK_BYTES: usize = 64 << 10;
const CHUNK_ROWS: usize = 50;
const RECLAIM_CALLS: usize = 3;

/// The fields are dropped in this order, so that nothing holds the engine when `storage` closes it.
struct Executor {
    ingestion: Option<IngestionJob>,
    install: Option<Install>,
    snapshots: VecDeque<TabletSnapshot>,
    storage: Storage,
}

#[test]
#[ignore = "the child process of the crash tests"]
fn child_process_that_executes_crash_test_requests() {
    let directory =
        PathBuf::from(std::env::var_os(tracer::DIRECTORY_VARIABLE).expect("started by a crash test"));
    crate::disk::repair::IS_SKIPPED.set(std::env::var_os(tracer::UNCHECKED_VARIABLE).is_some());
    // As in the daemon, a panic on any thread ends the process.
    std::panic::set_hook(Box::new(|panic| {
        eprintln!("{panic}");
        std::process::exit(1);
    }));
    let socket = UnixStream::from(std::io::stdin().as_fd().try_clone_to_owned().unwrap());
    tracer::submit(&socket, std::env::var_os(tracer::READS_VARIABLE).is_some());
    let (mut executor, mut log) = (None, None);
    let open_log = || Some(SharedLog::open(&directory.join(disk_image::LOG), LOG_OPTIONS).unwrap());
    while let Ok(request) = receive(&socket) {
        let mut reply = Reply::default();
        match (request, &mut executor) {
            (Request::Open, _) => (log, executor) = (open_log(), Some(Executor::open(&directory))),
            (Request::OpenLog, _) => log = open_log(),
            (Request::TryOpen { reads_all, may_find_damage }, _) => {
                try_open(&directory, reads_all, may_find_damage)
            }
            (Request::Close, _) => (executor, log) = (None, None),
            (Request::Store(request), Some(open)) => reply.reading = open.store_request(request).unwrap(),
            (Request::Log { group, change, is_awaited }, _) => {
                change_log(log.as_ref().unwrap(), group, change, is_awaited)
            }
            (Request::ReadLog, _) => {
                reply.log = (0..GROUPS).map(|it| read_log(log.as_ref().unwrap(), it)).collect()
            }
            (request, None) => panic!("{request:?} before the store is open"),
        }
        if let Some(open) = &executor {
            let durable = |tablet: TabletId| (tablet.0, number(open.tablet(tablet.0).durable_applied()));
            reply.durable = open.storage.tablets().into_iter().map(durable).collect();
        }
        send(&socket, &reply).unwrap();
    }
}

fn try_open(directory: &Path, reads_all: bool, may_find_damage: bool) {
    let state = directory.join(disk_image::STATE);
    if reads_all {
        crate::disk::repair::request_check(&state);
    }
    let log = SharedLog::open(&directory.join(disk_image::LOG), LOG_OPTIONS);
    assert!(!matches!(log, Err(LogError::Corrupt { .. })), "a read error counts as a corrupt log");
    let storage = Storage::open(&state, STORE_OPTIONS);
    if let Err(error) = &storage {
        assert!(may_find_damage || !error.is_damage(), "one read error counts as damage: {error}");
    }
    // Both stay open until the process is killed.
    std::mem::forget((log, storage));
}

fn position(number: u64) -> Bytes {
    Bytes::copy_from_slice(&number.to_be_bytes())
}

fn number(position: Option<Bytes>) -> u64 {
    position.map_or(0, |bytes| u64::from_be_bytes(bytes[..].try_into().unwrap()))
}

fn slot_ids(slots: RangeInclusive<u16>) -> RangeInclusive<SlotId> {
    SlotId(*slots.start())..=SlotId(*slots.end())
}

fn fetch(rows: &impl Rows<Error = StorageError>) -> Result<Content, StorageError> {
    let found = |row: Row| Some(rows.get(&row.key()).transpose()?.map(|value| (row, fingerprint(&value))));
    Row::all(0..=SLOTS - 1).filter_map(found).collect()
}

fn read_tablet(store: &TabletStore) -> Result<ReadBack, StorageError> {
    let mut scanned = Content::new();
    store.scan(b"", &mut |key, value| {
        assert!(scanned.last_key_value().is_none_or(|(last, _)| *last < Row::of(key)), "rows must ascend");
        scanned.insert(Row::of(key), fingerprint(value));
        true
    })?;
    let (applied, membership) = (number(store.applied()), number(store.membership()));
    Ok(ReadBack { applied, membership, scanned, fetched: fetch(store)? })
}

fn read_snapshot(snapshot: &TabletSnapshot, slots: RangeInclusive<u16>) -> Result<ReadBack, StorageError> {
    let (mut scanned, mut after) = (Content::new(), None);
    loop {
        let chunk = snapshot.chunk(after.as_deref(), CHUNK_BYTES, Some(slot_ids(slots.clone())))?;
        scanned.extend(chunk.rows.iter().map(|(key, value)| (Row::of(key), fingerprint(value))));
        after = chunk.next;
        if after.is_none() {
            let (applied, membership) = (number(snapshot.applied()), number(snapshot.membership()));
            return Ok(ReadBack { applied, membership, scanned, fetched: fetch(snapshot)? });
        }
    }
}

impl Executor {
    fn open(directory: &Path) -> Executor {
        Executor {
            storage: Storage::open(&directory.join(disk_image::STATE), STORE_OPTIONS).unwrap(),
            ingestion: None,
            install: None,
            snapshots: VecDeque::new(),
        }
    }

    fn tablet(&self, tablet: u16) -> TabletStore {
        assert!(self.storage.has_tablet(TabletId(tablet)), "tablet {tablet} is gone");
        self.storage.tablet(TabletId(tablet)).unwrap()
    }

    fn store_request(&mut self, request: StoreRequest) -> Result<ReadBack, StorageError> {
        match request {
            StoreRequest::Create { tablet } => drop(self.storage.tablet(TabletId(tablet))?),
            StoreRequest::Drop { tablet } => self.storage.drop_tablet(TabletId(tablet), position(1))?,
            StoreRequest::Commit { tablet, changes, applied, sets_membership } => {
                let changes = changes.into_iter().map(|(row, value)| (row.key(), value.map(|it| it.bytes())));
                let membership = sets_membership.then(|| position(applied));
                self.tablet(tablet).commit(changes.collect(), position(applied), membership)?;
            }
            StoreRequest::Split { tablet, keeps, child, gives, applied } => {
                let new = NewTablet {
                    group: TabletId(child).group(),
                    slots: slot_ids(gives),
                    rows: Changes::new(),
                    applied: position(applied),
                    membership: position(applied),
                };
                self.tablet(tablet).commit_split(
                    Changes::new(),
                    position(applied),
                    slot_ids(keeps),
                    Some(new),
                )?;
            }
            StoreRequest::KeepSlots { tablet, slots } => self.tablet(tablet).keep_slots(slot_ids(slots))?,
            StoreRequest::Ingest { steps } => {
                if self.ingestion.is_none() {
                    self.storage.forget_ended()?;
                    let permit = self.storage.shared.ingestion_lock.clone().try_lock_owned().unwrap();
                    self.ingestion = self.storage.begin_ingesting(permit)?;
                }
                self.continue_ingestion(steps)?;
            }
            StoreRequest::BeginInstall { tablet, rows } => {
                let install = self.install.insert(Install::begin(self.tablet(tablet))?);
                for chunk in rows.chunks(CHUNK_ROWS) {
                    install
                        .add_chunk(chunk.iter().map(|(row, it)| (row.key().into(), it.bytes())).collect())?;
                }
            }
            StoreRequest::FinishInstall { applied } => {
                self.install.take().unwrap().finish(position(applied), Some(position(applied)))?;
            }
            StoreRequest::AbandonInstall => self.install = None,
            StoreRequest::OpenSnapshot { tablet } => {
                self.snapshots.push_back(self.tablet(tablet).snapshot()?)
            }
            StoreRequest::CloseSnapshot { slots } => {
                return read_snapshot(&self.snapshots.pop_front().unwrap(), slots);
            }
            StoreRequest::Reclaim => self.reclaim()?,
            StoreRequest::Merge => self.storage.shared.engine.merge(true)?,
            StoreRequest::Release => self.storage.shared.engine.release()?,
            StoreRequest::Read { tablet } => return read_tablet(&self.tablet(tablet)),
        }
        Ok(ReadBack::default())
    }

    fn continue_ingestion(&mut self, steps: u32) -> Result<(), StorageError> {
        for _ in 0..steps {
            let Some(ingestion) = &mut self.ingestion else { break };
            if !ingestion.step()? {
                self.ingestion = None;
            }
        }
        Ok(())
    }

    fn reclaim(&mut self) -> Result<(), StorageError> {
        // Reclaiming waits for the ingestion lock.
        self.continue_ingestion(u32::MAX)?;
        *self.storage.shared.reclaiming.lock() = crate::space::reclaim::ReclaimRun::default();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        for _ in 0..RECLAIM_CALLS {
            if runtime.block_on(self.storage.reclaim(0))? == ReclaimOutcome::Enough {
                break;
            }
        }
        Ok(())
    }
}

fn change_log(log: &SharedLog, group: u16, change: LogChange, is_awaited: bool) {
    let (log, (sender, receiver)) = (log.group(GroupId(group)), mpsc::channel());
    let done: Done = Box::new(move |result| {
        result.unwrap();
        // The receiver is gone unless the change is awaited.
        let _ = sender.send(());
    });
    match change {
        LogChange::Append { first, payloads } => {
            log.append((first..).zip(payloads.iter().map(|it| it.bytes())).collect(), None, done);
        }
        LogChange::Vote(vote) => log.save_vote(vote.bytes(), done),
        LogChange::Committed(committed) => return log.save_committed(committed.bytes()),
        LogChange::Truncate(index) => log.truncate_from(index, done),
        LogChange::Purge(index, marker) => log.purge_to(index, marker.bytes(), done),
        LogChange::Drop => log.drop_group(done),
    }
    if is_awaited {
        receiver.recv().unwrap();
    }
}

fn read_log(log: &SharedLog, group: u16) -> (LoggedGroup, Option<(usize, u32)>) {
    let log = log.group(GroupId(group));
    let (state, entries) = (log.state(), log.read(0..u64::MAX).unwrap());
    let index = |entry: Option<&(u64, Bytes)>| entry.map(|(index, _)| *index);
    assert_eq!((state.first_index, state.last_index), (index(entries.first()), index(entries.last())));
    let group = LoggedGroup {
        vote: state.vote.as_deref().map(fingerprint),
        purged: state.purged.map(|(index, marker)| (index, fingerprint(&marker))),
        entries: entries.iter().map(|(index, payload)| (*index, fingerprint(payload))).collect(),
    };
    (group, state.committed.as_deref().map(fingerprint))
}
