//! Manages the tokens with which a machine can enrol as a slave without SSH.
//!
//! All decisions are made here, when the log entry is applied. The server that receives an enrolment hashes
//! the secret and proposes the command.
//!
//! *Invariant (A1):* an expired, revoked, used-up or unknown token enrols no slave. A token with n uses left
//! enrols at most n slaves, even under concurrent requests. A reusable token is also redeemed through the
//! log, so that a server that is cut off cannot miss its revocation.
//!
//! *Invariant:* the current time is part of the log entry. Once a token has expired it stays expired, even if
//! a later entry has an earlier time.
//!
//! *Invariant:* the meta state holds only the SHA-256 of each secret.

use std::collections::BTreeMap;
use std::sync::Arc;

use dkc_base::ids::{Namespace, NodeUuid, SlaveId};
use serde::{Deserialize, Serialize};

use super::apply::Outcome;
use super::enrolled::{EnrolledSlave, PAGE_SLAVES, Page, Pages};
use super::{MetaRefusal, MetaReply, MetaState};
use crate::token::{SecretHash, TokenId};

/// The maximum number of stored tokens, including expired, revoked and used-up ones. At the limit, a new
/// token replaces the oldest of those.
pub const TOKENS_MAX: usize = 1024;
/// The maximum number of enrolled slaves in the meta state's own row, which applies until pages are used. It
/// must match earlier releases, so that all servers apply `RedeemToken` alike.
pub(super) const ENROLLED_IN_STATE_MAX: usize = 16_384;
/// The maximum lifetime of a token. Every token expires.
pub const TOKEN_TTL_MAX_MS: u64 = 7 * 24 * 3600 * 1000;
/// The maximum number of slaves that one token can enrol.
pub const TOKEN_USES_MAX: u32 = 1000;
/// The `uses` of a *reusable* token, which admits any number of slaves. The meta state does not record them,
/// so short-lived slaves such as sidecars leave nothing behind.
pub const TOKEN_USES_UNLIMITED: u32 = u32::MAX;
/// The maximum lifetime of a reusable token, which is five years.
pub const REUSABLE_TOKEN_TTL_MAX_MS: u64 = 1827 * 24 * 3600 * 1000;
/// The ids of the slaves of reusable tokens. They are above the ids of enrolled slaves.
const UNRECORDED_IDS: std::ops::Range<u32> = 1_000_000_000..4_000_000_000;
/// The maximum length of a token's label, in bytes.
pub const TOKEN_LABEL_MAX_BYTES: usize = 128;
/// The maximum number of namespaces that one token can grant.
pub const TOKEN_NAMESPACES_MAX: usize = 16;
/// The id of the first slave that enrols with a token. The inventory assigns the smallest free ids to its own
/// slaves, so the two ranges do not overlap.
pub const ENROLLED_ID_FIRST: SlaveId = SlaveId(1_000_000);
/// How far the redeeming server's clock may be behind the issuing server's clock.
const CLOCK_TOLERANCE_MS: u64 = crate::certificate::CLOCK_TOLERANCE_S as u64 * 1000;

/// The properties of a token that are fixed when it is issued.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewToken {
    /// The token's id. It appears in lists and in the token's text, and is not secret.
    pub id: TokenId,
    /// The hash of the secret. The secret itself is not stored.
    pub hash: SecretHash,
    /// The namespaces that the enrolled slaves may use.
    pub namespaces: Vec<Namespace>,
    /// The number of slaves that the token can enrol.
    pub uses: u32,
    /// The token's lifetime, counted from the time in the `IssueToken` entry.
    pub ttl_ms: u64,
    /// A free-form description for operators.
    pub label: String,
    /// The operator who issued it, such as `ann@admin1`.
    pub by: String,
}

/// The reason why a token can no longer enrol slaves.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TokenEnd {
    /// All its uses have been consumed.
    UsedUp,
    /// A log entry had a time at or after the token's expiry.
    Expired,
    /// The named operator revoked it.
    Revoked(String),
}

/// A stored token with its current state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Token {
    new: NewToken,
    issued_at_ms: u64,
    uses_left: u32,
    end: Option<TokenEnd>,
}

/// A token as it is listed to operators, without the hash of its secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenView {
    /// The token's id, which `token revoke` takes.
    pub id: TokenId,
    /// The namespaces that the enrolled slaves may use.
    pub namespaces: Vec<Namespace>,
    /// The total number of slaves that the token can enrol.
    pub uses: u32,
    /// The number of remaining uses. They are void once the token has ended.
    pub uses_left: u32,
    /// The time of issue, in milliseconds since the Unix epoch.
    pub issued_at_ms: u64,
    /// The time of expiry, in milliseconds since the Unix epoch.
    pub expires_at_ms: u64,
    /// The reason why the token has ended, or `None` while it is usable.
    pub end: Option<TokenEnd>,
    /// The description that was given at issue.
    pub label: String,
    /// The operator who issued it.
    pub by: String,
}

/// The part of the meta state that holds the tokens and the enrolled slaves.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tokens {
    tokens: BTreeMap<TokenId, Token>,
    /// The slaves that enrolled before the first page was started. They are stored in the meta state's row.
    enrolled: Arc<Page>,
    /// The slaves that enrolled later. Each page is stored in its own row (see `codec.rs`).
    #[serde(skip)]
    pub(super) pages: Pages,
}

impl TokenView {
    /// Returns whether the token admits any number of slaves without recording them.
    pub fn is_reusable(&self) -> bool {
        self.uses == TOKEN_USES_UNLIMITED
    }
}

/// Derives the id of a reusable token's slave from its identity.
fn unrecorded_id(slave: NodeUuid) -> SlaveId {
    SlaveId(UNRECORDED_IDS.start + (slave.0.as_u128() % UNRECORDED_IDS.len() as u128) as u32)
}

impl Token {
    fn expires_at_ms(&self) -> u64 {
        self.issued_at_ms.saturating_add(self.new.ttl_ms)
    }

    fn view(&self) -> TokenView {
        let new = &self.new;
        TokenView {
            id: new.id,
            namespaces: new.namespaces.clone(),
            uses: new.uses,
            uses_left: self.uses_left,
            issued_at_ms: self.issued_at_ms,
            expires_at_ms: self.expires_at_ms(),
            end: self.end.clone(),
            label: new.label.clone(),
            by: new.by.clone(),
        }
    }
}

impl Tokens {
    fn expire(&mut self, now_ms: u64) {
        for token in self.tokens.values_mut() {
            if token.end.is_none() && token.expires_at_ms() <= now_ms {
                token.end = Some(TokenEnd::Expired);
            }
        }
    }

    /// Makes room for a new token by discarding the oldest ended token if necessary. Returns false if there
    /// is no room and no token has ended. A reusable token stays until it is revoked, because only its
    /// revocation can cut off its slaves.
    fn make_room(&mut self) -> bool {
        if self.tokens.len() < TOKENS_MAX {
            return true;
        }
        let dead = self.tokens.values().filter(|token| match token.end {
            Some(TokenEnd::Revoked(_)) => true,
            _ => token.end.is_some() && !token.new.is_reusable(),
        });
        let oldest = dead.min_by_key(|token| (token.issued_at_ms, token.new.id)).map(|token| token.new.id);
        oldest.is_some_and(|id| self.tokens.remove(&id).is_some())
    }

    /// Returns the id for the next enrolled slave. Ids are consecutive.
    fn next_id(&self) -> SlaveId {
        SlaveId(ENROLLED_ID_FIRST.0 + self.enrolled.len() as u32 + self.pages.total_added())
    }

    fn all_pages(&self) -> impl Iterator<Item = &Page> {
        std::iter::once(self.enrolled.as_ref()).chain(self.pages.all())
    }
}

impl NewToken {
    /// Returns whether the token admits any number of slaves without recording them.
    pub fn is_reusable(&self) -> bool {
        self.uses == TOKEN_USES_UNLIMITED
    }

    /// Like [`NewToken::flaw`], for a reusable token.
    fn problem_as_reusable(&self) -> Option<String> {
        if !self.is_reusable() || !(1..=REUSABLE_TOKEN_TTL_MAX_MS).contains(&self.ttl_ms) {
            return Some("a reusable token has unlimited uses and lives for 1 ms to 5 years".into());
        }
        NewToken { uses: 1, ttl_ms: 1, ..self.clone() }.flaw()
    }

    /// Describes the first limit that the token violates, if any.
    pub(crate) fn flaw(&self) -> Option<String> {
        let bounds = |text: &str, max: usize| Some(format!("{text}; at most {max}"));
        if self.uses == 0 || self.uses > TOKEN_USES_MAX {
            return Some(format!("uses are 1 to {TOKEN_USES_MAX}"));
        }
        if self.ttl_ms == 0 || self.ttl_ms > TOKEN_TTL_MAX_MS {
            return Some("a token lives for 1 ms to 7 days".into());
        }
        if self.label.len() > TOKEN_LABEL_MAX_BYTES {
            return bounds("the label is too long, in bytes", TOKEN_LABEL_MAX_BYTES);
        }
        if self.namespaces.is_empty() {
            return Some("it names no namespace".into());
        }
        if self.namespaces.len() > TOKEN_NAMESPACES_MAX {
            return bounds("it names too many namespaces", TOKEN_NAMESPACES_MAX);
        }
        None
    }
}

impl MetaState {
    /// Returns all stored tokens, sorted by id.
    pub fn tokens(&self) -> Vec<TokenView> {
        self.tokens.tokens.values().map(Token::view).collect()
    }

    /// Returns whether a token with this id and secret is stored, even if it has ended. A server can use this
    /// to reject a bad token without proposing a command.
    pub fn has_token(&self, id: TokenId, hash: &SecretHash) -> bool {
        self.tokens.tokens.get(&id).is_some_and(|token| token.new.hash.is_equal(hash))
    }

    /// Returns whether any token has expired at `now_ms` but is not marked as expired yet.
    pub fn has_overdue_token(&self, now_ms: u64) -> bool {
        self.tokens.tokens.values().any(|token| token.end.is_none() && token.expires_at_ms() <= now_ms)
    }

    /// Returns whether the token exists and is usable at `now_ms`. The id is not secret, so this check must
    /// not guard anything confidential.
    pub fn is_token_alive(&self, id: TokenId, now_ms: u64) -> bool {
        let token = self.tokens.tokens.get(&id);
        token.is_some_and(|token| token.end.is_none() && now_ms < token.expires_at_ms())
    }

    /// Returns all enrolled slaves that are still stored.
    pub fn enrolled(&self) -> impl Iterator<Item = (&NodeUuid, &EnrolledSlave)> {
        self.tokens.all_pages().flatten()
    }

    /// Returns the enrolled slave with this identity.
    pub fn enrolled_slave(&self, uuid: NodeUuid) -> Option<&EnrolledSlave> {
        self.tokens.all_pages().find_map(|page| page.get(&uuid))
    }

    /// Returns whether enough slaves are enrolled to justify `MetaCommand::RedeemTokenToPage`, which raises
    /// the state's format version.
    pub fn wants_pages(&self) -> bool {
        self.tokens.enrolled.len() >= PAGE_SLAVES
    }

    /// Stores a new token. Idempotent for the same token.
    pub(super) fn issue_token(&mut self, new: &NewToken, now_ms: u64, is_reusable: bool) -> Outcome {
        self.bootstrapped_ring()?;
        if let Some(why) = if is_reusable { new.problem_as_reusable() } else { new.flaw() } {
            return Err(MetaRefusal::BadToken { why });
        }
        self.tokens.expire(now_ms);
        match self.tokens.tokens.get(&new.id) {
            Some(known) if known.new == *new => return Ok(MetaReply::Done),
            Some(_) => return Err(MetaRefusal::BadToken { why: "another token has its id".into() }),
            None => {}
        }
        if !self.tokens.make_room() {
            return Err(MetaRefusal::BadToken {
                why: format!("{TOKENS_MAX} tokens are valid, which is the limit; revoke some"),
            });
        }
        let token = Token { new: new.clone(), issued_at_ms: now_ms, uses_left: new.uses, end: None };
        self.tokens.tokens.insert(new.id, token);
        Ok(MetaReply::Done)
    }

    /// Describes a slave that joined with this reusable token at `at_ms`. Returns `None` for any other token.
    pub fn unrecorded_slave(&self, token: TokenId, slave: NodeUuid, at_ms: u64) -> Option<EnrolledSlave> {
        let new = self.tokens.tokens.get(&token).map(|token| &token.new).filter(|new| new.is_reusable())?;
        Some(EnrolledSlave { id: unrecorded_id(slave), token, namespaces: new.namespaces.clone(), at_ms })
    }

    /// Returns the id of a slave if its access id is a revoked reusable token. A cluster that was created
    /// again has only the revocation, and not the token.
    pub fn slave_of_revoked_token(&self, access: NodeUuid, slave: NodeUuid) -> Option<SlaveId> {
        let is_token = self.revoked(access)?.id == SlaveId(UNRECORDED_IDS.start)
            || self.unrecorded_slave(TokenId(access.0), slave, 0).is_some();
        is_token.then(|| unrecorded_id(slave))
    }

    /// Marks a token as revoked, even if it has already expired or is used up. Idempotent.
    ///
    /// The certificates of a reusable token's slaves have the token's id as their access id. That id is
    /// revoked too, because the operator cannot list these slaves to revoke them one by one.
    pub(super) fn revoke_token(&mut self, id: TokenId, revoked_by: &str) -> Outcome {
        self.bootstrapped_ring()?;
        if self.tokens.tokens.get(&id).is_some_and(|token| token.new.is_reusable()) {
            self.revoke_slave(NodeUuid(id.0), SlaveId(UNRECORDED_IDS.start), revoked_by)?;
        }
        let token = self.tokens.tokens.get_mut(&id).ok_or(MetaRefusal::NoSuchToken)?;
        if !matches!(token.end, Some(TokenEnd::Revoked(_))) {
            token.end = Some(TokenEnd::Revoked(revoked_by.to_owned()));
        }
        Ok(MetaReply::Done)
    }

    /// Marks the tokens that have expired at `now_ms`. Idempotent.
    pub(super) fn expire_tokens(&mut self, now_ms: u64) -> Outcome {
        self.tokens.expire(now_ms);
        Ok(MetaReply::Done)
    }

    /// Enrols a slave and consumes one use of the token. With `may_begin_pages`, the slave is stored in a
    /// page even if there is none yet.
    ///
    /// A retry with the same identity and token consumes no second use. It succeeds even after the token has
    /// expired or is used up, but not after it was revoked.
    pub(super) fn redeem_token(
        &mut self,
        id: TokenId,
        hash: &SecretHash,
        slave: NodeUuid,
        now_ms: u64,
        may_begin_pages: bool,
    ) -> Outcome {
        self.check_new_identity(slave)?;
        self.tokens.expire(now_ms);
        let next_id = self.tokens.next_id();
        let enrolled_before = self.enrolled_slave(slave).cloned();
        let is_paged = may_begin_pages || self.tokens.pages.last().is_some();
        let is_full = !is_paged && self.tokens.enrolled.len() >= ENROLLED_IN_STATE_MAX;
        // An unknown token and a wrong secret get the same refusal, so that ids cannot be probed.
        let token = self.tokens.tokens.get_mut(&id).filter(|token| token.new.hash.is_equal(hash));
        let token = token.ok_or(MetaRefusal::NoSuchToken)?;
        let end = |why: &str| Err(MetaRefusal::TokenEnded { id, why: why.into() });
        match (&token.end, enrolled_before) {
            (Some(TokenEnd::Revoked(revoked_by)), _) => return end(&format!("was revoked by {revoked_by}")),
            (_, Some(before)) if before.token == id => {
                return Ok(MetaReply::Enrolled { slave: before.id, namespaces: before.namespaces });
            }
            (_, Some(_)) => {
                return Err(MetaRefusal::BadToken { why: "another token enrolled this key".into() });
            }
            (Some(TokenEnd::UsedUp), _) => return end("is used up"),
            (Some(TokenEnd::Expired), _) => return end("has expired"),
            (None, None) => {}
        }
        if now_ms.saturating_add(CLOCK_TOLERANCE_MS) < token.issued_at_ms {
            return end("is not valid yet on the server that answered, whose clock is behind");
        }
        if token.new.is_reusable() {
            return Ok(MetaReply::Enrolled {
                slave: unrecorded_id(slave),
                namespaces: token.new.namespaces.clone(),
            });
        }
        if is_full {
            let why = format!("{ENROLLED_IN_STATE_MAX} slaves are enrolled; for more, upgrade all servers");
            return Err(MetaRefusal::BadToken { why });
        }
        token.uses_left -= 1;
        if token.uses_left == 0 {
            token.end = Some(TokenEnd::UsedUp);
        }
        let namespaces = token.new.namespaces.clone();
        let enrolled =
            EnrolledSlave { id: next_id, token: id, namespaces: namespaces.clone(), at_ms: now_ms };
        if is_paged {
            self.tokens.pages.add(slave, enrolled);
        } else {
            Arc::make_mut(&mut self.tokens.enrolled).insert(slave, enrolled);
        }
        Ok(MetaReply::Enrolled { slave: next_id, namespaces })
    }

    /// Refuses the identity of a server, a removed member or a revoked slave.
    fn check_new_identity(&self, slave: NodeUuid) -> Result<(), MetaRefusal> {
        let ring = self.bootstrapped_ring()?;
        let is_server = ring.nodes.iter().any(|node| node.uuid == slave);
        if is_server || self.removed.contains_key(&slave) || self.revoked.contains_key(&slave) {
            return Err(MetaRefusal::BadToken {
                why: "the identity of this key belongs to a server or was revoked; make a new key".into(),
            });
        }
        Ok(())
    }
}
