//! Tests changes of the number of replicas.

use super::tests::{bootstrapped, change, drive, node_out};
use super::*;

fn set(state: &mut MetaState, replicas: u32) -> String {
    change(state, MemberChange::SetReplicas { replicas })
}

#[track_caller]
fn check(state: &MetaState, replicas: u32, voters: usize) {
    let ring = state.ring().unwrap();
    assert_eq!(ring.replicas, replicas);
    assert!(ring.tablets.iter().all(|place| place.voters.len() == voters && place.learners.is_empty()));
    assert!(state.merge().is_none() && !state.has_pending_replicas());
}

#[test]
fn a_merge_can_change_any_replica_count_to_any_other() {
    for (from, to) in (1..=7).flat_map(|from| (1..=7).map(move |to| (from, to))) {
        let mut state = bootstrapped(5);
        for replicas in [from, to] {
            assert_eq!(set(&mut state, replicas), "done");
            assert_eq!(MetaState::decode(&state.encode()).as_ref(), Ok(&state));
            drive(&mut state);
            check(&state, replicas, replicas.min(5) as usize);
        }
    }
}

#[test]
fn an_abort_restores_the_previous_replica_count() {
    for has_started in [false, true] {
        let mut state = bootstrapped(5);
        assert_eq!([set(&mut state, 4), set(&mut state, 5)], ["done", "done"]);
        if has_started {
            assert_eq!(change(&mut state, MemberChange::Merge), "done");
        }
        assert_eq!(change(&mut state, MemberChange::AbortMerge), "done");
        drive(&mut state);
        check(&state, 3, 3);
    }
}

#[test]
fn the_replica_count_is_fixed_during_another_change() {
    let mut state = bootstrapped(5);
    assert!(set(&mut state, 0).contains("0 is not from 1 to 7"));
    assert!(set(&mut state, 8).contains("8 is not from 1 to 7"));
    assert_eq!(change(&mut state, node_out(5)), "done");
    assert!(set(&mut state, 1).contains("a member is [Pending]"));
    assert_eq!(change(&mut state, MemberChange::Merge), "done");
    assert!(set(&mut state, 1).contains("a merge is"));
    drive(&mut state);
    check(&state, 3, 3);
}

#[test]
fn the_first_set_replicas_command_raises_the_state_format_even_if_refused() {
    let mut state = bootstrapped(5);
    assert_eq!(state.format_version(), 1);
    let change = MemberChange::SetReplicas { replicas: 5 };
    let reply = state.apply(&MetaCommand::Change { operation: Some(OperationId(uuid::Uuid::nil())), change });
    assert!(matches!(reply, MetaReply::Refused(_)));
    assert_eq!(state.format_version(), 7, "the refused command is in the log too");
}

#[test]
fn a_merge_predicted_from_the_meta_view_matches_the_real_merge() {
    let mut state = bootstrapped(5);
    assert_eq!(set(&mut state, 5), "done");
    let mut predicted = MetaState::from(&MetaView::of(&state).unwrap());
    [&mut state, &mut predicted].into_iter().for_each(drive);
    assert_eq!(predicted.ring(), state.ring());
}
