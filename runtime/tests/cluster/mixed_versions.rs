//! Tests a cluster in the middle of an upgrade, in which one server uses an earlier wire version.
//! Applications are unaffected, whichever server leads.

use dkc_cluster::config::PairCache;
use dkc_cluster::control::{ControlReply, ControlRequest};
use dkc_cluster::wire::{WIRE_VERSION, WIRE_VERSION_OLDEST};
use dkc_kv::Reply;
use dkc_net::tls::TEST_WIRE_NEWEST;

use super::lab::{Lab, Server, wait_for};
use super::slave::{Application, metric};

/// There are several keys per tablet, so that a multi-get has reads that can be batched.
const KEYS: usize = 60;
const TABLETS: u16 = 6;

fn names() -> impl Iterator<Item = String> {
    (0..KEYS).map(|key| format!("key-{key:02}"))
}

/// Writes every key with a new value, and reads all of them at once.
fn writes_and_reads(application: &mut Application, value: &str) {
    let keys: Vec<String> = names().collect();
    let length = value.len();
    for key in &keys {
        application.check(&format!("set {key} 0 0 {length}\r\n{value}\r\n"), "STORED\r\n");
    }
    let values: String = keys.iter().map(|key| format!("VALUE {key} 0 {length}\r\n{value}\r\n")).collect();
    application.check(&format!("get {}\r\n", keys.join(" ")), &format!("{values}END\r\n"));
}

/// Writes some keys through a server while the slave has them cached, and checks that the application still
/// sees the new values.
fn check_cache_invalidation(application: &mut Application, slave: &Server, other: &Server, value: &str) {
    let hits = || metric(slave, "dkc_slave_cache_hits_total");
    for key in names().step_by(10) {
        wait_for("the slave answers from its cache", || {
            let before = hits();
            application.get(&key).is_some() && hits() > before
        });
        wait_for("a write", || matches!(other.set(&key, value), ControlReply::Data(Reply::Stored { .. })));
        wait_for("the new value", || application.get(&key).as_deref() == Some(value));
    }
}

/// Returns the number of tablets that a server reports as led by itself.
fn led_tablets(server: &Server) -> usize {
    let Some(status) = server.try_status() else { return 0 };
    status.tablets.iter().filter(|tablet| tablet.leader == Some(status.node_id)).count()
}

/// The wire versions of a node's connections to a server, from its log.
fn wire_versions_with(node: &Server, server: &Server) -> Vec<String> {
    let address = server.entry.address.to_string();
    let log = node.log();
    let connected = log.lines().filter(|line| line.contains("connected") && line.contains(&address));
    connected.filter_map(|line| Some(line.split("wire=").nth(1)?.trim().to_owned())).collect()
}

#[test]
fn a_server_of_the_previous_release_serves_with_the_others_and_leads() {
    let mut lab = Lab::new(3, TABLETS, |_| {});
    let before = format!("{TEST_WIRE_NEWEST}={}", WIRE_VERSION_OLDEST);
    lab.servers[0].start_under(&["env", &before]);
    lab.servers[1..].iter_mut().for_each(Server::start);
    lab.servers.iter().for_each(Server::wait_until_responsive);
    lab.found();
    lab.wait_for_leaders();
    // The TTL is so long that the slave can learn of other clients' writes only from the servers.
    let cache = PairCache { bytes: 1 << 20, ttl_ms: 3_600_000 };
    let (slave, listen) = lab.slave_with(|_| {}, Some(cache));
    let mut application = Application::connect(&listen);
    let (older, newer) = (&lab.servers[0], &lab.servers[1..]);

    wait_for("each server leads", || lab.servers.iter().all(|server| led_tablets(server) > 0));
    writes_and_reads(&mut application, "mixed");
    application.check("mg none\r\nmg key-00 v R30\r\n", "EN\r\nVA 5\r\nmixed\r\n");
    check_cache_invalidation(&mut application, &slave, &newer[0], "by others");
    for server in newer {
        server.ask(&ControlRequest::PrepareStop);
    }
    wait_for("the older one leads every tablet", || led_tablets(older) == usize::from(TABLETS));
    check_cache_invalidation(&mut application, &slave, &newer[0], "by others, led by the older one");
    writes_and_reads(&mut application, "led by the older one");

    let check = |node: &Server, server: &Server, want: u8| {
        let versions = wire_versions_with(node, server);
        let is_right = !versions.is_empty() && versions.iter().all(|wire| *wire == want.to_string());
        assert!(is_right, "{versions:?} instead of {want}\n{}", node.log());
    };
    check(&slave, older, WIRE_VERSION_OLDEST);
    check(&newer[0], older, WIRE_VERSION_OLDEST);
    check(&newer[0], &newer[1], WIRE_VERSION);
    check(&slave, &newer[0], WIRE_VERSION);
    // A server closes the connection if it receives a frame that its wire version does not have.
    assert!(!older.log().contains("frame refused"), "{}", older.log());
}
