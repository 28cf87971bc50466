//! Defines the type configuration of openraft. These types are never serialised directly. [`crate::codec`]
//! translates them to dkc's own formats.

use std::fmt;

use bytes::Bytes;
use dkc_cluster::meta::MetaReply;
use dkc_tablet::Outcome;
use openraft::type_config::alias;

/// The payload of a log entry. In a tablet's group it is an encoded [`dkc_tablet::Batch`] or `Split`, and in
/// the meta group an encoded meta command. It stays encoded because most copies of an entry are only
/// forwarded or stored.
#[derive(Clone, PartialEq, Eq)]
pub struct Proposal(pub Bytes);

impl fmt::Debug for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}
impl fmt::Display for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// The outcome of an applied entry, for the leader that proposed it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ApplyOutcome {
    /// The entry has no outcome. It is a blank or membership entry, or a split or undecodable entry that this
    /// replica did not apply.
    Nothing,
    /// The outcomes of a batch, one for each item, in order.
    Batch(Vec<Outcome>),
    /// A split of the tablet was applied.
    Split,
    /// A marker (see `machine/marker.rs`) was committed at this index.
    Marker(u64),
    /// The reply to a meta command.
    Meta(MetaReply),
}

/// The types with which dkc instantiates openraft.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Types;

impl openraft::RaftTypeConfig for Types {
    type D = Proposal;
    type R = ApplyOutcome;
    type NodeId = u64;
    /// Addresses live in the ring map and in the configuration, not in the membership of each group.
    type Node = openraft::impls::EmptyNode;
    type Term = u64;
    type LeaderId = openraft::impls::leader_id_std::LeaderId<u64, u64>;
    type Vote = openraft::impls::Vote<Self::LeaderId>;
    type Membership = Membership;
    type MembershipEdit = openraft::ChangeMembers<u64, openraft::impls::EmptyNode>;
    type Payload = openraft::EntryPayload<Proposal, Membership>;
    type Entry = openraft::Entry<<Self::LeaderId as openraft::vote::RaftLeaderId>::Committed, Self::Payload>;
    type Responder<T>
        = openraft::impls::OneshotResponder<Self, T>
    where
        T: openraft::OptionalSend + 'static;
    type Batch<T>
        = openraft::impls::InlineBatch<T>
    where
        T: openraft::OptionalSend + 'static;
    #[cfg(not(feature = "simulation"))]
    type AsyncRuntime = crate::heartbeat_timeout::LongTimeoutRuntime<openraft::impls::TokioRuntime>;
    #[cfg(feature = "simulation")]
    type AsyncRuntime =
        crate::heartbeat_timeout::LongTimeoutRuntime<crate::simulated_runtime::SimulatedRuntime>;
    type ErrorSource = openraft::impls::BoxedErrorSource;
}

pub type Vote = alias::VoteOf<Types>;
pub type LogId = alias::LogIdOf<Types>;
pub type Entry = alias::EntryOf<Types>;
pub type Payload = alias::PayloadOf<Types>;
pub type Membership = openraft::Membership<u64, openraft::impls::EmptyNode>;
pub type StoredMembership = alias::StoredMembershipOf<Types>;
pub type SnapshotMeta = alias::SnapshotMetaOf<Types>;

/// Returns the log id at which an initialised group has its first membership entry. A tablet that is created
/// by a split starts at this position too.
pub(crate) fn first_log_id() -> LogId {
    log_id(0, 0)
}

pub fn log_id(term: u64, index: u64) -> LogId {
    LogId::new_term_index(term, index)
}

/// Returns whether the node has applied an entry of its current term, and so all entries of earlier terms.
pub(crate) fn is_established(metrics: &openraft::RaftMetrics<Types>) -> bool {
    metrics.last_applied.is_some_and(|applied| applied.leader_id.term == metrics.current_term)
}
