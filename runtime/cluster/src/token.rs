//! Encodes and decodes the text of a token, with which a machine can enrol as a slave.
//!
//! The text names the cluster and some of its servers. It also holds the digest of the CA, so that the
//! machine can authenticate the cluster before it reveals the secret.
//!
//! ```text
//! dkc-token-1.BASE64URL(postcard, then its xxh3 in 8 bytes, big endian)
//! ```
//!
//! *Invariant:* a truncated or damaged token, or one in another format, is refused with a clear error before
//! anything is sent.
//!
//! *Invariant:* `Debug` shows neither a secret nor its hash, because refused commands are logged.

use std::str::FromStr;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use dkc_base::ids::{ClusterId, NodeAddress};
use serde::{Deserialize, Serialize};
use uuid::Uuid;
use xxhash_rust::xxh3::xxh3_64;

/// The maximum length of a token's text. It fits eight servers with long names and two CAs.
pub const TOKEN_TEXT_MAX_BYTES: usize = 4096;
/// The maximum number of servers in a token. One reachable server is enough to find the others.
pub const TOKEN_SERVERS_MAX: usize = 8;
/// The maximum number of CAs in a token. There are two while the CA is being rotated.
pub(crate) const TOKEN_AUTHORITIES_MAX: usize = 2;
/// The prefix of every token's text.
pub const PREFIX: &str = "dkc-token-1.";
const CHECKSUM_BYTES: usize = 8;

/// The id of a token. It is not secret.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, derive_more::Display,
)]
#[serde(transparent)]
pub struct TokenId(pub Uuid);
impl FromStr for TokenId {
    type Err = uuid::Error;
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        text.parse().map(TokenId)
    }
}

/// The SHA-256 of a secret. The cluster stores only this hash.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, derive_more::Debug)]
#[debug("SecretHash(…)")]
#[serde(transparent)]
pub struct SecretHash(pub [u8; 32]);

impl SecretHash {
    /// Compares two hashes in constant time.
    pub fn is_equal(&self, other: &SecretHash) -> bool {
        self.0.iter().zip(&other.0).fold(0, |differ, (a, b)| differ | (a ^ b)) == 0
    }
}

/// A secret of 256 random bits from the operating system.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, derive_more::Debug)]
#[debug("Secret(…)")]
#[serde(transparent)]
pub struct Secret(pub [u8; 32]);

/// The content of a token's text.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinToken {
    /// The cluster that issued it.
    pub cluster: ClusterId,
    /// The token's id, as shown by `token list`.
    pub id: TokenId,
    /// The secret. The machine reveals it only after it has verified the server against `authorities`.
    pub secret: Secret,
    /// The SHA-256 of each trusted CA certificate (DER).
    pub authorities: Vec<[u8; 32]>,
    /// The addresses of the servers to contact.
    pub servers: Vec<NodeAddress>,
}

/// An error in decoding a token. The messages never quote the input, which may contain a secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BadToken {
    /// The text is not a token, or is in the format of a later release.
    #[error("not a token: it does not begin with {PREFIX}")]
    Prefix,
    /// The text is longer than any token.
    #[error("not a token: longer than {TOKEN_TEXT_MAX_BYTES} bytes")]
    Long,
    /// The token is truncated or altered.
    #[error("the token is damaged or incomplete; copy all of it")]
    Damaged,
}

impl JoinToken {
    /// Returns the token's text, without a line ending.
    pub fn encode(&self) -> String {
        let mut bytes = postcard::to_vec(self).expect("plain data always encodes");
        let checksum = xxh3_64(&bytes).to_be_bytes();
        bytes.extend_from_slice(&checksum);
        format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(bytes))
    }

    /// Decodes a token's text. Surrounding whitespace is ignored.
    pub fn decode(text: &str) -> Result<JoinToken, BadToken> {
        let text = text.trim();
        if text.len() > TOKEN_TEXT_MAX_BYTES {
            return Err(BadToken::Long);
        }
        let body = text.strip_prefix(PREFIX).ok_or(BadToken::Prefix)?;
        let bytes = URL_SAFE_NO_PAD.decode(body).map_err(|_| BadToken::Damaged)?;
        let length = bytes.len().checked_sub(CHECKSUM_BYTES).ok_or(BadToken::Damaged)?;
        let (bytes, checksum) = bytes.split_at(length);
        if xxh3_64(bytes).to_be_bytes() != checksum {
            return Err(BadToken::Damaged);
        }
        let (token, rest): (JoinToken, _) =
            postcard::take_from_bytes(bytes).map_err(|_| BadToken::Damaged)?;
        let is_valid = rest.is_empty()
            && (1..=TOKEN_AUTHORITIES_MAX).contains(&token.authorities.len())
            && (1..=TOKEN_SERVERS_MAX).contains(&token.servers.len());
        if is_valid { Ok(token) } else { Err(BadToken::Damaged) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token() -> JoinToken {
        JoinToken {
            cluster: "11111111-1111-4111-8111-111111111111".parse().unwrap(),
            id: TokenId(Uuid::from_u128(7)),
            secret: Secret([0xa5; 32]),
            authorities: vec![[3; 32]],
            servers: vec!["10.77.0.11:8020".parse().unwrap(), "db.example:8020".parse().unwrap()],
        }
    }

    #[test]
    fn a_token_round_trips_and_a_truncated_or_changed_one_is_refused() {
        let text = token().encode();
        assert_eq!(JoinToken::decode(&format!(" {text}\n")), Ok(token()));
        for length in 0..text.len() {
            let want = if length < PREFIX.len() { BadToken::Prefix } else { BadToken::Damaged };
            assert_eq!(JoinToken::decode(&text[..length]), Err(want), "cut at {length}");
        }
        for at in PREFIX.len()..text.len() - 1 {
            let other = if text.as_bytes()[at] == b'A' { "B" } else { "A" };
            let changed = format!("{}{other}{}", &text[..at], &text[at + 1..]);
            assert_eq!(JoinToken::decode(&changed), Err(BadToken::Damaged), "changed at {at}");
        }
        assert_eq!(JoinToken::decode(&format!("{text}AAAA")), Err(BadToken::Damaged));
        assert_eq!(JoinToken::decode(&"x".repeat(TOKEN_TEXT_MAX_BYTES + 1)), Err(BadToken::Long));
    }

    #[test]
    fn a_token_without_a_server_or_a_ca_is_refused() {
        let check = |change: fn(&mut JoinToken)| {
            let mut changed = token();
            change(&mut changed);
            assert_eq!(JoinToken::decode(&changed.encode()), Err(BadToken::Damaged));
        };
        check(|token| token.servers.clear());
        check(|token| token.authorities.clear());
        check(|token| token.authorities = vec![[1; 32]; TOKEN_AUTHORITIES_MAX + 1]);
        check(|token| token.servers = vec![token.servers[0].clone(); TOKEN_SERVERS_MAX + 1]);
    }

    #[test]
    fn neither_debug_nor_an_error_shows_the_secret() {
        let text = format!("{:?}", token());
        assert!(text.contains("Secret(…)") && !text.contains("165"), "{text}");
        assert_eq!(format!("{:?}", SecretHash([7; 32])), "SecretHash(…)");
        assert_eq!(JoinToken::decode("hunter2").unwrap_err().to_string().find("hunter2"), None);
    }

    #[test]
    fn hash_comparison_detects_a_single_bit_difference() {
        let hash = SecretHash([9; 32]);
        assert!(hash.is_equal(&SecretHash([9; 32])));
        for at in 0..32 {
            let mut other = hash;
            other.0[at] ^= 1;
            assert!(!hash.is_equal(&other), "byte {at}");
        }
    }
}
