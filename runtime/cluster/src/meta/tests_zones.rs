//! Tests changes of the members' zones.

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::tests::{bootstrapped, change, drive, node_in, node_out, register};
use super::*;
use crate::ring::{Assignment, placement_after};

/// Returns the zones of the members 1, 2, …, one letter for each. A dash means no zone.
fn zones(letters: &str) -> MemberZones {
    let zone = |(id, letter): (u64, char)| (NodeId(id), (letter != '-').then(|| letter.to_string()));
    (1..).zip(letters.chars()).map(zone).collect()
}

fn set(state: &mut MetaState, letters: &str) -> String {
    change(state, MemberChange::SetZones { zones: zones(letters) })
}

fn placement(state: &MetaState) -> Assignment {
    Assignment::from(state.ring().unwrap())
}

fn is_in_three_zones(state: &MetaState) -> bool {
    let ring = state.ring().unwrap();
    let zone = |node: &NodeId| &ring.node(*node).unwrap().zone;
    ring.tablets.iter().all(|place| place.voters.iter().map(zone).collect::<BTreeSet<_>>().len() == 3)
}

#[test]
fn replicas_move_when_zones_are_set_changed_and_removed() {
    let mut state = bootstrapped(4);
    let mut replicas_after = |letters| {
        assert_eq!(set(&mut state, letters), "done");
        drive(&mut state);
        assert!(state.merge().is_none() && state.ring().unwrap().has_zones(&zones(letters)));
        [1, 2, 3, 4].map(|node| placement(&state).replicas_of(NodeId(node)))
    };
    assert_eq!(replicas_after("aabc"), [6, 6, 12, 12]);
    assert_eq!(replicas_after("abcc"), [12, 12, 6, 6]);
    assert_eq!(replicas_after("----"), [9, 9, 9, 9]);
}

#[test]
fn an_abort_restores_the_zones_of_the_running_change_only() {
    let mut state = bootstrapped(4);
    assert_eq!(set(&mut state, "aabc"), "done");
    drive(&mut state);
    let before = placement(&state);
    assert_eq!(set(&mut state, "ab-c"), "done");
    let mut state = MetaState::decode(&state.encode()).unwrap();
    assert_eq!(change(&mut state, MemberChange::AbortMerge), "done");
    drive(&mut state);
    assert!(state.ring().unwrap().has_zones(&zones("aabc")));
    assert_eq!(placement(&state), before);
}

#[test]
fn an_abort_of_a_later_merge_keeps_the_new_zones() {
    let mut state = bootstrapped(4);
    assert_eq!(set(&mut state, "aabc"), "done");
    drive(&mut state);
    for next in [node_out(4), MemberChange::Merge, MemberChange::AbortMerge] {
        assert_eq!(change(&mut state, next), "done");
    }
    assert!(state.ring().unwrap().has_zones(&zones("aabc")));
}

#[test]
fn a_repeated_command_changes_nothing_during_its_merge() {
    let mut state = bootstrapped(4);
    assert_eq!(set(&mut state, "aabc"), "done");
    let first = state.clone();
    assert_eq!(set(&mut state, "aabc"), "done");
    assert_eq!(state, first);
}

#[test]
fn zones_do_not_change_during_another_change() {
    let mut state = bootstrapped(4);
    assert_eq!(set(&mut state, "aabcc"), "no member has node id 5");
    assert_eq!([change(&mut state, register(5)), change(&mut state, node_in(5))], ["node 5", "done"]);
    assert!(set(&mut state, "aabc").contains("another change is waiting for its merge"));
    assert_eq!(change(&mut state, MemberChange::Merge), "done");
    assert!(set(&mut state, "aabc").contains("a merge is"));
    drive(&mut state);
    assert!(state.ring().unwrap().has_zones(&zones("-----")));
}

#[test]
fn the_format_rises_with_the_first_zone_command() {
    let mut state = bootstrapped(3);
    assert_eq!(state.format_version(), 1);
    let change = MemberChange::SetZones { zones: zones("a") };
    let reply = state.apply(&MetaCommand::Change { operation: Some(OperationId(uuid::Uuid::nil())), change });
    assert!(matches!(reply, MetaReply::Refused(_)));
    assert_eq!(state.format_version(), 9, "the refused command is in the log too");
    assert_eq!(MetaState::decode(&state.encode()), Ok(state));
}

#[test]
fn the_bytes_of_the_zone_command_never_change() {
    let command =
        MetaCommand::Change { operation: None, change: MemberChange::SetZones { zones: zones("a-") } };
    assert_eq!(command.encode(), [1, 4, 0, 11, 2, 1, 1, 1, b'a', 2, 0]);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn each_change_of_zones_ends_in_the_predicted_placement(
        series in prop::collection::vec("[a-d]{6}", 1..4),
    ) {
        let mut state = bootstrapped(6);
        for letters in series {
            let mut predicted = state.ring().unwrap().clone();
            if predicted.has_zones(&zones(&letters)) {
                continue;
            }
            predicted.set_zones(&zones(&letters));
            prop_assert_eq!(set(&mut state, &letters), "done");
            drive(&mut state);
            prop_assert_eq!(placement(&state), placement_after(&predicted, &[], &[]));
            let has_three = letters.chars().collect::<BTreeSet<_>>().len() >= 3;
            prop_assert_eq!(is_in_three_zones(&state), has_three);
        }
    }
}
