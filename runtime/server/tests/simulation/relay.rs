//! Tests a client that is cut off from one server while the servers can reach each other. Another server soon
//! relays its requests, and each request is applied once.

use std::time::Duration;

use dkc_base::ids::NodeId;
use dkc_kv::{Command, Expiry, Read, Reply, StoreMode, Write};
use dkc_platform::simulation;
use dkc_platform::simulation::world;
use dkc_router::{RouteError, Router};
use tokio::time::Instant;

use crate::clients::{Client, client_host, key, number_of};
use crate::cluster::{Cluster, Member};

/// A client gets its reply within this time, even for the request that was in flight when the link was cut.
const ANSWER_MAX: Duration = Duration::from_millis(1_500);
const SEEDS: u64 = 6;
const KEYS: u32 = 12;
const CLIENT: u32 = 1;
const PARTITION_DURATION: Duration = Duration::from_secs(6);
const REST_MAX: Duration = Duration::from_secs(30);

fn get(number: u32) -> Command {
    Command::Read(Read::Get { key: key(number) })
}

fn increment(number: u32) -> Command {
    Command::Write(Write::Increment { key: key(number), by: 1, is_decrement: false })
}

fn partition(member: &Member) {
    let client = client_host(CLIENT);
    world().network().cut(&client, member.host());
    world().network().cut(member.host(), &client);
}

/// Returns the number of relayed requests, and whether the client is connected to the server.
async fn link(client: &Client, node: NodeId) -> (u64, bool) {
    let links = client.with_router(async |router: Router| router.links()).await;
    let link = links.into_iter().find(|link| u64::from(link.number.0) == node.0).expect("a member");
    (link.relayed, link.is_connected)
}

/// Increments and reads each key once, and returns the longest latency.
async fn round(client: &Client, want: u64) -> Result<Duration, RouteError> {
    let mut longest = Duration::ZERO;
    for number in 0..KEYS {
        for command in [increment(number), get(number)] {
            let started = Instant::now();
            let reply = client.execute(command).await?;
            longest = longest.max(started.elapsed());
            match reply {
                Reply::Number { value, .. } => assert_eq!(value, want, "key {number}"),
                Reply::Record(record) => assert_eq!(number_of(&record.value), want, "key {number}"),
                other => panic!("key {number} was answered with {other:?}"),
            }
        }
    }
    Ok(longest)
}

async fn is_served_through_another(seed: u64) {
    let mut cluster = Cluster::new(3, 3, 0);
    cluster.parameters.request_deadline_ms = 10_000;
    cluster.found().await.expect("it is founded");
    let client = Client::new(CLIENT, &cluster, cluster.initial_members.clone());
    for number in 0..KEYS {
        let (key, value) = (key(number), "0".into());
        let store = Write::Store { key, mode: StoreMode::Set, flags: 0, expiry: Expiry::Never, value };
        client.execute(Command::Write(store)).await.expect("it is stored");
    }
    let mut rounds = 1;
    round(&client, rounds).await.expect("all is well");
    for member in cluster.all() {
        let (before, _) = link(&client, member.id()).await;
        partition(&member);
        let until = Instant::now() + PARTITION_DURATION;
        while Instant::now() < until {
            rounds += 1;
            let longest = round(&client, rounds).await;
            let longest =
                longest.unwrap_or_else(|error| panic!("seed {seed}, {} cut: {error}", member.host()));
            assert!(longest <= ANSWER_MAX, "seed {seed}, {} cut: {longest:?}", member.host());
        }
        let (during, is_connected) = link(&client, member.id()).await;
        assert!(during > before && !is_connected, "seed {seed}: {during} passed on, {is_connected}");
        world().network().heal();
        let until = Instant::now() + REST_MAX;
        while !link(&client, member.id()).await.1 {
            assert!(Instant::now() < until, "seed {seed}: {} is not connected again", member.host());
            tokio::time::sleep(ANSWER_MAX).await;
        }
        let (healed, _) = link(&client, member.id()).await;
        rounds += 1;
        round(&client, rounds).await.expect("all is well again");
        assert_eq!(link(&client, member.id()).await.0, healed, "seed {seed}: passed on without need");
    }
}

#[test]
fn a_client_cut_off_from_one_server_is_served_through_another() {
    for seed in 1..=SEEDS {
        simulation::run(seed, || is_served_through_another(seed));
    }
}
