//! Tests follower reads and the slave's read cache.

use std::collections::BTreeSet;

use dkc_base::ids::RingVersion;
use dkc_cluster::config::PairCache;
use dkc_kv::{Key, Read};

use super::*;

const LEADER: NodeId = NodeId(1);

/// The servers that received a read, in order.
type QueriedNodes = Arc<Mutex<Vec<NodeId>>>;

/// Starts three replicas, of which only the leader accepts writes. The second replica does not answer reads
/// either.
async fn start(change: impl FnOnce(&mut Vec<Pair>)) -> (TestSlave, QueriedNodes) {
    let (store, queried) = (Store::default(), QueriedNodes::default());
    let recorded = queried.clone();
    let script = move |node: NodeId, request: &Request, tablet: TabletId| {
        let is_read = matches!(request.command, Command::Read(Read::Get { .. }));
        if is_read {
            recorded.lock().push(node);
        }
        if node == LEADER || is_read && node != NodeId(2) {
            return store.carry_out(request, tablet);
        }
        Act::Answer(Answer::NotLeader { leader: Some(LEADER), ring_version: RingVersion(1) })
    };
    let cluster = Cluster::start(3, 1, script).await;
    (TestSlave::start_pairs(cluster, Parameters::default(), change).await, queried)
}

#[tokio::test]
async fn a_follower_read_falls_back_to_the_leader() {
    let (slave, queried) = start(|pairs| pairs[0].staleness_max_ms = Some(100)).await;
    slave.check("set k 0 0 1\r\nx\r\n", "STORED\r\n").await;
    // The slave must see its own write, so it reads from the leader.
    slave.check("get k\r\n", "VALUE k 0 1\r\nx\r\nEND\r\n").await;
    assert_eq!(*queried.lock(), [LEADER]);
    tokio::time::sleep(Duration::from_millis(150)).await;
    for _ in 0..100 {
        slave.check("get k\r\n", "VALUE k 0 1\r\nx\r\nEND\r\n").await;
    }
    let all: BTreeSet<NodeId> = queried.lock().iter().copied().collect();
    assert_eq!(all.len(), 3, "{all:?}");
}

#[tokio::test]
async fn a_cached_value_is_fetched_once_and_invalidated_by_a_write_of_any_pair() {
    let cache = PairCache { bytes: 1 << 20, ttl_ms: 3_600_000 };
    let (slave, queried) = start(|pairs| pairs[0].cache = Some(cache)).await;
    slave.check("set k 0 0 1\r\n1\r\n", "STORED\r\n").await;
    // A read in the same millisecond as the write is not cached.
    tokio::time::sleep(Duration::from_millis(5)).await;
    for _ in 0..10 {
        slave.check("get k none\r\n", "VALUE k 0 1\r\n1\r\nEND\r\n").await;
    }
    assert_eq!(queried.lock().len(), 11, "ten times for what there is not");
    let mut redis = TcpStream::connect(&slave.redis).await.unwrap();
    redis.write_all(b"INCR k\r\n").await.unwrap();
    let mut reply = [0; 4];
    redis.read_exact(&mut reply).await.unwrap();
    assert_eq!(&reply, b":2\r\n");
    slave.check("get k\r\n", "VALUE k 0 1\r\n2\r\nEND\r\n").await;
}

#[tokio::test]
async fn a_cached_value_is_refetched_after_an_invalidation_or_a_lost_server() {
    let cache = PairCache { bytes: 1 << 20, ttl_ms: 3_600_000 };
    let (slave, queried) = start(|pairs| pairs[0].cache = Some(cache)).await;
    slave.check("set k 0 0 1\r\n1\r\n", "STORED\r\n").await;
    let is_fetched = async || {
        let before = queried.lock().len();
        slave.check("get k\r\n", "VALUE k 0 1\r\n1\r\nEND\r\n").await;
        queried.lock().len() > before
    };
    let until = async |wanted: bool| {
        let reached = async { while is_fetched().await != wanted {} };
        tokio::time::timeout(LIMIT, reached).await.unwrap_or_else(|_| panic!("asked for: {wanted}"));
    };
    let fingerprint = Key { namespace: Default::default(), bytes: "k".into() }.fingerprint();
    for invalidated in [&[7, fingerprint][..], &[]] {
        until(false).await;
        slave.cluster.invalidate(LEADER, invalidated);
        until(true).await;
    }
    until(false).await;
    slave.cluster.set_down(NodeId(3), true);
    until(true).await;
}

#[tokio::test]
async fn a_read_behind_a_write_of_the_same_pipeline_comes_after_it() {
    let cache = PairCache { bytes: 1 << 20, ttl_ms: 3_600_000 };
    let cache_and_follower_reads =
        |pairs: &mut Vec<Pair>| (pairs[0].cache, pairs[0].staleness_max_ms) = (Some(cache), Some(100));
    let (slave, queried) = start(cache_and_follower_reads).await;
    slave.check("set k 0 0 1\r\n1\r\n", "STORED\r\n").await;
    tokio::time::sleep(Duration::from_millis(150)).await;
    let old = "VALUE k 0 1\r\n1\r\nEND\r\n";
    slave.check("get k\r\n", old).await;
    queried.lock().clear();
    let new = "VALUE k 0 1\r\n2\r\nEND\r\n";
    slave.check("set k 0 0 1\r\n2\r\nget k\r\n", &format!("STORED\r\n{new}")).await;
    assert_eq!(*queried.lock(), [LEADER]);
}
