//! Confirms after a read that this node still leads.
//!
//! By default (`read=index`) a majority of the voters must say so, which needs no clock. With `read=lease`,
//! their recent heartbeats suffice. The lease is measured with a clock that stops while the host is
//! suspended. After any sign of that ([`dkc_platform::clock::standstill`]), the leader asks a majority.

use std::time::Duration;

use dkc_base::ids::NodeId;
use dkc_base::mutant::Mutant;
use dkc_cluster::config::ReadPolicy;
use dkc_cluster::wire::Witnessed;
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ForwardReason, LinearizableReadError, RaftError};
use openraft::raft::ReadPolicy as Policy;
use openraft::raft::linearizable_read::LinearizerOption;
use openraft::type_config::TypeConfigExt;

use super::ReadRefusal;
use crate::group::Group;
use crate::replication::witnesses::Confirmation;
use crate::types::Types;

/// A lease is cached for `read_lease` divided by this number, and only if it stays valid for all that time.
const LEASE_CACHE_DIVISOR: u32 = 16;

impl Group {
    /// Confirms that this node is the leader now, and returns its term.
    pub(super) async fn check_leadership(&self) -> Result<u64, ReadRefusal> {
        match self.tuning.read_policy() {
            ReadPolicy::Index => self.ask_majority().await,
            ReadPolicy::Lease => Box::pin(self.trust_lease()).await,
        }
    }

    /// Returns the term in which this replica has last voted.
    pub fn voted_term(&self) -> u64 {
        self.log_ends.term()
    }

    /// Returns the term that this replica reports to a slave. With leases, a slave needs no witnesses.
    pub fn term_for_slave(&self) -> Option<u64> {
        (self.tuning.read_policy() == ReadPolicy::Index).then(|| self.voted_term())
    }

    /// Returns the read's term if this node leads in it, and forms a majority with the read's witnesses. If
    /// they report that term, no later leader was elected before the read began.
    pub fn witnessed_term(&self, read: &Witnessed) -> Option<u64> {
        let (term, others) = self.term_and_other_voters()?;
        let asked = others.iter().filter(|node| read.witnesses.contains(node)).count();
        (term == read.term && asked >= others.len().div_ceil(2)).then_some(term)
    }

    /// Asks witnesses. A round of heartbeats serves instead during a change of voters, and if the witnesses
    /// are late, fail, or run a release that knows no such query.
    async fn ask_majority(&self) -> Result<u64, ReadRefusal> {
        let heartbeats = || Box::pin(self.confirm(Policy::ReadIndex.into()));
        let Some((term, others)) = self.term_and_other_voters() else { return heartbeats().await };
        if others.is_empty() {
            return Ok(term);
        }
        let (transport, needed) = (&self.transport, others.len().div_ceil(2));
        let Confirmation { mut confirmed, patience } =
            transport.witnesses.confirm((self.id, term), &others, needed, |node| transport.link(node));
        match tokio::time::timeout(patience, &mut confirmed).await {
            Ok(Ok(())) => Ok(term),
            Ok(Err(_)) => heartbeats().await,
            Err(_) => tokio::select! {
                biased;
                Ok(()) = confirmed => Ok(term),
                result = heartbeats() => result,
            },
        }
    }

    /// Returns `None` unless this node leads, is one of the voters, and has voted in no later term. A change
    /// of voters shows here before its second step, and until then every election needs a majority of these.
    fn term_and_other_voters(&self) -> Option<(u64, Vec<NodeId>)> {
        let metrics = self.metrics.borrow_watched();
        let [voters] = &metrics.membership_config.membership().get_joint_config()[..] else { return None };
        let leads = metrics.state == ServerState::Leader
            && metrics.current_term == self.voted_term()
            && voters.contains(&self.node.0);
        let others = voters.iter().copied().map(NodeId).filter(|node| *node != self.node);
        leads.then(|| (metrics.current_term, others.collect()))
    }

    async fn trust_lease(&self) -> Result<u64, ReadRefusal> {
        let term = self.check_lease().await?;
        // The lease's clock stops while the host is suspended. This check comes after the lease check, so
        // that it also sees a suspension during the lease check. If the lease is in doubt, a quorum must
        // confirm the leadership.
        let is_doubtful = self.standstill.is_possible_within(self.read_lease);
        if (is_doubtful && !Mutant::LeaseThroughStandstill.is_active()) || self.is_leaving() {
            return self.confirm(Policy::ReadIndex.into()).await;
        }
        Ok(term)
    }

    async fn check_lease(&self) -> Result<u64, ReadRefusal> {
        let now = Types::now();
        let question = match self.held_lease.term_at(now) {
            Ok(term) => return Ok(term),
            Err(question) => question,
        };
        let younger_than = |age| LinearizerOption::new(Some(age), false).with_wait_timeout(Duration::ZERO);
        let held = self.read_lease / LEASE_CACHE_DIVISOR;
        match self.confirm(younger_than(self.read_lease - held)).await {
            Ok(term) => {
                self.held_lease.store(question, term, now + held);
                Ok(term)
            }
            Err(ReadRefusal::NotReady) => self.confirm(younger_than(self.read_lease)).await,
            Err(reason) => Err(reason),
        }
    }

    /// Returns whether this leader is being removed from the voters. Its lease is then unsafe, because a sole
    /// remaining voter elects itself at once, regardless of its promise. The result is already true in the
    /// joint configuration, one replication round before that can happen.
    fn is_leaving(&self) -> bool {
        let metrics = self.metrics.borrow_watched();
        let next = metrics.membership_config.membership().get_joint_config().last();
        next.is_some_and(|voters| !voters.contains(&self.node.0)) && !Mutant::LeaseWithoutVote.is_active()
    }

    async fn confirm(&self, option: LinearizerOption) -> Result<u64, ReadRefusal> {
        match self.raft.get_read_linearizer(option).await {
            Ok(linearizer) => Ok(linearizer.read_log_id().committed_leader_id().term),
            Err(error) => Err(to_refusal(error)),
        }
    }

    /// Returns the term if this node is confirmed to be the leader now.
    pub(crate) async fn term_if_leader(&self) -> Option<u64> {
        self.check_leadership().await.ok()
    }

    /// Sends heartbeats, and returns whether a majority has answered them, which renews the lease.
    pub(crate) async fn renew_lease(&self) -> bool {
        self.confirm(Policy::ReadIndex.into()).await.is_ok()
    }
}

fn to_refusal(error: RaftError<Types, LinearizableReadError<Types>>) -> ReadRefusal {
    match error {
        RaftError::APIError(LinearizableReadError::ForwardToLeader(forward)) => match forward.reason {
            ForwardReason::LeaseExpired => ReadRefusal::NotReady,
            _ => ReadRefusal::NotLeader(forward.leader_id.map(NodeId)),
        },
        RaftError::APIError(LinearizableReadError::QuorumNotEnough(_)) => ReadRefusal::NotReady,
        RaftError::Fatal(_) => ReadRefusal::NotLeader(None),
    }
}
