//! Tests of a real meta group that has no connection to any other node.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dkc_cluster::meta::{MetaCommand, MetaReply};
use futures::FutureExt;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::impls::EmptyNode;
use openraft::raft::{AppendEntriesRequest, VoteRequest};
use openraft::type_config::TypeConfigExt;
use openraft::{RaftMetrics, ServerState};

use crate::inbound::messages::tests::Follower;
use crate::types::{Entry, Membership, Payload, Types, Vote, first_log_id};
use crate::{Group, ProposeError};

const LIMIT: Duration = Duration::from_secs(60);

#[tokio::test]
async fn a_meta_command_that_is_not_committed_in_time_has_an_unknown_outcome() {
    let replica = Follower::open().await;
    let group = &replica.group;
    group.initialise(&[group.node]).await.unwrap();
    group.raft.wait(Some(LIMIT)).state(ServerState::Leader, "the only voter leads").await.unwrap();
    let command = MetaCommand::SetAutomerge { is_on: true };
    assert_eq!(group.propose_meta(&command, LIMIT).await, Ok(MetaReply::Done));

    let stall = replica.stall_log().await;
    let outcome = tokio::time::timeout(LIMIT, group.propose_meta(&command, Duration::ZERO)).await;
    assert_eq!(outcome.expect("the proposal gives up"), Err(ProposeError::Unknown));
    drop(stall);
    assert_eq!(group.propose_meta(&command, LIMIT).await, Ok(MetaReply::Done));
}

/// Calls [`Group::stand`], and returns the term after the Raft task has handled any election trigger.
async fn term_after_campaign(group: &Group) -> u64 {
    group.stand().await;
    group.raft.with_raft_state(|state| state.vote_ref().leader_id.term).await.unwrap()
}

#[tokio::test]
async fn a_replica_stands_for_election_only_if_it_may_elect() {
    let replica = Follower::open().await;
    let group = &replica.group;
    group.raft.runtime_config().elect(false);
    group.election.may_elect.store(false, Ordering::Relaxed);
    // As the only voter, the replica wins its pre-vote at once, so every campaign raises its term.
    let nodes = BTreeMap::from([(group.node.0, EmptyNode {})]);
    let membership = Membership::new(vec![[group.node.0].into()], nodes).unwrap();
    let entries = vec![Entry { log_id: first_log_id(), payload: Payload::Membership(membership) }];
    let vote = Vote::new_committed(1, 1);
    let append = AppendEntriesRequest { vote, prev_log_id: None, entries, leader_commit: None };
    group.raft.append_entries(append).await.unwrap().unwrap();
    // After its vote for another candidate, the replica knows no leader.
    let mut request = VoteRequest::new(Vote::new(2, 2), Some(first_log_id()));
    request.leadership_transfer_from = Some(vote);
    assert!(group.raft.vote(request).await.unwrap().vote_granted);
    let wait = group.raft.wait(Some(LIMIT));
    wait.metrics(|now| now.current_term == 2 && now.current_leader.is_none(), "no leader").await.unwrap();

    assert_eq!(term_after_campaign(group).await, 2);
    group.election.may_elect.store(true, Ordering::Relaxed);
    assert_eq!(term_after_campaign(group).await, 3);
}

#[tokio::test]
async fn a_removed_leader_is_not_reported_as_the_leader() {
    let mut replica = Follower::open().await;
    let group = &mut replica.group;
    // A removed leader keeps its committed vote, so openraft reports it as a learner and as the leader.
    for (state, leader) in [(ServerState::Leader, Some(group.node)), (ServerState::Learner, None)] {
        let mut metrics = group.metrics.borrow_watched().clone();
        (metrics.state, metrics.current_leader) = (state, Some(group.node.0));
        let (_sender, receiver) = Types::watch_channel(metrics);
        group.metrics = receiver;
        let progress = group.progress();
        assert_eq!((progress.leader, progress.is_leader), (leader, leader.is_some()), "{state:?}");
        assert_eq!(group.leader(), leader, "{state:?}");
    }
}

#[tokio::test]
async fn appends_from_the_same_leader_do_not_report_a_role_change() {
    let replica = Follower::open().await;
    let mut changes = replica.group.role_changes();
    for (term, terms, is_change) in [(1, &[0][..], true), (1, &[0, 1], false), (2, &[0, 1, 2], true)] {
        replica.append(Vote::new_committed(term, term), terms, None).await;
        let wait = replica.group.raft.wait(Some(LIMIT));
        let has_append = |now: &RaftMetrics<Types>| {
            now.vote.leader_id.term == term && now.last_log_index == Some(terms.len() as u64 - 1)
        };
        wait.metrics(has_append, "the append").await.unwrap();
        assert_eq!(changes.next().now_or_never().is_some(), is_change, "{terms:?}");
    }
}
