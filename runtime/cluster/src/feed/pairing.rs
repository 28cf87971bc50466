//! Defines how a primary and its standby know each other, and the orders that change their roles.

use dkc_base::ids::{ClusterId, ClusterName, NodeUuid};
use serde::{Deserialize, Serialize};
use uuid::{Builder, Uuid, Version};

use crate::promotion::OpenOrder;
use crate::ring::Node;
use crate::token::{JoinToken, TokenId};

/// One cluster's knowledge of its *partner*, which is its standby or its primary.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pairing {
    /// The partner's name, for messages.
    pub name: ClusterName,
    /// The token with which this cluster's servers connect to the partner.
    pub token: JoinToken,
    /// This cluster's token with which the partner connects. Only its holder may read the feed.
    pub accepts: TokenId,
}

/// The UUID version of the tokens in a [`Pairing`]. All other tokens and access ids have version 4.
const LINK_VERSION: usize = 8;

/// Returns the id for a token of a [`Pairing`].
pub fn link_token_id(random: Uuid) -> TokenId {
    TokenId(Builder::from_bytes(random.into_bytes()).with_version(Version::Custom).into_uuid())
}

/// Returns whether a certificate with this access id was issued to a partner, or to one of its slaves.
pub fn is_link(access: NodeUuid) -> bool {
    access.0.get_version_num() == LINK_VERSION
}

/// A change of a cluster's role. The cluster's driver carries it out, even after a restart.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Order {
    /// Records the partner, and keeps the role.
    Pair(Pairing),
    /// Makes the cluster the standby of this partner, which has this generation. Its own data is replaced.
    Follow(Pairing, u64),
    /// Pauses the primary, applies its last changes, fences it, and makes this standby the primary. It fails
    /// if the pause would be too long, and has a deadline.
    Promote,
    /// Makes the cluster the primary at once, and fences the partner as soon as it is reachable.
    ForcePromote,
    /// Makes a primary refuse all requests, because its partner is the primary of this generation.
    Fence(u64),
    /// Forgets the partner. The cluster keeps its data and accepts writes.
    Unpair,
    /// Makes a primary refuse all requests for a few seconds, for the promotion with this generation. It then
    /// accepts writes again, unless a `Fence` of that generation has arrived.
    Pause(u64),
    /// Ends the open `Promote`, if there is one. It is refused once the standby is taking over.
    Cancel,
    /// Reports that the sender still waits for the `Promote` with the same number. It is not stored.
    Heartbeat,
}

/// The role of a cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ClusterRole {
    /// It accepts writes.
    #[default]
    Primary,
    /// It follows its partner.
    Standby,
    /// It was the primary, and refuses all requests.
    Fenced,
}

/// One server's answer to the question which role its cluster has. It may be slightly out of date.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoleView {
    /// The cluster's role.
    pub role: ClusterRole,
    /// The number of promotions so far.
    pub generation: u64,
    /// The partner, if there is one.
    pub partner: Option<ClusterId>,
    /// The id of the token with which the cluster connects to its partner. It changes when the link is
    /// renewed.
    pub link: Option<TokenId>,
}

/// The certificate with which a slave can use the partner of its cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartnerCertificate {
    /// The partner.
    pub cluster: ClusterId,
    /// The slave's identity there.
    pub node: NodeUuid,
    /// The partner's CA certificates, in PEM.
    pub anchors: String,
    /// The slave's certificate and its issuer's, in PEM.
    pub chain: String,
    /// The partner's servers.
    pub servers: Vec<Node>,
}

/// The state of a cluster that has a partner, as the server that runs its driver reports it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StandbyStatus {
    /// The cluster's role.
    pub role: ClusterRole,
    /// The number of promotions so far.
    pub generation: u64,
    /// The partner's name.
    pub partner: ClusterName,
    /// The partner's id.
    pub partner_id: ClusterId,
    /// On a standby with a complete copy, the moment of the primary that it shows, in milliseconds since the
    /// Unix epoch.
    pub moment_ms: Option<u64>,
    /// On a standby with a complete copy, the age of that moment.
    pub lag_ms: Option<u64>,
    /// While a standby compares its keys with the primary's, the percentage of the slots that is done.
    pub copied_percent: Option<u8>,
    /// Whether this primary has yet to fence the former one.
    pub must_fence: bool,
    /// Whether this primary was promoted by force, so that the former one may have writes that it lacks.
    pub was_forced: bool,
    /// The reason why the driver's last attempt failed.
    pub trouble: Option<String>,
    /// The order that the cluster has not finished yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub order: Option<OpenOrder>,
}

/// A slave's report on the partner of its cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartnerLink {
    /// The partner for which the slave has a certificate.
    pub cluster: ClusterId,
    /// Whether the partner answered the slave's last question.
    pub is_reached: bool,
    /// Whether the slave sends its commands there.
    pub is_used: bool,
}
