//! Tests issuing, redeeming and revoking tokens, and the storage of enrolled slaves.

use bytes::Bytes;
use dkc_base::ids::Namespace;

use super::tests::{bootstrapped, reply_text};
use super::*;
use crate::token::{SecretHash, TokenId};

const ISSUED_MS: u64 = 1_800_000_000_000;
const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;

fn id(n: u64) -> TokenId {
    TokenId(uuid::Uuid::from_u128(u128::from(n)))
}

fn hash(n: u64) -> SecretHash {
    SecretHash([n as u8; 32])
}

/// The identities descend, so that the search for a new one ends at the first key of each page.
fn slave(n: u64) -> NodeUuid {
    NodeUuid(uuid::Uuid::from_u128(u128::from(!n) << 64))
}

fn token(n: u64) -> NewToken {
    NewToken {
        id: id(n),
        hash: hash(n),
        namespaces: vec!["sessions".parse::<Namespace>().unwrap()],
        uses: 1,
        ttl_ms: HOUR_MS,
        label: "web".into(),
        by: "ann@admin1".into(),
    }
}

fn issue(state: &mut MetaState, token: NewToken) -> String {
    reply_text(&state.apply(&MetaCommand::IssueToken { token, now_ms: ISSUED_MS }))
}

fn redeem(state: &mut MetaState, n: u64, slave_number: u64, now_ms: u64) -> String {
    let command = MetaCommand::RedeemToken { id: id(n), hash: hash(n), slave: slave(slave_number), now_ms };
    reply_text(&state.apply(&command))
}

fn with_token(token: NewToken) -> MetaState {
    let mut state = bootstrapped(3);
    assert_eq!(issue(&mut state, token), "done");
    state
}

fn end_of(state: &MetaState) -> Option<TokenEnd> {
    state.tokens()[0].end.clone()
}

#[test]
fn a_single_use_token_enrols_one_of_a_thousand_competing_slaves() {
    let mut state = with_token(token(1));
    let won: Vec<u64> =
        (0..1000).filter(|racer| redeem(&mut state, 1, *racer, ISSUED_MS) == "slave 1000000").collect();
    assert_eq!((won, state.enrolled().count()), (vec![0], 1));
    assert_eq!(end_of(&state), Some(TokenEnd::UsedUp));
    assert!(redeem(&mut state, 1, 5, ISSUED_MS).contains("is used up"));
}

#[test]
fn a_retry_of_the_same_slave_takes_no_second_use_and_gets_the_same_answer() {
    let mut state = with_token(NewToken { uses: 2, ..token(1) });
    assert_eq!(redeem(&mut state, 1, 5, ISSUED_MS), "slave 1000000");
    assert_eq!(redeem(&mut state, 1, 5, ISSUED_MS + 1), "slave 1000000");
    assert_eq!(state.tokens()[0].uses_left, 1);
    assert_eq!(redeem(&mut state, 1, 6, ISSUED_MS), "slave 1000001");
    assert_eq!(redeem(&mut state, 1, 5, ISSUED_MS + DAY_MS), "slave 1000000", "its reply may have been lost");
    assert_eq!(issue(&mut state, NewToken { uses: 2, ..token(1) }), "done");
    assert_eq!(state.tokens()[0].uses_left, 0, "issued again by a retry only");
}

#[test]
fn an_expired_token_stays_expired_when_the_clock_goes_back() {
    let mut state = with_token(token(1));
    assert!(redeem(&mut state, 1, 5, ISSUED_MS + HOUR_MS).contains("has expired"));
    assert!(redeem(&mut state, 1, 5, ISSUED_MS).contains("has expired"));
    let mut state = with_token(token(1));
    assert_eq!(state.apply(&MetaCommand::ExpireTokens { now_ms: ISSUED_MS + HOUR_MS - 1 }), MetaReply::Done);
    assert_eq!(end_of(&state), None);
    assert_eq!(state.apply(&MetaCommand::ExpireTokens { now_ms: ISSUED_MS + HOUR_MS }), MetaReply::Done);
    assert_eq!(end_of(&state), Some(TokenEnd::Expired));
    assert_eq!(state.enrolled().count(), 0);
}

#[test]
fn enrolment_with_a_clock_a_day_off_is_refused_and_does_not_expire_later_tokens() {
    let mut state = with_token(token(1));
    assert!(redeem(&mut state, 1, 5, ISSUED_MS - DAY_MS).contains("clock is behind"));
    assert_eq!(redeem(&mut state, 1, 5, ISSUED_MS - HOUR_MS), "slave 1000000", "as far as is tolerated");
    state = with_token(token(1));
    assert!(redeem(&mut state, 1, 5, ISSUED_MS + DAY_MS).contains("has expired"));
    assert_eq!(issue(&mut state, token(2)), "done");
    assert_eq!(redeem(&mut state, 2, 5, ISSUED_MS), "slave 1000000");
}

#[test]
fn a_revoked_token_refuses_even_slaves_that_it_has_enrolled() {
    let mut state = with_token(NewToken { uses: 2, ..token(1) });
    assert_eq!(redeem(&mut state, 1, 5, ISSUED_MS), "slave 1000000");
    let revoke = |n, revoked_by: &str| MetaCommand::RevokeToken { id: id(n), by: revoked_by.into() };
    assert_eq!(state.apply(&revoke(1, "ann@admin1")), MetaReply::Done);
    assert_eq!(state.apply(&revoke(1, "bob@admin1")), MetaReply::Done);
    assert_eq!(end_of(&state), Some(TokenEnd::Revoked("ann@admin1".into())));
    assert!(redeem(&mut state, 1, 6, ISSUED_MS).contains("was revoked by ann@admin1"));
    assert!(redeem(&mut state, 1, 5, ISSUED_MS).contains("was revoked by ann@admin1"));
    assert!(reply_text(&state.apply(&revoke(2, "ann@admin1"))).contains("no such token"));
    assert_eq!(state.enrolled().count(), 1);
}

#[test]
fn an_unknown_token_and_a_wrong_secret_get_the_same_answer() {
    let mut state = with_token(token(1));
    let unknown = redeem(&mut state, 2, 5, ISSUED_MS);
    let wrong_hash =
        MetaCommand::RedeemToken { id: id(1), hash: hash(2), slave: slave(5), now_ms: ISSUED_MS };
    assert_eq!(reply_text(&state.apply(&wrong_hash)), unknown);
    assert_eq!((state.tokens()[0].uses_left, state.enrolled().count()), (1, 0));
}

#[test]
fn an_identity_in_use_cannot_enrol() {
    let mut state = with_token(NewToken { uses: 3, ..token(1) });
    let server = state.ring().unwrap().nodes[0].uuid;
    let as_server = MetaCommand::RedeemToken { id: id(1), hash: hash(1), slave: server, now_ms: ISSUED_MS };
    assert!(reply_text(&state.apply(&as_server)).contains("belongs to a server"));
    let revoked = MetaCommand::RevokeSlave { uuid: slave(5), id: SlaveId(7), by: "ann@admin1".into() };
    assert_eq!(state.apply(&revoked), MetaReply::Done);
    assert!(redeem(&mut state, 1, 5, ISSUED_MS).contains("make a new key"));
    assert_eq!(redeem(&mut state, 1, 6, ISSUED_MS), "slave 1000000");
    assert_eq!(issue(&mut state, token(2)), "done");
    assert!(redeem(&mut state, 2, 6, ISSUED_MS).contains("another token enrolled this key"));
}

#[test]
fn every_token_must_expire_and_every_limit_is_enforced() {
    let check = |change: fn(&mut NewToken), want: &str| {
        let mut bad = token(1);
        change(&mut bad);
        let mut state = bootstrapped(1);
        let reply = issue(&mut state, bad);
        assert!(reply.contains(want), "{reply}");
        assert!(state.tokens().is_empty());
    };
    check(|token| token.ttl_ms = 0, "7 days");
    check(|token| token.ttl_ms = TOKEN_TTL_MAX_MS + 1, "7 days");
    check(|token| token.uses = 0, "uses are 1 to");
    check(|token| token.uses = TOKEN_USES_MAX + 1, "uses are 1 to");
    check(|token| token.label = "x".repeat(TOKEN_LABEL_MAX_BYTES + 1), "label");
    check(|token| token.namespaces.clear(), "no namespace");
    check(|token| token.namespaces = vec![token.namespaces[0].clone(); TOKEN_NAMESPACES_MAX + 1], "too many");
    let mut state = with_token(token(1));
    let other = NewToken { hash: hash(9), ..token(1) };
    assert!(issue(&mut state, other).contains("another token has its id"));
    assert!(issue(&mut MetaState::default(), token(1)).contains("not founded"));
}

#[test]
fn the_oldest_ended_token_is_evicted_and_valid_ones_never_are() {
    let mut state = bootstrapped(1);
    for n in 0..TOKENS_MAX as u64 {
        assert_eq!(issue(&mut state, token(n)), "done");
    }
    let one_more = TOKENS_MAX as u64;
    assert!(issue(&mut state, token(one_more)).contains("revoke some"));
    state.apply(&MetaCommand::RevokeToken { id: id(7), by: String::new() });
    assert_eq!(issue(&mut state, token(one_more)), "done");
    assert_eq!(state.tokens().len(), TOKENS_MAX);
    assert!(redeem(&mut state, 7, 5, ISSUED_MS).contains("no such token"));
}

#[test]
fn a_reusable_token_admits_slaves_for_a_year_and_the_state_does_not_grow() {
    let mut state = bootstrapped(3);
    let reusable = NewToken { uses: TOKEN_USES_UNLIMITED, ttl_ms: 366 * DAY_MS, ..token(0) };
    let refused = MetaCommand::IssueReusableToken { token: token(0), now_ms: ISSUED_MS };
    assert_ne!(reply_text(&state.apply(&refused)), "done");
    assert_eq!(state.format_version(), 8, "earlier releases cannot read the log");
    let command = MetaCommand::IssueReusableToken { token: reusable, now_ms: ISSUED_MS };
    assert_eq!(reply_text(&state.apply(&command)), "done");
    let before = state.encode();
    assert_eq!((before[0], MetaState::decode(&before)), (8, Ok(state.clone())));
    // One pod starts every five minutes.
    for pod in 1..=365 * 24 * 12 {
        let now_ms = ISSUED_MS + pod * HOUR_MS / 12;
        let redeem = MetaCommand::RedeemToken { id: id(0), hash: hash(0), slave: slave(pod + 100), now_ms };
        assert!(matches!(state.apply(&redeem), MetaReply::Enrolled { .. }), "{pod}");
    }
    assert_eq!(state.encode(), before);
    assert!(redeem(&mut state, 0, 5, ISSUED_MS + 367 * DAY_MS).contains("expired"));

    // It stays revocable after its expiry, because its slaves still run.
    (1..TOKENS_MAX as u64).for_each(|n| assert_eq!(issue(&mut state, token(n)), "done"));
    assert!(issue(&mut state, token(TOKENS_MAX as u64)).contains("revoke some"));
    assert_eq!(reply_text(&state.apply(&MetaCommand::RevokeToken { id: id(0), by: String::new() })), "done");
    assert!(MetaView::of(&state).unwrap().revoked.contains_key(&NodeUuid(id(0).0)));
}

#[test]
fn a_state_with_tokens_decodes_completely_or_not_at_all_and_shows_no_hash() {
    let mut state = with_token(token(1));
    redeem(&mut state, 1, 5, ISSUED_MS);
    let bytes = state.encode();
    assert_eq!((bytes[0], MetaState::decode(&bytes)), (4, Ok(state.clone())));
    for length in 1..bytes.len() {
        assert!(MetaState::decode(&bytes[..length]).is_err(), "cut at {length}");
    }
    assert!(MetaState::decode(&[&bytes[..], &[0]].concat()).is_err());
    let shown = serde_json::to_string(&(state.tokens(), MetaView::of(&state))).unwrap();
    assert!(!shown.contains("hash") && shown.contains("used_up"), "{shown}");
}

/// A cluster that enrols slaves by the thousand, and the rows that its servers store.
struct Fleet {
    state: MetaState,
    stored: MetaState,
    rows: BTreeMap<Vec<u8>, Bytes>,
    count: u64,
}

impl Fleet {
    fn new() -> Fleet {
        Fleet { state: bootstrapped(3), stored: MetaState::default(), rows: BTreeMap::new(), count: 0 }
    }

    fn enrol(&mut self, all_support_pages: bool) -> String {
        let of_token = self.count / u64::from(TOKEN_USES_MAX);
        if self.count.is_multiple_of(u64::from(TOKEN_USES_MAX)) {
            assert_eq!(issue(&mut self.state, NewToken { uses: TOKEN_USES_MAX, ..token(of_token) }), "done");
        }
        let (id, hash, slave, now_ms) = (id(of_token), hash(of_token), slave(self.count), ISSUED_MS);
        self.count += 1;
        reply_text(&self.state.apply(&if all_support_pages && self.state.wants_pages() {
            MetaCommand::RedeemTokenToPage { id, hash, slave, now_ms }
        } else {
            MetaCommand::RedeemToken { id, hash, slave, now_ms }
        }))
    }

    fn enrol_until(&mut self, count: usize, all_support_pages: bool) {
        for number in self.count..count as u64 {
            assert_eq!(self.enrol(all_support_pages), format!("slave {}", 1_000_000 + number));
        }
    }

    /// Returns how many rows were written or removed.
    fn store(&mut self) -> usize {
        let changes = self.state.rows_since(&self.stored);
        for (row, bytes) in &changes {
            match bytes {
                Some(bytes) => self.rows.insert(row.clone(), bytes.clone()),
                None => self.rows.remove(row),
            };
        }
        self.stored = self.state.clone();
        assert!(self.read() == Ok(self.state.clone()), "it reads back");
        changes.len()
    }

    fn read(&self) -> Result<MetaState, BadBytes> {
        MetaState::decode_with(&self.rows[META_ROW], |row| Ok(self.rows.get(row).cloned()))
    }
}

#[test]
#[ignore = "needs much processor time"]
fn slave_churn_is_unlimited_and_each_change_writes_one_page() {
    let mut fleet = Fleet::new();
    fleet.enrol_until(PAGE_SLAVES, true);
    assert_eq!((fleet.store(), fleet.state.format_version()), (1, 4), "few slaves keep the way back open");
    fleet.enrol_until(PAGE_SLAVES + ENROLLED_MAX - 1, true);
    assert_eq!((fleet.store(), fleet.state.format_version()), (257, 5));
    fleet.enrol_until(PAGE_SLAVES + ENROLLED_MAX, true);
    assert_eq!((fleet.store(), fleet.state.enrolled().count()), (2, PAGE_SLAVES + ENROLLED_MAX));
    assert!(fleet.rows.values().all(|row| row.len() < 128 * 1024));
    assert_eq!(redeem(&mut fleet.state, 100, 100_000, ISSUED_MS), "slave 1100000", "a retry");
    assert!(redeem(&mut fleet.state, 263, 100_000, ISSUED_MS).contains("another token enrolled this key"));

    // `RedeemToken` also uses pages now. A server may have proposed it before it learned of the pages.
    fleet.enrol_until(PAGE_SLAVES + ENROLLED_MAX + 1, false);
    assert_eq!((fleet.store(), fleet.rows.len()), (3, 257));
    let is_known = |number: usize| fleet.state.enrolled_slave(slave(number as u64)).is_some();
    let around_the_oldest_page = [PAGE_SLAVES - 1, PAGE_SLAVES, 2 * PAGE_SLAVES - 1, 2 * PAGE_SLAVES];
    assert_eq!(around_the_oldest_page.map(is_known), [true, false, false, true]);

    fleet.rows.pop_last();
    let reply = fleet.read().err().map(|error| error.to_string());
    assert_eq!(
        reply.as_deref(),
        Some("the meta snapshot is damaged: page 256 of its enrolled slaves is missing")
    );
}

#[test]
fn enrolment_keeps_the_old_limit_until_all_servers_are_upgraded() {
    let mut fleet = Fleet::new();
    fleet.enrol_until(16_384, false);
    assert!(fleet.enrol(false).contains("16384 slaves are enrolled; for more, upgrade all servers"));
    assert_eq!((fleet.store(), fleet.state.format_version()), (1, 4));
    assert_eq!(fleet.enrol(true), "slave 1016384");
    assert_eq!((fleet.store(), fleet.state.format_version()), (2, 5));
}
