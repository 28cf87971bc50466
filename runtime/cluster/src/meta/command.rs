//! Defines the commands of the meta group and its replies.
//!
//! The order of the variants is part of the log format, so add new variants at the end.

use dkc_base::ids::{
    ClusterId, MemberNo, Namespace, NodeAddress, NodeId, NodeUuid, RingVersion, SlaveId, TabletId,
};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::plan::MergePlan;
use super::tokens::NewToken;
use crate::config::ServerEntry;
use crate::token::{SecretHash, TokenId};

/// The id of a membership operation. The caller chooses it, and reuses it when it retries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct OperationId(pub Uuid);

/// The interval at which the holder of the membership lock sends a heartbeat to every server.
pub const HOLDER_SPEAKS_MS: u64 = 5_000;
/// If no server has received a heartbeat for this long, the lock's holder counts as gone. Another operator
/// may then continue or abort the operation.
pub const HOLDER_SILENT_MS: u64 = 30_000;
/// The start of the lock's text if the lock is a leave to stop servers. Other releases compare it, so it must
/// not change.
pub const LEAVE_TEXT: &str = "a stop of the servers ";
/// The version number of custom UUIDs (RFC 9562).
const CUSTOM_UUID: usize = 8;

impl OperationId {
    /// Creates the id of an operation whose holder sends heartbeats (see [`HOLDER_SPEAKS_MS`]).
    ///
    /// The id is `random` with its UUID version set to 8, which records this fact. Shells of earlier releases
    /// send no heartbeats, so their silence must not be taken for a crash.
    pub fn of_speaking_holder(random: Uuid) -> OperationId {
        OperationId(uuid::Builder::from_custom_bytes(random.into_bytes()).into_uuid())
    }

    /// Returns whether the operation's holder sends heartbeats.
    pub fn has_speaking_holder(self) -> bool {
        self.0.get_version_num() == CUSTOM_UUID
    }
}

/// An initial member of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InitialMember {
    /// The member's Raft id. It is assigned at registration and never reused.
    pub node_id: NodeId,
    /// The identity of the member's data directory.
    pub uuid: NodeUuid,
    /// The number (`No.`) that operators use. It must be unique.
    pub number: MemberNo,
    /// The address of the member's node port. It must be unique.
    pub address: NodeAddress,
    /// The member's failure domain, used for placement.
    pub zone: Option<String>,
}
impl From<&ServerEntry> for InitialMember {
    fn from(entry: &ServerEntry) -> Self {
        InitialMember {
            node_id: entry.node_id,
            uuid: entry.node_uuid,
            number: entry.number,
            address: entry.address.clone(),
            zone: entry.zone.clone(),
        }
    }
}

/// One entry of the meta group's log.
///
/// The merge driver's reports name their merge, so that a late report about an aborted merge cannot affect
/// the next one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MetaCommand {
    /// Bootstraps the cluster by creating the first ring map. Idempotent for the same cluster, settings and
    /// initial members, in any order.
    Found {
        /// The cluster's id, which the shell generates in `register cluster`.
        cluster: ClusterId,
        /// The initial members. There must be at least one, and all start in service.
        nodes: Vec<InitialMember>,
        /// The initial number of tablets, from 1 to 16,384. Splits add more later.
        tablets: u16,
        /// The replicas per tablet, from 1 to `REPLICAS_MAX`. With fewer members, each holds every tablet.
        replicas: u32,
    },
    /// Reports that an initial tablet's Raft group has been initialised. Idempotent.
    TabletFounded {
        /// The tablet, which now has its first leader.
        tablet: TabletId,
    },
    /// Takes the membership lock, which lets only one operation change the members at a time. Idempotent for
    /// the same id.
    BeginOperation {
        /// The operation's id. A retry must use the same id.
        id: OperationId,
        /// The operator, such as `ann@admin1`. Refusals show it to other operators.
        holder: String,
        /// A description of the operation, such as `grow c0 by 10.77.0.14:8020`.
        what: String,
    },
    /// Releases the membership lock. Succeeds without effect if this operation does not hold it.
    EndOperation {
        /// The id that was given to `BeginOperation`.
        id: OperationId,
    },
    /// Changes the membership. While an operation holds the lock, only its own changes are accepted.
    Change {
        /// The operation that the change belongs to. `None` is accepted only while the lock is free.
        operation: Option<OperationId>,
        /// The change to apply.
        change: MemberChange,
    },
    /// The merge driver reports that it has added a tablet's new replicas as learners. Idempotent.
    MoveStarted {
        /// The [`Merge::id`](super::Merge::id) of the merge that the report belongs to.
        merge: RingVersion,
        /// The tablet that moves.
        tablet: TabletId,
    },
    /// The merge driver reports that a tablet's learners have caught up. Idempotent.
    CaughtUp {
        /// The [`Merge::id`](super::Merge::id) of the merge that the report belongs to.
        merge: RingVersion,
        /// The tablet that moves.
        tablet: TabletId,
    },
    /// The merge driver reports, after COMPMERGE, that a tablet's Raft group has its new voters. Idempotent.
    MoveDone {
        /// The [`Merge::id`](super::Merge::id) of the merge that the report belongs to.
        merge: RingVersion,
        /// The tablet that moves.
        tablet: TabletId,
    },
    /// Sets whether MERGE and COMPMERGE follow automatically after SERVICEIN and SERVICEOUT.
    SetAutomerge {
        /// The new setting, cluster-wide.
        is_on: bool,
    },
    /// The merge driver asks whether a move is still wanted, before it changes a Raft group's members.
    ///
    /// The command changes nothing. It is refused if the move has ended or was aborted, which stops a server
    /// whose copy of the meta state is out of date. A move's start is also refused while one of its new nodes
    /// still has to drop an earlier replica of the tablet.
    ConfirmMove {
        /// The [`Merge::id`](super::Merge::id) of the merge that the move belongs to.
        merge: RingVersion,
        /// The tablet that moves.
        tablet: TabletId,
    },
    /// A server asks for permission to drop a replica that its ring map no longer assigns to it.
    ///
    /// The command is refused if the replica is still needed. Otherwise the server gets no new replica of the
    /// tablet until it has sent `ReplicaDropped`.
    LeaveReplica {
        /// The tablet of the replica.
        tablet: TabletId,
        /// The node that drops it.
        node: NodeId,
    },
    /// A server reports that it has deleted a replica. Idempotent.
    ReplicaDropped {
        /// The tablet of the replica.
        tablet: TabletId,
        /// The node that dropped it.
        node: NodeId,
        /// The replica's [`since`](super::LeavingReplica::since). It keeps a late report from being counted
        /// for a later replica.
        since: RingVersion,
    },
    /// Revokes an identity of a slave permanently. Idempotent.
    RevokeSlave {
        /// The slave's identity, or an access id, which revokes only the certificates for one grant of
        /// namespaces (see [`crate::certificate::access_uri`]).
        uuid: NodeUuid,
        /// The slave's id, as shown to operators.
        id: SlaveId,
        /// The operator who revokes it, such as `ann@admin1`.
        by: String,
    },
    /// Reports that the new tablet of a split has a leader, which adds it to the ring map. Idempotent.
    TabletSplit {
        /// The id of the new tablet.
        child: TabletId,
    },
    /// Records a token with which slaves can enrol. Idempotent for the same token.
    IssueToken {
        /// The token, with only the hash of its secret.
        token: NewToken,
        /// The time at the proposing server, in milliseconds since the Unix epoch.
        now_ms: u64,
    },
    /// Revokes a token. Slaves that have already enrolled with it are not affected. Idempotent.
    RevokeToken {
        /// The token to revoke.
        id: TokenId,
        /// The operator who revokes it, such as `ann@admin1`.
        by: String,
    },
    /// Permanently marks the tokens whose lifetime has ended as expired. Idempotent.
    ExpireTokens {
        /// The time at the proposing server, in milliseconds since the Unix epoch.
        now_ms: u64,
    },
    /// Enrols a slave, which consumes one use of a token. Idempotent for the same slave.
    RedeemToken {
        /// The token's id.
        id: TokenId,
        /// The hash of the secret that the slave presented.
        hash: SecretHash,
        /// The slave's identity, which is derived from the key in its signing request.
        slave: NodeUuid,
        /// The time at the proposing server, in milliseconds since the Unix epoch.
        now_ms: u64,
    },
    /// Records a server's new address. The address is not checked for duplicates, so that two servers can
    /// swap theirs. Idempotent.
    Moved {
        /// The server that has moved.
        node: NodeId,
        /// The new address of its node port.
        address: NodeAddress,
    },
    /// Enrols a slave like `RedeemToken`, but stores this and all later slaves in pages, which are rows
    /// separate from the meta state.
    RedeemTokenToPage {
        /// The token's id.
        id: TokenId,
        /// The hash of the secret that the slave presented.
        hash: SecretHash,
        /// The slave's identity, which is derived from the key in its signing request.
        slave: NodeUuid,
        /// The time at the proposing server, in milliseconds since the Unix epoch.
        now_ms: u64,
    },
    /// Starts a merge like [`MemberChange::Merge`], but with a precomputed placement.
    PlannedMerge {
        /// The operation that the merge belongs to. `None` is accepted only while the lock is free.
        operation: Option<OperationId>,
        /// The placement that the meta group's leader has computed.
        plan: MergePlan,
    },
    /// Stores a token that admits any number of slaves.
    IssueReusableToken {
        /// The token, with only the hash of its secret.
        token: NewToken,
        /// The time at the proposing server, in milliseconds since the Unix epoch.
        now_ms: u64,
    },
}

/// A change of the cluster's members or tablets. The variants from `ServiceIn` to `NoSuspendMerge` are the
/// control commands of CHMPX.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberChange {
    /// Adds a new member in the state `[SERVICE OUT]`. Idempotent for the same UUID, id, number and address.
    RegisterNode {
        /// The member's Raft id. It must be higher than every id that was used before.
        node_id: NodeId,
        /// The identity of its data directory. The UUID of a removed member is refused.
        uuid: NodeUuid,
        /// Its operator-facing number, which no current member may have.
        number: MemberNo,
        /// The address of its node port, which no current member may have.
        address: NodeAddress,
        /// Its failure domain, used for placement.
        zone: Option<String>,
    },
    /// Marks a member as `[ADD] [Pending]`, so that the next merge gives it replicas. If the member is
    /// `[DELETE] [Pending]`, this cancels its departure instead.
    ServiceIn {
        /// A registered member.
        node: NodeId,
    },
    /// Marks a member as `[DELETE] [Pending]`, so that the next merge moves its replicas away. If the member
    /// is `[ADD] [Pending]`, this takes it out of service at once.
    ServiceOut {
        /// A registered member. The last member in service is refused.
        node: NodeId,
    },
    /// Computes the target placement and starts copying replicas.
    Merge,
    /// Switches to the target placement (COMPMERGE). It is refused until every new replica has caught up, and
    /// cannot be aborted.
    CompleteMerge,
    /// Cancels the merge, every pending SERVICEOUT, and a change of zones or of the number of replicas. It
    /// drops the new replicas and pauses automerge. It is refused after COMPMERGE.
    AbortMerge,
    /// Pauses automerge until NOSUSPENDMERGE.
    SuspendMerge,
    /// Resumes automerge, whether SUSPENDMERGE or ABORTMERGE paused it.
    NoSuspendMerge,
    /// Removes a member from the ring map. Its UUID is refused from then on. Idempotent.
    RemoveNode {
        /// The member, which must be `[SERVICE OUT]` and have no replicas in the ring map.
        node: NodeId,
    },
    /// Starts to split a tablet in the middle of its slots. It is refused during a merge. Idempotent for the
    /// same child.
    SplitTablet {
        /// The tablet to split. It keeps the lower half.
        tablet: TabletId,
        /// The id of the new tablet for the upper half. It must be the next unused id.
        child: TabletId,
    },
    /// Sets the number of replicas per tablet, which the next merge carries out. It is refused during a merge
    /// and while a member is `[Pending]`. Idempotent.
    SetReplicas {
        /// The new number, from 1 to `REPLICAS_MAX`.
        replicas: u32,
    },
    /// Sets the zones of members, and starts the merge that places the replicas by them. It is refused during
    /// a merge or a split, and while another change is waiting for its merge. Idempotent.
    SetZones {
        /// The members with their new zones. `None` removes a zone. Other members keep their zones.
        zones: Vec<(NodeId, Option<String>)>,
    },
    /// Begins or ends the maintenance of nodes. It does not need the membership lock. Idempotent.
    SetMaintenance {
        /// The identities of the servers and slaves.
        nodes: Vec<NodeUuid>,
        /// Whether their maintenance begins.
        is_on: bool,
    },
}

impl MemberChange {
    /// Returns the change that registers this server with the ring.
    pub fn register(entry: &ServerEntry) -> MemberChange {
        let InitialMember { node_id, uuid, number, address, zone } = InitialMember::from(entry);
        MemberChange::RegisterNode { node_id, uuid, number, address, zone }
    }

    /// Returns the name of the change as operators see it, such as `SERVICEIN`.
    pub fn word(&self) -> &'static str {
        match self {
            MemberChange::RegisterNode { .. } => "registering a node",
            MemberChange::ServiceIn { .. } => "SERVICEIN",
            MemberChange::ServiceOut { .. } => "SERVICEOUT",
            MemberChange::Merge => "MERGE",
            MemberChange::CompleteMerge => "COMPMERGE",
            MemberChange::AbortMerge => "ABORTMERGE",
            MemberChange::SuspendMerge => "SUSPENDMERGE",
            MemberChange::NoSuspendMerge => "NOSUSPENDMERGE",
            MemberChange::RemoveNode { .. } => "removing a node",
            MemberChange::SplitTablet { .. } => "splitting a tablet",
            MemberChange::SetReplicas { .. } => "changing the number of replicas",
            MemberChange::SetZones { .. } => "changing zones",
            MemberChange::SetMaintenance { .. } => "recording maintenance",
        }
    }
}

/// The outcome of an applied command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MetaReply {
    /// The command was applied, now or by an earlier attempt.
    Done,
    /// The node is registered as a member.
    Registered {
        /// The member's Raft id. A retry returns the same id.
        node_id: NodeId,
    },
    /// The command was refused.
    Refused(MetaRefusal),
    /// The token was accepted, so the slave may be given a certificate.
    Enrolled {
        /// The slave's id. A retry returns the same id.
        slave: SlaveId,
        /// The namespaces that the certificate must be restricted to.
        namespaces: Vec<Namespace>,
    },
}

/// The reason why the meta group refused a command. The messages are written for operators.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum MetaRefusal {
    /// The cluster has not been bootstrapped, so there is no ring map yet.
    #[error("the cluster is not founded yet; `dkc start cluster` founds it")]
    NotFounded,
    /// The cluster was already bootstrapped with different members or settings.
    #[error("the cluster was already founded as {cluster} with other members or settings")]
    FoundedOtherwise {
        /// The id of the existing cluster.
        cluster: ClusterId,
    },
    /// The initial members, or the number of tablets or replicas, are invalid.
    #[error("the cluster cannot be founded: {why}")]
    BadFounding {
        /// A description of the problem.
        why: String,
    },
    /// Another operation holds the membership lock (M2).
    #[error("{holder} is doing '{what}' (operation {}); wait for it, or resume or abort it first", .id.0)]
    Held {
        /// The id of the operation that holds the lock.
        id: OperationId,
        /// The operator who started it.
        holder: String,
        /// The operation's description.
        what: String,
    },
    /// The change names a membership operation that has ended or never began.
    #[error("operation {} is not running; begin one first", .0.0)]
    NoSuchOperation(OperationId),
    /// No current member has this id. The node may have been removed.
    #[error("no member has node id {0}")]
    NoSuchNode(NodeId),
    /// The ring map, or the running merge, does not contain this tablet.
    #[error("there is no tablet {0}")]
    NoSuchTablet(TabletId),
    /// The UUID belongs to a removed member, which can never return (M3).
    #[error(
        "node {uuid} was removed from this cluster (it was No.{number}) and can never return; give the host a new data directory"
    )]
    RemovedForEver {
        /// The removed identity.
        uuid: NodeUuid,
        /// The number that the member had.
        number: MemberNo,
    },
    /// A current member already has this number, address or UUID.
    #[error("{what} is already taken by No.{number}")]
    Taken {
        /// The conflicting value, such as `address 10.0.0.1:8020`.
        what: String,
        /// The member that has it.
        number: MemberNo,
    },
    /// The node id is not higher than all earlier ones. Ids are never reused, because Raft votes refer to
    /// them.
    #[error("node id {node_id} was already used; the next one is {next}")]
    NodeIdUsed {
        /// The requested id.
        node_id: NodeId,
        /// The lowest id that is allowed.
        next: NodeId,
    },
    /// The command is not allowed in the current state.
    #[error("{word} is not possible: {state}; next: {next}")]
    Illegal {
        /// The refused command.
        word: String,
        /// A description of the current state.
        state: String,
        /// The action that the operator should take next.
        next: String,
    },
    /// The token is unknown or its secret is wrong. The refusal does not say which, so ids cannot be probed.
    #[error("no such token; it is incomplete or belongs to another cluster")]
    NoSuchToken,
    /// The token exists but cannot enrol this slave, for example because it has expired.
    #[error("token {id} {why}; run `dkc token issue` again")]
    TokenEnded {
        /// The token's id.
        id: TokenId,
        /// The reason, such as `is used up`.
        why: String,
    },
    /// A token cannot be issued or a slave cannot enrol for another reason, such as too many tokens or a
    /// revoked identity.
    #[error("{why}")]
    BadToken {
        /// A description of the problem.
        why: String,
    },
    /// The ring map has changed since a `PlannedMerge` was computed. The leader then computes a new plan.
    #[error("the ring has changed since the merge was planned")]
    PlanOutdated,
    /// The placement in a `PlannedMerge` is invalid for the ring map.
    #[error("the placement that the leader has planned does not fit the ring")]
    BadPlan,
}
