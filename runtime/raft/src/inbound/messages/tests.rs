//! Tests of the guards against faults in openraft. A real group on a real log receives hand-made messages.

use std::sync::{Arc, mpsc};

use dkc_base::ids::{GroupId, TabletId};
use dkc_cluster::config::Parameters;
use dkc_cluster::ring::ALL_SLOTS;
use dkc_log::{LogOptions, SharedLog};
use dkc_net::testing::{Authority, hello_of};
use dkc_net::{Alpn, NodeRole, Peers};
use dkc_storage::{Storage, StorageOptions};
use openraft::raft::{AppendEntriesRequest, VoteRequest};
use tokio::sync::{oneshot, watch};

use super::*;
use crate::snapshot::sends::SnapshotSends;
use crate::types::{Payload, Proposal, Vote, log_id};
use crate::{GroupContext, Machine, TabletBounds, Transport, Tuning};

const ACCEPTS_ALL: AcceptPolicy = AcceptPolicy { data: true, leadership: true };
/// No lease expires during a test.
const ELECTION_MS: u64 = 3_600_000;

pub(crate) struct Follower {
    pub group: Group,
    log: SharedLog,
    _storage: Storage,
    _directory: tempfile::TempDir,
}

impl Follower {
    pub(crate) async fn open() -> Follower {
        let directory = tempfile::tempdir().unwrap();
        let options = LogOptions { segment_bytes: 1 << 20, ..LogOptions::default() };
        let log = SharedLog::open(&directory.path().join("log"), options).unwrap();
        let storage = Storage::open(&directory.path().join("state"), StorageOptions::default()).unwrap();
        let tls = Authority::new().tls(NodeRole::Server);
        let identity = tls.identity();
        let peers = || Peers::new(tls.clone(), Alpn::Peer, Arc::new(move || hello_of(identity)));
        let parameters = Parameters {
            election_timeout_min_ms: ELECTION_MS,
            election_timeout_max_ms: 2 * ELECTION_MS,
            ..Parameters::default()
        };
        let context = GroupContext {
            node: NodeId(0),
            transport: Arc::new(Transport::new(peers(), peers(), peers(), SnapshotSends::new(1))),
            tuning: Tuning::of(&parameters, 0),
            parameters,
            write_latency: Arc::default(),
            ring_version: Default::default(),
            takes_part: watch::channel(true).1,
            began: tokio::time::Instant::now(),
            clock: Arc::default(),
            standstill: Arc::default(),
            skipped: Arc::new(crate::machine::skipped::SkippedEntries::open(directory.path()).unwrap()),
        };
        let bounds = TabletBounds { value_max_bytes: 0, slots: ALL_SLOTS, node: context.node };
        let machine = Machine::open(GroupId::META, storage.meta().unwrap(), bounds).unwrap();
        let group = Group::open(&context, machine, log.group(GroupId::META), None).await.unwrap();
        Follower { group, log, _storage: storage, _directory: directory }
    }

    /// Sends a whole log of blank entries with these terms.
    pub(crate) async fn append(&self, vote: Vote, terms: &[u64], leader_commit: Option<LogId>) {
        let entry =
            |(index, term): (u64, &u64)| Entry { log_id: log_id(*term, index), payload: Payload::Blank };
        let entries = (0..).zip(terms).map(entry).collect();
        let request = AppendEntriesRequest { vote, prev_log_id: None, entries, leader_commit };
        let reply =
            answer(&self.group, Kind::RaftAppend, codec::encode_append(&request), ACCEPTS_ALL, None).await;
        let answer = codec::decode_append_result(reply.unwrap().unwrap(), codec::AppendedRange::of(&request));
        assert!(matches!(answer, Ok(Ok(_))));
    }

    pub(crate) async fn committed(&self) -> Option<LogId> {
        self.group.raft.with_raft_state(|state| state.local_committed().copied()).await.unwrap()
    }

    /// Blocks the log's writer thread until the result is dropped.
    pub(crate) async fn stall_log(&self) -> mpsc::Sender<()> {
        let ((resume, resumed), (stalled, is_stalled)) = (mpsc::channel(), oneshot::channel());
        let stall = move |_| {
            stalled.send(()).unwrap();
            let _ = resumed.recv();
        };
        self.log.group(TabletId(0).group()).save_vote(Bytes::from_static(b"any"), Box::new(stall));
        is_stalled.await.unwrap();
        resume
    }

    async fn grants(&self, term: u64, leadership_transfer: bool) -> bool {
        let vote = Vote::new(term, 2);
        let leadership_transfer_from = leadership_transfer.then_some(vote);
        let request = VoteRequest { vote, last_log_id: None, leadership_transfer_from };
        let body = codec::encode_vote_request(&request, false);
        let reply = answer(&self.group, Kind::RaftVote, body, ACCEPTS_ALL, None).await.unwrap().unwrap();
        codec::decode_vote_answer(reply).unwrap().vote_granted
    }
}

#[tokio::test]
async fn a_commit_of_a_later_term_than_the_senders_is_ignored() {
    let follower = Follower::open().await;
    let deposed = Vote::new_committed(1, 1);
    follower.append(deposed, &[0, 1, 1], Some(log_id(1, 1))).await;
    // The leader of term 2 has overwritten entry 2 and committed its own.
    follower.append(deposed, &[0, 1, 1], Some(log_id(2, 2))).await;
    assert_eq!(follower.committed().await, Some(log_id(1, 1)));
    follower.append(Vote::new_committed(2, 2), &[0, 1, 2], Some(log_id(2, 2))).await;
    assert_eq!(follower.committed().await, Some(log_id(2, 2)));
}

#[tokio::test]
async fn a_full_disk_still_accepts_the_entries_that_a_new_leader_must_commit_to_serve_reads() {
    let follower = Follower::open().await;
    follower.append(Vote::new_committed(1, 1), &[0, 1], None).await;
    let accepts = async |term: u64, data_bytes: usize| {
        let data =
            Entry { log_id: log_id(1, 2), payload: Payload::Normal(Proposal(vec![0; data_bytes].into())) };
        let first = (term > 1).then(|| Entry { log_id: log_id(term, 3), payload: Payload::Blank });
        let request = AppendEntriesRequest {
            vote: Vote::new_committed(term, term),
            prev_log_id: Some(log_id(1, 1)),
            entries: std::iter::once(data).chain(first).collect(),
            leader_commit: None,
        };
        let short = AcceptPolicy { data: false, leadership: false };
        answer(&follower.group, Kind::RaftAppend, codec::encode_append(&request), short, None).await.is_ok()
    };
    assert!(!accepts(1, 100).await);
    assert!(!accepts(2, IN_FLIGHT_MAX_BYTES + 1).await);
    assert!(accepts(2, 50_000).await);
}

#[tokio::test]
async fn a_leadership_transfer_overrides_only_the_lease_of_the_preceding_term() {
    let follower = Follower::open().await;
    follower.append(Vote::new_committed(5, 1), &[], None).await;
    assert!(!follower.grants(6, false).await, "the lease holds");
    for term in [0, 5, 7] {
        assert!(!follower.grants(term, true).await, "the leader of term 5 did not start term {term}");
    }
    assert!(follower.grants(6, true).await);
    assert!(follower.grants(6, true).await, "a repeated request gets the same answer");
    assert!(follower.grants(8, true).await, "without a lease, a follower that missed a term still votes");
}
