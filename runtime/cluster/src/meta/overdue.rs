//! Chooses the unreachable member that is automatically taken out of service (`serviceout_after_ms`).
//!
//! *Invariant:* no member is chosen while another change is in progress, while automerge is off or paused, or
//! while more than one member in service is silent.
//!
//! *Invariant:* a member is chosen only if at least `replicas` members stay in service. Otherwise no server
//! could take over its replicas.
//!
//! *Invariant:* a member in maintenance is never chosen.

use std::time::Duration;

use dkc_base::ids::NodeId;

use super::MetaState;
use crate::ring::{MemberAction, Node};

impl MetaState {
    /// Returns the member that should be taken out of service because it has been silent for at least
    /// `after`.
    ///
    /// `silent` returns how long a member has been silent, or `None` if it is up.
    pub fn overdue_member(
        &self,
        after: Duration,
        silent: impl Fn(NodeId) -> Option<Duration>,
    ) -> Option<NodeId> {
        let ring = self.ring.as_ref()?;
        let is_busy = self.operation.is_some()
            || self.merge.is_some()
            || !self.splits.pending.is_empty()
            || self.is_merge_suspended
            || self.is_automerge_held
            || !self.is_automerge
            || ring.nodes.iter().any(|node| node.action != MemberAction::None);
        if is_busy {
            return None;
        }
        let in_service: Vec<&Node> = ring.nodes.iter().filter(|node| node.stays()).collect();
        let mut quiet = in_service.iter().filter_map(|node| Some((node, silent(node.node_id)?)));
        let (dead, since) = quiet.next()?;
        let is_alone = quiet.next().is_none();
        let others_suffice = in_service.len() > ring.replicas as usize;
        let is_overdue = since >= after && !self.is_in_maintenance(dead.uuid);
        (is_alone && others_suffice && is_overdue).then_some(dead.node_id)
    }
}

#[cfg(test)]
mod tests {
    use dkc_base::ids::{ClusterId, MemberNo, NodeUuid};
    use uuid::Uuid;

    use super::*;
    use crate::meta::{InitialMember, MemberChange, MetaCommand, OperationId};

    const AFTER: Duration = Duration::from_secs(600);

    fn bootstrapped(servers: u64, replicas: u32) -> MetaState {
        let initial_member = |n: u64| InitialMember {
            node_id: NodeId(n),
            uuid: NodeUuid(Uuid::from_u128(n.into())),
            number: MemberNo(n as u32 - 1),
            address: format!("h{n}:8020").parse().unwrap(),
            zone: None,
        };
        let mut state = MetaState::default();
        let cluster = ClusterId(Uuid::from_u128(99));
        let nodes = (1..=servers).map(initial_member).collect();
        state.apply(&MetaCommand::Found { cluster, nodes, tablets: 3, replicas });
        state
    }

    /// `dead` lists the silent servers as pairs of node id and seconds of silence.
    fn overdue(state: &MetaState, dead: &[(u64, u64)]) -> Option<u64> {
        let silent = |node: NodeId| {
            let found = dead.iter().find(|(id, _)| *id == node.0);
            found.map(|(_, seconds)| Duration::from_secs(*seconds))
        };
        state.overdue_member(AFTER, silent).map(|node| node.0)
    }

    #[test]
    fn a_single_silent_server_is_overdue_after_the_timeout_if_enough_others_remain() {
        let state = bootstrapped(4, 3);
        assert_eq!(overdue(&state, &[]), None);
        assert_eq!(overdue(&state, &[(2, 599)]), None);
        assert_eq!(overdue(&state, &[(2, 600)]), Some(2));
        assert_eq!(overdue(&state, &[(2, 6000), (3, 1)]), None, "it may be we who are cut off");
        assert_eq!(overdue(&bootstrapped(3, 3), &[(2, 6000)]), None, "three replicas need three servers");
        assert_eq!(overdue(&MetaState::default(), &[(2, 6000)]), None);
    }

    #[test]
    fn a_server_in_maintenance_keeps_its_replicas() {
        let mut state = bootstrapped(4, 3);
        for (is_on, want) in [(true, None), (false, Some(2))] {
            let change = MemberChange::SetMaintenance { nodes: vec![NodeUuid(Uuid::from_u128(2))], is_on };
            state.apply(&MetaCommand::Change { operation: None, change });
            assert_eq!(overdue(&state, &[(2, 6000)]), want);
            assert_eq!(overdue(&state, &[(3, 6000)]), Some(3));
        }
    }

    #[test]
    fn no_server_is_overdue_during_another_change() {
        let check = |commands: &[MetaCommand]| {
            let mut state = bootstrapped(4, 3);
            commands.iter().for_each(|command| drop(state.apply(command)));
            assert_eq!(overdue(&state, &[(2, 6000)]), None, "{commands:?}");
        };
        let change = |change| MetaCommand::Change { operation: None, change };
        let id = OperationId(Uuid::from_u128(7));
        check(&[MetaCommand::BeginOperation { id, holder: "ann".into(), what: "grow".into() }]);
        check(&[MetaCommand::SetAutomerge { is_on: false }]);
        check(&[change(MemberChange::SuspendMerge)]);
        check(&[change(MemberChange::ServiceOut { node: NodeId(2) })]);
        check(&[change(MemberChange::ServiceOut { node: NodeId(1) }), change(MemberChange::Merge)]);
    }
}
