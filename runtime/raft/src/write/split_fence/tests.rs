//! A real tablet with one replica is split while it receives a run on slots of both halves.

use std::sync::{Arc, mpsc};
use std::time::Duration;

use bytes::Bytes;
use dkc_base::ids::{GroupId, NodeId, TabletId};
use dkc_cluster::config::Parameters;
use dkc_cluster::ring::{ALL_SLOTS, SLOTS, SlotId, slot_of};
use dkc_cluster::wire::Answer;
use dkc_kv::{Key, Read, Reply, Write};
use dkc_log::{LogOptions, SharedLog};
use dkc_net::testing::{Authority, hello_of};
use dkc_net::{Alpn, NodeRole, Peers};
use dkc_storage::{Storage, StorageOptions};
use dkc_tablet::{Item, Split};
use futures::future::try_join_all;
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

use crate::group::Group;
use crate::machine::skipped::SkippedEntries;
use crate::respond::ReplySender;
use crate::snapshot::sends::SnapshotSends;
use crate::write::queued::QueuedWrite;
use crate::{GroupContext, GroupError, Machine, QueuedRead, TabletBounds, Transport, Tuning};

const LIMIT: Duration = Duration::from_secs(60);
const NODE: NodeId = NodeId(1);
/// The first slot that the split gives away.
const MIDDLE: SlotId = SlotId(SLOTS as u16 / 2);
/// The answer to a delete that was applied.
const APPLIED: Answer = Answer::Reply(Reply::NotFound);

struct Leader {
    group: Group,
    log: SharedLog,
    _storage: Storage,
    _directory: tempfile::TempDir,
}

impl Leader {
    async fn open() -> Leader {
        let directory = tempfile::tempdir().unwrap();
        let options = LogOptions { segment_bytes: 1 << 20, ..LogOptions::default() };
        let log = SharedLog::open(&directory.path().join("log"), options).unwrap();
        let storage = Storage::open(&directory.path().join("state"), StorageOptions::default()).unwrap();
        let tls = Authority::new().tls(NodeRole::Server);
        let identity = tls.identity();
        let peers = || Peers::new(tls.clone(), Alpn::Peer, Arc::new(move || hello_of(identity)));
        let parameters = Parameters::default();
        let context = GroupContext {
            node: NODE,
            transport: Arc::new(Transport::new(peers(), peers(), peers(), SnapshotSends::new(1))),
            tuning: Tuning::of(&parameters, 1 << 20),
            parameters,
            write_latency: Arc::default(),
            ring_version: Default::default(),
            takes_part: watch::channel(true).1,
            began: Instant::now(),
            clock: Arc::default(),
            standstill: Arc::default(),
            skipped: Arc::new(SkippedEntries::open(directory.path()).unwrap()),
        };
        let (tablet, bounds) =
            (TabletId(0), TabletBounds { value_max_bytes: 1024, slots: ALL_SLOTS, node: NODE });
        let machine = Machine::open(tablet.group(), storage.tablet(tablet).unwrap(), bounds).unwrap();
        let group = Group::open(&context, machine, log.group(tablet.group()), None).await.unwrap();
        group.initialise(&[NODE]).await.unwrap();
        let leader = Leader { group, log, _storage: storage, _directory: directory };
        let until = Instant::now() + LIMIT;
        while leader.run([keys(false)[0].clone(), keys(true)[0].clone()]).await != [APPLIED; 2] {
            assert!(Instant::now() < until, "a tablet that is not splitting takes runs on all of its slots");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        leader
    }

    /// Queues deletes of these keys as one run, under the epoch before the split.
    fn run(&self, keys: [Key; 2]) -> impl Future<Output = Vec<Answer>> + use<> {
        let (until, mut answers) = (Instant::now() + LIMIT, Vec::new());
        self.group.write_run(keys.into_iter().map(|key| {
            let write = Write::Delete { key, version: None };
            let item = Item { session: 0, sequence: 0, answered_below: 0, is_retry: false, write };
            let (respond, answer) = ReplySender::task();
            answers.push(answer);
            QueuedWrite::new(item, 1, until, respond)
        }));
        async move { tokio::time::timeout(LIMIT, try_join_all(answers)).await.unwrap().unwrap() }
    }

    async fn split(&self) {
        self.split_within(LIMIT).await.unwrap();
    }

    async fn split_within(&self, timeout: Duration) -> Result<(), GroupError> {
        let split = Split { child: TabletId(1), first_slot: MIDDLE, epoch: 1, voters: vec![NODE] };
        tokio::time::timeout(LIMIT, self.group.split(&split, timeout)).await.expect("the split returns")
    }

    /// Returns whether the tablet answers a read without a key. A closed fence blocks such a read.
    async fn is_readable(&self, timeout: Duration) -> bool {
        let (until, respond) = (Instant::now() + timeout, ReplySender::nobody());
        let read = QueuedRead {
            read: Read::Standby,
            epoch: 1,
            reply_is_bounded: false,
            witnessed_term: None,
            until,
            respond,
        };
        !matches!(self.group.answers(&[read]).await[..], [Answer::NotLeader { .. }])
    }

    /// Blocks the log's writer thread until the result is dropped.
    async fn stall_log(&self) -> mpsc::Sender<()> {
        let ((resume, resumed), (stalled, is_stalled)) = (mpsc::channel(), oneshot::channel());
        let stall = move |_| {
            stalled.send(()).unwrap();
            let _ = resumed.recv();
        };
        self.log.group(GroupId::META).save_vote(Bytes::from_static(b"any"), Box::new(stall));
        is_stalled.await.unwrap();
        resume
    }
}

/// Two keys in the half that the split gives away, or in the other half.
fn keys(is_given_away: bool) -> [Key; 2] {
    let all = (0..).map(|n| Key { namespace: Default::default(), bytes: format!("k{n}").into() });
    let mut half = all.filter(|key| (slot_of(&key.namespace, &key.bytes) >= MIDDLE) == is_given_away);
    [half.next().unwrap(), half.next().unwrap()]
}

/// Without the fence, the tablet refuses the first write of this run and applies the second.
fn across_the_split() -> [Key; 2] {
    [keys(true)[0].clone(), keys(false)[0].clone()]
}

#[tokio::test]
async fn a_run_of_writes_across_a_pending_split_is_answered_with_busy() {
    let leader = Leader::open().await;
    let resume = leader.stall_log().await;
    let run = async {
        let answers = leader.run(across_the_split());
        // The proposer takes the run while the split waits for the disk.
        tokio::time::sleep(Duration::from_millis(100)).await;
        drop(resume);
        answers.await
    };
    let ((), answers) = futures::join!(leader.split(), run);
    assert_eq!(answers, [Answer::Busy, Answer::Busy]);
}

#[tokio::test]
async fn after_a_split_a_run_of_writes_is_accepted_only_within_the_tablets_own_slots() {
    let leader = Leader::open().await;
    leader.split().await;
    assert_eq!(leader.run(across_the_split()).await, [Answer::Busy, Answer::Busy]);
    assert_eq!(leader.run(keys(false)).await, [APPLIED; 2]);
}

#[tokio::test]
async fn a_split_that_times_out_keeps_the_fence_closed_until_it_is_applied() {
    let leader = Leader::open().await;
    let group = &leader.group;
    let last_slot = || *group.machine.slots().unwrap().end();
    let resume = leader.stall_log().await;
    // The second attempt puts another copy of the split into the log.
    for _ in 0..2 {
        let error = leader.split_within(Duration::ZERO).await.unwrap_err();
        assert!(error.to_string().ends_with("it may have been proposed"), "{error}");
        assert!(group.awaits_split(last_slot()));
        assert!(group.proposer.splitting.permit(&group.machine).is_none());
        assert!(!leader.is_readable(Duration::ZERO).await);
    }

    drop(resume);
    // A run on one slot needs no permit. It is applied after both copies of the split.
    let [key, _] = keys(false);
    assert_eq!(leader.run([key.clone(), key]).await, [APPLIED; 2]);
    assert_eq!(last_slot(), SlotId(MIDDLE.0 - 1));
    assert!(!group.awaits_split(last_slot()));
    assert!(leader.is_readable(LIMIT).await);
    assert_eq!(leader.run(across_the_split()).await, [Answer::Busy, Answer::Busy]);
    assert!(group.proposer.splitting.permit(&group.machine).is_some());
    assert_eq!(leader.run(keys(false)).await, [APPLIED; 2]);
}

#[tokio::test]
async fn a_split_times_out_behind_an_unanswered_run_and_can_be_retried() {
    let leader = Leader::open().await;
    let group = &leader.group;
    let permit = group.proposer.splitting.permit(&group.machine).unwrap();
    leader.split_within(Duration::ZERO).await.unwrap_err();
    assert_eq!(group.machine.slots(), Some(ALL_SLOTS));
    drop(permit);
    leader.split().await;
    assert_eq!(leader.run(keys(false)).await, [APPLIED; 2]);
}

#[tokio::test]
async fn a_read_from_before_a_split_is_still_refused_after_it() {
    let leader = Leader::open().await;
    let last_slot = *leader.group.machine.slots().unwrap().end();
    leader.split_within(LIMIT).await.unwrap();
    assert!(leader.group.awaits_split(last_slot));
    assert!(leader.is_readable(LIMIT).await);
}
