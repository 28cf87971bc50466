//! Tests clusters in which the clock of one server or of all servers is wrong, or jumps.

use std::time::Duration;

use dkc_cluster::control::ControlReply;
use dkc_cluster::meta::NewToken;
use dkc_cluster::token::{SecretHash, TokenId};
use dkc_kv::{Command, Expiry, Read, Reply, StoreMode, Write};
use dkc_platform::simulation;
use dkc_platform::simulation::process::CrashKind;
use dkc_platform::simulation::task::spawn_in;
use dkc_platform::simulation::{Mutant, world};
use uuid::Uuid;

use crate::clients::{Client, key};
use crate::cluster::{CLOCK_ERROR_MS, Cluster, Member};
use crate::leases::{
    SILENCE, bootstrapped, campaign, leader, others, partition, seeds_with, tablet_of, write, write_surely,
};

const KEYS: u32 = 6;
/// The time to live of the stored values.
const TTL: Duration = Duration::from_secs(20);
/// For `ELECTION_MS`, a write arrives every millisecond and a server campaigns every `CAMPAIGN_MS`.
const ELECTION_MS: u64 = 600;
const CAMPAIGN_MS: u64 = 60;
const SLOW_DISK_MS: u64 = 20;
/// The time from a server's start to its first check for expired tokens.
const FIRST_SWEEP: Duration = Duration::from_secs(5);
const TOKEN_TTL_MS: u64 = 3_600_000;
const MINUTE: Duration = Duration::from_secs(60);
const JUMP_MS: i64 = 8 * 3_600_000;

/// Bootstraps a cluster whose servers have these clock errors, and stores values. Returns how many values
/// exist shortly afterwards and after their time to live. It also checks that a write survives once the
/// clocks are corrected.
async fn count_unexpired_keys(errors_ms: &[i64]) -> (usize, usize) {
    let cluster = Cluster::new(errors_ms.len() as u32, 1, 0);
    for (member, error_ms) in cluster.all().iter().zip(errors_ms) {
        member.set_clock_error_ms(*error_ms);
    }
    cluster.found().await.expect("it is founded");
    let client = Client::new(1, &cluster, cluster.initial_members.clone());
    for number in 0..KEYS {
        store(&client, number, TTL).await;
    }
    // Restart the servers whose clocks are right, so that the remaining server leads.
    tokio::time::sleep(TTL / 4).await;
    for (member, _) in cluster.all().iter().zip(errors_ms).filter(|(_, error_ms)| **error_ms == 0) {
        member.end(CrashKind::Kill);
        tokio::time::sleep(TTL / 10).await;
        member.start().await;
        tokio::time::sleep(TTL / 20).await;
    }
    let before = count(&client).await;
    tokio::time::sleep(TTL).await;
    let after = count(&client).await;
    cluster.all().iter().for_each(|member| member.set_clock_error_ms(0));
    tokio::time::sleep(Duration::from_secs(2)).await;
    store(&client, 1, TTL).await;
    assert_eq!(count(&client).await, after.max(1), "what is written lives");
    (before, after)
}

/// Sets each server's clock ahead in turn, while the other servers still remember the previous wrong clock.
/// Returns the number of surviving values.
async fn count_keys_after_rotating_skew() -> usize {
    let cluster = Cluster::new(3, 3, 0);
    cluster.found().await.expect("it is founded");
    let client = Client::new(1, &cluster, cluster.initial_members.clone());
    for number in 0..KEYS {
        store(&client, number, 3 * TTL).await;
    }
    for member in cluster.all() {
        member.set_clock_error_ms(CLOCK_ERROR_MS);
        tokio::time::sleep(TTL / 3).await;
        member.set_clock_error_ms(0);
    }
    count(&client).await
}

/// Starts a server with a fast clock in isolation. It is elected as soon as it reaches another server, while
/// writes arrive. Returns whether the tablet's clock is ahead afterwards.
async fn elected_before_clock_exchange() -> bool {
    let cluster = bootstrapped().await;
    write_surely(&cluster.all(), "old").await;
    tokio::time::sleep(SILENCE).await;
    let old = leader(&cluster.all()).await;
    let [wrong, other] = &others(&cluster, &old)[..] else { panic!("three servers") };
    [&old, wrong].iter().for_each(|member| member.end(CrashKind::Kill));
    wrong.set_clock_error_ms(CLOCK_ERROR_MS);
    partition(wrong, other);
    wrong.start().await;
    tokio::time::sleep(SILENCE + Duration::from_millis(world().draw(1_000))).await;
    world().disk(wrong.host()).set_slowness_ms(SLOW_DISK_MS);
    world().network().heal();
    let writes = (0..ELECTION_MS).map(async |ms| {
        tokio::time::sleep(Duration::from_millis(ms)).await;
        if ms % CAMPAIGN_MS == 0 && tablet_of(wrong).is_some_and(|group| group.leader().is_none()) {
            campaign(wrong);
        }
        write(wrong, "new").await
    });
    futures::future::join_all(writes).await;
    write_surely(&[wrong.clone(), other.clone()], "last").await;
    let clock_ms = tablet_of(wrong).expect("it runs").machine.clock_ms();
    clock_ms > simulation::now_ms() + CLOCK_ERROR_MS as u64 / 2
}

async fn issue_token(at: &Member) {
    let token = NewToken {
        id: TokenId(Uuid::from_u128(1)),
        hash: SecretHash([1; 32]),
        namespaces: vec![key(0).namespace],
        uses: 1,
        ttl_ms: TOKEN_TTL_MS,
        label: String::new(),
        by: "an operator".into(),
    };
    let server = at.server().expect("it runs");
    assert_eq!(at.ask(async move { server.meta().issue_token(token).await }).await, Some(ControlReply::Ok));
}

/// Asks a server with a fast clock for a token before it can reach another server. Returns whether the token
/// is valid for years.
async fn issues_before_clock_exchange() -> bool {
    let cluster = bootstrapped().await;
    let [first, wrong, other] = &cluster.all()[..] else { panic!("three servers") };
    tokio::time::sleep(FIRST_SWEEP).await;
    wrong.end(CrashKind::Kill);
    wrong.set_clock_error_ms(CLOCK_ERROR_MS);
    [first, other].iter().for_each(|member| partition(wrong, member));
    wrong.start().await;
    let healing = async {
        tokio::time::sleep(Duration::from_millis(world().draw(ELECTION_MS))).await;
        world().network().heal();
    };
    futures::future::join(issue_token(wrong), healing).await;
    tokio::time::sleep(SILENCE).await;
    let [token] = &first.server().expect("it runs").meta().state().tokens()[..] else { panic!("one token") };
    token.expires_at_ms > simulation::now_ms() + CLOCK_ERROR_MS as u64 / 2
}

/// The meta group elects a server with a fast clock just before that server checks for expired tokens.
/// Returns whether the token has expired.
async fn sweeps_before_clock_exchange() -> bool {
    let cluster = bootstrapped().await;
    let [first, wrong, other] = &cluster.all()[..] else { panic!("three servers") };
    issue_token(first).await;
    tokio::time::sleep(FIRST_SWEEP).await;
    [first, wrong].iter().for_each(|member| member.end(CrashKind::Kill));
    wrong.set_clock_error_ms(CLOCK_ERROR_MS);
    partition(wrong, other);
    wrong.start().await;
    tokio::time::sleep(FIRST_SWEEP - Duration::from_millis(world().draw(ELECTION_MS))).await;
    world().network().heal();
    let (process, server) = (wrong.process().expect("it runs"), wrong.server().expect("it runs"));
    for _ in 0..ELECTION_MS / CAMPAIGN_MS {
        let group = server.meta().group().clone();
        if group.leader().is_none() {
            drop(spawn_in(&process, async move { group.raft.trigger().elect(true).await }));
        }
        tokio::time::sleep(Duration::from_millis(CAMPAIGN_MS)).await;
    }
    tokio::time::sleep(2 * FIRST_SWEEP).await;
    let [token] = &server.meta().state().tokens()[..] else { panic!("one token") };
    token.end.is_some()
}

/// Lets the clocks of the first `jumping` of three servers jump for a while, and corrects them. Returns
/// whether these keys exist a few seconds later:
///
/// 0. A key with an hour to live, from before the jump.
/// 1. A key with half an hour to live, from the jump's first minute.
/// 2. A key that expires at a time an hour from now.
/// 3. A lock of two seconds.
async fn keys_after_jump(jumping: usize, jump_ms: i64, lasting: Duration) -> [bool; 4] {
    let cluster = bootstrapped().await;
    let client = Client::new(1, &cluster, cluster.initial_members.clone());
    store(&client, 0, 60 * MINUTE).await;
    cluster.all()[..jumping].iter().for_each(|member| member.set_clock_error_ms(jump_ms));
    tokio::time::sleep(MINUTE).await;
    store(&client, 1, 30 * MINUTE).await;
    tokio::time::sleep(lasting - MINUTE).await;
    store(&client, 4, MINUTE).await;
    cluster.all().iter().for_each(|member| member.set_clock_error_ms(0));
    tokio::time::sleep(Duration::from_secs(8)).await;
    store_until(&client, 2, Expiry::At(simulation::now_ms() + 3_600_000)).await;
    store(&client, 3, Duration::from_secs(2)).await;
    tokio::time::sleep(Duration::from_secs(10)).await;
    let mut found = [false; 4];
    for (number, is_found) in (0..).zip(&mut found) {
        let reply = client.execute(Command::Read(Read::Get { key: key(number) })).await;
        *is_found = matches!(reply.expect("it is read"), Reply::Record(_));
    }
    found
}

async fn store(client: &Client, number: u32, ttl: Duration) {
    store_until(client, number, Expiry::After(ttl.as_millis() as u64)).await;
}

async fn store_until(client: &Client, number: u32, expiry: Expiry) {
    let store = Write::Store { key: key(number), mode: StoreMode::Set, flags: 0, expiry, value: "v".into() };
    client.execute(Command::Write(store)).await.expect("it is stored");
}

async fn count(client: &Client) -> usize {
    let mut found = 0;
    for number in 0..KEYS {
        let reply = client.execute(Command::Read(Read::Get { key: key(number) })).await;
        found += usize::from(matches!(reply.expect("it is read"), Reply::Record(_)));
    }
    found
}

#[test]
fn one_wrong_clock_neither_shortens_nor_extends_a_ttl() {
    let all = KEYS as usize;
    let check = |errors_ms: &[i64]| {
        simulation::run(1, async || {
            assert_eq!(count_unexpired_keys(errors_ms).await, (all, 0), "{errors_ms:?}")
        });
    };
    for error_ms in [CLOCK_ERROR_MS, -CLOCK_ERROR_MS] {
        check(&[error_ms, 0, 0]);
        check(&[0, error_ms, 0]);
        check(&[0, 0, error_ms]);
        // All clocks are equally wrong, so no server can detect the error.
        check(&[error_ms, error_ms, error_ms]);
        check(&[error_ms]);
    }
    Mutant::set_active(Some(Mutant::OneClockDecides));
    let seen = [0, 1, 2].map(|wrong: usize| {
        let errors_ms = [0, 1, 2].map(|server| if server == wrong { CLOCK_ERROR_MS } else { 0 });
        simulation::run(1, async || count_unexpired_keys(&errors_ms).await)
    });
    Mutant::set_active(None);
    assert_ne!(seen, [(all, 0); 3], "the test sees nothing");
}

fn after_jump(mutant: Option<Mutant>, jumping: usize, jump_ms: i64, minutes: u32) -> [bool; 4] {
    Mutant::set_active(mutant);
    let found = simulation::run(1, async || keys_after_jump(jumping, jump_ms, minutes * MINUTE).await);
    Mutant::set_active(None);
    found
}

#[test]
fn a_jump_of_most_clocks_that_is_corrected_within_ten_minutes_expires_no_key() {
    for (jumping, jump_ms) in [(2, JUMP_MS), (3, JUMP_MS), (3, -JUMP_MS)] {
        assert_eq!(
            after_jump(None, jumping, jump_ms, 10),
            [true, true, true, false],
            "{jumping} by {jump_ms}"
        );
    }
    assert!(!after_jump(Some(Mutant::ClockJumpFollowedAtOnce), 2, JUMP_MS, 2)[0]);
}

#[test]
fn expiry_is_right_after_a_long_jump_and_no_expired_key_returns() {
    for jumping in [2, 3] {
        assert_eq!(after_jump(None, jumping, JUMP_MS, 11), [false, false, true, false], "{jumping} clocks");
    }
    assert_eq!(after_jump(None, 3, -JUMP_MS, 11), [true, true, true, false]);
    assert_eq!(after_jump(Some(Mutant::TabletClockStaysAhead), 3, JUMP_MS, 11)[2..], [false, true]);
}

#[test]
fn clocks_that_are_wrong_one_after_the_other_expire_no_key() {
    for seed in 1..=5 {
        simulation::run(seed, async || {
            assert_eq!(count_keys_after_rotating_skew().await, KEYS as usize, "seed {seed}")
        });
    }
}

#[test]
fn a_new_leader_logs_no_timestamp_before_it_has_a_peers_clock_report() {
    assert_eq!(seeds_with(None, elected_before_clock_exchange), [0; 0]);
}

#[test]
fn one_wrong_clock_expires_no_token() {
    let [with_fix, without] =
        [None, Some(Mutant::TokensByOneClock)].map(|m| seeds_with(m, sweeps_before_clock_exchange));
    assert!(with_fix.is_empty() && !without.is_empty(), "seeds {with_fix:?}; by its own clock {without:?}");
}

#[test]
fn one_wrong_clock_does_not_decide_when_a_token_is_issued() {
    let [with_fix, without] =
        [None, Some(Mutant::TokensByOneClock)].map(|m| seeds_with(m, issues_before_clock_exchange));
    assert!(with_fix.is_empty() && !without.is_empty(), "seeds {with_fix:?}; by its own clock {without:?}");
}
