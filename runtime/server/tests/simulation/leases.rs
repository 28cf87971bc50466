//! Tests a leader's reads, with and without a lease, when clocks or memory fail. For example, the leader's
//! host is suspended, or a follower that confirmed the lease restarts before the lease expires. Each test
//! sends a read to the old leader after a new leader has acknowledged a write.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use dkc_base::ids::TabletId;
use dkc_cluster::config::{Parameters, ReadPolicy};
use dkc_cluster::wire::Answer;
use dkc_kv::{Command, Expiry, Read, Reply, StoreMode, Write};
use dkc_platform::simulation;
use dkc_platform::simulation::process::{CrashKind, Process};
use dkc_platform::simulation::task::spawn_in;
use dkc_platform::simulation::{Mutant, world};
use dkc_raft::{Group, QueuedRead, QueuedWrite, ReplySender};
use dkc_tablet::Item;
use tokio::time::Instant;

use crate::clients::{Client, key};
use crate::cluster::{Cluster, Member};

const SEEDS: u64 = 20;
const POLL_INTERVAL: Duration = Duration::from_millis(1);
const LEADER_MAX: Duration = Duration::from_secs(20);
/// The number of polls between two campaigns.
const CAMPAIGN_POLLS: u32 = 25;
const ASK_MAX: Duration = Duration::from_secs(2);
/// Within this time after its start, a server learns from the other servers that it may take part.
const ADMISSION_TIME: Duration = Duration::from_millis(20);
/// After this time without a message from the leader, followers may vote for another server.
pub const SILENCE: Duration = Duration::from_millis(1_200);
/// Parameters for this round-trip time make the lease so long that an election fits into the part of the
/// lease that the leader has cached.
const LONG_ROUND_TRIP_MS: u64 = 300;

pub fn tablet_of(member: &Member) -> Option<Arc<Group>> {
    member.server()?.replicas().get(TabletId(0).group())
}

/// Waits until one of these members leads the tablet, and returns it.
pub async fn leader(members: &[Rc<Member>]) -> Rc<Member> {
    let until = Instant::now() + LEADER_MAX;
    loop {
        let leads = |member: &&Rc<Member>| tablet_of(member).is_some_and(|group| group.is_leader());
        if let Some(member) = members.iter().find(leads) {
            return member.clone();
        }
        assert!(Instant::now() < until, "nobody leads");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Writes the value, and returns whether the write was acknowledged.
pub async fn write(member: &Member, value: &str) -> bool {
    let write = Write::Store {
        key: key(1),
        mode: StoreMode::Set,
        flags: 0,
        expiry: Expiry::Never,
        value: value.to_owned().into(),
    };
    matches!(submit(member, write).await, Some(Answer::Reply(Reply::Stored { .. })))
}

/// Gives a write to the member's replica, and returns its answer.
pub async fn submit(member: &Member, write: Write) -> Option<Answer> {
    let (process, group) = (member.process()?, tablet_of(member)?);
    let epoch = member.server().and_then(|s| Some(s.ring().map()?.place_of(TabletId(0))?.epoch)).unwrap_or(0);
    let item = Item { session: 0, sequence: 0, answered_below: 0, is_retry: false, write };
    let (respond, answered) = ReplySender::task();
    let (respond, until) = (respond.accepting_no_entry(true), Instant::now() + ASK_MAX);
    {
        let _inside = process.enter();
        group.write(QueuedWrite::new(item, epoch, until, respond));
    }
    tokio::time::timeout(ASK_MAX, answered).await.ok()?.ok()
}

/// Returns the value that the member reads, or `None` if it returns no value.
async fn read(member: &Member) -> Option<String> {
    let (process, group) = (member.process()?, tablet_of(member)?);
    let epoch = member.server()?.ring().map()?.place_of(TabletId(0))?.epoch;
    let (respond, answered) = ReplySender::task();
    let until = Instant::now() + Duration::from_millis(100);
    let read = QueuedRead {
        read: Read::Get { key: key(1) },
        epoch,
        reply_is_bounded: false,
        witnessed_term: None,
        until,
        respond,
    };
    drop(spawn_in(&process, async move { group.read(vec![read]).await }));
    match tokio::time::timeout(ASK_MAX, answered).await {
        Ok(Ok(Answer::Reply(Reply::Record(record)))) => Some(String::from_utf8_lossy(&record.value).into()),
        _ => None,
    }
}

pub async fn bootstrapped() -> Cluster {
    let cluster = Cluster::new(3, 1, 0);
    cluster.found().await.expect("it is founded");
    cluster
}

async fn founded(read: ReadPolicy, servers: u32, round_trip_ms: u64) -> Cluster {
    let cluster = Cluster::reading_by(read, servers, round_trip_ms);
    cluster.found().await.expect("it is founded");
    cluster
}

pub fn others(cluster: &Cluster, than: &Member) -> Vec<Rc<Member>> {
    cluster.all().into_iter().filter(|member| member.id() != than.id()).collect()
}

/// Retries the write until it is acknowledged, because a new leader needs a moment.
pub async fn write_surely(members: &[Rc<Member>], value: &str) {
    let until = Instant::now() + LEADER_MAX;
    while !write(&*leader(members).await, value).await {
        assert!(Instant::now() < until, "{value} is not written");
    }
}

pub fn partition(one: &Member, other: &Member) {
    world().network().cut(one.host(), other.host());
    world().network().cut(other.host(), one.host());
}

/// Makes the member campaign, as if its election timer had just expired.
pub fn campaign(member: &Member) {
    if let (Some(process), Some(group)) = (member.process(), tablet_of(member)) {
        drop(spawn_in(&process, async move { group.raft.trigger().elect(true).await }));
    }
}

/// Suspends the leader during an election, and returns whether it answers a read with a stale value
/// afterwards.
async fn suspended_leader(policy: ReadPolicy, resume: fn(&Process)) -> bool {
    let cluster = founded(policy, 3, 0).await;
    write_surely(&cluster.all(), "old").await;
    let old = leader(&cluster.all()).await;
    let process = old.process().expect("it runs");
    process.suspend();
    // Isolate the old leader, so that it does not learn of the new leader as soon as it resumes.
    others(&cluster, &old).iter().for_each(|other| partition(&old, other));
    tokio::time::sleep(SILENCE).await;
    write_surely(&others(&cluster, &old), "new").await;
    resume(&process);
    read(&old).await.is_some_and(|value| value == "old")
}

/// Returns whether a leader whose clocks stood still finds nothing to delete, although a new leader has
/// written the key.
async fn write_without_effect_is_stale() -> bool {
    let cluster = founded(Parameters::default().read, 3, 0).await;
    write_surely(&cluster.all(), "old").await;
    let old = leader(&cluster.all()).await;
    let delete = async || {
        submit(&old, Write::Delete { key: key(1), version: None }).await
            == Some(Answer::Reply(Reply::NotFound))
    };
    assert!(!delete().await && delete().await);
    let process = old.process().expect("it runs");
    process.suspend();
    others(&cluster, &old).iter().for_each(|other| partition(&old, other));
    tokio::time::sleep(SILENCE).await;
    write_surely(&others(&cluster, &old), "new").await;
    process.resume_unaware();
    delete().await
}

/// Returns whether a read is stale after a follower confirms the leader and restarts at once. Both followers
/// are cut off from the old leader, because they would otherwise inform it of the new leader.
async fn forgetful_follower() -> bool {
    let cluster = founded(ReadPolicy::Lease, 3, 0).await;
    write_surely(&cluster.all(), "old").await;
    let old = leader(&cluster.all()).await;
    let [follower, isolated] = &others(&cluster, &old)[..] else { panic!("three servers") };
    partition(&old, isolated);
    tokio::time::sleep(SILENCE).await;
    follower.end(CrashKind::Kill);
    follower.start().await;
    tokio::time::sleep(ADMISSION_TIME).await;
    partition(&old, follower);
    let until = Instant::now() + SILENCE;
    while Instant::now() < until {
        campaign(isolated);
        for _ in 0..CAMPAIGN_POLLS {
            tokio::time::sleep(POLL_INTERVAL).await;
            if tablet_of(isolated).is_some_and(|group| group.is_leader()) && write(isolated, "new").await {
                return read(&old).await.is_some_and(|value| value == "old");
            }
        }
    }
    false
}

/// Returns whether a read is stale after the leader makes another server the only voter and loses contact
/// with it.
async fn last_voter(policy: ReadPolicy) -> bool {
    let cluster = founded(policy, 2, 0).await;
    write_surely(&cluster.all(), "old").await;
    let old = leader(&cluster.all()).await;
    let rest = others(&cluster, &old);
    let (group, voters) = (tablet_of(&old).expect("it leads"), [rest[0].id()]);
    drop(spawn_in(&old.process().expect("it runs"), async move {
        group.change_voters(&voters, &group.membership()).await
    }));
    let until = Instant::now() + LEADER_MAX;
    while tablet_of(&rest[0]).is_none_or(|group| group.voters().len() != 1) {
        assert!(Instant::now() < until, "the voters do not change");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    partition(&old, &rest[0]);
    // Force the worst case, in which the only voter elects itself at once.
    let group = tablet_of(&rest[0]).expect("it votes");
    drop(spawn_in(
        &rest[0].process().expect("it runs"),
        async move { group.raft.trigger().elect(false).await },
    ));
    write_surely(&rest, "new").await;
    read(&old).await.is_some_and(|value| value == "old")
}

/// Returns whether a read is stale after the leader reads under its lease, transfers the leadership and
/// receives no more messages.
async fn handed_over(policy: ReadPolicy) -> bool {
    let cluster = founded(policy, 3, LONG_ROUND_TRIP_MS).await;
    write_surely(&cluster.all(), "old").await;
    tokio::time::sleep(ADMISSION_TIME).await;
    let old = leader(&cluster.all()).await;
    assert_eq!(read(&old).await.as_deref(), Some("old"));
    let rest = others(&cluster, &old);
    rest.iter().for_each(|other| world().network().cut(other.host(), old.host()));
    let (group, to) = (tablet_of(&old).expect("it leads"), rest[0].id());
    drop(spawn_in(&old.process().expect("it runs"), async move { group.transfer_leader(to).await }));
    write_surely(&rest, "new").await;
    read(&old).await.is_some_and(|value| value == "old")
}

/// Returns whether a read is stale at a leader that only a new leader's messages do not reach. Its witnesses
/// answer, in their later term.
async fn deposed_unawares() -> bool {
    let cluster = founded(ReadPolicy::Index, 3, 0).await;
    write_surely(&cluster.all(), "old").await;
    let old = leader(&cluster.all()).await;
    let [heir, witness] = &others(&cluster, &old)[..] else { panic!("three servers") };
    let process = old.process().expect("it runs");
    partition(&old, heir);
    process.suspend();
    tokio::time::sleep(SILENCE).await;
    write_surely(&[heir.clone(), witness.clone()], "new").await;
    process.resume_unaware();
    read(&old).await.is_some_and(|value| value == "old")
}

/// Returns whether a slave's read is stale at a leader that no other server reaches. The slave reaches all of
/// them, and has used a witness before.
async fn deposed_behind_a_slave() -> bool {
    let cluster = founded(ReadPolicy::Index, 3, 0).await;
    write_surely(&cluster.all(), "old").await;
    let client = Client::new(1, &cluster, cluster.all().iter().map(|member| member.entry.clone()).collect());
    let is_old = async || {
        let reply = client.execute(Command::Read(Read::Get { key: key(1) })).await;
        matches!(reply, Ok(Reply::Record(record)) if record.value == "old")
    };
    for _ in 0..10 {
        assert!(is_old().await);
        tokio::time::sleep(SILENCE / 8).await;
    }
    let old = leader(&cluster.all()).await;
    let rest = others(&cluster, &old);
    rest.iter().for_each(|other| partition(&old, other));
    // The slave stands still too, or it would notice the silence and look for another leader.
    let (server, slave) = (old.process().expect("it runs"), client.process());
    server.suspend();
    slave.suspend();
    tokio::time::sleep(SILENCE).await;
    write_surely(&rest, "new").await;
    server.resume_unaware();
    slave.resume_unaware();
    is_old().await
}

/// Returns the seeds in which the scenario finds its fault. With a mutant, the first such seed is enough.
pub fn seeds_with<F: Future<Output = bool>>(mutant: Option<Mutant>, play: impl Fn() -> F) -> Vec<u64> {
    Mutant::set_active(mutant);
    let is_stale = |seed: &u64| {
        let found = Rc::new(Cell::new(false));
        simulation::run(*seed, || async { found.set(play().await) });
        found.get()
    };
    let wanted = if mutant.is_some() { 1 } else { usize::MAX };
    let stale = (1..=SEEDS).filter(is_stale).take(wanted).collect();
    Mutant::set_active(None);
    stale
}

#[test]
fn a_leader_whose_host_was_suspended_serves_no_stale_read() {
    let [with_fix, without] = [None, Some(Mutant::LeaseThroughStandstill)]
        .map(|m| seeds_with(m, || suspended_leader(ReadPolicy::Lease, Process::resume)));
    assert!(with_fix.is_empty() && !without.is_empty(), "seeds {with_fix:?}; without the look {without:?}");
}

#[test]
fn a_restarted_follower_still_respects_the_leaders_lease() {
    let [with_fix, without] =
        [None, Some(Mutant::PromiseForgotten)].map(|m| seeds_with(m, forgetful_follower));
    assert!(
        with_fix.is_empty() && !without.is_empty(),
        "seeds {with_fix:?}; without the promise {without:?}"
    );
}

#[test]
fn a_leader_that_leaves_a_group_of_two_serves_no_stale_read() {
    let [with_fix, without] =
        [None, Some(Mutant::LeaseWithoutVote)].map(|m| seeds_with(m, || last_voter(ReadPolicy::Lease)));
    assert!(with_fix.is_empty() && !without.is_empty(), "seeds {with_fix:?}; by lease {without:?}");
}

#[test]
fn a_leader_that_transfers_leadership_drops_its_lease() {
    let [with_fix, without] = [None, Some(Mutant::LeaseHeldThroughTransfer)]
        .map(|m| seeds_with(m, || handed_over(ReadPolicy::Lease)));
    assert!(
        with_fix.is_empty() && !without.is_empty(),
        "seeds {with_fix:?}; by the remembered lease {without:?}"
    );
}

#[test]
fn by_default_no_read_is_stale_although_all_clocks_of_the_leader_stood_still() {
    let [by_default, by_lease] = [Parameters::default().read, ReadPolicy::Lease]
        .map(|policy| seeds_with(None, || suspended_leader(policy, Process::resume_unaware)));
    assert!(by_default.is_empty() && !by_lease.is_empty(), "seeds {by_default:?}; by lease {by_lease:?}");
}

#[test]
fn a_witness_in_a_later_term_confirms_no_read() {
    let [with_fix, without] =
        [None, Some(Mutant::WitnessTermIgnored)].map(|m| seeds_with(m, deposed_unawares));
    assert!(with_fix.is_empty() && !without.is_empty(), "seeds {with_fix:?}; in any term {without:?}");
}

#[test]
fn a_slave_returns_no_answer_that_its_witnesses_have_not_confirmed() {
    let [with_fix, unawaited, in_any_term] =
        [None, Some(Mutant::WitnessesNotAwaited), Some(Mutant::WitnessTermIgnored)]
            .map(|m| seeds_with(m, deposed_behind_a_slave));
    assert_eq!(with_fix, [0; 0]);
    assert!(!unawaited.is_empty() && !in_any_term.is_empty(), "{unawaited:?}, {in_any_term:?}");
}

#[test]
fn witnesses_confirm_no_read_after_a_transfer_or_a_removal() {
    assert_eq!(seeds_with(None, || handed_over(ReadPolicy::Index)), [0; 0]);
    assert_eq!(seeds_with(None, || last_voter(ReadPolicy::Index)), [0; 0]);
}

#[test]
fn by_default_no_write_without_effect_is_stale_although_all_clocks_stood_still() {
    let [with_fix, without] =
        [None, Some(Mutant::NoEffectWithoutLease)].map(|m| seeds_with(m, write_without_effect_is_stale));
    assert!(with_fix.is_empty() && !without.is_empty(), "seeds {with_fix:?}; unconfirmed {without:?}");
}
