//! Failovers of upstreams with Sentinels and of Redis Clusters, with real `redis-server` processes.

use std::net::SocketAddr;
use std::process::{Child, Stdio};

use dkc_cluster::control::{ControlRequest, WorkerStatus};

use super::*;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

struct Server {
    address: SocketAddr,
    process: Child,
    client: Answers,
    _directory: tempfile::TempDir,
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Redis processes connect to each other from 127.0.0.1, so each has to announce its own address.
impl Server {
    async fn start_at(address: SocketAddr, config: &str) -> Server {
        let directory = tempfile::tempdir().unwrap();
        let config = format!("bind {}\nport {}\n{config}\n", address.ip(), address.port());
        std::fs::write(directory.path().join("redis.conf"), &config).unwrap();
        let mut command = std::process::Command::new("redis-server");
        command.current_dir(&directory).arg("redis.conf").stdout(Stdio::null());
        let process = command.args(config.contains("sentinel ").then_some("--sentinel")).spawn().unwrap();
        let until = Instant::now() + LIMIT;
        let mut stream = TcpStream::connect(address).await;
        while stream.is_err() && Instant::now() < until {
            tokio::time::sleep(POLL_INTERVAL).await;
            stream = TcpStream::connect(address).await;
        }
        Server { address, process, client: Answers::new(stream.unwrap()), _directory: directory }
    }

    async fn redis(config: &str) -> Server {
        let address = free_address();
        let ip = address.ip();
        Server::start_at(address, &format!("repl-diskless-sync-delay 0\nreplica-announce-ip {ip}\n{config}"))
            .await
    }

    async fn sentinel_at(address: SocketAddr, primary: SocketAddr, config: &str) -> Server {
        let monitor = format!("sentinel monitor main {} 1", host_and_port(primary));
        Server::start_at(address, &format!("{monitor}\nsentinel announce-ip {}\n{config}", address.ip()))
            .await
    }

    async fn cluster_node() -> (Server, u16) {
        let address = free_address();
        let taken = std::net::TcpListener::bind(address).unwrap();
        let bus = std::net::TcpListener::bind((address.ip(), 0)).unwrap().local_addr().unwrap().port();
        drop(taken);
        let config = format!(
            "cluster-enabled yes\ncluster-port {bus}\ncluster-announce-ip {}\nrepl-diskless-sync-delay 0\n\
             repl-ping-replica-period 1",
            address.ip()
        );
        (Server::start_at(address, &config).await, bus)
    }

    async fn ask(&mut self, line: &str) -> String {
        redis(&mut self.client, line).await
    }

    async fn wait_for(&mut self, line: &str, want: &str) {
        wait_for(&mut self.client, line, want).await;
    }
}

fn host_and_port(address: SocketAddr) -> String {
    format!("{} {}", address.ip(), address.port())
}

/// Repeats a command until its answer contains this text.
async fn wait_for(client: &mut Answers, line: &str, want: &str) {
    let until = Instant::now() + LIMIT;
    loop {
        let got = redis(client, line).await;
        if got.contains(want) {
            return;
        }
        assert!(Instant::now() < until, "{line}: {got}, not {want}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The first result of `INCR` that is not an error. An error changes nothing, but a wrong result is kept.
async fn incremented(client: &mut Answers, key: &str) -> String {
    let until = Instant::now() + LIMIT;
    loop {
        let got = redis(client, &format!("INCR {key}")).await;
        if !got.starts_with("-ERR only the upstream") || Instant::now() > until {
            return got;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

pub(super) async fn slave_of(address: SocketAddr, access: UpstreamAccess) -> (TestSlave, Answers) {
    let store = Store::at_time_of_day();
    let script = move |_: NodeId, request: &Request, tablet: TabletId| store.carry_out(request, tablet);
    let change = |pairs: &mut Vec<Pair>| {
        let pair = pairs.iter_mut().find(|pair| pair.protocol == Protocol::Redis).unwrap();
        let address = address.to_string().parse().unwrap();
        pair.upstream = Some(Upstream { address, writes: UpstreamWrites::Cluster });
        pair.upstream_access = access.if_any();
    };
    let slave =
        TestSlave::start_pairs(Cluster::start(3, 4, script).await, Parameters::default(), change).await;
    let client = Answers::new(TcpStream::connect(&slave.redis).await.unwrap());
    (slave, client)
}

fn through_sentinel() -> UpstreamAccess {
    UpstreamAccess { sentinel: Some("main".into()), ..UpstreamAccess::default() }
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn a_sentinel_failover_is_followed_when_the_configured_host_dies_and_returns_empty() {
    let mut primary = Server::redis("").await;
    let mut replica = Server::redis(&format!("replicaof {}", host_and_port(primary.address))).await;
    primary.ask("MSET before 1000 after 1000 returned 1000").await;
    replica.wait_for("GET returned", "1000").await;
    primary.wait_for("INFO replication", "state=online").await;
    let mut first = Server::sentinel_at(free_address(), primary.address, "").await;
    let mut second = Server::sentinel_at(free_address(), primary.address, "").await;
    first.wait_for("SENTINEL sentinels main", &format!("port {} ", second.address.port())).await;
    second.wait_for("SENTINEL replicas main", "master-link-status ok").await;
    let (_slave, mut client) = slave_of(first.address, through_sentinel()).await;
    assert_eq!(incremented(&mut client, "before").await, ":1001");

    let (old_primary, old_sentinel) = (primary.address, first.address);
    drop((primary, first));
    second.wait_for("SENTINEL failover main", "+OK").await;
    second.wait_for("SENTINEL get-master-addr-by-name main", &host_and_port(replica.address)).await;
    assert_eq!(incremented(&mut client, "after").await, ":1001");

    // The host returns. Its Redis is empty and calls itself a primary, and its Sentinel agrees.
    let _empty = Server::start_at(old_primary, "").await;
    let _outdated = Server::sentinel_at(old_sentinel, old_primary, "").await;
    let seeds = vec![second.address.to_string().parse().unwrap()];
    let (_restarted, mut other) =
        slave_of(old_sentinel, UpstreamAccess { seeds, ..through_sentinel() }).await;
    // On a loaded machine, the second Sentinel can miss the first refresh. A plain read settles nothing.
    wait_for(&mut other, "GET before", "1000").await;
    assert_eq!(incremented(&mut other, "returned").await, ":1001");
    assert_eq!(incremented(&mut client, "returned").await, ":1001");
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn a_restarted_primary_is_not_trusted_until_a_sentinel_names_it_again() {
    let mut primary = Server::redis("").await;
    primary.ask("MSET before 1000 after 1000").await;
    let sentinel = Server::sentinel_at(free_address(), primary.address, "").await;
    let (_slave, mut client) = slave_of(sentinel.address, through_sentinel()).await;
    assert_eq!(incremented(&mut client, "before").await, ":1001");

    let (old_primary, old_sentinel) = (primary.address, sentinel.address);
    drop((primary, sentinel));
    let _empty = Server::start_at(old_primary, "").await;
    let refused = redis(&mut client, "INCR after").await;
    assert!(refused.starts_with("-ERR only the upstream"), "{refused}");
    let mut promoted = Server::redis("").await;
    promoted.ask("SET after 1000").await;
    let _sentinel = Server::sentinel_at(old_sentinel, promoted.address, "").await;
    assert_eq!(incremented(&mut client, "after").await, ":1001");
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn a_replica_is_not_taken_for_the_primary() {
    let mut server = Server::redis(&format!("replicaof {}", host_and_port(free_address()))).await;
    let sentinel = Server::sentinel_at(free_address(), server.address, "").await;
    let (_slave, mut client) = slave_of(sentinel.address, through_sentinel()).await;
    wait_for(&mut client, "INCR n", "it is a replica, not the primary").await;
    server.ask("REPLICAOF NO ONE").await;
    server.ask("SET n 1000").await;
    assert_eq!(incremented(&mut client, "n").await, ":1001");
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn another_sentinel_is_asked_with_the_sentinel_password_when_the_first_is_down() {
    let files = tempfile::tempdir().unwrap();
    let file = |password: &str| {
        std::fs::write(files.path().join(password), password).unwrap();
        Some(files.path().join(password).display().to_string())
    };
    // This user may not run ROLE.
    let mut primary = Server::redis("user mover on >data ~* +@all -@dangerous").await;
    primary.ask("SET n 1000").await;
    let users = "user default off\nuser watcher on >watch +@all";
    let sentinel = Server::sentinel_at(free_address(), primary.address, users).await;
    let access = |password| UpstreamAccess {
        user: Some("mover".into()),
        password_file: file("data"),
        sentinel_user: Some("watcher".into()),
        sentinel_password_file: file(password),
        seeds: vec![sentinel.address.to_string().parse().unwrap()],
        ..through_sentinel()
    };
    let (_slave, mut client) = slave_of(free_address(), access("watch")).await;
    assert_eq!(incremented(&mut client, "n").await, ":1001");
    let (slave, mut client) = slave_of(sentinel.address, access("wrong")).await;
    wait_for(&mut client, "INCR n", "refuses the password").await;
    let has_failed = |worker: &WorkerStatus| {
        worker.name == format!("upstream {}", slave.redis)
            && worker.state == "retrying"
            && worker.last_error.as_ref().is_some_and(|error| error.contains("refuses the password"))
    };
    let until = Instant::now() + LIMIT;
    loop {
        match crate::tests::pairs::ask(&slave, &ControlRequest::Workers).await {
            ControlReply::Workers(workers) if workers.iter().any(has_failed) => break,
            other => assert!(Instant::now() < until, "{other:?}"),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn a_cluster_failover_is_followed_when_the_configured_node_dies() {
    let ((mut primary, bus), (mut replica, _)) = (Server::cluster_node().await, Server::cluster_node().await);
    primary.ask("CLUSTER ADDSLOTSRANGE 0 16383").await;
    replica.ask(&format!("CLUSTER MEET {} {bus}", host_and_port(primary.address))).await;
    let id = primary.ask("CLUSTER MYID").await;
    replica.wait_for(&format!("CLUSTER REPLICATE {id}"), "+OK").await;
    primary.wait_for("MSET {k}before 1000 {k}after 1000", "+OK").await;
    replica.wait_for("DBSIZE", ":2").await;
    primary.wait_for("CLUSTER SLOTS", &format!(":{} ", replica.address.port())).await;
    let access = UpstreamAccess { cluster: true, ..UpstreamAccess::default() };
    let (_slave, mut client) = slave_of(primary.address, access).await;
    assert_eq!(incremented(&mut client, "{k}before").await, ":1001");

    drop(primary);
    assert_eq!(replica.ask("CLUSTER FAILOVER TAKEOVER").await, "+OK");
    assert_eq!(incremented(&mut client, "{k}after").await, ":1001");
}
