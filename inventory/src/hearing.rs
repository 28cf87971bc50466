//! Who hears whom: what the servers that answered say of themselves and of each other, gathered once. Pure.

use std::collections::BTreeMap;

use dkc_core::control::ServerStatus;
use dkc_core::ids::NodeId;

/// What is said of one member.
#[derive(Debug, Clone, Default)]
struct Heard {
    /// It answered itself.
    answers: bool,
    /// And named a trouble.
    is_hindered: bool,
    /// Another server has it among its members.
    is_named: bool,
    /// And has it up.
    is_heard: bool,
    /// The least that any says.
    silent_ms: Option<u64>,
}

/// By member.
#[derive(Debug, Clone)]
pub struct Hearing(BTreeMap<NodeId, Heard>);

impl Hearing {
    /// From the servers that answered.
    pub fn of(statuses: &[&ServerStatus]) -> Hearing {
        let mut all: BTreeMap<NodeId, Heard> = BTreeMap::new();
        for status in statuses {
            let own = all.entry(status.node_id).or_default();
            (own.answers, own.is_hindered) = (true, status.trouble.is_some());
            for member in status.members.iter().filter(|member| member.node.node_id != status.node_id) {
                let heard = all.entry(member.node.node_id).or_default();
                heard.is_named = true;
                heard.is_heard |= member.is_up;
                heard.silent_ms = heard.silent_ms.into_iter().chain(member.silent_ms).min();
            }
        }
        Hearing(all)
    }

    /// It answered, or another server sees it up.
    pub fn is_up(&self, node: NodeId) -> bool {
        self.0.get(&node).is_some_and(|heard| heard.answers || heard.is_heard)
    }

    /// For how long no server has heard a member: the least that any says. `None` for one that is up, or of
    /// which nobody says it.
    pub fn silent_ms(&self, node: NodeId) -> Option<u64> {
        self.0.get(&node)?.silent_ms.filter(|_| !self.is_up(node))
    }

    /// For how long no other server has heard a member, which may answer here all the same. `None`: one does,
    /// or no other answered.
    pub fn unheard_ms(&self, node: NodeId) -> Option<u64> {
        let heard = self.0.get(&node)?;
        (heard.is_named && !heard.is_heard).then(|| heard.silent_ms.unwrap_or(0))
    }

    /// Another server hears this one, or none other has answered. One that is cut off from the others knows
    /// little of the ring.
    pub fn is_in_touch(&self, node: NodeId) -> bool {
        self.unheard_ms(node).is_none()
    }

    /// It can acknowledge a write now: it runs, another server hears it if there is one, and nothing hinders
    /// it, such as a full disk.
    pub fn takes_writes(&self, node: NodeId) -> bool {
        self.is_up(node)
            && self.is_in_touch(node)
            && self.0.get(&node).is_some_and(|heard| !heard.is_hindered)
    }
}
