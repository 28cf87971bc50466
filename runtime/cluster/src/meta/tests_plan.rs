//! Tests merges whose placement the meta group's leader has computed.

use proptest::prelude::*;

use super::tests::{bootstrapped, change, drive, node_in, node_out, register, reply_text};
use super::*;
use crate::ring::TabletAssignment;

fn planned_merge(plan: MergePlan) -> MetaCommand {
    MetaCommand::PlannedMerge { operation: None, plan }
}

fn plan_of(state: &MetaState) -> MergePlan {
    MergePlan::of(state.ring().unwrap())
}

/// Returns a cluster of five members in which the fifth is about to leave.
fn shrinking_cluster() -> MetaState {
    let mut state = bootstrapped(5);
    assert_eq!(change(&mut state, node_out(5)), "done");
    state
}

fn check_refused(mut state: MetaState, plan: MergePlan, want: &str) {
    let before = state.clone();
    let reply = reply_text(&state.apply(&planned_merge(plan)));
    assert!(reply.contains(want), "{reply}");
    assert_eq!(state, before);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn a_planned_merge_is_the_one_that_every_server_would_compute(
        members in 1..8_u64,
        rounds in prop::collection::vec(prop::collection::vec((1..12_u64, any::<bool>()), 0..4), 1..5),
    ) {
        let mut state = bootstrapped(members);
        for round in rounds {
            for (node, is_in) in round {
                change(&mut state, register(node));
                change(&mut state, if is_in { node_in(node) } else { node_out(node) });
            }
            let mut computed = state.clone();
            let want = change(&mut computed, MemberChange::Merge);
            prop_assert_eq!(reply_text(&state.apply(&planned_merge(plan_of(&state)))), want);
            computed.has_planned_merge = state.has_planned_merge;
            prop_assert_eq!(&state, &computed);
            drive(&mut state);
        }
    }
}

#[test]
fn servers_take_the_leaders_placement_and_compute_none() {
    let mut state = shrinking_cluster();
    let mut plan = plan_of(&state);
    let (at, assigned) = &mut plan.changes[0];
    let other = assigned.voters.iter().find(|voter| **voter != assigned.preferred_leader);
    assigned.preferred_leader = *other.unwrap();
    let (at, want) = (usize::from(*at), assigned.clone());
    assert_eq!(state.apply(&planned_merge(plan)), MetaReply::Done);
    assert_eq!(state.merge().unwrap().target.tablets[at], want);
}

#[test]
fn a_plan_of_another_ring_map_is_refused() {
    let mut state = shrinking_cluster();
    let plan = plan_of(&state);
    change(&mut state, node_out(4));
    check_refused(state, plan, "the ring has changed");
}

#[test]
fn a_planned_merge_waits_for_the_operation_that_runs() {
    let mut state = shrinking_cluster();
    let id = OperationId(uuid::Uuid::from_u128(1));
    state.apply(&MetaCommand::BeginOperation { id, holder: "ann@admin1".into(), what: "shrink".into() });
    let plan = plan_of(&state);
    check_refused(state.clone(), plan.clone(), "ann@admin1 is doing 'shrink'");
    assert_eq!(state.apply(&MetaCommand::PlannedMerge { operation: Some(id), plan }), MetaReply::Done);
}

#[test]
fn a_plan_that_would_break_the_ring_is_refused() {
    let state = shrinking_cluster();
    let check = |at: u16, voters: &[u64], leader: u64| {
        let mut plan = plan_of(&state);
        let voters = voters.iter().copied().map(NodeId).collect();
        plan.changes.push((at, TabletAssignment { voters, preferred_leader: NodeId(leader) }));
        check_refused(state.clone(), plan, "does not fit the ring");
    };
    check(12, &[1, 2, 3], 1);
    check(0, &[], 1);
    check(0, &[1, 1, 2], 1);
    check(0, &[1, 2, 3], 4);
    check(0, &[1, 2, 5], 1);
    check(0, &[1, 2, 9], 1);
    let empty_plan = MergePlan { changes: Vec::new(), ..plan_of(&state) };
    check_refused(state, empty_plan, "does not fit the ring");
}

#[test]
fn the_first_planned_merge_raises_the_format_permanently() {
    let mut state = shrinking_cluster();
    assert_eq!(state.format_version(), 1);
    state.apply(&planned_merge(plan_of(&state)));
    drive(&mut state);
    assert_eq!(state.merge(), None);
    let bytes = state.encode();
    assert_eq!((bytes[0], MetaState::decode(&bytes)), (6, Ok(state)));
}

#[test]
fn the_bytes_of_a_planned_merge_never_change() {
    let assigned = TabletAssignment { voters: vec![NodeId(1), NodeId(4)], preferred_leader: NodeId(4) };
    let command = planned_merge(MergePlan { ring_version: RingVersion(7), changes: vec![(300, assigned)] });
    let want = [1, 20, 0, 7, 1, 0xac, 0x02, 2, 1, 4, 4];
    assert_eq!((command.encode(), MetaCommand::decode(&want)), (want.to_vec(), Ok(command)));
}
