//! Tests who can reach an application's keys: passwords, Unix sockets and certificates.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::os::unix::fs::MetadataExt;

use dkc_net::redis_client::{ClientTls, connect};
use rcgen::generate_simple_self_signed;
use serde_json::Value;

use crate::applications::{LIMIT, slaves};
use crate::backup::client::Client;
use crate::loopback::Loopback;
use crate::register_app::is_stored_in;
use crate::support::lab::Lab;
use crate::support::shared::free_port;
use crate::support::wait_for;
use crate::true_answers::last;

const PASSWORD: &str = "from/the@secret:store";

/// Runs `register app` or `modify app`, and returns its first connection.
fn connection(loopback: &Loopback, line: &str) -> Value {
    let printed = loopback.dkc(&format!("{line} --yes -o json")).ok().never_says(PASSWORD).stdout;
    serde_json::from_str::<Value>(&printed).expect("JSON")[0].take()
}

fn saved(loopback: &Loopback, name: &str, text: &str) -> String {
    let path = loopback.stage.state().join(name);
    std::fs::write(&path, text).expect("written");
    path.display().to_string()
}

#[test]
fn a_new_redis_application_has_a_password_unless_it_is_declined() {
    let (loopback, [shop, jobs, open]) = (Loopback::running(1), [(); 3].map(|()| free_port().to_string()));
    let register = |name: &str, port: &str, options: &str| {
        connection(&loopback, &format!("register app {name} --on 127.0.0.1 --listen {port} {options}"))
    };
    let first = register("shop", &shop, "--quota 64MiB");
    let (password, mut client) = (first["password"].as_str().expect("a password"), Client::to(&shop));
    assert_eq!(first["url"], format!("redis://default:{password}@127.0.0.1:{shop}"));
    assert!(last(&mut client, "get card").starts_with("-NOAUTH"));
    assert!(last(&mut client, &format!("auth {password} ; config get maxmemory")).contains("67108864"));
    loopback.ok("deploy --dry-run --exit-code");
    loopback.dkc("register app shop --on 127.0.0.1 --no-password --yes").exits(4).says("a password");

    let file = saved(&loopback, "jobs.password", &format!("{PASSWORD}\r\n"));
    let given = register("jobs", &jobs, &format!("--sentinel main --password-file {file}"));
    assert_eq!(
        [&given["test"], &given["sentinel"], &given["password"]],
        [&"passed".into(), &"main".into(), &Value::Null]
    );
    let master =
        last(&mut Client::to(&jobs), &format!("auth {PASSWORD} ; sentinel get-master-addr-by-name main"));
    assert!(master.contains(&jobs), "{master}");
    for _ in 0..2 {
        connection(&loopback, &format!("modify app shop --password-file {file} --keep-old-password"));
    }
    assert_eq!([password, PASSWORD].map(|it| last(&mut Client::to(&shop), &format!("auth {it}"))), ["OK"; 2]);
    loopback.dkc(&format!("modify app shop --password-env {PASSWORD} --yes")).exits(2).never_says(PASSWORD);
    std::fs::remove_file(file).expect("removed");
    assert!(
        !is_stored_in(loopback.stage.inventory(), PASSWORD)
            && !is_stored_in(&loopback.stage.state(), PASSWORD)
    );

    register("blog", &open, "--no-password");
    assert_eq!(last(&mut Client::to(&open), "set k v"), "OK");
    loopback.dkc("unregister app blog --dry-run").ok().says("--no-password");
    let advice = "modify app '{blog}' -n c0 --password";
    loopback
        .dkc("check")
        .says(&format!("every user of the host can use {{blog}} at 127.0.0.1:{open}"))
        .says(advice);
    assert_eq!(connection(&loopback, advice)["test"], "passed");
    loopback.dkc("check").never_says("every user of the host");
    loopback.ok("undo");
    loopback.dkc("apply config --dry-run").ok().says("serves {blog} without a password");
    loopback.ok("undo");
    for (name, protocol) in [("site", "redis"), ("site-2", "memcache")] {
        let listen = format!("127.0.0.1:{}", free_port());
        loopback.ok(&format!(
            "register pair --id 0 --namespace {name} --spread --protocol {protocol} --listen {listen}"
        ));
    }
    loopback.dkc("check").says("site-2 is also a Redis database of site");
    loopback.dkc("unregister app blog --dry-run").ok().says("other pending changes of c0-slave0");

    loopback.ok(&format!(
        "register pair --id 0 --namespace {{shop}} --listen 127.0.0.1:{} --no-password",
        free_port()
    ));
    loopback.dkc("deploy --yes").exits(5).says("serves {shop} without a password");
    loopback.prompt().line("list apps").expect("partly open");
}

#[test]
fn a_memcached_application_has_a_password_on_request_and_needs_no_tls_for_it() {
    let (loopback, port) = (Loopback::running(1), free_port());
    let wiki =
        connection(&loopback, &format!("register app wiki --on 127.0.0.1 --memcached --listen {port}"));
    assert_eq!([&wiki["namespace"], &wiki["test"]], ["wiki", "passed"]);
    assert_eq!(wiki["url"], format!("memcached://127.0.0.1:{port}"));
    let protected = connection(&loopback, "modify app wiki --password");
    assert_eq!(protected["test"], "passed");
    loopback.dkc("data wiki count").ok().says("0 ");

    let login = format!("default {}", protected["password"].as_str().expect("a password"));
    let mut client = TcpStream::connect(("127.0.0.1", port)).expect("a connection");
    write!(client, "get k\r\nset login 0 0 {}\r\n{login}\r\n", login.len()).expect("sent");
    let mut replies = *b"CLIENT_ERROR unauthenticated\r\nSTORED\r\n";
    client.read_exact(&mut replies).expect("replies");
    assert_eq!(&replies, b"CLIENT_ERROR unauthenticated\r\nSTORED\r\n");
    loopback.ok("restart slave --id 0 --yes");
    client.write_all(b"set k 0 0 1\r\nv\r\n").and_then(|()| client.shutdown(Shutdown::Write)).expect("sent");
    assert_eq!(std::io::read_to_string(client).expect("a reply"), "STORED\r\n");
    loopback.dkc("unregister app wiki --dry-run").ok().says("--spread --memcached").says("--password");
}

#[test]
fn a_new_unix_socket_admits_only_a_named_group() {
    let (loopback, sockets) = (Loopback::registered(1), tempfile::tempdir().expect("a directory"));
    slaves(&loopback, [("c0", "default")]);
    let path = sockets.path().join("app.sock");
    let pair = format!("pair --id 0 --listen {}", path.display());
    let deployed = || {
        loopback.ok("deploy --yes");
        std::fs::metadata(&path).map(|file| (file.mode() & 0o777, file.gid())).expect("the socket")
    };
    loopback.dkc(&format!("register {pair} --namespace app")).ok().says("only the slave's user");
    loopback.ok("--yes -c 'deploy; restart slave --id 0'");
    let (mode, own_group) = deployed();
    assert_eq!(mode, 0o600);
    loopback.ok(&format!("modify {pair} --socket-group no-such-group"));
    loopback.dkc("deploy --yes").says("this host has no group no-such-group");
    assert_eq!(std::fs::metadata(&path).expect("the socket").mode() & 0o777, 0o600);
    let group = if nix::unistd::geteuid().is_root() { own_group + 1 } else { own_group };
    loopback.ok(&format!("modify {pair} --socket-group {group}"));
    assert_eq!(deployed(), (0o660, group));
    loopback.ok("--yes -c 'stop slave --id 0; start slave --id 0'");
    assert_eq!(deployed(), (0o660, group));
    loopback.ok(&format!("modify {pair} --reset socket-group"));
    assert_eq!(deployed().0, 0o600);
    loopback
        .dkc("register pair --id 0 --listen 127.0.0.1:1 --socket-group www")
        .exits(2)
        .says("only a Unix socket");
}

/// Returns whether a client that trusts these certificates completes a handshake.
fn trusts(port: u16, pem: &str) -> bool {
    let (address, tls) =
        (format!("127.0.0.1:{port}").parse().unwrap(), ClientTls::with_trusted(pem.as_bytes()));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(connect(&address, Some(tls.expect("certificates")))).is_ok()
}

#[test]
fn clients_keep_connecting_through_a_new_authority_and_a_renewal_of_their_own_certificate() {
    let (loopback, [api, own]) = (Loopback::running(1), [free_port(), free_port()]);
    let renew = || {
        let made = generate_simple_self_signed(["127.0.0.1".to_owned()]).expect("a certificate");
        (saved(&loopback, "own.pem", &(made.cert.pem() + &made.signing_key.serialize_pem())), made.cert.pem())
    };
    let file = saved(&loopback, "own.pem", "not yet issued");
    let register = format!("register app own --on 127.0.0.1 --tls --listen {own} --cert-file {file}");
    let failed = loopback.dkc(&format!("{register} --yes")).says("no certificate in PEM");
    assert_ne!(failed.status, 0);
    let (_, first) = renew();
    connection(&loopback, &register);
    connection(&loopback, &format!("register app api --on 127.0.0.1 --tls --listen {api}"));
    let authorities = || loopback.dkc("tls show -n c0 --ca").ok().stdout;
    let old = authorities();
    assert!(trusts(own, &first) && !trusts(own, &old));
    let (_, second) = renew();
    wait_for("the renewed certificate", LIMIT, || trusts(own, &second).then_some(()));
    saved(&loopback, "own.pem", "half written");
    let reports_it = || loopback.dkc("status").stderr.contains(&format!("renew {file}")).then_some(());
    wait_for("status to report the file", LIMIT, reports_it);
    let (_, second) = renew();
    wait_for("the repaired certificate", LIMIT, || trusts(own, &second).then_some(()));
    assert_eq!(reports_it(), None);

    loopback.ok("tls rotate -n c0 --ca --prepare --yes");
    let both = authorities();
    assert!(trusts(api, &old) && trusts(api, &both));
    loopback.ok("deploy --dry-run --exit-code");
    loopback.dkc("tls rotate -n c0 --ca --yes").ok().says("the prepared one");
    assert!(!trusts(api, &old) && trusts(api, &both) && trusts(api, &authorities()) && trusts(own, &second));
}

#[test]
fn a_quota_follows_an_application_to_the_new_primary() {
    let (loopback, port) = (Loopback::running(1), free_port().to_string());
    loopback.ok(&format!("register app shop --on 127.0.0.1 --listen {port} --no-password --yes"));
    loopback.ok(&format!("standby create -n c0 --as c1 127.0.0.1:{} --yes", free_port()));
    loopback.ok("--yes -c 'modify config -c c0 quotas={shop}:1MiB:refuse; apply config -c c0'");
    loopback
        .dkc("standby promote c1 --yes")
        .ok()
        .says("{shop} has a quota of 1 MiB (refuse) in c0, and from now on");
    let has_limit = |bytes: &str| {
        let is_set = || last(&mut Client::to(&port), "config get maxmemory").contains(bytes);
        wait_for("the quota", LIMIT, || is_set().then_some(()));
    };
    has_limit("1048576");
    let evicting = loopback.dkc("modify app shop --quota 2MiB:lru --dry-run");
    evicting.ok().says("changes from refuse to lru; to keep it, write :refuse");
    loopback.ok("modify app shop --quota 2MiB --yes");
    has_limit("2097152");
    loopback.ok("deploy --dry-run --exit-code");
}

#[test]
fn the_new_primary_takes_the_applications_with_their_urls_and_outlives_the_old_one() {
    let (loopback, [shop, wiki, own]) = (Loopback::running(1), [(); 3].map(|()| free_port().to_string()));
    let file = saved(&loopback, "password", PASSWORD);
    connection(
        &loopback,
        &format!("register app shop --on 127.0.0.1 --listen {shop} --password-file {file} --quota 8MiB"),
    );
    connection(&loopback, &format!("register app wiki --on 127.0.0.1 --listen {wiki} --memcached"));
    let ask = |line: &str| last(&mut Client::to(&shop), &format!("auth {PASSWORD} ; {line}"));
    assert_eq!(ask("select 3 ; set stock 10"), "OK");
    loopback.ok(&format!("standby create -n c0 --as c1 127.0.0.1:{} --yes", free_port()));
    loopback.dkc("replace c0 c1 --yes").exits(4).says("c1 is not a primary");
    loopback.dkc("standby promote c1 --yes").ok().says("replace c0 c1");
    loopback
        .dkc("destroy cluster -n c0 --with-slaves --dry-run")
        .ok()
        .says("to keep them, first: replace c0 c1");
    loopback.dkc("replace c0 --to c1 --dry-run").ok().says("--apps-to c1");
    loopback.kill_node("c0-0");
    loopback
        .dkc("replace c0 with c1 --yes")
        .exits(1)
        .says("tls revoke -n c0")
        .never_says("has not taken over");
    assert_eq!(ask("select 3 ; decr stock"), "9");
    assert!(ask("config get maxmemory").contains("8388608"));
    assert!(last(&mut Client::to(&shop), "get stock").starts_with("-NOAUTH"));
    assert!(
        crate::support::exchange(wiki.parse().unwrap(), "set a 0 0 1\r\nb\r\nquit\r\n").contains("STORED")
    );
    loopback.dkc("data usage shop").ok().says("stock");
    loopback.dkc("list apps").ok().never_says("c0");
    loopback.dkc("replace c0 c1 --yes").ok().says("no applications");
    loopback.ok("register app shop --on 127.0.0.1 --dry-run --exit-code");
    loopback.ok("deploy -n c1 --dry-run --exit-code");

    // A cluster with a slave of its own on that host, and with other keys.
    let third = format!("register cluster -n c2 --replicas 1 --tablets 2 127.0.0.1:{}", free_port());
    loopback.ok(&format!("--yes -c '{third}; deploy -n c2; start cluster -n c2'"));
    loopback.ok(&format!("register app own -n c2 --on 127.0.0.1 --listen {own} --no-password --yes"));
    let refused = loopback.dkc("replace c1 c2 --yes").exits(5).says("c2 has not taken over from c1").stderr;
    assert_eq!(ask("select 3 ; get stock"), "9");
    let word =
        refused.split("--confirm ").nth(1).and_then(|rest| rest.split_whitespace().next()).expect("a word");
    loopback.ok(&format!("replace c1 c2 --confirm {word}"));
    assert_eq!([ask("select 3 ; dbsize"), last(&mut Client::to(&own), "ping")], ["0", "PONG"]);
    loopback.ok("tls revoke -n c2 --slave 0 --yes");
    loopback.dkc("replace c2 c1 --yes").exits(4).says("its slave 0 is revoked");
}

#[test]
#[ignore = "needs root for a lab"]
fn a_socket_takes_its_group_from_its_directory_under_both_kinds_of_systemd() {
    let lab = Lab::up(2, &[1, 2]);
    lab.sh("h1", "echo 'dkc ALL=(ALL) NOPASSWD:ALL' > /etc/sudoers.d/dkc").ok();
    lab.sh("h2", "loginctl enable-linger dkc").ok();
    lab.dkc("launch c0 h1 --no-slaves --accept-new --yes").ok();
    lab.dkc("register host --accept-new h2").ok();
    for (id, host) in ["h1", "h2"].into_iter().enumerate() {
        lab.sh(host, "install -d -o dkc -g www-data -m 755 /var/lib/shop").ok();
        let pair = "--protocol redis --one-slot --listen /var/lib/shop/s --socket-group www-data";
        lab.dkc(&format!("-c 'register slave -n c0 --host {host}; register pair --id {id} {pair}'")).ok();
        lab.dkc("deploy --yes").says("user dkc is not in the group www-data");
        lab.sh(host, "chmod g+s /var/lib/shop").ok();
        lab.dkc(&format!("--yes -c 'deploy; start slave --id {id}'")).ok();
        let ping_as =
            |user| lab.on(host, &["runuser", "-u", user, "--", "redis-cli", "-s", "/var/lib/shop/s", "ping"]);
        ping_as("www-data").ok().prints("PONG");
        ping_as("nobody").says("Permission denied");
    }
}

#[test]
fn a_standby_does_not_open_the_keys_that_its_primary_protects() {
    let loopback = Loopback::running(1);
    connection(&loopback, &format!("register app shop --on 127.0.0.1 --listen {}", free_port()));
    loopback.ok(&format!("standby create -n c0 --as c1 127.0.0.1:{} --yes", free_port()));
    let open = format!("register app shop -n c1 --on 127.0.0.1 --listen {} --no-password --yes", free_port());
    assert_ne!(loopback.dkc(&open).says("password").status, 0);
    loopback.ok("register slave --cluster c1 --host 127.0.0.1 --id 7");
    loopback.ok(&format!("register pair --id 7 --namespace {{shop}} --listen 127.0.0.1:{}", free_port()));
    loopback.dkc("deploy -n c1 --yes").exits(5).says("serves {shop} without a password");
}
