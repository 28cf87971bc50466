//! An application is connected, extended to a second host, and given a new password.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;

use dkc_net::redis_client::{ClientTls, connect, log_in};
use serde_json::Value;

use crate::loopback::Loopback;
use crate::support::program::preinstall;
use crate::support::shared::free_port;

fn field<'a>(connection: &'a Value, name: &str) -> &'a str {
    connection[name].as_str().unwrap_or_else(|| panic!("{connection} has no {name}"))
}

/// Returns whether a client can log in with the printed address and CA file.
fn accepts(connection: &Value, password: &str) -> bool {
    while_logged_in(connection, password, || ()).is_some()
}

/// Calls `work` while a client is logged in. Returns `None` if the password is refused.
fn while_logged_in<T>(connection: &Value, password: &str, work: impl FnOnce() -> T) -> Option<T> {
    let pem = std::fs::read(field(connection, "ca_file")).expect("the CA file");
    let tls = ClientTls::with_trusted(&pem).expect("a certificate");
    let address = field(connection, "address").parse().expect("an address");
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime").block_on(async {
        let mut stream = connect(&address, Some(tls)).await.expect("a connection");
        log_in(&mut stream, Some("default"), password.as_bytes()).await.expect("a reply").is_none().then(work)
    })
}

/// Returns whether a text file below the directory contains the text.
pub fn is_stored_in(dir: &Path, text: &str) -> bool {
    Command::new("grep").args(["-rqIF", "--", text]).arg(dir).status().expect("grep runs").success()
}

#[test]
fn one_command_connects_an_application_and_its_password_rotates_on_all_hosts() {
    let (loopback, port) = (Loopback::running(1), free_port());
    let connections = |line: &str| -> Vec<Value> {
        let output = loopback.run(&format!("{line} --yes -o json"));
        assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
        serde_json::from_slice(&output.stdout).expect("JSON")
    };
    let register = format!("register app shop --on 127.0.0.1 --tls --listen {port}");
    assert!(!loopback.exits(&format!("{register} --dry-run --exit-code"), 10).contains("rediss:"));
    loopback.exits("modify app shop --password --yes", 3);

    // A plan that fails has saved the password's digest, so it must still print the password.
    std::os::unix::fs::symlink("missing", loopback.dir("c0-slave0")).expect("a link");
    let failed = loopback.run(&format!("{register} --yes -o json"));
    assert!(!failed.status.success());
    let failed: Value = serde_json::from_slice(&failed.stdout).expect("JSON");
    let old = field(&failed[0], "password");
    assert_eq!(field(&failed[0], "url"), format!("rediss://default:{old}@127.0.0.1:{port}"));
    std::fs::remove_file(loopback.dir("c0-slave0")).expect("removed");
    let first = connections(&register).remove(0);
    assert_eq!([field(&first, "namespace"), field(&first, "test")], ["{shop}", "tls_only"]);
    assert!(first["password"].is_null() && accepts(&first, old));
    loopback.ok(&format!("{register} --dry-run --exit-code"));
    loopback.dkc("register app shop --on 127.0.0.1 --spread --dry-run").says("shop would be empty");
    let namesake =
        loopback.exits("register app shop --on 127.0.0.1 --memcached --spread --dry-run --exit-code", 10);
    assert!(namesake.contains("shop is a second application"), "{namesake}");

    // Both hosts are this machine, so the second needs another address.
    preinstall(&loopback.register_second_host());
    let second =
        connections(&format!("register app shop --on 127.0.0.2 --listen 127.0.0.2:{port}")).remove(0);
    let accepted = |password: &str| [&first, &second].map(|connection| accepts(connection, password));
    let rotated = connections("modify app shop --password --keep-old-password");
    assert_eq!(Vec::from_iter(rotated.iter().map(|it| field(it, "test"))), ["passed"; 2]);
    let new = field(&rotated[0], "password");
    assert_eq!([accepted(old), accepted(new)], [[true; 2]; 2]);
    let plan = || loopback.ok("modify app shop --reset old-password --dry-run");
    assert!(while_logged_in(&first, old, plan).unwrap().contains("with the old password of any"));
    connections("modify app shop --reset old-password");
    std::fs::write(field(&first, "ca_file"), "damaged").expect("written");
    assert!(loopback.exits("modify app shop", 1).contains("the connection test failed"));
    loopback.ok("tls rotate --ca --yes");
    assert_eq!([accepted(old), accepted(new)], [[false; 2], [true; 2]]);

    // A second application needs a free port. It reuses the slave, and starts it if necessary.
    let taken =
        loopback.exits(&format!("register app blog --on 127.0.0.1 --listen {} --yes", loopback.port(0)), 4);
    assert!(taken.contains("is in use"), "{taken}");
    loopback.ok("stop slave --id 0 --yes");
    let blog = connections(&format!("register app blog --on 127.0.0.1 --listen {}", free_port())).remove(0);
    assert_eq!((&blog["slave"], field(&blog, "test")), (&first["slave"], "passed"));
    loopback.ok("deploy --dry-run --exit-code");
    for dir in [loopback.stage.inventory().to_owned(), loopback.stage.state()] {
        assert!(is_stored_in(&dir, "{shop}") && !is_stored_in(&dir, old) && !is_stored_in(&dir, new));
    }
}

#[test]
fn a_password_on_loopback_needs_no_tls_and_its_login_survives_a_restart() {
    let (loopback, port) = (Loopback::running(1), free_port());
    let register = format!("register app shop --on 127.0.0.1 --listen {port} --yes -o json");
    let registered = |option: &str| {
        let output = loopback.run(&format!("{register} {option}"));
        assert!(output.status.success(), "{option}: {}", String::from_utf8_lossy(&output.stderr));
        serde_json::from_slice::<Value>(&output.stdout).expect("JSON")[0].take()
    };
    let connect = || BufReader::new(TcpStream::connect(("127.0.0.1", port)).expect("a connection"));
    let ask = |client: &mut BufReader<TcpStream>, line: &str| {
        let mut reply = Vec::new();
        let _ = write!(client.get_mut(), "{line}\r\n").and_then(|()| client.read_until(b'\n', &mut reply));
        String::from_utf8_lossy(&reply).trim_end().to_owned()
    };
    let public = format!("register app api --on 127.0.0.1 --password --listen 0.0.0.0:{port} --yes");
    assert!(String::from_utf8_lossy(&loopback.run(&public).stderr).contains("needs --tls"));

    let first = registered("--password");
    let (password, mut client) = (field(&first, "password"), connect());
    assert_eq!(field(&first, "url"), format!("redis://default:{password}@127.0.0.1:{port}"));
    assert_eq!(field(&first, "test"), "passed");
    assert!(ask(&mut client, "INCR n").starts_with("-NOAUTH"));
    assert_eq!(ask(&mut client, &format!("AUTH {password}")), "+OK");
    let mut stranger = connect();
    assert!(ask(&mut stranger, "INCR n").starts_with("-NOAUTH"));
    loopback.ok("restart slave --id 0 --yes");
    assert_eq!(ask(&mut client, "INCR n"), ":1");
    assert!(!ask(&mut stranger, "INCR n").starts_with(':'));
    loopback.ok("deploy --dry-run --exit-code");
    assert!(field(&registered(""), "url").starts_with("redis://"));

    let strict = registered("--tls");
    assert!(accepts(&strict, password));
    assert_ne!(ask(&mut connect(), &format!("AUTH {password}")), "+OK");
    registered("--password");
    assert!(accepts(&strict, password), "TLS stays possible");
    assert_eq!(ask(&mut connect(), &format!("AUTH {password}")), "+OK");

    let second = format!("register pair --id 0 --namespace {{shop}} --listen 127.0.0.1:{}", free_port());
    loopback.dkc(&second).exits(4).says("need a password").says("--no-password");
    let undo =
        format!("register app shop -n c0 --on 127.0.0.1 --one-slot --listen 127.0.0.1:{port} --password");
    loopback.dkc("unregister app shop --dry-run").ok().says(&undo);
    loopback.ok(&format!("{second} --no-password"));
}

#[test]
fn an_application_is_used_limited_and_removed_by_its_name() {
    let loopback = Loopback::running(1);
    let ports = [free_port(), free_port()];
    for (name, port) in ["shop", "blog"].into_iter().zip(ports) {
        loopback.ok(&format!("register app {name} --on 127.0.0.1 --listen {port} --no-password --yes"));
    }
    loopback.ok("data shop set cart full");
    loopback
        .dkc("data shop user set web 'on >word ~cart +get'")
        .ok()
        .says(&format!("modify pair --id 0 --listen 127.0.0.1:{} --password", ports[0]))
        .never_says(&ports[1].to_string());
    loopback.ok("data --namespace {shop}-2 set other yes");
    loopback
        .dkc("data shop export")
        .ok()
        .says(r#"{"database":2,"key":{"text":"other"}"#)
        .says("lacks the users");
    loopback
        .dkc("data shop export --format memcached")
        .exits(1)
        .says("the keys of database 2")
        .says("{shop}-2");
    let rdb = format!("export --format rdb --to {}", loopback.stage.state().join("dump.rdb").display());
    loopback.dkc(&format!("data shop {rdb}")).ok().says("lacks the users").never_says("database");
    loopback.dkc("data blog export").ok().never_says("lacks");
    loopback.dkc("-c 'use shop; data print cart'").ok().says("full").never_says("warning");
    loopback
        .dkc("-c 'use namespace shop; data count'")
        .exits(4)
        .says("shop is another namespace than {shop}");
    for line in ["set cart empty", "run hset cart tea 1", "export"] {
        loopback
            .dkc(&format!("data --namespace shop {line}"))
            .exits(4)
            .says("has its keys in {shop}, not in shop");
    }
    loopback.dkc("data shop count").ok().says("Redis database 2 has 1 more key");
    loopback.dkc("token issue --namespace shop --yes").exits(4).says("--namespace '{shop}'");
    loopback.dkc("token issue --namespace shop-1 --yes").exits(4).says("--namespace '{shop}-1'");
    loopback.dkc("data --namespace shop-2 count").exits(4).says("has its keys in {shop}-2, not in shop-2");
    loopback.ok("token issue --namespace {shop} --yes");
    loopback.dkc("modify app shop --quota 64MiB:lru --yes").ok().never_says("other pending changes");
    loopback.ok("modify config -c c0 log_level=warn");
    loopback.dkc("modify app blog --quota 32MiB --yes").ok().says("other pending changes of c0-0");
    loopback.ok("apply config -c c0 --dry-run --exit-code");
    loopback.prompt().line("list apps").expect("32 MiB (refuse)").expect("64 MiB (lru)");
    loopback.dkc("status shop --short").ok().says("slave 0: running");

    let listens = || ports.map(|port| TcpStream::connect(("127.0.0.1", port)).is_ok());
    loopback.dkc("unregister app shop --yes").ok().says("its keys stay");
    assert_eq!(listens(), [false, true]);
    loopback.dkc("unregister app blog --yes").ok().says("removes slave 0");
    assert_eq!((listens(), loopback.ok("list slave").trim()), ([false, false], ""));
    loopback.exits("unregister app blog --yes", 3);
    loopback.dkc("data print --namespace {shop} cart").ok().says("full");
}

#[test]
fn a_slave_with_many_applications_serves_their_databases_after_a_restart() {
    let loopback = Loopback::running(1);
    let sockets = tempfile::tempdir().expect("a directory");
    let socket = |number: u32| sockets.path().join(format!("{number}.sock"));
    let pair = |number| {
        let name = format!("customer-{number:04}-production-eu-central-sessions");
        let listen = socket(number);
        format!(
            "register pair --id 0 --protocol redis --spread --namespace {name} --listen {}",
            listen.display()
        )
    };
    let pairs = Vec::from_iter((0..75).map(pair)).join("; ");
    loopback.ok(&format!("-c 'register slave -n c0 --host 127.0.0.1 --id 0; {pairs}'"));
    loopback.ok("--yes -c 'deploy -n c0; start slave --id 0; restart slave --id 0'");
    loopback.ok("deploy --dry-run --exit-code");
    let mut client = std::os::unix::net::UnixStream::connect(socket(74)).expect("a connection");
    client.write_all(b"SELECT 15\r\nINCR n\r\nQUIT\r\n").expect("sent");
    assert_eq!(std::io::read_to_string(client).expect("replies"), "+OK\r\n:1\r\n+OK\r\n");
}
