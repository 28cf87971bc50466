//! Turns membership requests from the control socket into commands of the meta group. Any server accepts
//! them, as JSON or as words (the text commands of CHMPX, a predecessor of dkc). The meta group decides, and
//! its refusals are returned unchanged.

use std::time::Duration;

use dkc_base::ids::{NodeAddress, NodeId, NodeUuid, SlaveId};
use dkc_base::text::join;
use dkc_cluster::control::{ControlReply, MetaView};
use dkc_cluster::member::ControlWord;
use dkc_cluster::meta::{MemberChange, MetaCommand, MetaReply, NewToken, OperationId};
use dkc_cluster::ring::ServiceState;
use dkc_cluster::token::TokenId;
use dkc_platform::retry::Retry;
use dkc_raft::ProposeError;

use crate::state::meta_group::MetaGroup;

/// How long a server retries a proposal to the meta group before it reports an error. It is longer than an
/// election. It also limits the waits for a leaving node to lose its vote and for other servers' clocks.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);
/// The poll interval while waiting for a leaving node to lose its vote, or for other servers' clock readings.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const SUCCESS_REPLY: &str = "SUCCEED\n";

impl MetaGroup {
    pub fn view(&self) -> ControlReply {
        ControlReply::Meta(MetaView::of(&self.state()).map(Box::new))
    }

    pub async fn begin_operation(&self, id: OperationId, holder: String, what: String) -> ControlReply {
        self.propose_change(MetaCommand::BeginOperation { id, holder, what }).await
    }

    pub async fn end_operation(&self, id: OperationId) -> ControlReply {
        self.propose_change(MetaCommand::EndOperation { id }).await
    }

    pub async fn revoke_slave(&self, uuid: NodeUuid, id: SlaveId, by: String) -> ControlReply {
        self.propose_change(MetaCommand::RevokeSlave { uuid, id, by }).await
    }

    pub async fn issue_token(&self, token: NewToken) -> ControlReply {
        let mut retry = Retry::within(CHANGE_TIMEOUT, POLL_INTERVAL);
        while retry.next_attempt().await.is_some() {
            let Some(now_ms) = self.agreed_now_ms() else { continue };
            if token.is_reusable() {
                return self.propose_change(MetaCommand::IssueReusableToken { token, now_ms }).await;
            }
            return self.propose_change(MetaCommand::IssueToken { token, now_ms }).await;
        }
        ControlReply::refusal("this server has not compared clocks with another; are enough members up?")
    }

    pub async fn revoke_token(&self, id: TokenId, by: String) -> ControlReply {
        self.propose_change(MetaCommand::RevokeToken { id, by }).await
    }

    pub async fn change_members(&self, operation: Option<OperationId>, change: MemberChange) -> ControlReply {
        if let MemberChange::RemoveNode { node } = change
            && !self.await_non_voter(node).await
        {
            return ControlReply::refusal(format!(
                "node {node} still votes in the meta group, because no other member could replace it; are \
                enough members up?"
            ));
        }
        let command = MetaCommand::Change { operation, change };
        if let Some(refusal) = self.hold_refusal(&command) {
            return ControlReply::refusal(refusal);
        }
        self.propose_change(command).await
    }

    /// Waits until a node that is out of service no longer votes in the meta group. Returns false if it still
    /// votes after `CHANGE_TIMEOUT`, and true at once for a node that is in service.
    async fn await_non_voter(&self, node: NodeId) -> bool {
        // Do not wait for a member that is in service. The meta group refuses to remove it anyway.
        let is_out = || self.state().node(node).is_some_and(|node| node.in_ring == ServiceState::ServiceOut);
        let is_done = || !is_out() || !self.group().membership().voters.contains(&node);
        Retry::within(CHANGE_TIMEOUT, POLL_INTERVAL).until(is_done).await
    }

    async fn propose_change(&self, command: MetaCommand) -> ControlReply {
        match self.propose(&command, CHANGE_TIMEOUT).await {
            Ok(MetaReply::Done) => ControlReply::Ok,
            Ok(MetaReply::Registered { node_id }) => ControlReply::Registered { node_id },
            // This cannot happen here, because only the node port redeems join tokens.
            Ok(MetaReply::Enrolled { .. }) => ControlReply::refusal("a slave was enrolled"),
            Ok(MetaReply::Refused(reason)) => reason.into(),
            Err(ProposeError::NotLeader(_)) => ControlReply::unreachable(format!(
                "the meta group has had no leader for {} s, so nothing was changed; are most of its voters up?",
                CHANGE_TIMEOUT.as_secs()
            )),
            Err(ProposeError::Unknown) => {
                ControlReply::unknown("unknown whether the change was applied; see `ring allstatus`")
            }
        }
    }

    /// Executes a word (a CHMPX text command) that changes the membership, and replies in CHMPX's format.
    pub async fn carry_out(&self, word: &ControlWord) -> ControlReply {
        let change = match self.change_of(word) {
            Ok(Some(change)) => change,
            Ok(None) => return ControlReply::Text(SUCCESS_REPLY.into()),
            Err(answer) => return answer,
        };
        let mut reply = self.change_members(None, change).await;
        match &mut reply {
            ControlReply::Ok => return ControlReply::Text(SUCCESS_REPLY.into()),
            ControlReply::Error { message, .. } => message.insert_str(0, "ERROR: "),
            _ => {}
        }
        reply
    }

    /// Translates a CHMPX text command into a membership change. Returns `None` if it requires no change.
    /// `Err` holds a reply to send unchanged: a refusal for an unknown address, or a success message if the
    /// server is already out of service.
    fn change_of(&self, word: &ControlWord) -> Result<Option<MemberChange>, ControlReply> {
        Ok(Some(match word {
            ControlWord::ServiceIn => MemberChange::ServiceIn { node: self.node() },
            ControlWord::ServiceOut(address) => {
                let node = self.member_at(address)?;
                if self.state().node(node).is_some_and(|node| node.in_ring == ServiceState::ServiceOut) {
                    let text = "SUCCEED: Already server has been SERVICEOUT.\n";
                    return Err(ControlReply::Text(text.into()));
                }
                MemberChange::ServiceOut { node }
            }
            ControlWord::Merge => MemberChange::Merge,
            ControlWord::CompleteMerge => MemberChange::CompleteMerge,
            ControlWord::AbortMerge => MemberChange::AbortMerge,
            ControlWord::SuspendMerge => MemberChange::SuspendMerge,
            ControlWord::NoSuspendMerge => MemberChange::NoSuspendMerge,
            // `UpdateStatus` needs no action, because servers announce every change of their state
            // immediately.
            ControlWord::UpdateStatus => return Ok(None),
            ControlWord::Version | ControlWord::SelfStatus | ControlWord::AllStatus | ControlWord::Dump => {
                return Ok(None);
            }
        }))
    }

    fn member_at(&self, address: &NodeAddress) -> Result<NodeId, ControlReply> {
        let known = self.state();
        let nodes = known.ring().map(|ring| ring.nodes.as_slice()).unwrap_or_default();
        nodes.iter().find(|node| node.address == *address).map(|node| node.node_id).ok_or_else(|| {
            ControlReply::refusal(format!(
                "ERROR: no member has the address {address}; members: {}",
                join(nodes.iter().map(|node| &node.address), " ")
            ))
        })
    }
}
