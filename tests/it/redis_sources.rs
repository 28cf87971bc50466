//! Tests migrating from real Redis servers in common configurations, and from their files.

use std::fs;

use crate::applications::{LIMIT, ask, pair, slaves};
use crate::clients::runs;
use crate::export::Redis;
use crate::loopback::Loopback;
use crate::support::shared::free_port;
use crate::support::wait_for;

fn run_command(redis: &Redis, line: &str) -> String {
    ask(&redis.port.to_string(), line)
}

/// A command that needs its key is refused while the upstream is slow, and may be repeated.
#[track_caller]
fn wait_for_reply(port: &str, line: &str, want: &str) {
    wait_for(&format!("{want} to {line}"), LIMIT, || ask(port, line).contains(want).then_some(()));
}

#[test]
#[ignore = "needs Redis"]
fn an_upstream_is_reached_with_tls_a_user_and_a_database_or_the_cause_is_named() {
    let loopback = Loopback::registered(1);
    slaves(&loopback, [("c0", "default")]);
    let (at, port) = (loopback.stage.state().display().to_string(), free_port());
    let certificates = "new='openssl req -x509 -newkey ed25519 -nodes'
        for name in ca other; do $new -subj /CN=$name -keyout $name.key -out $name; done
        $new -subj /CN=redis -keyout key -out crt -CA ca -CAkey ca.key \
            -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE";
    runs("sh", &["-ec", &format!("cd {at}; {certificates}")]);
    let utf16: Vec<u8> = "\u{feff}word\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
    fs::write(format!("{at}/right"), utf16).unwrap();
    fs::write(format!("{at}/wrong"), "guess").unwrap();
    let redis = Redis::with_config(&format!(
        "tls-port {port}\ntls-cert-file {at}/crt\ntls-key-file {at}/key\ntls-auth-clients no
        user mover on >word ~* +@all"
    ));
    ["xadd s 1-1 f v", "xgroup create s g 0", "xreadgroup group g c streams s >"]
        .iter()
        .for_each(|line| drop(run_command(&redis, &format!("-n 3 {line}"))));
    let [valid, guessed, untrusted] =
        [("right", "ca"), ("wrong", "ca"), ("right", "other")].map(|(password, ca)| {
            pair(
                &loopback,
                &format!(
                    "--protocol redis --namespace {password}-{ca} --upstream 127.0.0.1:{port} \
            --upstream-database 3 --upstream-writes both --upstream-user mover \
            --upstream-password-file {at}/{password} --upstream-ca-file {at}/{ca}"
                ),
            )
        });
    loopback.ok("deploy --yes");
    wait_for_reply(&valid, "xpending s g", "1\n1-1\n1-1\nc\n1");
    wait_for_reply(&valid, "xadd s * later v", "-0");
    wait_for_reply(&redis.port.to_string(), "-n 3 xrange s - +", "later");
    wait_for_reply(&guessed, "incr n", "refuses the password");
    wait_for_reply(&untrusted, "incr n", "invalid peer certificate");
}

#[test]
#[ignore = "needs Redis"]
fn keys_come_from_every_master_of_a_cluster_and_from_the_one_that_a_sentinel_names() {
    let loopback = Loopback::registered(1);
    slaves(&loopback, [("c0", "default")]);
    let buses = [free_port(), free_port()];
    let nodes = buses.map(|bus| Redis::with_config(&format!("cluster-enabled yes\ncluster-port {bus}")));
    run_command(&nodes[0], "cluster addslotsrange 0 8000");
    run_command(&nodes[1], "cluster addslotsrange 8001 16383");
    run_command(&nodes[0], &format!("cluster meet 127.0.0.1 {} {}", nodes[1].port, buses[1]));
    let (masters, sentinel) =
        ([Redis::start(), Redis::start()], Redis::with_config("sentinel announce-ip 127.0.0.1"));
    let before = |redis: &Redis, more: &str| {
        pair(&loopback, &format!("--protocol redis --upstream 127.0.0.1:{} {more}", redis.port))
    };
    let spread = before(&nodes[0], "--namespace spread --upstream-cluster");
    let watched = before(&sentinel, "--namespace watched --upstream-sentinel main");
    let second = format!("--id 0 --listen 127.0.0.1:{}", free_port());
    let register = format!("register pair {second} --protocol redis --namespace spread");
    loopback.dkc(&register).ok().says("has an upstream for spread, so only its clients find the keys");
    loopback.dkc(&format!("modify pair {second} --upstream 127.0.0.1:1")).ok().never_says("not copied");
    loopback.dkc(&format!("modify pair {second} --reset upstream")).ok().says("not copied");
    loopback.ok(&format!("unregister pair {second}"));
    loopback.ok("deploy --yes");
    nodes.iter().for_each(|node| wait_for_reply(&node.port.to_string(), "cluster info", "cluster_state:ok"));
    ["a", "b", "c", "{a}x"]
        .iter()
        .for_each(|key| drop(run_command(&nodes[0], &format!("-c set {key} {key}"))));
    assert_eq!(nodes.each_ref().map(|node| run_command(node, "dbsize")), ["2", "2"]);
    wait_for_reply(&spread, "mget a b none c {a}x", "a\nb\n\nc\n{a}x");
    for (number, master) in masters.into_iter().enumerate() {
        run_command(&master, &format!("set {number} there"));
        run_command(&sentinel, "sentinel remove main");
        run_command(&sentinel, &format!("sentinel monitor main 127.0.0.1 {} 1", master.port));
        wait_for_reply(&watched, &format!("get {number}"), "there");
    }

    // A restarted slave finds the other node although the configured one is gone. That node has the key `a`.
    let files = || {
        let all = fs::read_dir(loopback.dir("c0-slave0").join("data")).unwrap().flatten();
        all.filter(|file| file.file_name().to_string_lossy().starts_with("upstream-")).map(|file| file.path())
    };
    let saved = || files().filter_map(|file| fs::read_to_string(file).ok()).collect::<String>();
    let [configured, other] = nodes;
    let other_address = format!("\"127.0.0.1:{}\"", other.port);
    wait_for("the saved nodes", LIMIT, || saved().contains(&other_address).then_some(()));
    // A saved address that now belongs to another cluster is ignored, although that has a higher epoch.
    let foreign = Redis::with_config(&format!("cluster-enabled yes\ncluster-port {}", free_port()));
    run_command(&foreign, "cluster set-config-epoch 100");
    run_command(&foreign, "cluster addslotsrange 0 16383");
    wait_for_reply(&foreign.port.to_string(), "set {a}own foreign", "OK");
    run_command(&other, "set {a}own ours");
    loopback.ok("stop slave --id 0 --yes");
    let file = files().find(|file| fs::read_to_string(file).unwrap().contains(&other_address)).unwrap();
    fs::write(file, format!("[\"127.0.0.1:{}\"]", foreign.port)).unwrap();
    loopback.ok("start slave --id 0 --yes");
    wait_for_reply(&spread, "get {a}own", "ours");
    wait_for("the saved nodes", LIMIT, || saved().contains(&other_address).then_some(()));

    run_command(&other, "config set cluster-require-full-coverage no");
    assert_eq!(run_command(&other, "set {a}later there"), "OK");
    drop(configured);
    loopback.ok("restart slave --id 0 --yes");
    wait_for_reply(&spread, "get {a}later", "there");
    loopback.ok(&format!("modify pair --id 0 --listen 127.0.0.1:{spread} --reset upstream"));
    let refused =
        loopback.dkc("deploy --yes").exits(5).says("no longer serves the keys that only its upstream has");
    loopback.ok(&format!("deploy --confirm {}", crate::recover::word(&refused.stderr)));
    assert!(!saved().contains(&other_address) && !saved().is_empty(), "{}", saved());
}

/// Each type in its small and its large encoding.
const FILL: &str = "for _, size in ipairs{3, 700} do for n = 1, size do
        redis.call('rpush', 'list' .. size, ('x'):rep(n % 50 == 0 and 16378 or n), -n * 1000)
        redis.call('hset', 'hash' .. size, 'f' .. n, n)
        redis.call('sadd', 'set' .. size, n)
        redis.call('zadd', 'sorted' .. size, n / 7, n)
        redis.call('xadd', 'stream' .. size, n, 'f' .. n % 2, n)
        redis.call('pfadd', 'sketch' .. size, n)
    end end";

#[test]
#[ignore = "needs Redis"]
fn an_rdb_file_is_imported_and_skipped_data_is_reported() {
    let (loopback, redis) = (Loopback::registered(1), Redis::start());
    loopback.ok("modify config -n c0 value_max_bytes=1MiB");
    let [port] = slaves(&loopback, [("c0", "default")]);
    redis.cli(&["eval", FILL, "0"], b"");
    for line in
        ["xdel stream3 2", "expireat hash3 9000000000", "setrange huge 9999999 x", "-n 2 set far v", "save"]
    {
        run_command(&redis, line);
    }
    let path = redis.directory.path().join("dump.rdb");
    let (complete, import) = (fs::read(&path).unwrap(), format!("data import -n c0 {}", path.display()));
    let end = complete.len() - 1;
    for (bytes, cause) in
        [(&complete[..end / 2], "cut short"), (&[&complete[..end], &[!complete[end]]].concat(), "checksum")]
    {
        fs::write(&path, bytes).unwrap();
        assert!(loopback.exits(&import, 2).contains(cause));
    }
    assert_eq!(ask(&port, "dbsize"), "0");
    fs::write(&path, complete).unwrap();
    let output = loopback.exits(&import, 1);
    assert!(output.contains("(value_max_bytes): \"huge\""), "{output}");
    for size in ["3", "700"] {
        for line in [
            "lrange list# 0 -1",
            "hlen hash#",
            "hmget hash# f1 f700",
            "expiretime hash#",
            "sort set#",
            "zrange sorted# 0 -1 withscores",
            "xrange stream# - +",
            "pfcount sketch#",
        ] {
            let line = line.replace('#', size);
            assert!(ask(&port, &line) == run_command(&redis, &line), "{line}");
        }
    }
    assert_eq!([ask(&port, "-n 2 get far"), ask(&port, "exists far")], ["v", "0"]);
    let output = loopback.exits(&format!("{import} --namespace unserved"), 1);
    let advice = output.lines().find_map(|line| line.trim().strip_prefix("try:")).expect("advice");
    loopback.dkc(advice.trim()).ok().says("1 record in namespace unserved-2");
    loopback.ok(&format!("{import} --database 2"));
    assert_eq!([ask(&port, "get far"), ask(&port, "dbsize")], ["v", "13"]);
}
