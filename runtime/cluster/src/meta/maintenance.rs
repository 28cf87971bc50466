//! Records the nodes that an operator has stopped for host maintenance.
//!
//! A server in maintenance keeps its replicas, however long it is silent. The record is in the meta group, so
//! that every server and every operator's shell can tell a planned absence from a failure.

use std::collections::BTreeSet;

use dkc_base::ids::NodeUuid;

use super::apply::{Outcome, refuse_in_state};
use super::{MetaReply, MetaState};

/// The most nodes that can be in maintenance. It bounds the meta state, because a slave that is unregistered
/// during maintenance stays in the record.
const NODES_MAX: usize = 4096;

impl MetaState {
    /// Returns the nodes in maintenance, without removed servers and revoked slaves.
    pub fn nodes_in_maintenance(&self) -> Vec<NodeUuid> {
        let recorded = self.maintenance.iter().flatten().copied();
        recorded.filter(|&node| self.removed(node).is_none() && self.revoked(node).is_none()).collect()
    }

    pub(super) fn is_in_maintenance(&self, node: NodeUuid) -> bool {
        self.maintenance.as_ref().is_some_and(|nodes| nodes.contains(&node))
    }

    /// Raises the state's format version, because earlier formats do not allow a log with `SetMaintenance`,
    /// even if the command was refused.
    pub(super) fn note_maintenance_command(&mut self) -> &mut BTreeSet<NodeUuid> {
        self.note_zone_command();
        self.maintenance.get_or_insert_default()
    }

    pub(super) fn set_maintenance(&mut self, nodes: &[NodeUuid], is_on: bool) -> Outcome {
        let marked = self.note_maintenance_command();
        if !is_on {
            nodes.iter().for_each(|node| _ = marked.remove(node));
        } else if marked.len() + nodes.iter().filter(|node| !marked.contains(node)).count() > NODES_MAX {
            return refuse_in_state(
                "beginning maintenance",
                format!("at most {NODES_MAX} nodes can be in maintenance"),
                "maintenance exit",
            );
        } else {
            marked.extend(nodes);
        }
        Ok(MetaReply::Done)
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;
    use crate::meta::{META_STATE_NEWEST, MemberChange, MetaCommand};

    fn set(state: &mut MetaState, nodes: std::ops::Range<usize>, is_on: bool) -> MetaReply {
        let nodes = nodes.map(|n| NodeUuid(Uuid::from_u128(n as u128))).collect();
        state.apply(&MetaCommand::Change {
            operation: None,
            change: MemberChange::SetMaintenance { nodes, is_on },
        })
    }

    #[test]
    fn the_set_of_nodes_in_maintenance_is_bounded_and_round_trips() {
        let mut state = MetaState::default();
        assert_eq!(set(&mut state, 0..NODES_MAX, true), MetaReply::Done);
        assert_eq!(set(&mut state, 0..2, true), MetaReply::Done, "a repetition adds nothing");
        assert!(matches!(set(&mut state, 0..NODES_MAX + 1, true), MetaReply::Refused(_)));
        assert_eq!(set(&mut state, 1..NODES_MAX, false), MetaReply::Done);
        assert_eq!(state.maintenance.as_ref().map(BTreeSet::len), Some(1));
        assert_eq!(state.format_version(), META_STATE_NEWEST);
        assert_eq!(MetaState::decode(&state.encode()), Ok(state));
    }
}
