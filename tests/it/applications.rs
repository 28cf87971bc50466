//! Scripts, messages and streams through two slaves of a real cluster: beside a real Redis, under the
//! applications that need them, while servers are killed, and through a backup.

use crate::backup::Two;
use crate::clients::{PYTHON, runs};
use crate::export::Redis;
use crate::here::Here;

/// Starts a slave for each cluster and namespace, and answers with their ports.
fn slaves<const N: usize>(here: &Here, all: [(&str, &str); N]) -> [String; N] {
    let ports = all.map(|_| here.free_port().to_string());
    for (id, ((cluster, namespace), port)) in all.iter().zip(&ports).enumerate() {
        here.ok(&format!("register slave -n {cluster} --host 127.0.0.1 --id {id}"));
        here.ok(&format!(
            "register pair --id {id} --protocol redis --namespace {namespace} --listen 127.0.0.1:{port}"
        ));
    }
    here.ok("deploy --yes");
    here.ok("start cluster -n c0 --yes");
    (0..N).for_each(|id| drop(here.ok(&format!("start slave --id {id} --yes"))));
    ports
}

#[test]
fn scripts_messages_and_streams_answer_as_in_redis_and_their_applications_run() {
    let here = Here::registered(1);
    here.ok("modify config -n c0 script_timeout_ms=20000");
    let [one, other, plain] = slaves(&here, [("c0", "{app}"), ("c0", "{app}"), ("c0", "default")]);
    runs(PYTHON, &["-B", "tests/clients/beside_redis", &one]);
    runs(PYTHON, &["tests/clients/applications.py", &one, &other, &plain]);
    runs("node", &["tests/clients/bullmq.js", &one, &other]);
}

#[test]
fn no_script_message_or_entry_is_lost_or_double_while_each_server_is_killed() {
    let here = Here::bare(3);
    let members = [0, 1, 2].map(|number| format!("127.0.0.1:{}", here.port(number)));
    here.ok(&format!("register cluster -n c0 --tablets 1 {}", members.join(" ")));
    here.ok("modify config -n c0 script_timeout_ms=20000 request_deadline_ms=30000");
    let [one, other] = slaves(&here, [("c0", "{app}"); 2]);
    let [first, second, third] = [0, 1, 2].map(|number| here.pid(number).to_string());
    runs(PYTHON, &["tests/clients/failover.py", &one, &other, &first, &second, &third]);
}

#[test]
fn streams_and_collections_larger_than_a_write_or_an_answer_come_back_from_a_backup() {
    let two = Two::started(0);
    let here = &two.here;
    let [from, to] = slaves(here, [("c0", "default"), ("c1", "default")]);
    let ask = |port: &str, line: &str| {
        runs("redis-cli", &["-p", port].into_iter().chain(line.split(' ')).collect::<Vec<_>>())
    };
    let large = "x".repeat(100_000);
    for line in [
        &format!("-r 350 rpush big-list {large}"),
        &format!("-r 50 xadd stream-long * f {large}"),
        "xgroup create stream-long g 0",
        "xreadgroup group g one count 2 streams stream-long >",
        "xgroup createconsumer stream-long g idle",
        "xgroup create stream-empty g $ mkstream",
    ] {
        ask(&from, line);
    }
    let at = here.stage.state().join("backups").display().to_string();
    here.ok(&format!("backup create -n c0 --backup one --to {at} --yes"));
    here.ok(&format!("restore -n c1 --backup one --from {at} --yes"));
    assert_eq!(ask(&to, "llen big-list"), "350\n");
    for line in
        ["lindex big-list -1", "xinfo stream stream-long full count 0", "xinfo stream stream-empty full"]
    {
        assert!(ask(&to, line) == ask(&from, line), "{line}");
    }
    let redis = Redis::start();
    let said = redis.cli(&["--pipe"], &here.run("data export -n c1 --format redis --prefix stream-").stdout);
    assert!(said.contains("errors: 0"), "{said}");
    for line in [
        "xrange stream-long - +",
        "xinfo groups stream-long",
        "xpending stream-long g",
        "xinfo groups stream-empty",
    ] {
        assert!(
            redis.cli(&line.split(' ').collect::<Vec<_>>(), &[]).trim() == ask(&from, line).trim(),
            "{line}"
        );
    }
}
