//! Works out which members of a cluster are up, by combining each server's report on itself with its reports
//! on its peers.

use std::collections::BTreeMap;

use dkc_base::ids::NodeId;
use dkc_cluster::control::ServerStatus;

/// The combined reports on one member.
#[derive(Debug, Clone, Default)]
struct MemberLiveness {
    /// The member itself answered the shell.
    answers: bool,
    /// The member reported a problem, such as a full disk.
    has_problem: bool,
    /// Another server lists the member.
    is_named: bool,
    /// Another server considers the member up.
    is_seen_up: bool,
    /// The shortest time for which another server has not heard from the member, in milliseconds.
    silent_ms: Option<u64>,
}

/// The liveness of each member, according to the servers that answered.
#[derive(Debug, Clone)]
pub struct ClusterLiveness(BTreeMap<NodeId, MemberLiveness>);

impl ClusterLiveness {
    /// Combines the statuses of the servers that answered.
    pub fn of(statuses: &[&ServerStatus]) -> ClusterLiveness {
        let mut all: BTreeMap<NodeId, MemberLiveness> = BTreeMap::new();
        for status in statuses {
            let own = all.entry(status.node_id).or_default();
            (own.answers, own.has_problem) = (true, status.trouble.is_some());
            for member in status.members.iter().filter(|member| member.node.node_id != status.node_id) {
                let member_state = all.entry(member.node.node_id).or_default();
                member_state.is_named = true;
                member_state.is_seen_up |= member.is_up;
                member_state.silent_ms = member_state.silent_ms.into_iter().chain(member.silent_ms).min();
            }
        }
        ClusterLiveness(all)
    }

    /// Counts a member as down, whatever the other servers report.
    pub(crate) fn mark_down(&mut self, node: NodeId) {
        self.0.entry(node).and_modify(|member| member.is_seen_up = false);
    }

    /// Returns whether the member answered, or another server considers it up.
    pub fn is_up(&self, node: NodeId) -> bool {
        self.0.get(&node).is_some_and(|member_state| member_state.answers || member_state.is_seen_up)
    }

    /// Returns the milliseconds since any server last heard from a member that is down. Returns `None` if the
    /// member is up, or if no server reports a time.
    pub fn silent_ms(&self, node: NodeId) -> Option<u64> {
        self.0.get(&node)?.silent_ms.filter(|_| !self.is_up(node))
    }

    /// Returns the milliseconds since any other server last heard from a member, even if that member answers
    /// the shell. Returns `None` if another server considers it up, or if no other server lists it.
    pub fn unheard_ms(&self, node: NodeId) -> Option<u64> {
        let member_state = self.0.get(&node)?;
        (member_state.is_named && !member_state.is_seen_up).then(|| member_state.silent_ms.unwrap_or(0))
    }

    /// Returns whether another server considers the member up, or no other server lists it. A member that is
    /// cut off from its peers may have an outdated view of the ring.
    pub(crate) fn is_in_touch(&self, node: NodeId) -> bool {
        self.unheard_ms(node).is_none()
    }

    /// Returns whether the member can acknowledge a write now. It must be up, be in touch with its peers, and
    /// report no problem such as a full disk.
    pub fn takes_writes(&self, node: NodeId) -> bool {
        self.is_up(node)
            && self.is_in_touch(node)
            && self.0.get(&node).is_some_and(|member_state| !member_state.has_problem)
    }
}
