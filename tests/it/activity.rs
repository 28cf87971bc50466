//! Tests that `top` names the key and the client that make a cluster slow.

use std::process::{Child, Command, Stdio};
use std::time::Duration;

use serde_json::Value;

use crate::loopback::{Loopback, exchange};
use crate::support::shared::free_port;
use crate::support::wait_for;

/// A client program that ends with the test.
struct Client(Child);

impl Client {
    fn start(program: &str, port: u16, arguments: &str) -> Client {
        let mut command = Command::new(program);
        command.args(["-p", &port.to_string()]).args(arguments.split(' ')).stdout(Stdio::null());
        Client(command.spawn().expect("redis-tools is installed"))
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
#[ignore = "needs Redis"]
fn top_names_a_client_that_keeps_reading_a_large_key_among_ordinary_load() {
    let (loopback, port) = (Loopback::registered(1), free_port());
    loopback.ok("register slave --cluster c0 --host 127.0.0.1");
    loopback.ok(&format!("register pair --id 0 --protocol redis --spread --listen 127.0.0.1:{port}"));
    loopback.deploy();
    loopback.ok("start cluster -n c0 --yes");
    loopback.ok("start slave --id 0 --yes");
    let push = format!("RPUSH feed:all{}\r\n", format!(" secret{}", "x".repeat(534)).repeat(100));
    // Every command is slow, so that the test does not depend on the machine's speed.
    let filled =
        exchange(port, &format!("{}CONFIG SET slowlog-log-slower-than 0\r\nQUIT\r\n", push.repeat(10)));
    assert!(filled.ends_with(":1000\r\n+OK\r\n+OK\r\n"), "{filled}");

    let _ordinary =
        Client::start("redis-benchmark", port, "-c 2 -n 1000000 -r 100000 -q GET user:__rand_int__");
    let _looping = Client::start("redis-cli", port, "-r 100000 -i 0.02 LRANGE feed:all 0 -1");
    let address = wait_for("the looping client", Duration::from_secs(60), || {
        let clients = exchange(port, "CLIENT LIST\r\nQUIT\r\n");
        let line = clients.lines().find(|line| line.contains("cmd=lrange"))?;
        Some(line.split_once(" addr=")?.1.split(' ').next()?.to_owned())
    });
    wait_for("top names the key and the client", Duration::from_secs(60), || {
        let output = loopback.run("top -n c0 --count 1 -o jsonl").stdout;
        assert!(!String::from_utf8_lossy(&output).contains("secret"));
        let activity = &serde_json::from_slice::<Value>(&output).expect("JSON")["activity"];
        let is_named = activity["hot_keys"][0]["key"] == "feed:all"
            && activity["big_keys"][0]["bytes"].as_u64() >= Some(540_000)
            && activity["busy_clients"][0]["client"] == *address
            && activity["slow_commands"][0]["took_us"].is_u64();
        is_named.then_some(())
    });

    let mut top = loopback.terminal(&["top", "-n", "c0"]);
    let screen = top.expect_screen("? help").screen();
    let has_line =
        |title: &str, text: &str| screen.lines().any(|line| line.starts_with(title) && line.contains(text));
    assert!(has_line("big key", "feed:all") && has_line("busy client", &address), "{screen}");
    top.type_text("a").expect_screen("Esc back").type_text("q");
    assert_eq!(top.ends(), 0);
}
