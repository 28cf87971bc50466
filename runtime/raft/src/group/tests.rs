//! Tests of a real meta group that has no connection to any other node.

use std::time::Duration;

use dkc_cluster::meta::{MetaCommand, MetaReply};
use openraft::ServerState;

use crate::ProposeError;
use crate::inbound::messages::tests::Follower;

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
