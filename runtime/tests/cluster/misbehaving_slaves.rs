//! Tests slaves that are not dkc programs. They have a valid certificate, but send requests that no real
//! slave sends. The server refuses these on arrival, and other clients are not affected.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use dkc_base::ids::{GroupId, NodeAddress, NodeId, RingVersion, TabletId};
use dkc_cluster::control::ControlReply;
use dkc_cluster::wire::{Answer, FRAME_MAX_BYTES, Hello, Kind, Request};
use dkc_kv::{
    Adjustment, Command, Delta, Expiry, Initial, KEY_MAX_BYTES, Key, Read, Reply, StoreMode,
    VALUE_MAX_BYTES_LIMIT, Write,
};
use dkc_net::{Alpn, Client, NetError, Target, Tls};
use tokio::sync::Semaphore;

use super::lab::{Lab, Server, wait_for};

/// More connections than the node port has handshake slots.
const SILENT: usize = 300;
/// The connection limit of the servers in this test.
const CONNECTIONS_MAX: u32 = 64;

fn hello_of(tls: &Tls) -> Hello {
    let identity = tls.identity();
    Hello {
        cluster: identity.cluster,
        node: identity.node,
        node_id: NodeId(0),
        ring_version: RingVersion(0),
        release: "modified".into(),
    }
}

pub async fn connect(server: &Server, tls: &Tls) -> Client {
    try_connect(server, tls).await.expect("its certificate is good")
}

pub async fn try_connect(server: &Server, tls: &Tls) -> Result<Client, NetError> {
    let target = Target { address: server.entry.address.clone(), node: None };
    Client::connect(tls, Alpn::Slave, &target, &hello_of(tls)).await
}

pub fn request(server: &Server, command: Command) -> (GroupId, Bytes) {
    let meta = server.meta();
    let place = meta.ring.place_of(TabletId(0)).expect("one tablet has all slots").clone();
    let request = Request {
        ring_version: meta.ring.version,
        epoch: place.epoch,
        session: 7,
        sequence: 1,
        answered_below: 0,
        is_retry: false,
        reply_is_bounded: false,
        is_tracked: false,
        // This is the most that a server grants. An unoptimised one needs seconds for hundreds of megabytes.
        timeout_ms: 30_000,
        command,
    };
    let mut body = BytesMut::new();
    request.encode(&mut body);
    (place.tablet.group(), body.freeze())
}

fn get(key_bytes: usize) -> Command {
    let key = Key { namespace: Default::default(), bytes: vec![b'k'; key_bytes].into() };
    Command::Read(Read::Get { key })
}

/// Returns the same request, marked as not accepting a large reply.
fn bounded(body: Bytes) -> Bytes {
    let request = Request::decode(body).expect("as it was written");
    let mut body = BytesMut::new();
    Request { reply_is_bounded: true, ..request }.encode(&mut body);
    body.freeze()
}

pub async fn ask(client: &Client, (group, body): (GroupId, Bytes)) -> Answer {
    let frame =
        client.request(Kind::Request, group, &body, Duration::from_secs(60)).await.expect("an answer");
    Answer::decode(frame.body).expect("an answer")
}

fn store(key_bytes: usize, value_bytes: usize) -> Command {
    let key = Key { namespace: Default::default(), bytes: vec![b'k'; key_bytes].into() };
    let value = vec![b'v'; value_bytes].into();
    Command::Write(Write::Store { key, mode: StoreMode::Set, flags: 0, expiry: Expiry::Never, value })
}

fn count_from(value_bytes: usize) -> Command {
    let key = Key { namespace: Default::default(), bytes: "n".into() };
    let initial = Initial { value: vec![b'1'; value_bytes].into(), expiry: Expiry::Never };
    let delta = Delta::Unsigned { by: 1, is_decrement: false };
    let adjustment = Adjustment { delta, initial: Some(initial), version: None, expiry: None };
    Command::Write(Write::Adjust { key, adjustment: Box::new(adjustment) })
}

/// Returns the last index of a tablet's log on a server. It grows with everything that is replicated.
fn last_index(server: &Server) -> u64 {
    server.status().tablets[0].last_index
}

#[test]
fn a_request_over_a_limit_is_refused_before_it_is_queued_and_the_tablet_keeps_serving() {
    let lab = Lab::bootstrapped(3, 1, |parameters| parameters.value_max_bytes = 4096);
    lab.wait_for_leaders();
    let tls = lab.foreign_slave_tls();
    let led_by = lab.servers[0].status().tablets[0].leader;
    let leader = lab.servers.iter().find(|server| Some(server.entry.node_id) == led_by).expect("a leader");
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let before = runtime.block_on(async {
        let client = connect(leader, &tls).await;
        let check = async |command: Command, want: &str| {
            let answer = format!("{:?}", ask(&client, request(leader, command)).await);
            assert!(answer.contains(want), "{answer} does not say {want}");
        };
        check(store(1, 4096), "Stored").await;
        let before = last_index(leader);
        for value_bytes in [4097, VALUE_MAX_BYTES_LIMIT, VALUE_MAX_BYTES_LIMIT + 1, FRAME_MAX_BYTES - 256] {
            check(store(1, value_bytes), "the limit is 4096 (parameter value_max_bytes)").await;
            check(count_from(value_bytes), "the limit is 4096 (parameter value_max_bytes)").await;
        }
        check(store(KEY_MAX_BYTES + 1, 1), "Refused").await;
        check(store(KEY_MAX_BYTES, 1), "Stored").await;
        before
    });
    // The log has grown only by the test's own write and the server's entries for expired keys. That is far
    // fewer entries than there were refused requests.
    assert!(last_index(leader) - before < 4, "what was refused has gone to the log");
    wait_for("the tablet commits", || {
        matches!(lab.servers[0].set("after", "yes"), ControlReply::Data(Reply::Stored { .. }))
    });
    assert_eq!(lab.servers[1].get("after").as_deref(), Some("yes"));
}

/// The replies that one slave requests at once can far exceed what its connection can buffer. Another client
/// that shares the connection must not lose a reply because of that.
#[test]
fn reads_beyond_the_connection_buffer_are_answered_and_a_size_limited_read_gets_too_large() {
    const READS: usize = 400;
    const VALUE_BYTES: usize = 1024 * 1024;
    let lab = Lab::bootstrapped(1, 1, |_| {});
    lab.wait_for_leaders();
    let (server, tls) = (&lab.servers[0], lab.foreign_slave_tls());
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    runtime.block_on(async {
        let client = connect(server, &tls).await;
        ask(&client, request(server, store(1, VALUE_BYTES))).await;
        let (group, large) = request(server, get(1));
        let (_, small) = request(server, get(2));
        let answers =
            (0..READS).map(|_| &large).chain([&small]).map(|body| ask(&client, (group, body.clone())));
        let mut answers = futures::future::join_all(answers).await;
        assert_eq!(answers.pop(), Some(Answer::Reply(Reply::NotFound)), "of a key that is not there");
        let is_complete =
            |answer: &Answer| matches!(answer, Answer::Reply(reply) if reply.value_bytes() == VALUE_BYTES);
        assert_eq!(answers.iter().filter(|answer| is_complete(answer)).count(), READS);

        let bounded = bounded(large);
        assert_eq!(ask(&client, (group, bounded)).await, Answer::TooLarge { bytes: VALUE_BYTES });
    });
}

/// Connects and sends nothing. Reconnects whenever the connection is closed.
async fn stay_silent(address: String) {
    loop {
        if let Ok(mut stream) = tokio::net::TcpStream::connect(&address).await {
            // Reconnect whether or not the connection ended cleanly.
            let _ = tokio::io::AsyncReadExt::read_to_end(&mut stream, &mut Vec::new()).await;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Opens as many connections as possible with one slave's certificate.
async fn take_places(server: NodeAddress, tls: Arc<Tls>, permits: Arc<Semaphore>) {
    let mut clients = Vec::new();
    loop {
        clients.retain(Client::is_open);
        let target = Target { address: server.clone(), node: None };
        let permit = permits.acquire().await;
        let connected = Client::connect(&tls, Alpn::Slave, &target, &hello_of(&tls)).await;
        drop(permit);
        match connected {
            Ok(client) => clients.push(client),
            Err(_) => tokio::time::sleep(Duration::from_millis(20)).await,
        }
    }
}

#[test]
fn idle_connections_and_a_greedy_slave_do_not_lock_out_a_restarted_server() {
    let mut lab = Lab::bootstrapped(3, 3, |parameters| parameters.connections_max = CONNECTIONS_MAX);
    lab.wait_for_leaders();
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let slaves: Vec<Arc<Tls>> = (0..CONNECTIONS_MAX).map(|_| lab.foreign_slave_tls()).collect();
    lab.servers[2].kill();
    // Open only a few connections at a time until they have their slots. On a busy machine, their handshakes
    // would otherwise evict each other.
    let permits = Arc::new(Semaphore::new(8));
    for server in &lab.servers {
        for tls in &slaves {
            runtime.spawn(take_places(server.entry.address.clone(), tls.clone(), permits.clone()));
        }
    }
    for server in &lab.servers[..2] {
        wait_for("slaves have all places that one host may have", || {
            server.try_node_status().is_some_and(|status| status.connections >= CONNECTIONS_MAX * 3 / 8)
        });
    }
    permits.add_permits(lab.servers.len() * slaves.len());
    for server in &lab.servers {
        for _ in 0..SILENT {
            runtime.spawn(stay_silent(server.entry.address.to_string()));
        }
    }
    lab.servers[2].start();
    lab.servers[2].wait_until_responsive();
    wait_for("the restarted server is up for both others", || {
        let is_up = |server: &Server| {
            server.try_status().is_some_and(|status| status.members.iter().all(|member| member.is_up))
        };
        lab.servers.iter().all(is_up)
    });
    lab.wait_for_leaders();
    assert!(matches!(lab.servers[2].set("k", "v"), ControlReply::Data(Reply::Stored { .. })));
    assert_eq!(lab.servers[0].get("k").as_deref(), Some("v"));
    runtime.shutdown_background();
}
