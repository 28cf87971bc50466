//! Tests real connections over loopback: admission, foreign peers, invalid input and the delivery of replies.

use std::mem::ManuallyDrop;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use dkc_base::ids::GroupId;
use dkc_cluster::certificate;
use dkc_cluster::versions::VersionRange;
use dkc_cluster::wire::{Hello, Kind, Refusal, WIRE_VERSION};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::Instant;

use crate::quality::Quality;
use crate::testing::{AdmitAll, Authority, free_address, hello_of, target};
use crate::tls::{Alpn, Tls};
use crate::*;

const LIMIT: Duration = Duration::from_secs(10);

/// A server that answers every request with its own body.
async fn echo(tls: Arc<Tls>, connections_max: u32) -> SocketAddr {
    serve_admitting(tls.clone(), connections_max, AdmitAll(tls.identity())).await
}

async fn serve_admitting(tls: Arc<Tls>, connections_max: u32, admit: impl Admit) -> SocketAddr {
    let listener = bind_any(tls, connections_max).await;
    let address = listener.local_address().unwrap();
    tokio::spawn(listener.run(Arc::new(admit), |mut connection| async move {
        while let Ok(batch) = connection.frames.next_batch().await {
            connection.sender.ready().await;
            for frame in batch {
                let _ = connection.sender.send(Kind::Answer, frame.id, frame.group, &frame.body);
            }
        }
    }));
    address
}

async fn bind_any(tls: Arc<Tls>, connections_max: u32) -> Listener {
    Listener::bind(&free_address().to_string().parse().unwrap(), tls, connections_max).await.unwrap()
}

async fn open(tls: &Tls, alpn: Alpn, address: SocketAddr) -> Result<Client, NetError> {
    Client::connect(tls, alpn, &target(address), &hello_of(tls.identity())).await
}

async fn request(client: &Client, body: &[u8]) -> Result<Bytes, NetError> {
    Ok(client.request(Kind::Request, GroupId(3), body, LIMIT).await?.body)
}

/// Connects, sends one request and returns the outcome as text.
async fn outcome(tls: &Tls, alpn: Alpn, address: SocketAddr) -> String {
    match open(tls, alpn, address).await {
        Ok(client) => match request(&client, b"x").await {
            Ok(_) => "welcome".into(),
            Err(error) => error.to_string(),
        },
        Err(error) => error.to_string().replace(&format!("{address}: "), ""),
    }
}

/// Keeps a connection busy until it has this many lanes, and returns them.
async fn busy_lanes(main: &Client, count: usize) -> Vec<Client> {
    let opening = async {
        loop {
            let groups = (0..lane_keeper::BUSY_REQUESTS as u16).map(GroupId);
            let mut lanes: Vec<Client> = groups.filter_map(|group| main.lane_of(group)).collect();
            lanes.sort_by_key(Client::number);
            lanes.dedup_by_key(|lane| lane.number());
            if lanes.len() == count {
                return lanes;
            }
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    tokio::time::timeout(6 * LIMIT, opening).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn lanes_follow_the_load_within_their_own_limit_and_end_with_the_main_connection() {
    let authority = Authority::new();
    let (address, tls) = (echo(authority.tls(NodeRole::Server), 24).await, authority.tls(NodeRole::Slave));
    let identity = tls.identity();
    let peers = Peers::new(tls, Alpn::Slave, Arc::new(move || hello_of(identity)));
    let main = peers.link(&target(address)).client().await.unwrap();
    let until_closed = async |lanes: Vec<Client>| {
        for lane in lanes {
            tokio::time::timeout(6 * LIMIT, lane.sender().until_closed()).await.unwrap();
        }
    };
    assert_eq!(main.clone().lane_at(Instant::now()).number(), main.number());

    // The server offers four lanes, but has room for three.
    let lost = busy_lanes(&main, 3).await.remove(0);
    assert_eq!(request(&lost, b"x").await.unwrap(), "x");
    assert_eq!(outcome(&authority.tls(NodeRole::Slave), Alpn::Slave, address).await, "welcome");
    lost.close("lost");
    let lanes = busy_lanes(&main, 3).await;
    assert!(lanes.iter().all(|lane| lane.number() != lost.number()));

    until_closed(lanes).await;
    assert_eq!(request(&main.clone().lane_at(Instant::now()), b"calm").await.unwrap(), "calm");
    let lanes = busy_lanes(&main, 3).await;
    main.close("ended");
    busy_lanes(&main, 0).await;
    until_closed(lanes).await;
}

/// Sends 8 MB to an echo, and returns whether the TCP connection has carried them.
async fn crosses_tcp(tls: &Tls, address: SocketAddr) -> bool {
    let (stream, wire, ..) =
        stream::open(tls, Alpn::Slave, &target(address), &Default::default()).await.unwrap();
    let packets = stream::packet_counts(&stream);
    let (mut frames, sender) = connection::open(stream, wire);
    sender.send(Kind::Hello, 0, GroupId::META, &hello_of(tls.identity()).encode()).unwrap();
    assert_eq!(frames.next_frame().await.unwrap().kind, Kind::HelloAccepted);
    frames.allow_large_frames();
    let body = Vec::from_iter((0..8_000_000_u32).map(|at| (at % 251) as u8));
    sender.send(Kind::Request, 1, GroupId(3), &body).unwrap();
    assert!(frames.next_batch().await.unwrap()[0].body == body);
    packets.backlog().unwrap().acked_bytes > body.len() as u64
}

#[tokio::test]
async fn nodes_of_one_process_authenticate_and_then_use_memory() {
    let authority = Authority::new();
    let (address, slave) = (echo(authority.tls(NodeRole::Server), 100).await, authority.tls(NodeRole::Slave));
    let foreign = Authority::new().tls(NodeRole::Slave);
    let refusal = outcome(&foreign, Alpn::Slave, address).await;
    assert!(crosses_tcp(&slave, address).await);
    connect_in_memory(target(address).address);
    assert!(!crosses_tcp(&slave, address).await);
    assert_eq!(outcome(&foreign, Alpn::Slave, address).await, refusal);

    // A proxy accepts the offered connection itself, as a server in another process does.
    let proxy = tokio::net::TcpListener::bind(free_address()).await.unwrap();
    let proxy_address = proxy.local_addr().unwrap();
    tokio::spawn(async move {
        let (mut near, mut far) =
            (proxy.accept().await.unwrap().0, TcpStream::connect(address).await.unwrap());
        tokio::io::copy_bidirectional(&mut near, &mut far).await
    });
    connect_in_memory(target(proxy_address).address);
    assert!(crosses_tcp(&slave, proxy_address).await);
}

#[tokio::test]
async fn small_frames_reuse_the_first_buffer_page_without_overwriting_frames_in_use() {
    let authority = Authority::new();
    let address = echo(authority.tls(NodeRole::Server), 100).await;
    let client = open(&authority.tls(NodeRole::Slave), Alpn::Slave, address).await.unwrap();
    let mut places = std::collections::BTreeSet::new();
    for _ in 0..200 {
        places.insert(request(&client, &[0; 100]).await.unwrap().as_ptr().addr());
    }
    let span = places.last().unwrap() - places.first().unwrap();
    assert!(span < 4096, "200 answers lay over {span} bytes");
    let mut kept = Vec::new();
    for number in 0..200 {
        kept.push(request(&client, &[number; 1_000]).await.unwrap());
    }
    assert!((0..).zip(kept).all(|(number, body)| body == [number; 1_000][..]));
}

#[tokio::test]
async fn a_connection_does_not_keep_the_memory_of_a_large_frame() {
    let authority = Authority::new();
    let address = echo(authority.tls(NodeRole::Server), 100).await;
    let client = open(&authority.tls(NodeRole::Slave), Alpn::Slave, address).await.unwrap();
    assert!(request(&client, &vec![7; 3 << 20]).await.unwrap().is_unique());
    assert_eq!(request(&client, b"next").await.unwrap(), "next");
}

/// The runtime's only thread waits for the other thread, so neither the writer task nor the peer runs
/// meanwhile.
#[tokio::test]
async fn staged_frames_need_no_task_until_the_socket_is_full_and_keep_their_order_afterwards() {
    const FRAMES: u64 = 2_000;
    let authority = Authority::new();
    let tls = authority.tls(NodeRole::Server);
    let (listener, admit) = (bind_any(tls.clone(), 100).await, Arc::new(AdmitAll(tls.identity())));
    let (address, (arrived, mut arrivals)) = (listener.local_address().unwrap(), mpsc::unbounded_channel());
    tokio::spawn(listener.run(admit, move |mut connection| {
        let arrived = arrived.clone();
        async move {
            while let Ok(batch) = connection.frames.next_batch().await {
                batch.into_iter().for_each(|frame| arrived.send(frame).unwrap());
            }
        }
    }));
    let client = open(&authority.tls(NodeRole::Slave), Alpn::Slave, address).await.unwrap();
    let (sender, body) = (client.sender(), |id: u64| [id as u8; 10_000]);
    let staging = std::thread::spawn(move || {
        let is_written = |id: &u64| {
            let write = sender.next_write();
            drop(sender.stage(Kind::Request, *id, GroupId(3), &body(*id)).unwrap());
            !write.is_pending()
        };
        (0..FRAMES).filter(is_written).count() as u64
    });
    assert!((1..FRAMES).contains(&staging.join().unwrap()));
    for id in 0..FRAMES {
        let frame = tokio::time::timeout(LIMIT, arrivals.recv()).await.unwrap().unwrap();
        assert!(frame.id == id && frame.body == body(id)[..], "frame {id}");
    }
}

#[tokio::test]
async fn frames_with_and_without_a_tail_arrive_whole_and_free_the_queue() {
    let authority = Authority::new();
    let address = echo(authority.tls(NodeRole::Server), 100).await;
    let client = open(&authority.tls(NodeRole::Slave), Alpn::Slave, address).await.unwrap();
    let large = Bytes::from(vec![7; connection::QUEUE_SOFT_MAX_BYTES + 1]);
    let pending = [None, Some(large), Some("tail".into()), None].map(|tail| {
        let (answer, answered) = oneshot::channel();
        client.submit_with_tail(
            Kind::Request,
            GroupId(3),
            Limit::Until(Instant::now() + LIMIT),
            Box::new(answer),
            |_, out| {
                out.extend_from_slice(b"head");
                tail.clone()
            },
        );
        (answered, [b"head", &tail.unwrap_or_default()[..]].concat())
    });
    for (answered, want) in pending {
        assert!(answered.await.unwrap().unwrap().body == want);
    }
    tokio::time::timeout(LIMIT, client.ready()).await.unwrap();
}

#[tokio::test]
async fn only_the_right_certificate_opens_a_connection() {
    let ours = Authority::new();
    let foreign_ca = Authority::of(ours.cluster);
    let mut foreign_cluster = Authority::new();
    let server = ours.tls(NodeRole::Server);
    let address = echo(server, 100).await;

    let check = async |tls: Arc<Tls>, alpn: Alpn, want: &str| {
        let got = outcome(&tls, alpn, address).await;
        assert!(got.contains(want), "{alpn:?}: {got:?} does not contain {want:?}");
    };
    check(ours.tls(NodeRole::Server), Alpn::Peer, "welcome").await;
    check(ours.tls(NodeRole::Server), Alpn::Snapshot, "welcome").await;
    check(ours.tls(NodeRole::Slave), Alpn::Slave, "welcome").await;
    check(ours.tls(NodeRole::Slave), Alpn::Peer, "a slave; dkc-peer is for a server only").await;
    check(ours.tls(NodeRole::Slave), Alpn::Snapshot, "a slave; dkc-snapshot is for a server only").await;
    check(ours.tls(NodeRole::Server), Alpn::Slave, "a server; dkc-slave is for a slave only").await;
    check(foreign_ca.tls(NodeRole::Server), Alpn::Peer, "not signed by a CA that this node trusts").await;
    check(foreign_cluster.tls(NodeRole::Server), Alpn::Peer, "not signed by a CA that this node trusts")
        .await;

    // Our CA signs an identity of another cluster. The chain is valid, but the identity is not.
    let identity = Identity { cluster: foreign_cluster.cluster, ..ours.identity(NodeRole::Server) };
    let signed_here = Tls::load(&ours.node(identity), identity).unwrap();
    check(signed_here, Alpn::Peer, "the peer belongs to cluster").await;

    // We trust this server, but it does not trust the CA that signed our certificate.
    foreign_cluster.ca_pem = format!("{}{}", foreign_cluster.ca_pem, ours.ca_pem);
    check(foreign_cluster.tls(NodeRole::Server), Alpn::Peer, "to cluster").await;
}

#[tokio::test]
async fn an_issuer_can_sign_certificates_only_for_its_own_server_and_for_slaves() {
    let authority = Authority::new();
    let address = echo(authority.tls(NodeRole::Server), 100).await;
    let issuer = |cluster, node| certificate::holder_uri(cluster, certificate::CertificateRole::Issuer, node);
    let (server, slave) = (authority.identity(NodeRole::Server), authority.identity(NodeRole::Slave));
    let other = authority.identity(NodeRole::Server);
    let own_issuer = issuer(server.cluster, server.node);
    let other_issuer = issuer(server.cluster, other.node);

    let check = async |identity: Identity, chain: &[String], want: &str| {
        let alpn = if identity.role == NodeRole::Server { Alpn::Peer } else { Alpn::Slave };
        let directory = authority.chained(identity, chain);
        let got = match Tls::load(&directory, identity) {
            Ok(tls) => outcome(&tls, alpn, address).await,
            Err(error) => error.to_string(),
        };
        assert!(got.contains(want), "{identity} by {chain:?}: {got}");
        // A client that skips the check of its own chain is refused by the server.
        let Ok(forger) = Tls::load_unchecked(&directory, identity) else { panic!("{chain:?}") };
        let got = outcome(&forger, alpn, address).await;
        assert_eq!(got == "welcome", want == "welcome", "{identity} by {chain:?}: {got}");
    };
    check(server, &[], "welcome").await;
    check(server, std::slice::from_ref(&own_issuer), "welcome").await;
    check(slave, std::slice::from_ref(&own_issuer), "welcome").await;
    let message = format!("signed by the issuer of server {}", other.node);
    check(server, std::slice::from_ref(&other_issuer), &message).await;
    check(server, &[own_issuer.clone(), own_issuer.clone()], "a chain of 3 certificates").await;
    check(slave, &[other_issuer.clone(), own_issuer.clone()], "a chain of 3 certificates").await;
    check(slave, &[server.to_string()], "is not an issuer of cluster").await;
    check(slave, &["https://example.net/".into()], "is not an issuer of cluster").await;
    let foreign = issuer(dkc_base::ids::ClusterId(uuid::Uuid::new_v4()), server.node);
    check(slave, &[foreign], "is not an issuer of cluster").await;

    // Another CA signs the same kind of chain.
    let untrusted = Authority::of(authority.cluster);
    let tls = Tls::load(&untrusted.chained(server, &[own_issuer]), server).unwrap();
    let got = outcome(&tls, Alpn::Peer, address).await;
    assert!(got.contains("not signed by a CA that this node trusts"), "{got}");
}

#[tokio::test]
async fn a_server_that_does_not_trust_our_ca_reports_the_reason() {
    let old = Authority::new();
    let new = Authority::of(old.cluster);
    let address = echo(old.tls(NodeRole::Server), 100).await;
    let identity = new.identity(NodeRole::Server);
    let directory = new.node(identity);
    std::fs::write(directory.join("tls/ca.pem"), format!("{}{}", old.ca_pem, new.ca_pem)).unwrap();
    let tls = Tls::load(&directory, identity).unwrap();
    let got = outcome(&tls, Alpn::Peer, address).await;
    assert!(got.contains("does not trust the CA of this node's certificate"), "{got}");
}

#[tokio::test]
async fn an_expired_certificate_is_refused_on_both_sides() {
    let authority = Authority::new();
    let yesterday = time::OffsetDateTime::now_utc() - Duration::from_secs(86_400);
    let identity = authority.identity(NodeRole::Server);
    let expired = Tls::load(&authority.node_until(identity, yesterday), identity).unwrap();
    let valid = authority.tls(NodeRole::Server);

    let got = outcome(&expired, Alpn::Peer, echo(valid.clone(), 9).await).await;
    assert!(got.contains("says that this node's certificate has expired"), "{got}");
    let got = outcome(&valid, Alpn::Peer, echo(expired, 9).await).await;
    assert!(got.contains("the peer's certificate has expired"), "{got}");
}

#[tokio::test]
async fn replaced_files_are_used_for_the_next_handshake() {
    let old = Authority::new();
    let new = Authority::of(old.cluster);
    let identity = old.identity(NodeRole::Server);
    let directory = old.node(identity);
    let tls = Tls::load(&directory, identity).unwrap();
    let address = echo(tls.clone(), 9).await;
    let client = new.tls(NodeRole::Server);
    assert!(open(&client, Alpn::Peer, address).await.is_err());

    assert!(!tls.reload_if_changed().unwrap());
    std::fs::write(directory.join("tls/node.key"), "torn").unwrap();
    assert!(tls.reload_if_changed().unwrap_err().to_string().contains("tls/node.key"));
    new.write(&directory, identity, time::OffsetDateTime::now_utc() + LIMIT);
    assert!(tls.reload_if_changed().unwrap());
    assert_eq!(outcome(&client, Alpn::Peer, address).await, "welcome");
}

/// Gives a node a certificate of `signer`, and makes it trust `trusted`.
fn rotate(tls: &Tls, directory: &Path, signer: &Authority, trusted: &[&Authority]) {
    signer.write(directory, tls.identity(), time::OffsetDateTime::now_utc() + Duration::from_secs(86_400));
    let anchors: String = trusted.iter().map(|authority| authority.ca_pem.as_str()).collect();
    std::fs::write(directory.join("tls/ca.pem"), anchors).unwrap();
    assert!(tls.reload_if_changed().unwrap());
}

fn node_of(authority: &Authority, role: NodeRole) -> (Arc<Tls>, PathBuf) {
    let identity = authority.identity(role);
    let directory = authority.node(identity);
    (Tls::load(&directory, identity).unwrap(), directory)
}

#[tokio::test]
async fn each_side_closes_a_connection_when_it_stops_trusting_the_authority_of_the_other() {
    let old = Authority::new();
    let new = Authority::of(old.cluster);
    for changing in [0, 1] {
        let nodes = [NodeRole::Server, NodeRole::Slave].map(|role| node_of(&old, role));
        let client = open(&nodes[1].0, Alpn::Slave, echo(nodes[0].0.clone(), 9).await).await.unwrap();
        let (tls, directory) = &nodes[changing];
        for signer in [&old, &new] {
            rotate(tls, directory, signer, &[&old, &new]);
            assert_eq!(request(&client, b"x").await.unwrap(), b"x"[..], "the old authority is still trusted");
        }
        rotate(tls, directory, &new, &[&new]);
        let until = Instant::now() + 3 * LIMIT;
        while request(&client, b"x").await.is_ok() {
            assert!(Instant::now() < until, "side {changing} keeps the connection");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}

#[tokio::test]
async fn a_link_stays_connected_through_a_rotation_of_the_authority() {
    let old = Authority::new();
    let new = Authority::of(old.cluster);
    let [(server, server_dir), (slave, slave_dir)] =
        [NodeRole::Server, NodeRole::Slave].map(|role| node_of(&old, role));
    let identity = slave.identity();
    let peers = Peers::new(slave.clone(), Alpn::Slave, Arc::new(move || hello_of(identity)));
    let link = peers.link(&target(echo(server.clone(), 9).await));
    let connection = || link.current().expect("the link is connected").sender().number();
    let wait_for_replacement = async |before: u64| {
        let until = Instant::now() + 3 * LIMIT;
        while connection() == before {
            assert!(Instant::now() < until, "the connection is not replaced");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    let first = link.client().await.unwrap().sender().number();
    rotate(&server, &server_dir, &old, &[&old, &new]);
    // The slave is ahead, so its second connection still has the server's old certificate.
    rotate(&slave, &slave_dir, &new, &[&old, &new]);
    wait_for_replacement(first).await;
    let second = connection();
    rotate(&server, &server_dir, &new, &[&new]);
    assert_eq!(request(&link.current().unwrap(), b"x").await.unwrap(), b"x"[..]);
    rotate(&slave, &slave_dir, &new, &[&new]);
    wait_for_replacement(second).await;
    assert_eq!(request(&link.current().unwrap(), b"x").await.unwrap(), b"x"[..]);
}

#[test]
fn invalid_certificate_files_are_refused_with_their_path() {
    let authority = Authority::new();
    let identity = authority.identity(NodeRole::Server);
    let other = authority.identity(NodeRole::Server);
    let check = |file: &str, content: Option<&str>, identity: Identity, want: &str| {
        let directory = authority.node(other);
        match content {
            Some(content) => std::fs::write(directory.join(file), content).unwrap(),
            None => std::fs::remove_file(directory.join(file)).unwrap(),
        }
        let error = Tls::load(&directory, identity).err().expect("refused").to_string();
        assert!(error.contains(file) && error.contains(want), "{error:?}");
    };
    let ca = authority.ca_pem.as_str();
    check("tls/ca.pem", None, other, "No such file");
    check("tls/ca.pem", Some("garbage"), other, "no certificate in PEM");
    check("tls/ca.pem", Some(&ca.repeat(3)), other, "at most 2");
    check("tls/node.pem", Some(ca), other, "no dkc:// URI");
    check("tls/node.key", Some(ca), other, "no private key");
    let fine = authority.node(other);
    let error = Tls::load(&fine, identity).err().expect("refused").to_string();
    assert!(error.contains(&format!("is for {other}, this node is {identity}")), "{error}");
}

#[test]
fn an_issuer_certificate_cannot_open_a_connection() {
    let uuid = "0b1e7c1c-6f0f-4f0e-9d55-3f2b8d0c7a11";
    let identity = |holder: &str| format!("dkc://{uuid}/{holder}/{uuid}").parse::<Identity>();
    assert_eq!(identity("server").unwrap().to_string(), format!("dkc://{uuid}/server/{uuid}"));
    assert_eq!(identity("slave").unwrap().to_string(), format!("dkc://{uuid}/slave/{uuid}"));
    assert!(identity("issuer").is_err());
}

struct RefuseAll(Refusal);
impl Admit for RefuseAll {
    fn admit(&self, _: &Peer, _: Alpn, _: &Hello) -> Result<Hello, Refusal> {
        Err(self.0.clone())
    }
}

#[tokio::test]
async fn a_refusal_reaches_the_other_side() {
    let authority = Authority::new();
    let tls = authority.tls(NodeRole::Server);
    let check = async |refusal: Refusal| {
        let address = serve_admitting(tls.clone(), 9, RefuseAll(refusal.clone())).await;
        match open(&authority.tls(NodeRole::Server), Alpn::Peer, address).await {
            Err(NetError::Refused(got)) => assert_eq!(got, refusal),
            other => panic!("{:?}", other.err()),
        }
    };
    check(Refusal::Removed).await;
    check(Refusal::UnknownNode).await;
    check(Refusal::Other("no".into())).await;
}

#[tokio::test]
async fn an_unexpected_peer_is_not_used_but_may_report_that_this_node_was_removed() {
    let authority = Authority::new();
    let (remote, local) = (authority.tls(NodeRole::Server), authority.tls(NodeRole::Server));
    let wanted = authority.identity(NodeRole::Server).node;
    let check = async |refusal: Option<Refusal>| -> NetError {
        let address = match refusal {
            Some(refusal) => serve_admitting(remote.clone(), 9, RefuseAll(refusal)).await,
            None => echo(remote.clone(), 9).await,
        };
        let target = Target { node: Some(wanted), ..target(address) };
        let opened = Client::connect(&local, Alpn::Peer, &target, &hello_of(local.identity())).await;
        opened.err().expect("another node answers there")
    };
    assert!(matches!(check(Some(Refusal::Removed)).await, NetError::Refused(Refusal::Removed)));
    let message = format!("node {} answered, expected node {wanted}", remote.identity().node);
    for refusal in [None, Some(Refusal::UnknownNode)] {
        let got = check(refusal).await.to_string();
        assert!(got.ends_with(&message), "{got}");
    }
}

#[tokio::test]
async fn a_connection_past_the_limit_is_refused_until_another_closes() {
    let authority = Authority::new();
    let address = echo(authority.tls(NodeRole::Server), 1).await;
    let tls = authority.tls(NodeRole::Server);
    let first = open(&tls, Alpn::Peer, address).await.unwrap();
    let refused = open(&tls, Alpn::Peer, address).await.err();
    assert!(matches!(refused, Some(NetError::Refused(Refusal::Full { connections_max: 1 }))), "{refused:?}");
    first.close("done");
    let until = Instant::now() + LIMIT;
    while outcome(&tls, Alpn::Peer, address).await != "welcome" {
        assert!(Instant::now() < until, "the place was not given back");
    }
}

#[tokio::test]
async fn slaves_leave_connections_for_servers_and_a_greedy_slave_loses_its_oldest() {
    let authority = Authority::new();
    let address = echo(authority.tls(NodeRole::Server), 32).await;
    let greedy = authority.tls(NodeRole::Slave);
    let mut clients = Vec::new();
    for _ in 0..20 {
        clients.push(open(&greedy, Alpn::Slave, address).await.unwrap());
    }
    let until = Instant::now() + LIMIT;
    while clients.iter().filter(|client| client.is_open()).count() > 8 {
        assert!(Instant::now() < until, "the oldest ones stay");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    assert!(clients[12..].iter().all(Client::is_open), "others than the oldest ones have ended");
    // Slaves may use 24 of the 32 slots, and one host may use half of those.
    let other = authority.tls(NodeRole::Slave);
    for _ in 0..4 {
        clients.push(open(&other, Alpn::Slave, address).await.unwrap());
    }
    let refused = open(&other, Alpn::Slave, address).await.err().map(|error| error.to_string());
    assert!(refused.as_ref().is_some_and(|why| why.contains("the limit per host")), "{refused:?}");
    assert_eq!(outcome(&authority.tls(NodeRole::Server), Alpn::Peer, address).await, "welcome");
    // Servers can open more connections than there are slots left by the slaves.
    for _ in 0..25 {
        clients.push(open(&authority.tls(NodeRole::Server), Alpn::Peer, address).await.unwrap());
    }
}

#[tokio::test]
async fn many_requests_share_a_connection_and_each_gets_its_own_answer() {
    let authority = Authority::new();
    let address = echo(authority.tls(NodeRole::Server), 9).await;
    let client = open(&authority.tls(NodeRole::Slave), Alpn::Slave, address).await.unwrap();
    let requests = (0..500usize).map(|number| {
        let client = client.clone();
        async move {
            // Every fiftieth body is larger than any read buffer.
            let body = number.to_string().repeat(if number % 50 == 0 { 200_000 } else { 3 });
            assert_eq!(request(&client, body.as_bytes()).await.unwrap(), body.as_bytes());
        }
    });
    futures::future::join_all(requests).await;
}

/// Starts a proxy to `server` that forwards about 3 MB/s.
async fn slow_proxy_to(server: SocketAddr) -> SocketAddr {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        let (remote, _) = listener.accept().await.unwrap();
        let onward = TcpStream::connect(server).await.unwrap();
        let ((read, write), (onward_read, onward_write)) = (remote.into_split(), onward.into_split());
        tokio::spawn(carry_slowly(read, onward_write));
        tokio::spawn(carry_slowly(onward_read, write));
    });
    address
}

async fn carry_slowly(mut from: tokio::net::tcp::OwnedReadHalf, mut to: tokio::net::tcp::OwnedWriteHalf) {
    let mut piece = vec![0; 64 * 1024];
    while let Ok(length @ 1..) = from.read(&mut piece).await {
        if to.write_all(&piece[..length]).await.is_err() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// In each direction, the transfer takes longer than its patience and the silence limit.
#[tokio::test]
async fn a_large_frame_on_a_slow_link_counts_neither_as_silence_nor_as_a_missing_reply() {
    let authority = Authority::new();
    let address = slow_proxy_to(echo(authority.tls(NodeRole::Server), 9).await).await;
    let client = open(&authority.tls(NodeRole::Server), Alpn::Peer, address).await.unwrap();
    let body = vec![7; 10 * 1024 * 1024];
    let answer = client.transfer(Kind::Request, GroupId(3), &body, Duration::from_secs(2)).await.unwrap();
    assert!(answer.body == body);
}

/// Starts a proxy to `server`. Once its task is aborted, it stops forwarding without closing the sockets.
async fn breakable_proxy_to(server: SocketAddr) -> (SocketAddr, tokio::task::AbortHandle) {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let carrying = tokio::spawn(async move {
        let (remote, _) = listener.accept().await.unwrap();
        let onward = TcpStream::connect(server).await.unwrap();
        let (mut remote, mut onward) = (ManuallyDrop::new(remote), ManuallyDrop::new(onward));
        tokio::io::copy_bidirectional(&mut *remote, &mut *onward).await
    });
    (address, carrying.abort_handle())
}

#[tokio::test]
async fn a_connection_to_a_silent_server_times_out_sooner_with_a_request() {
    let authority = Authority::new();
    let (server, tls) = (echo(authority.tls(NodeRole::Server), 9).await, authority.tls(NodeRole::Server));
    let partitioned = async |timeout: Duration| {
        let ((address, carrying), quality) = (breakable_proxy_to(server).await, Arc::<Quality>::default());
        quality.set_patience(timeout);
        let (target, hello) = (target(address), hello_of(tls.identity()));
        let client = Client::connect_measured(&tls, Alpn::Peer, &target, &hello, quality.clone()).await;
        carrying.abort();
        (client.unwrap(), quality)
    };
    let (long_timeout, quality) = partitioned(Duration::from_secs(600)).await;
    let (other, _) = partitioned(Duration::from_secs(1)).await;
    let ending = async {
        while other.is_open() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(6 * LIMIT, ending).await.expect("silence is noticed");
    assert!(long_timeout.is_open() && !long_timeout.is_silent() && quality.reached().unanswered.is_none());
    let lost = long_timeout.request(Kind::Request, GroupId(3), b"x", 6 * LIMIT).await.unwrap_err();
    assert!(lost.to_string().contains("nothing received from the peer"), "{lost}");
}

#[tokio::test]
async fn closing_fails_pending_and_later_requests() {
    let authority = Authority::new();
    let tls = authority.tls(NodeRole::Server);
    let listener = bind_any(tls.clone(), 9).await;
    let address = listener.local_address().unwrap();
    // The server reads one batch and closes the connection without a reply.
    tokio::spawn(listener.run(Arc::new(AdmitAll(tls.identity())), |mut connection| async move {
        let _ = connection.frames.next_batch().await;
    }));
    let client = open(&authority.tls(NodeRole::Slave), Alpn::Slave, address).await.unwrap();
    let lost = request(&client, b"x").await.unwrap_err();
    assert!(matches!(lost, NetError::Lost(_)) && !lost.is_never_sent(), "{lost}");
    let after = request(&client, b"x").await.unwrap_err();
    assert!(after.is_never_sent(), "{after}");
}

#[tokio::test]
async fn an_unanswered_request_fails_at_its_deadline_and_the_connection_stays_open() {
    let authority = Authority::new();
    let tls = authority.tls(NodeRole::Server);
    let listener = bind_any(tls.clone(), 9).await;
    let address = listener.local_address().unwrap();
    tokio::spawn(listener.run(Arc::new(AdmitAll(tls.identity())), |mut connection| async move {
        // The server ignores the first batch, but still answers Pings.
        while let Ok(batch) = connection.frames.next_batch().await {
            for frame in batch.iter().filter(|frame| frame.body != b"hush"[..]) {
                let _ = connection.sender.send(Kind::Answer, frame.id, frame.group, &frame.body);
            }
        }
    }));
    let client = open(&authority.tls(NodeRole::Slave), Alpn::Slave, address).await.unwrap();
    let timeout = Duration::from_millis(2500);
    let hushed = client.request(Kind::Request, GroupId(1), b"hush", timeout).await;
    assert!(matches!(hushed, Err(NetError::NoAnswer { .. })), "{hushed:?}");
    let other_traffic = async {
        while request(&client, b"other").await.is_ok() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::select! {
        hushed = client.transfer(Kind::Request, GroupId(1), b"hush", Duration::from_millis(100)) => {
            assert!(matches!(hushed, Err(NetError::NoAnswer { .. })), "{hushed:?}");
        }
        () = other_traffic => panic!("the connection has ended"),
    }
    assert_eq!(request(&client, b"still here").await.unwrap(), b"still here"[..]);
}

#[tokio::test]
async fn garbage_on_the_node_port_does_not_affect_other_connections() {
    let authority = Authority::new();
    let address = echo(authority.tls(NodeRole::Server), 9).await;
    let client = open(&authority.tls(NodeRole::Slave), Alpn::Slave, address).await.unwrap();
    let check = async |garbage: &[u8]| {
        let mut untrusted = TcpStream::connect(address).await.unwrap();
        // The server may close before all is sent.
        let _ = untrusted.write_all(garbage).await;
        let _ = untrusted.shutdown().await;
        let mut rest = Vec::new();
        let ended = tokio::time::timeout(LIMIT, untrusted.read_to_end(&mut rest)).await;
        assert!(ended.is_ok(), "the connection stays open after {garbage:?}");
        assert_eq!(request(&client, b"fine").await.unwrap(), b"fine"[..]);
    };
    check(b"").await;
    check(b"GET / HTTP/1.1\r\n\r\n").await;
    check(&[0xff; 100_000]).await;
    check(&[0x16, 0x03, 0x01, 0xff, 0xff, 0x01]).await;
}

#[tokio::test]
async fn the_first_frame_must_be_a_small_hello() {
    let authority = Authority::new();
    let server = authority.tls(NodeRole::Server);
    let address = echo(server, 9).await;
    let tls = authority.tls(NodeRole::Slave);
    let check = async |bytes: &[u8], want: &str| {
        let stream = TcpStream::connect(address).await.unwrap();
        let name = rustls::pki_types::ServerName::try_from("dkc").unwrap();
        let stream =
            tls.connector(Alpn::Slave).connect(name, tokio::io::BufReader::new(stream)).await.unwrap();
        let (mut frames, _sender) = {
            let mut stream = stream;
            stream.write_all(bytes).await.unwrap();
            stream.flush().await.unwrap();
            connection::open(stream.into(), WIRE_VERSION)
        };
        let answer = frames.next_frame().await.unwrap();
        assert_eq!(answer.kind, Kind::Refused);
        let refusal = Refusal::decode(&answer.body).unwrap();
        assert!(refusal_words(&refusal).contains(want), "{refusal:?}");
    };
    check(&[0, 1, 0, 0, WIRE_VERSION, 1], "at most 4096").await;
    let too_new = format!("supports only wire version {WIRE_VERSION}");
    check(&[0, 0, 0, 12, WIRE_VERSION + 1, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0], &too_new).await;
    check(&[0, 0, 0, 12, WIRE_VERSION, 10, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0], "expected Hello, received Request")
        .await;
    check(&[0, 0, 0, 12, WIRE_VERSION, 99, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0], "kind 99 is unknown").await;
    check(&[0, 0, 0, 3, WIRE_VERSION], "shorter than a frame's header").await;
    check(&[0, 0, 0, 12, WIRE_VERSION, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0], "invalid Hello").await;
}

#[tokio::test]
async fn a_link_connects_on_demand_reconnects_and_backs_off_after_failures() {
    let authority = Authority::new();
    let tls = authority.tls(NodeRole::Slave);
    let identity = tls.identity();
    let peers = Peers::new(tls, Alpn::Slave, Arc::new(move || hello_of(identity)));
    let address = echo(authority.tls(NodeRole::Server), 9).await;
    let link = peers.link(&target(address));
    assert!(!link.state().is_connected);
    assert!(link.current().is_err(), "the first ask only begins the attempt");
    let client = link.client().await.unwrap();
    assert!(link.state().is_connected);
    client.close("test");
    let until = Instant::now() + LIMIT;
    let again = loop {
        match link.client().await {
            Ok(again) => break again,
            Err(error) => assert!(Instant::now() < until, "{error}"),
        }
        tokio::task::yield_now().await;
    };
    assert_eq!(request(&again, b"x").await.unwrap(), b"x"[..]);

    let link = peers.link(&target(free_address()));
    let first = link.client().await.err().unwrap().to_string();
    assert!(first.contains("refused"), "{first}");
    // During the backoff, the same error is returned immediately without a new attempt.
    assert_eq!(link.client().await.err().unwrap().to_string(), first);
    assert_eq!(link.state().error, Some(first));
}

#[tokio::test]
async fn a_link_that_reconnects_still_gets_the_answers_to_requests_in_flight() {
    let authority = Authority::new();
    let tls = authority.tls(NodeRole::Server);
    let listener = bind_any(tls.clone(), 9).await;
    let address = listener.local_address().unwrap();
    let (gate, accepted) = (Arc::new(Semaphore::new(0)), Arc::new(AtomicUsize::new(0)));
    let (opened, counted) = (gate.clone(), accepted.clone());
    tokio::spawn(listener.run(Arc::new(AdmitAll(tls.identity())), move |mut connection| {
        counted.fetch_add(1, Ordering::SeqCst);
        let opened = opened.clone();
        async move {
            while let Ok(batch) = connection.frames.next_batch().await {
                for frame in batch {
                    let (sender, opened) = (connection.sender.clone(), opened.clone());
                    tokio::spawn(async move {
                        if frame.body == b"late"[..] {
                            let _ = opened.acquire().await;
                        }
                        let _ = sender.send(Kind::Answer, frame.id, frame.group, &frame.body);
                    });
                }
            }
        }
    }));
    let tls = authority.tls(NodeRole::Slave);
    let identity = tls.identity();
    let peers = Peers::new(tls, Alpn::Slave, Arc::new(move || hello_of(identity)));
    let link = peers.link(&target(address));
    let (answer, answered) = oneshot::channel();
    let body = |out: &mut BytesMut| out.extend_from_slice(b"late");
    let old = link.client().await.unwrap();
    old.submit(Kind::Request, GroupId(3), Instant::now() + LIMIT, Box::new(answer), body);
    drop(old);
    peers.reconnect().await;
    assert_eq!(accepted.load(Ordering::SeqCst), 2);
    assert_eq!(request(&link.client().await.unwrap(), b"x").await.unwrap(), b"x"[..]);
    gate.add_permits(1);
    assert_eq!(answered.await.unwrap().unwrap().body, b"late"[..]);
}

#[tokio::test]
async fn another_node_behind_the_address_is_not_accepted() {
    let authority = Authority::new();
    let address = echo(authority.tls(NodeRole::Server), 9).await;
    let tls = authority.tls(NodeRole::Slave);
    let wanted = authority.identity(NodeRole::Server).node;
    let wrong = Target { node: Some(wanted), ..target(address) };
    let error = Client::connect(&tls, Alpn::Slave, &wrong, &hello_of(tls.identity())).await.err().unwrap();
    assert!(error.to_string().contains(&format!("expected node {wanted}")), "{error}");
}

#[tokio::test]
async fn nodes_negotiate_the_newest_common_version_or_report_the_mismatch() {
    let authority = Authority::new();
    let with_versions =
        |oldest, newest| authority.tls_speaking(VersionRange::new(oldest, newest), NodeRole::Server);
    let (old, new, next) = (with_versions(1, 1), with_versions(1, 2), with_versions(2, 3));
    let check = async |opening: &Arc<Tls>, accepting: &Arc<Tls>, want: Option<u8>| {
        let address = echo(accepting.clone(), 9).await;
        match (open(opening, Alpn::Peer, address).await, want) {
            (Ok(client), Some(want)) => {
                assert_eq!(client.wire_version(), want);
                assert_eq!(request(&client, b"frames").await.unwrap(), b"frames"[..], "they say it, too");
            }
            (Err(error), None) => {
                let error = error.to_string();
                assert!(error.contains("speaks none of this program's wire versions"), "{error}");
            }
            (got, want) => panic!("{:?} instead of {want:?}", got.map(|client| client.wire_version())),
        }
    };
    for (one, other, want) in [
        (&old, &old, Some(1)),
        (&old, &new, Some(1)),
        (&new, &new, Some(2)),
        (&new, &next, Some(2)),
        (&next, &next, Some(3)),
        (&old, &next, None),
    ] {
        check(one, other, want).await;
        check(other, one, want).await;
    }
    let message = next.check_names(&[b"dkc-peer/1".as_slice()]).unwrap_err().to_string();
    assert_eq!(message, "no common wire version: the peer speaks 1, this program 2 to 3");
    next.check_names(&[b"dkc-peer/9".as_slice(), b"dkc-peer/3"]).unwrap();
}
