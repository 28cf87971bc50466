//! Tests that a running node applies new parameters without a restart, and refuses those that it cannot
//! apply.

use std::io::Read;
use std::net::TcpStream;

use dkc_base::ids::Namespace;
use dkc_cluster::config::{LogFormat, NodeConfig, Parameters, ReadPolicy, Switch, paths};
use dkc_cluster::control::{ControlReply, ControlRequest, DataRequest};
use dkc_kv::{Command, Expiry, Key, Read as KeyRead, Reply, StoreMode, Write};

use crate::lab::{Lab, Server, TIMEOUT, wait_for};
use crate::metrics::fetch;
use crate::shared::free_port;

fn reload(server: &Server, change: impl FnOnce(&mut Parameters)) -> Vec<String> {
    server.reconfigure(change);
    match server.ask(&ControlRequest::Reload) {
        ControlReply::Reloaded { changed } => changed,
        other => panic!("{other:?}"),
    }
}

/// Returns the parameters that the node reports as in use.
fn in_use(server: &Server) -> Parameters {
    let text = server.try_node_status().and_then(|status| status.config_in_use).expect("a status");
    NodeConfig::parse(&text, "in use").expect("a good one").parameters
}

fn serves_metrics(port: u16) -> bool {
    fetch(port, "/metrics").is_some_and(|output| output.starts_with("HTTP/1.1 200 OK"))
}

#[test]
fn a_server_reloads_reloadable_parameters_and_refuses_the_rest() {
    let lab = Lab::bootstrapped(1, 2, |_| {});
    let server = &lab.servers[0];
    let pid = server.pid();
    assert!(server.meta().is_automerge);
    assert_eq!(reload(server, |parameters| parameters.automerge = Switch::Off), ["automerge"]);
    wait_for("automerge is off", || !server.meta().is_automerge);
    let reloads = || server.log().matches("configuration reloaded").count();
    assert_eq!(reloads(), 1);
    assert_eq!(reload(server, |parameters| parameters.log_level = "warn".into()), ["log_level"]);
    assert_eq!(reloads(), 1, "it is logged at level info");
    assert_eq!(reload(server, |parameters| parameters.log_level = "info".into()), ["log_level"]);
    assert_eq!(reloads(), 2);
    assert_eq!(reload(server, |_| {}), Vec::<String>::new());

    // The whole reload is refused, so the one parameter that could be reloaded is not applied either.
    server.reconfigure(|parameters| (parameters.heartbeat_ms, parameters.automerge) = (70, Switch::On));
    let refused = |want: &str| match server.ask(&ControlRequest::Reload) {
        ControlReply::Error { message, is_outcome_unknown: false, .. } => {
            assert!(message.contains(want), "{message}")
        }
        other => panic!("{other:?}"),
    };
    refused("not reloaded: heartbeat_ms differ from what is in use and need a restart; nothing was changed");
    std::fs::write(server.directory.join(paths::CONFIG), "version: 1\n").expect("written");
    refused("node.yaml:1:1: missing field");
    let now = in_use(server);
    assert_eq!((now.heartbeat_ms, now.automerge), (75, Switch::Off));
    assert!(!server.meta().is_automerge);
    assert_eq!(server.pid(), pid, "it runs on");
    assert_eq!(server.status().tablets_without_leader, []);
}

#[test]
fn a_slave_applies_reloaded_limits_to_open_connections_too() {
    let lab = Lab::bootstrapped(1, 2, |_| {});
    let (slave, listen) = lab.slave(|_| {});
    let idle = || {
        let stream = TcpStream::connect(&listen).expect("the slave listens");
        stream.set_read_timeout(Some(TIMEOUT)).expect("a limit");
        stream
    };
    let mut before = idle();
    let changed = reload(&slave, |parameters| {
        (parameters.client_idle_timeout_ms, parameters.connections_max) = (1_000, 16);
    });
    assert_eq!(changed, ["connections_max", "client_idle_timeout_ms"]);
    let mut end = [0];
    assert_eq!(before.read(&mut end).expect("closed, not reset"), 0, "closed for its silence");
    // Raise the timeout again, so that the next connections stay open while they are counted.
    assert_eq!(reload(&slave, |parameters| parameters.client_idle_timeout_ms = 600_000).len(), 1);
    let connections = || slave.try_node_status().map(|status| status.connections);
    wait_for("the closed connection's place", || connections() == Some(0));
    let mut open: Vec<TcpStream> = (0..16).map(|_| idle()).collect();
    wait_for("all of them stand", || connections() == Some(16));
    let mut output = String::new();
    idle().read_to_string(&mut output).expect("an answer");
    assert!(output.to_lowercase().contains("too many"), "{output}");
    assert_eq!(reload(&slave, |parameters| parameters.connections_max = 17), ["connections_max"]);
    open.push(idle());
    wait_for("one more stands", || connections() == Some(17));
}

/// The timeouts are so long that a lease outlasts the test. While the other servers are frozen, the leader
/// can read under its lease, but cannot serve a read that needs a quorum.
#[test]
fn a_reload_switches_from_lease_reads_to_quorum_reads() {
    let lab = Lab::bootstrapped(3, 1, |parameters| {
        parameters.read = ReadPolicy::Lease;
        // The first vote request may arrive before the replicas are open. The bootstrap leaves enough time
        // for a second one.
        (parameters.heartbeat_ms, parameters.election_timeout_min_ms) = (1_000, 14_000);
        (parameters.election_timeout_max_ms, parameters.request_deadline_ms) = (15_000, 1_000);
    });
    let key = Key { namespace: Namespace::default(), bytes: "k".into() };
    let (mode, expiry) = (StoreMode::Set, Expiry::Never);
    let store = Write::Store { key: key.clone(), mode, flags: 0, expiry, value: "v".into() };
    let data = |command| ControlRequest::Data(DataRequest::Command(command));
    let reads = |server: &Server| {
        let reply = server.ask(&data(Command::Read(KeyRead::Get { key: key.clone() })));
        matches!(reply, ControlReply::Data(Reply::Record(_)))
    };
    let leads = |server: &&Server| {
        let status = server.status();
        status.tablets.iter().any(|tablet| tablet.leader == Some(status.node_id))
    };
    wait_for("a leader", || lab.servers.iter().any(|server| leads(&server)));
    let leader = lab.servers.iter().find(leads).expect("a leader");
    assert!(matches!(leader.ask(&data(Command::Write(store))), ControlReply::Data(Reply::Stored { .. })));
    let others = || lab.servers.iter().filter(|server| server.directory != leader.directory);
    others().for_each(Server::pause);
    assert!(reads(leader), "by its lease");
    assert_eq!(reload(leader, |parameters| parameters.read = ReadPolicy::Index), ["read"]);
    assert!(!reads(leader), "nobody confirms that it leads");
    others().for_each(|server| server.signal(nix::sys::signal::Signal::SIGCONT));
    wait_for("a majority confirms", || reads(leader));
}

#[test]
fn a_server_reloads_its_logging_queues_and_metrics_port_and_logs_json_lines() {
    let lab = Lab::bootstrapped(1, 2, |_| {});
    let server = &lab.servers[0];
    let changed = reload(server, |parameters| {
        (parameters.log_segment_bytes, parameters.tablet_queue_max) = (8 << 20, 100);
        parameters.log_format = LogFormat::Json;
    });
    assert_eq!(changed, ["tablet_queue_max", "log_segment_bytes", "log_format"]);
    let is_logged =
        || server.log().lines().any(|line| line.starts_with('{') && line.contains("configuration reloaded"));
    wait_for("a line of JSON", is_logged);
    let line = server.log().lines().find(|line| line.starts_with('{')).expect("a line").to_owned();
    let event: serde_json::Value = serde_json::from_str(&line).expect("JSON");
    assert_eq!(event["fields"]["message"], "configuration reloaded", "{line}");
    assert_eq!(reload(server, |parameters| parameters.log_format = LogFormat::Text), ["log_format"]);
    let last = server.log().lines().last().unwrap_or_default().to_owned();
    assert!(!last.starts_with('{') && last.contains("configuration reloaded"), "{last}");

    let (one, other) = (free_port(), free_port());
    assert_eq!(reload(server, |parameters| parameters.metrics_port = one), ["metrics_port"]);
    wait_for("it tells its metrics", || serves_metrics(one));
    assert_eq!(reload(server, |parameters| parameters.metrics_port = other), ["metrics_port"]);
    wait_for("it tells them on the other port", || serves_metrics(other));
    assert!(!serves_metrics(one), "the first port is closed");
}

#[test]
fn a_slave_reloads_its_memory_limit_and_metrics_port() {
    let lab = Lab::bootstrapped(1, 2, |_| {});
    let (slave, _) = lab.slave(|_| {});
    let free = || match slave.ask(&ControlRequest::Metrics) {
        ControlReply::Text(text) => {
            let line =
                text.lines().find(|line| line.starts_with("dkc_slave_memory_free_bytes ")).expect("a metric");
            line.rsplit(' ').next().and_then(|number| number.parse::<u64>().ok()).expect("a number")
        }
        other => panic!("{other:?}"),
    };
    assert_eq!(free(), 256 << 20);
    assert_eq!(reload(&slave, |parameters| parameters.slave_memory_bytes = 16 << 20), ["slave_memory_bytes"]);
    assert_eq!(free(), 16 << 20);

    let port = free_port();
    assert_eq!(reload(&slave, |parameters| parameters.slave_metrics_port = port), ["slave_metrics_port"]);
    wait_for("it tells its metrics", || serves_metrics(port));
    assert_eq!(reload(&slave, |parameters| parameters.slave_metrics_port = 0), ["slave_metrics_port"]);
    wait_for("the port is closed", || !serves_metrics(port));
}
