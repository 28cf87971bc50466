//! A ring of real servers that is too large for a slave to be connected to all.

use serde_json::Value;

use crate::applications::{ask, slaves};
use crate::here::Here;

const SERVERS: usize = 17;

#[test]
fn a_slave_serves_by_a_few_connections_while_servers_restart_in_waves() {
    let here = Here::bare(SERVERS);
    for host in 2..=4 {
        here.ok(&format!("register host --local --data-dir {}-{host} 127.0.0.{host}", here.data()));
    }
    let members = Vec::from_iter((0..SERVERS).map(|at| format!("127.0.0.{}:{}", at % 4 + 1, here.port(at))));
    here.ok(&format!("register cluster -n c0 --tablets 2 {}", members.join(" ")));
    here.ok("modify config -n c0 log_segment_bytes=8388608 request_deadline_ms=30000");
    let [port] = slaves(&here, [("c0", "default")]);
    assert_eq!(ask(&port, "set count 0"), "OK");
    let status = here.ok(&format!(r#"daemon ctl --dir {}/c0-slave0 '{{"do":"status"}}'"#, here.data()));
    let status: Value = serde_json::from_str(&status).unwrap();
    let links = status["status"]["role"]["slave"]["servers"].as_array().expect("its links").len();
    assert!(links < SERVERS - 2, "{status}");
    assert_eq!(here.ok("status slave --short").trim(), "slave 0: running");

    let said = std::thread::scope(|scope| {
        let restart = scope.spawn(|| here.ok("restart cluster -n c0 --rolling --at-once 4 --yes"));
        for count in (1..).take_while(|_| !restart.is_finished()) {
            assert_eq!(ask(&port, "incr count"), count.to_string());
            std::thread::sleep(std::time::Duration::from_millis(100));
        }
        restart.join().unwrap()
    });
    assert!(said.contains("turns of up to 4 servers"), "{said}");
    here.ok("stop slave --id 0 --yes");
}
