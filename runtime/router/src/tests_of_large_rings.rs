//! Tests the connections and ring watches that a mostly idle slave costs the servers of a large ring.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use dkc_base::ids::{NodeId, RingVersion};
use dkc_cluster::wire::{Answer, Kind};
use dkc_kv::{Command, Key, Read, Reply};
use tokio::net::{TcpListener, TcpStream};

use crate::Router;
use crate::testing::{Act, Cluster};

const LONG: Duration = Duration::from_secs(60);

async fn cluster(servers: usize) -> Cluster {
    Cluster::start(servers, 4, |_, _, _| Act::Answer(Answer::Reply(Reply::NotFound))).await
}

async fn get(router: &Router) {
    let key = Key { namespace: Default::default(), bytes: "k".into() };
    assert_eq!(router.execute(Command::Read(Read::Get { key })).await, Ok(Reply::NotFound));
}

async fn until(text: &str, is_so: impl Fn() -> bool) {
    let waiting = async {
        while !is_so() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(LONG, waiting).await.expect(text);
}

#[tokio::test]
async fn slaves_keep_one_permanent_connection_plus_those_in_use() {
    let cluster = cluster(20).await;
    let routers: Vec<Router> = (0..12).map(|_| cluster.router(LONG)).collect();
    let is_idle = || {
        routers.iter().all(|router| router.ring().borrow().is_some() && router.links().len() == 1)
            && cluster.connections().iter().sum::<usize>() == routers.len()
    };
    until("one connection each", is_idle).await;
    assert!(cluster.connections().iter().filter(|count| **count > 0).count() > 2, "they spread");
    for _ in 0..2 {
        futures::future::join_all(routers.iter().map(get)).await;
        until("one connection each again", is_idle).await;
    }
    assert!(cluster.relayed.lock().is_empty(), "a server that was given up has not failed");
    cluster.set_down(NodeId(1), true);
    futures::future::join_all(routers.iter().map(get)).await;
    until("a server that is down and not needed is not named", is_idle).await;
}

#[tokio::test]
async fn a_slave_whose_connections_take_long_gets_the_ring_without_trying_all_servers() {
    let mut cluster = cluster(40).await;
    let tried = Arc::new(AtomicUsize::new(0));
    for server in &mut cluster.servers {
        let remote = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let local =
            std::mem::replace(&mut server.address, remote.local_addr().unwrap().to_string().parse().unwrap());
        let tried = tried.clone();
        tokio::spawn(async move {
            let (mut slave, _) = remote.accept().await?;
            tried.fetch_add(1, Ordering::Relaxed);
            tokio::time::sleep(Duration::from_millis(600)).await;
            tokio::io::copy_bidirectional(&mut slave, &mut TcpStream::connect(local.to_string()).await?).await
        });
    }
    let router = cluster.router(LONG);
    until("the ring", || router.ring().borrow().is_some()).await;
    assert!(tried.load(Ordering::Relaxed) < 30);
}

#[tokio::test]
async fn a_slave_of_a_small_ring_is_connected_to_all() {
    let cluster = cluster(16).await;
    let router = cluster.router(LONG);
    until("all connections", || cluster.connections() == [1; 16]).await;
    assert_eq!(router.links().len(), 16);
}

#[tokio::test]
async fn an_idle_slave_stays_connected_through_a_rolling_restart_but_not_through_a_full_one() {
    let cluster = cluster(3).await;
    let router = cluster.router(LONG);
    let is_connected =
        || cluster.connections() == [1; 3] && router.links().iter().all(|link| link.is_connected);
    let restart = async |nodes: &[u64]| {
        for node in nodes {
            cluster.set_down(NodeId(*node), true);
            cluster.set_down(NodeId(*node), false);
        }
        until("all connections again", is_connected).await;
    };
    until("all connections", is_connected).await;
    until("the ring map", || router.ring().borrow().is_some()).await;
    let since = router.connected_since().unwrap();
    for node in 1..=3 {
        restart(&[node]).await;
        // Let the router's periodic check see the new connection.
        tokio::time::sleep(Duration::from_millis(300)).await;
    }
    assert_eq!(router.connected_since(), Some(since));
    restart(&[1, 2, 3]).await;
    assert_ne!(router.connected_since(), Some(since));
}

#[tokio::test]
async fn a_slave_gets_ring_map_differences_and_the_whole_map_if_one_does_not_apply() {
    let cluster = cluster(1).await;
    let router = cluster.router(LONG);
    let is_current = || router.ring().borrow().as_deref() == Some(&*cluster.ring.borrow());
    until("the first map", is_current).await;
    assert_eq!(cluster.take_watches(), [Kind::RingIs]);
    // This request follows the next watch, so its reply shows that the watch has arrived.
    get(&router).await;
    cluster.ring.send_modify(|ring| (ring.version, ring.tablets[1].epoch) = (RingVersion(2), 2));
    until("the second map", is_current).await;
    assert_eq!(cluster.take_watches(), [Kind::RingDiffers]);

    let mut other = cluster.ring.borrow().clone();
    (other.version, other.tablets[3].epoch) = (RingVersion(3), 7);
    assert!(router.set_ring(other));
    cluster.ring.send_modify(|ring| ring.version = RingVersion(3));
    until("the answer to the last watch", || !cluster.take_watches().is_empty()).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    cluster.ring.send_modify(|ring| ring.version = RingVersion(4));
    until("the fourth map", is_current).await;
    assert_eq!(cluster.take_watches().last(), Some(&Kind::RingIs));
}

#[tokio::test]
async fn a_saved_map_is_replaced_by_one_that_is_not_newer_once_most_servers_confirm_it() {
    for version in [1, 9] {
        let cluster = cluster(3).await;
        let mut saved = cluster.ring.borrow().clone();
        (saved.version, saved.tablets[0].epoch) = (RingVersion(version), 7);
        cluster.set_down(NodeId(2), true);
        cluster.set_down(NodeId(3), true);
        let options = crate::RouterOptions::for_slave(cluster.tls(), cluster.servers.clone(), LONG);
        let router = Router::new(crate::RouterOptions { ring: Some(saved.clone()), ..options });
        // An attempt asks the running server twice, so a third answer shows that the first attempt has ended.
        let answers = std::cell::Cell::new(0);
        until("a second attempt", || {
            answers.set(answers.get() + cluster.take_watches().len());
            answers.get() >= 3
        })
        .await;
        assert_eq!(router.ring().borrow().as_deref(), Some(&saved));
        cluster.set_down(NodeId(2), false);
        until("the servers' map", || router.ring().borrow().as_deref() == Some(&*cluster.ring.borrow()))
            .await;
    }
}
