//! Tests the router against scripted servers, with leader changes, lost replies and silent servers.

use std::sync::Arc;
use std::time::Duration;

use dkc_base::ids::{Namespace, NodeId, RingVersion, TabletId};
use dkc_cluster::wire::{Answer, Request};
use dkc_kv::{Command, Expiry, Key, Read, Reply, StoreMode, Write};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::testing::{Act, Cluster};
use crate::*;

const LONG: Duration = Duration::from_secs(20);
const SHORT: Duration = Duration::from_millis(700);
/// A deadline that allows several backoffs, even on a busy machine.
const SOME_PAUSES: Duration = Duration::from_secs(3);

fn key(name: &str) -> Key {
    Key { namespace: Namespace::default(), bytes: name.to_owned().into() }
}
fn set(name: &str) -> Command {
    let (key, value) = (key(name), "value".into());
    Command::Write(Write::Store { key, mode: StoreMode::Set, flags: 0, expiry: Expiry::Never, value })
}
fn get(name: &str) -> Command {
    Command::Read(Read::Get { key: key(name) })
}
fn stored() -> Act {
    Act::Answer(Answer::Reply(Reply::Stored { version: 1 }))
}
fn not_leader(leader: Option<u64>) -> Act {
    Act::Answer(Answer::NotLeader { leader: leader.map(NodeId), ring_version: RingVersion(1) })
}

/// Every request, in the order in which the servers received them.
type Seen = Arc<Mutex<Vec<(u64, Request)>>>;

/// Sends one `set` to three servers. The script gets the node and the number of earlier requests. Checks the
/// outcome and the requests that the servers saw, written as `node:sequence` with `!` for a retry.
async fn check(
    deadline: Duration,
    script: impl Fn(u64, usize) -> Act + Send + Sync + 'static,
    want: &str,
    want_seen: &str,
) {
    let seen = Seen::default();
    let seen_by_servers = seen.clone();
    let cluster = Cluster::start(3, 4, move |node, request, _| {
        let mut seen = seen_by_servers.lock();
        seen.push((node.0, request.clone()));
        script(node.0, seen.len() - 1)
    })
    .await;
    let outcome = match cluster.router(deadline).execute(set("k")).await {
        Ok(reply) => format!("{reply:?}"),
        Err(RouteError::Unknown { .. }) => "unknown".into(),
        Err(RouteError::Unreachable { why, .. }) => {
            let why = why.to_string();
            why.split_once(": ").map_or(why.clone(), |(_, why)| why.into())
        }
        Err(RouteError::Refused(why)) => format!("refused {why}"),
        Err(RouteError::NoRoom { bytes }) => panic!("{bytes} bytes were not admitted, and nobody was asked"),
    };
    assert!(outcome.contains(want), "{outcome:?} does not contain {want:?}");
    let seen: Vec<String> = seen.lock().iter().map(describe).collect();
    let seen = seen.join(" ");
    assert!(seen.starts_with(want_seen), "servers saw {seen:?}, wanted {want_seen:?}");
}

fn describe((node, request): &(u64, Request)) -> String {
    format!("{node}:{}{}", request.sequence, if request.is_retry { "!" } else { "" })
}

#[tokio::test]
async fn a_write_goes_to_the_preferred_leader() {
    check(LONG, |_, _| stored(), "Stored", "1:1").await;
}

#[tokio::test]
async fn a_moved_leader_is_followed_with_the_same_sequence_and_without_a_retry_mark() {
    check(LONG, |node, _| if node == 3 { stored() } else { not_leader(Some(3)) }, "Stored", "1:1 3:1").await;
}

#[tokio::test]
async fn without_a_leader_other_replicas_are_tried_until_one_is_elected() {
    check(
        LONG,
        |_, count| if count == 4 { stored() } else { not_leader(None) },
        "Stored",
        "1:1 2:1 3:1 1:1 2:1",
    )
    .await;
}

#[tokio::test]
async fn a_busy_leader_is_asked_again() {
    let script = |_, count| if count == 2 { stored() } else { Act::Answer(Answer::Busy) };
    check(LONG, script, "Stored", "1:1 1:1 1:1").await;
}

#[tokio::test]
async fn a_lost_answer_causes_a_retry_on_another_server() {
    check(LONG, |_, count| if count == 0 { Act::Hang } else { stored() }, "Stored", "1:1 2:1!").await;
}

#[tokio::test]
async fn a_write_is_not_retried_in_a_cluster_that_was_created_again() {
    let (arrivals, mut arrived) = tokio::sync::mpsc::unbounded_channel();
    // The servers are silent until the test closes the channel.
    let cluster =
        Cluster::start(1, 1, move |_, _, _| arrivals.send(()).map_or_else(|_| stored(), |()| Act::Silence))
            .await;
    let router = cluster.router(LONG);
    let (outcome, ()) = tokio::join!(router.execute(set("old")), async {
        arrived.recv().await;
        cluster.recreate();
        arrived.close();
    });
    assert!(
        matches!(&outcome, Err(RouteError::Unknown { why, .. }) if why.to_string().contains("created again")),
        "{outcome:?}"
    );
    assert_eq!(router.execute(set("new")).await.unwrap(), Reply::Stored { version: 1 });
}

#[tokio::test]
async fn a_silent_leader_with_an_open_connection_is_abandoned_before_the_deadline() {
    check(LONG, |node, _| if node == 1 { Act::Silence } else { stored() }, "Stored", "1:1 2:1!").await;
    // For a while, node 2 still believes that node 1 leads.
    let script = |node, count| match (node, count) {
        (1, _) => Act::Silence,
        (_, 1) => not_leader(Some(1)),
        _ => stored(),
    };
    check(LONG, script, "Stored", "1:1 2:1! 1:1! 2:1!").await;
}

#[tokio::test]
async fn a_write_with_an_unknown_outcome_is_resent_as_a_retry() {
    let script = |_, count| if count == 0 { Act::Answer(Answer::Unknown) } else { stored() };
    check(LONG, script, "Stored", "1:1 1:1!").await;
    check(LONG, |_, _| Act::Answer(Answer::Unknown), "unknown", "1:1 1:1! 1:1!").await;
}

#[tokio::test]
async fn a_large_write_and_one_whose_reply_had_no_room_are_retried_after_the_deadline() {
    let (key, value) = (key("k"), vec![0; 2 * dkc_net::LARGE_FRAME_BYTES].into());
    let large = Write::Store { key, mode: StoreMode::Set, flags: 0, expiry: Expiry::Never, value };
    for (command, answer) in [(Command::Write(large), Answer::Busy), (set("k"), Answer::Unknown)] {
        let (deadline, first) = (Duration::from_secs(2), Mutex::new(Some(answer)));
        let script =
            move |_, _: &Request, _| first.lock().take().map_or_else(stored, |it| Act::Slow(deadline, it));
        let cluster = Cluster::start(1, 1, script).await;
        cluster.set_progress(NodeId(1), dkc_cluster::wire::Progress::Executing);
        assert_eq!(cluster.router(deadline).execute(command).await.unwrap(), Reply::Stored { version: 1 });
    }
}

#[tokio::test]
async fn a_write_is_sent_without_a_session_if_the_session_table_is_full() {
    let after = |afterwards: fn(usize) -> Act| {
        move |_, count| if count == 0 { Act::Answer(Answer::NoSession) } else { afterwards(count) }
    };
    check(LONG, after(|_| stored()), "Stored", "1:1 1:0").await;
    let moved = |count| if count == 1 { not_leader(Some(3)) } else { stored() };
    check(LONG, after(moved), "Stored", "1:1 1:0 3:0").await;
    // Another attempt would be answered.
    let lost = |count| if count == 1 { Act::Hang } else { stored() };
    check(LONG, after(lost), "unknown", "1:1 1:0").await;
    let unknown = |count| if count == 1 { Act::Answer(Answer::Unknown) } else { stored() };
    check(LONG, after(unknown), "unknown", "1:1 1:0").await;
}

#[tokio::test]
async fn at_the_deadline_a_write_that_may_have_happened_is_unknown() {
    check(SHORT, |_, _| Act::Silence, "unknown", "1:1").await;
    check(SHORT, |_, count| if count == 0 { Act::Hang } else { not_leader(None) }, "unknown", "1:1 2:1!")
        .await;
}

#[tokio::test]
async fn at_the_deadline_a_write_that_did_not_happen_is_a_definite_error() {
    check(SHORT, |_, _| Act::Answer(Answer::Busy), "is busy", "1:1").await;
    check(SHORT, |_, _| not_leader(None), "knows no leader", "1:1").await;
    // Two servers that keep naming each other are asked with pauses.
    check(SOME_PAUSES, |node, _| not_leader(Some(3 - node)), "knows no leader", "1:1 2:1 1:1").await;
}

#[tokio::test]
async fn a_refusal_is_final_unless_an_earlier_attempt_may_have_been_applied() {
    let refused = || Act::Answer(Answer::Refused("no room".into()));
    check(LONG, move |_, _| refused(), "refused no room", "1:1").await;
    check(LONG, move |_, count| if count == 0 { Act::Hang } else { refused() }, "unknown", "1:1 2:1!").await;
}

#[tokio::test]
async fn a_failed_read_never_has_an_unknown_outcome() {
    let cluster = Cluster::start(1, 1, |_, _, _| Act::Silence).await;
    let outcome = cluster.router(SHORT).execute(get("k")).await;
    assert!(matches!(outcome, Err(RouteError::Unreachable { .. })), "{outcome:?}");
}

#[tokio::test]
async fn an_unreachable_cluster_is_reported_with_the_reason() {
    let cluster = Cluster::start(2, 1, |_, _, _| stored()).await;
    cluster.set_down(NodeId(1), true);
    cluster.set_down(NodeId(2), true);
    let error = cluster.router(SHORT).execute(set("k")).await.unwrap_err();
    assert!(error.to_string().contains("no ring map yet"), "{error}");
    assert!(!error.is_outcome_unknown());
}

#[tokio::test]
async fn a_connection_error_names_the_server_once() {
    let cluster = Cluster::start(1, 1, |_, _, _| stored()).await;
    cluster.set_down(NodeId(1), true);
    let ring = cluster.ring.borrow().clone();
    // The first deadline passes during the first attempt to connect.
    for deadline in [Duration::from_millis(1), SHORT] {
        let router = cluster.router(deadline);
        router.set_ring(ring.clone());
        let error = router.execute(get("k")).await.unwrap_err().to_string();
        assert_eq!(error.matches(&ring.nodes[0].address.to_string()).count(), 1, "{error}");
    }
}

#[tokio::test]
async fn service_resumes_when_the_leader_dies_and_when_it_comes_back() {
    let cluster = Cluster::start(2, 1, |_, _, _| stored()).await;
    let router = cluster.router(LONG);
    router.execute(set("k")).await.unwrap();
    for down in [NodeId(1), NodeId(2), NodeId(1)] {
        cluster.set_down(down, true);
        assert!(router.execute(set("k")).await.is_ok(), "with {down} down");
        cluster.set_down(down, false);
    }
}

#[tokio::test]
async fn a_newer_ring_is_followed() {
    let cluster = Cluster::start(3, 1, |node, _, _| match node.0 {
        3 => stored(),
        _ => Act::Answer(Answer::NotHere { ring_version: RingVersion(2) }),
    })
    .await;
    let router = cluster.router(LONG);
    assert_eq!(router.tablets().await.unwrap(), [TabletId(0)]);
    let setting = router.execute(set("k"));
    cluster.ring.send_modify(|ring| {
        ring.version = RingVersion(2);
        ring.tablets[0].voters = vec![NodeId(3)];
        ring.tablets[0].preferred_leader = NodeId(3);
        ring.tablets[0].epoch = 2;
    });
    assert!(setting.await.is_ok());
    let ring = router.ring().borrow().clone().unwrap();
    assert_eq!(ring.version, RingVersion(2));
    assert!(
        !router.set_ring(RingMap { version: RingVersion(1), ..(*ring).clone() }),
        "an older ring is not taken"
    );
}

#[tokio::test]
async fn many_calls_are_sent_once_each_and_answered_in_order() {
    let sequences: Arc<Mutex<Vec<(u16, u64)>>> = Arc::default();
    let seen = sequences.clone();
    let cluster = Cluster::start(3, 4, move |node, request, tablet| {
        // The tablet's number modulo 3 determines its leader.
        let leader = u64::from(tablet.0) % 3 + 1;
        if node.0 != leader {
            return not_leader(Some(leader));
        }
        seen.lock().push((tablet.0, request.sequence));
        let Command::Write(Write::Increment { by, .. }) = &request.command else { panic!("only increments") };
        Act::Answer(Answer::Reply(Reply::Number { value: *by, version: 1 }))
    })
    .await;
    let router = cluster.router(LONG);
    let call = |by: u64| {
        let key = key(&format!("key{by}"));
        Call::from(Command::Write(Write::Increment { key, by, is_decrement: false }))
    };
    for round in 0..10 {
        let replies = router.execute_all((0..200).map(|n| call(round * 200 + n)).collect()).await;
        for (n, reply) in replies.into_iter().enumerate() {
            assert_eq!(reply, Ok(Reply::Number { value: round * 200 + n as u64, version: 1 }));
        }
    }
    let mut sequences = std::mem::take(&mut *sequences.lock());
    let count = sequences.len();
    sequences.sort();
    sequences.dedup();
    assert_eq!((count, sequences.len()), (2000, 2000), "a sequence was used twice or lost");
    assert_eq!(router.operations(), 2000);
}

#[tokio::test]
async fn a_command_for_every_tablet_reaches_every_tablet() {
    let seen: Arc<Mutex<Vec<u16>>> = Arc::default();
    let seen_by_servers = seen.clone();
    let cluster = Cluster::start(1, 6, move |_, _, tablet| {
        seen_by_servers.lock().push(tablet.0);
        Act::Answer(Answer::Reply(Reply::Done))
    })
    .await;
    let flush = Command::Write(Write::Flush { namespace: Namespace::default(), after_ms: 0 });
    let replies = cluster.router(LONG).execute_everywhere(flush).await.unwrap();
    assert_eq!(replies, vec![Ok(Reply::Done); 6]);
    let mut seen = seen.lock().clone();
    seen.sort();
    assert_eq!(seen, [0, 1, 2, 3, 4, 5]);
}

#[tokio::test]
async fn links_show_which_servers_are_reachable() {
    let cluster = Cluster::start(2, 1, |_, _, _| stored()).await;
    let router = cluster.router(LONG);
    router.execute(set("k")).await.unwrap();
    cluster.set_down(NodeId(1), true);
    router.execute(set("k")).await.unwrap();
    let until = Instant::now() + LONG;
    loop {
        let links = router.links();
        if !links[0].is_connected && links[0].error.is_some() && links[1].is_connected {
            return;
        }
        assert!(Instant::now() < until, "{links:?}");
        tokio::task::yield_now().await;
    }
}

/// Node 1 leads, and the other nodes redirect to it.
fn led_by_the_first(node: NodeId, _: &Request, _: TabletId) -> Act {
    if node == NodeId(1) { stored() } else { not_leader(Some(1)) }
}

/// Starts three servers with node 1 as the leader. Also returns the requests that the leader sees.
async fn seen_by_the_leader() -> (Cluster, Seen) {
    let seen = Seen::default();
    let seen_by_servers = seen.clone();
    let cluster = Cluster::start(3, 1, move |node, request, tablet| {
        if node == NodeId(1) {
            seen_by_servers.lock().push((node.0, request.clone()));
        }
        led_by_the_first(node, request, tablet)
    })
    .await;
    (cluster, seen)
}

#[tokio::test]
async fn an_unreachable_leader_is_reached_through_a_relay() {
    let (cluster, seen) = seen_by_the_leader().await;
    let router = cluster.router(LONG);
    router.execute(set("k")).await.unwrap();
    assert!(cluster.relayed.lock().is_empty(), "a first connection is waited for");
    cluster.set_down(NodeId(1), true);
    for _ in 0..3 {
        router.execute(set("k")).await.unwrap();
    }
    let relayed = std::mem::take(&mut *cluster.relayed.lock());
    assert!(relayed.len() >= 3 && relayed.iter().all(|way| *way == (NodeId(2), NodeId(1))), "{relayed:?}");
    let sequences: Vec<u64> = seen.lock().iter().map(|(_, request)| request.sequence).collect();
    assert_eq!(sequences, [1, 2, 3, 4], "each request reached the leader once");
    let link = &router.links()[0];
    assert!(link.relayed == 3 && link.is_relayed && !link.is_connected, "{link:?}");
    // With node 2 down, node 3 relays.
    cluster.set_down(NodeId(2), true);
    router.execute(set("k")).await.unwrap();
    assert_eq!(cluster.relayed.lock().last(), Some(&(NodeId(3), NodeId(1))));
}

#[tokio::test]
async fn a_request_is_retried_when_its_relay_cannot_reach_the_leader_either() {
    // Node 2 reports that it cannot reach the leader, and becomes the leader a little later.
    let attempts = Arc::new(Mutex::new(0));
    let cluster = Cluster::start(3, 1, move |node, _, _| match node.0 {
        1 => {
            *attempts.lock() += 1;
            if *attempts.lock() == 1 { stored() } else { not_leader(None) }
        }
        2 if *attempts.lock() > 3 => stored(),
        _ => not_leader(Some(1)),
    })
    .await;
    let router = cluster.router(LONG);
    router.execute(set("k")).await.unwrap();
    cluster.set_down(NodeId(1), true);
    router.execute(set("k")).await.unwrap();
    assert!(cluster.relayed.lock().len() >= 3);
}

/// A cache that counts the replies that no server tracks.
#[derive(Default)]
struct Untracked(AtomicU64);

impl CachedReads for Untracked {
    fn forget(&self, _: &[u64]) {}
    fn forget_all(&self) {}
    fn note_untracked(&self) {
        self.0.fetch_add(1, Ordering::SeqCst);
    }
}

#[tokio::test]
async fn tracking_is_requested_only_from_a_directly_reached_server() {
    let (cluster, seen) = seen_by_the_leader().await;
    let tls = cluster.tls();
    let cache = Arc::new(Untracked::default());
    let router = cluster.caching_router(tls, LONG, Some(cache.clone()));
    for is_down in [false, true] {
        cluster.set_down(NodeId(1), is_down);
        let call = Call { is_tracked: true, ..Call::from(get("k")) };
        single_outcome(router.execute_all(vec![call]).await).unwrap();
    }
    let tracked: Vec<bool> = seen.lock().iter().map(|(_, request)| request.is_tracked).collect();
    let untracked = tracked.iter().filter(|is_tracked| !**is_tracked).count() as u64;
    assert_eq!(cache.0.load(Ordering::SeqCst), untracked, "the cache knows of {tracked:?}");
    assert_eq!(tracked, [true, false]);
}

/// Builds a `get` with a bounded reply, as a slave sends it.
fn bounded_get(name: String) -> Call {
    Call { reply_is_bounded: true, ..Call::from(get(&name)) }
}

/// Sends 100 `get`s to three servers, and counts how many arrived in batches and how many individually.
async fn many_gets(
    tls: impl FnOnce(&Cluster) -> Arc<Tls>,
    script: impl Fn(u64, &Request) -> Act + Send + Sync + 'static,
) -> (usize, usize) {
    let (batched, single) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicU64::new(0)));
    let counts = (batched.clone(), single.clone());
    let cluster = Cluster::start(3, 4, move |node, request, _| {
        // Only an individual request carries the ring version.
        let count = if request.ring_version.0 == 0 { &counts.0 } else { &counts.1 };
        count.fetch_add(1, Ordering::SeqCst);
        script(node.0, request)
    })
    .await;
    let router = cluster.router_with(tls(&cluster), LONG);
    router.execute(get("first")).await.unwrap();
    let calls = (0..100).map(|number| bounded_get(format!("k{number}"))).collect();
    for (number, outcome) in router.execute_all(calls).await.into_iter().enumerate() {
        let want = Reply::Stored { version: number as u64 };
        assert_eq!(outcome, Ok(want), "each reply belongs to its call");
    }
    (batched.load(Ordering::SeqCst) as usize, single.load(Ordering::SeqCst) as usize - 1)
}

/// Answers with the number in the key.
fn number_of(request: &Request) -> Act {
    let key = request.command.key().unwrap();
    let number = String::from_utf8_lossy(&key.bytes).trim_start_matches('k').parse().unwrap_or(0);
    Act::Answer(Answer::Reply(Reply::Stored { version: number }))
}

#[tokio::test]
async fn gets_of_one_tablet_share_a_frame_and_unanswered_ones_are_resent_singly() {
    assert_eq!(many_gets(Cluster::tls, |_, request| number_of(request)).await, (100, 0));
    let busy_once = |_, request: &Request| {
        if request.command.key().unwrap().bytes.ends_with(b"7") && request.ring_version.0 == 0 {
            Act::Answer(Answer::Busy)
        } else {
            number_of(request)
        }
    };
    assert_eq!(many_gets(Cluster::tls, busy_once).await, (100, 10));
    let moved = |node, request: &Request| {
        if request.command.key().unwrap().bytes.starts_with(b"k") && node != 2 {
            not_leader(Some(2))
        } else {
            number_of(request)
        }
    };
    let (_, single) = many_gets(Cluster::tls, moved).await;
    assert!(single >= 100, "{single}");
    let hang =
        |_, request: &Request| if request.ring_version.0 == 0 { Act::Hang } else { number_of(request) };
    assert_eq!(many_gets(Cluster::tls, hang).await.1, 100);
}

#[tokio::test]
async fn a_command_that_an_older_server_cannot_decode_gets_the_advice_to_upgrade() {
    let reason = dkc_kv::codec::decode_command(&vec![u8::MAX].into()).unwrap_err().to_string();
    let cluster = Cluster::start(3, 1, move |_, _, _| Act::Answer(Answer::Refused(reason.clone()))).await;
    let router = cluster.router(LONG);
    let advice: Outcome = Err(RouteError::Refused(dkc_kv::NOT_EVERYWHERE.into()));
    assert_eq!(router.execute(set("k")).await, advice);
    let batched = Call { reply_is_bounded: true, ..Call::from(get("k")) };
    let from_follower = Call { staleness_max_ms: Some(1000), ..Call::from(get("k")) };
    let outcomes = router.execute_all(vec![get("k").into(), batched.clone(), batched, from_follower]).await;
    assert_eq!(outcomes, vec![advice; 4]);
}
