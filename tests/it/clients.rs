//! Tests common clients of both protocols against a slave of a real cluster. Each client is a program in
//! `tests/clients` that makes its own checks.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

use crate::backup::Two;
use crate::loopback::Loopback;
use crate::support::shared::free_port;
use crate::support::wait_for;

/// Debian's Python, which has the client packages. Another `python3` in the path may lack them.
pub const PYTHON: &str = "/usr/bin/python3";
/// The packages that `tests/install` installs.
const NODE_PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/target/node/node_modules");
const PYTHONPATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/target/python");
/// The environment in which Python and Node.js find the client libraries.
pub const LIBRARIES: [(&str, &str); 3] =
    [("NODE_PATH", NODE_PATH), ("PYTHONPATH", PYTHONPATH), ("PYTHONDONTWRITEBYTECODE", "1")];

/// Runs a client, and shows its output if it fails.
#[track_caller]
pub fn runs(program: &str, args: &[&str]) -> String {
    let output = Command::new(program).args(args).envs(LIBRARIES).output().expect(program);
    let text =
        format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{program} {args:?}: {text}");
    text
}

#[test]
#[ignore = "needs Redis"]
fn applications_of_one_host_use_two_clusters_side_by_side() {
    let two = Two::started(0);
    let loopback = &two.loopback;
    let ports = [free_port(), free_port()];
    for (id, port) in ports.iter().enumerate() {
        loopback.ok(&format!("register slave -n c{id} --host 127.0.0.1 --id {id}"));
        loopback.ok(&format!("register pair --id {id} --protocol redis --spread --listen 127.0.0.1:{port}"));
    }
    loopback.ok("deploy --yes");
    (0..2).for_each(|id| drop(loopback.ok(&format!("start slave --id {id} --yes"))));
    let ask = |id: usize, args: &[&str]| {
        let port = ports[id].to_string();
        runs("redis-cli", &[&["-p", &port], args].concat()).trim().to_owned()
    };
    (0..2).for_each(|id| assert_eq!(ask(id, &["SET", "shared", &format!("c{id}")]), "OK"));
    // Stopping one cluster does not affect the other.
    loopback.ok("stop slave --id 0 --yes");
    loopback.ok("stop cluster -n c0 --yes --confirm c0");
    assert_eq!(ask(1, &["GET", "shared"]), "c1");
    let status = loopback.run("status --short");
    let status = String::from_utf8_lossy(&status.stdout);
    assert!(status.contains("c0: stopped") && status.contains("slave 1: running"), "{status}");
    loopback.ok("start cluster -n c0 --yes");
    loopback.ok("start slave --id 0 --yes");
    assert_eq!(ask(0, &["GET", "shared"]), "c0");
}

#[test]
#[ignore = "needs Python and Redis"]
fn common_clients_of_both_protocols_work_with_a_slave() {
    let loopback = Loopback::registered(1);
    let (redis, memcached) = (free_port().to_string(), free_port().to_string());
    loopback.ok("register slave -n c0 --host 127.0.0.1");
    loopback.ok(&format!("register pair --id 0 --listen 127.0.0.1:{memcached}"));
    loopback.deploy();
    loopback.ok("start cluster -n c0 --yes");
    loopback.ok("start slave --id 0 --yes");
    let connect = |port: &str| {
        let address = format!("127.0.0.1:{port}");
        wait_for(&address, Duration::from_secs(30), || TcpStream::connect(&address).ok())
    };
    let mut open = connect(&memcached);
    let mut check = |sent: &str, want: &str| {
        open.write_all(sent.as_bytes()).expect("it is open");
        let mut output = vec![0; want.len()];
        open.read_exact(&mut output).expect("an answer");
        assert_eq!(String::from_utf8_lossy(&output), want);
    };
    check("set open 0 0 1\r\nx\r\n", "STORED\r\n");
    // The slave applies all the other pairs without a restart.
    loopback.ok(&format!(
        "register pair --id 0 --protocol redis --spread --namespace other --listen 127.0.0.1:{redis}"
    ));
    // This token keeps the pair from selecting database 2.
    loopback.ok("token issue -n c0 --namespace other-2 --yes");
    // All keys of this namespace are in one slot, so they can change together.
    let together = free_port().to_string();
    loopback.ok(&format!(
        "register pair --id 0 --protocol redis --namespace {{app}} --listen 127.0.0.1:{together}"
    ));
    // Pairs that listen beyond loopback use TLS. The first line of the output contains only the password.
    let (redis_tls, memcached_tls) = (free_port().to_string(), free_port().to_string());
    let protected = |protocol: &str, port: &str| {
        let line = format!("register pair --id 0 --protocol {protocol} --listen 0.0.0.0:{port} --password");
        let password = loopback.ok(&line).lines().next().expect("a line").to_owned();
        assert_eq!(password.len(), 43, "{password}");
        let again = format!("pair 0.0.0.0:{port} of slave 0: already registered");
        assert_eq!(loopback.ok(&line).trim(), again);
        password
    };
    let redis_password = protected("redis", &redis_tls);
    let memcached_password = protected("memcache", &memcached_tls);
    let output = loopback.ok("deploy --yes");
    assert!(output.contains("reload, no restart: pairs on c0-slave0"), "{output}");
    check("delete open\r\n", "DELETED\r\n");
    for port in [&redis, &memcached, &together, &redis_tls, &memcached_tls] {
        connect(port);
    }
    runs(PYTHON, &["tests/clients/redis_client.py", &redis]);
    runs(PYTHON, &["tests/clients/memcached_client.py", &memcached]);
    runs(PYTHON, &["tests/clients/together.py", &together]);
    for package in ["redis", "redis-4"] {
        runs("node", &["tests/clients/redis_client.js", &redis, &together, package]);
    }
    runs("node", &["tests/clients/memcached_client.js", &memcached]);
    runs("node", &["tests/clients/binary_client.js", &memcached]);
    let authority = loopback.stage.state().join("c0.pem").display().to_string();
    std::fs::write(&authority, loopback.run("tls show -n c0 --ca").stdout).expect("written");
    let tls = [&redis_tls, &redis_password, &memcached_tls, &memcached_password, &authority];
    runs(PYTHON, &[&["tests/clients/tls_clients.py"], &tls.map(String::as_str)[..]].concat());
    let over_tls =
        ["--tls", "--cacert", &authority, "-p", &redis_tls, "-a", &redis_password, "--no-auth-warning"];
    assert_eq!(runs("redis-cli", &[&over_tls[..], &["STRLEN", "{p}large"]].concat()).trim(), "768000");
    // The inventory, its journals and the audit log, and the directories of the nodes.
    let places = [loopback.stage.inventory().display().to_string(), loopback.data()];
    for password in [&redis_password, &memcached_password] {
        let found = Command::new("grep").args(["-rlF", "-e", password]).args(&places).output().expect("grep");
        assert_eq!(String::from_utf8_lossy(&found.stdout), "", "files with the password");
    }
    let cli = |args: &[&str]| runs("redis-cli", &[&["-p", &redis], args].concat());
    assert_eq!(cli(&["SET", "by-cli", "v"]).trim(), "OK");
    assert_eq!(cli(&["-3", "HGETALL", "{j}h"]).trim(), "a 1\nb 2");
    assert!(cli(&["--scan", "--pattern", "by-*"]).contains("by-cli"));
    assert!(cli(&["--bigkeys"]).contains("Sampled"));
    let bench = ["-p", &redis, "-n", "2000", "-c", "10", "-P", "8", "-q"];
    let output = runs("redis-benchmark", &bench);
    for test in [
        "PING_INLINE",
        "SET",
        "GET",
        "INCR",
        "LPUSH",
        "LRANGE_600",
        "SADD",
        "HSET",
        "ZADD",
        "ZPOPMIN",
        "SPOP",
        "MSET",
    ] {
        assert!(output.contains(test), "{test} is not in {output}");
    }
    assert!(!output.contains("Error"), "{output}");
}
