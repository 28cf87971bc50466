//! A ring of real servers that is too large for every node to be connected to all.

use std::path::Path;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};

use crate::applications::{LIMIT, ask, slaves};
use crate::loopback::Loopback;
use crate::support::program::preinstall;
use crate::support::shared::free_port;
use crate::support::wait_for;

const SERVERS: usize = 17;

/// Starts the cluster, and returns it with the port of its slave. One port stays free for another server.
fn large(tablets: u16) -> (Loopback, String) {
    let loopback = Loopback::bare(SERVERS + 1);
    for host in 2..=4 {
        let root = format!("{}-{host}", loopback.data());
        loopback.ok(&format!("register host --local --data-dir {root} 127.0.0.{host}"));
        preinstall(Path::new(&root));
    }
    let members =
        Vec::from_iter((0..SERVERS).map(|at| format!("127.0.0.{}:{}", at % 4 + 1, loopback.port(at))));
    loopback.ok(&format!("register cluster -n c0 --tablets {tablets} {}", members.join(" ")));
    loopback.ok("modify config -n c0 log_segment_bytes=8388608 request_deadline_ms=30000");
    let [port] = slaves(&loopback, [("c0", "default")]);
    assert_eq!(ask(&port, "set count 0"), "OK");
    (loopback, port)
}

#[test]
#[ignore = "needs Redis"]
fn a_large_ring_restarts_in_waves_and_status_finds_its_faults() {
    let (loopback, port) = large(2);
    a_slave_serves_by_a_few_connections_while_servers_restart_in_waves(&loopback, &port);
    status_uses_a_roll_call_and_inspects_the_hosts_of_unusual_servers(&loopback);
    loopback.ok("stop slave --id 0 --yes");
}

fn a_slave_serves_by_a_few_connections_while_servers_restart_in_waves(loopback: &Loopback, port: &str) {
    let status =
        loopback.ok(&format!(r#"daemon ctl --dir {}/c0-slave0 '{{"do":"status"}}'"#, loopback.data()));
    let status: Value = serde_json::from_str(&status).unwrap();
    let links = status["status"]["role"]["slave"]["servers"].as_array().expect("its links").len();
    assert!(links < SERVERS - 2, "{status}");
    assert_eq!(loopback.ok("status slave --short").trim(), "slave 0: running");

    let output = std::thread::scope(|scope| {
        let restart = scope.spawn(|| loopback.ok("restart cluster -n c0 --rolling --at-once 4 --yes"));
        for count in (1..).take_while(|_| !restart.is_finished()) {
            assert_eq!(ask(port, "incr count"), count.to_string());
            std::thread::sleep(Duration::from_millis(100));
        }
        restart.join().unwrap()
    });
    assert!(output.contains("rounds of up to 4 servers"), "{output}");
}

/// The directory of a server.
fn server_directory(loopback: &Loopback, number: usize) -> String {
    let host = if number.is_multiple_of(4) { String::new() } else { format!("-{}", number % 4 + 1) };
    format!("{}{host}/c0-{number}", loopback.data())
}

fn status_uses_a_roll_call_and_inspects_the_hosts_of_unusual_servers(loopback: &Loopback) {
    let problems = |form: &str| {
        let report: Value =
            serde_json::from_str(&loopback.ok(&format!("status cluster {form} -o json"))).unwrap();
        let describe =
            |it: &Value| format!("{} {}", it["subject"].as_str().unwrap(), it["what"].as_str().unwrap());
        Vec::from_iter(report[0]["troubles"].as_array().expect("its troubles").iter().map(describe))
    };
    let wait_until_reported = |form: &str, wanted: &[&str]| {
        let is_reported = |output: &[String], want: &&str| output.iter().any(|it| it.starts_with(want));
        wait_for(&format!("status {form} says {wanted:?}"), LIMIT, || {
            let output = problems(form);
            (output.len() == wanted.len() && wanted.iter().all(|want| is_reported(&output, want)))
                .then_some(())
        });
    };

    // The shell cannot log in to the fourth host, on which no server is a voter of the meta group.
    let path = loopback.stage.inventory().join("inventory.yaml");
    let inventory = std::fs::read_to_string(&path).unwrap();
    let mut closed: serde_yaml::Value = serde_yaml::from_str(&inventory).unwrap();
    let fourth = &mut closed["hosts"]["127.0.0.4"];
    (fourth["local"], fourth["port"]) = (false.into(), free_port().into());
    std::fs::write(&path, serde_yaml::to_string(&closed).unwrap()).unwrap();
    wait_until_reported("", &[]);
    wait_until_reported(
        "--long",
        &["No.3 works, but", "No.7 works, but", "No.11 works, but", "No.15 works, but"],
    );
    std::fs::write(&path, &inventory).unwrap();

    let file = |number: usize, name: &str| format!("{}/{name}", server_directory(loopback, number));
    let read = |path: &str| std::fs::read_to_string(path).unwrap();
    let kill =
        |path: String| kill(Pid::from_raw(read(&path).trim().parse().unwrap()), Signal::SIGKILL).unwrap();
    let config = read(&file(5, "node.yaml"));
    assert!(config.contains("request_deadline_ms: 30000"), "{config}");
    std::fs::write(file(5, "node.yaml"), config.replace("deadline_ms: 30000", "deadline_ms: 20000")).unwrap();
    std::fs::remove_file(file(6, "node.yaml")).unwrap();
    std::fs::remove_file(file(7, "tls/node.pem")).unwrap();
    kill(file(8, "run/dkcd.pid"));
    kill(file(9, "run/daemon.lock"));
    let wanted = [
        "No.5 its node.yaml was changed by hand",
        "No.6 its node.yaml is gone",
        "No.7 it has no readable certificate",
        "No.8 its supervisor has exited",
        "No.9 was killed once",
    ];
    wait_until_reported("--long", &wanted);
    wait_until_reported("", &wanted);
}

#[test]
#[ignore = "needs Redis"]
fn a_server_knows_of_all_others_and_is_connected_to_a_few() {
    let (loopback, port) = large(4);
    let output = |number: usize, request: &str| {
        let status =
            loopback.ok(&format!("daemon ctl --dir {} '{request}'", server_directory(&loopback, number)));
        serde_json::from_str::<Value>(&status).unwrap()["status"]["role"]["server"].take()
    };
    let down = |number: usize| {
        let members = output(number, r#"{"do":"status"}"#)["members"].take();
        let members = members.as_array().cloned().unwrap_or_default();
        let down = members.iter().filter(|member| member["is_up"] == false);
        (members.len(), Vec::from_iter(down.filter_map(|member| member["node"]["number"].as_u64())))
    };
    // With twelve replicas, five servers have none. At least two of those five are not voters of the meta
    // group.
    let has_no_tablet = |number: &usize| output(*number, r#"{"do":"status"}"#)["tablets"] == json!([]);
    let [watcher, victim, ..] = Vec::from_iter((4..SERVERS).filter(has_no_tablet))[..] else { panic!("two") };
    wait_for("it hears of all", LIMIT, || (down(watcher) == (SERVERS, vec![])).then_some(()));
    let brief = output(watcher, r#"{"do":"status","is_brief":true}"#);
    assert_eq!(
        (&brief["is_brief"], brief["members"].as_array().map(Vec::len)),
        (&json!(true), Some(4)),
        "{brief}"
    );
    assert_eq!(brief["health"]["peers"].as_array().map(Vec::len), Some(3), "{brief}");
    let status = loopback.ok("status cluster");
    assert!(status.contains("every tablet has 3 of 3 replicas; tolerates 1 failure"), "{status}");
    let long = loopback.ok("status cluster --long -o json");
    assert_eq!(long.matches("\"is_up\"").count(), SERVERS * SERVERS, "scripts get all members of each");

    loopback.ok(&format!("stop cluster -n c0 --no {victim} --yes"));
    wait_for("it hears of the one that is down", LIMIT, || {
        (down(watcher) == (SERVERS, vec![victim as u64])).then_some(())
    });
    loopback.ok(&format!("start cluster -n c0 --no {victim} --yes"));
    loopback.ok(&format!("grow -n c0 127.0.0.2:{} --yes", loopback.port(SERVERS)));
    let status = loopback.ask(0, r#"{"do":"status"}"#);
    assert_eq!(status["status"]["program"]["disk"]["meta"], 6, "the leader has computed the placement");
    // Remove a voter of the meta group.
    loopback.ok("shrink -n c0 --no 0 --yes");
    wait_for("it hears of the new ring", LIMIT, || (down(watcher) == (SERVERS, vec![])).then_some(()));
    loopback.ok("backup create -n c0 --yes");
    let ran = loopback.ok("bench --own-slave --idle-slaves 40 --seconds 1 --clients 2 --keys 9 -o json");
    assert!(ran.contains("\"errors\": 0,") && !ran.contains("\"operations\": 0,"), "{ran}");
    assert_eq!(ask(&port, "incr count"), "1");
    loopback.ok("stop slave --id 0 --yes");
}
