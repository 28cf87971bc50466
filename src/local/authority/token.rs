//! Generates the tokens with which slaves and partner clusters enrol.

use dkc_base::ids::ClusterId;
use dkc_cluster::ring::Node;
use dkc_cluster::token::{JoinToken, SecretHash, TOKEN_SERVERS_MAX, TokenId};
use sha2::{Digest as _, Sha256};

use super::Authority;

/// Generates a token that names the cluster's authorities and the servers that are not leaving. Also returns
/// the hash of its secret, which the cluster stores. Without servers or an authority, the token is unusable.
pub(crate) fn new_token(
    cluster: ClusterId,
    id: TokenId,
    nodes: &[Node],
    authority: Option<&Authority>,
) -> Result<(JoinToken, SecretHash), String> {
    let fingerprints = authority.map(|issuer| dkc_net::tls::fingerprints(issuer.anchors_pem().as_bytes()));
    let remaining = nodes.iter().filter(|node| node.stays());
    let token = JoinToken {
        cluster,
        id,
        secret: dkc_net::tls::new_secret()?,
        authorities: fingerprints.transpose()?.unwrap_or_default(),
        servers: remaining.map(|node| node.address.clone()).take(TOKEN_SERVERS_MAX).collect(),
    };
    let hash = SecretHash(Sha256::digest(token.secret.0).into());
    Ok((token, hash))
}
