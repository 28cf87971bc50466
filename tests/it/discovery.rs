//! Applications keep the configuration that they had for Redis: a Cluster, Sentinels, or another database.

use crate::applications::{LIMIT, ask, pair, slaves};
use crate::clients::{LIBRARIES, PYTHON};
use crate::loopback::Loopback;
use crate::support::lab::Lab;
use crate::support::program::preinstall;
use crate::support::shared::free_port;
use crate::support::wait_for_slowly;

#[test]
#[ignore = "needs root for a lab"]
fn clients_of_cluster_and_sentinel_move_to_a_sibling_when_their_slave_is_killed() {
    let lab = Lab::up(2, &[]);
    lab.dkc("register host --accept-new 10.77.0.11 10.77.0.12").ok();
    lab.dkc("register cluster -n c0 --tablets 2 10.77.0.11").ok();
    let [cluster, sentinel] =
        ["7000 --emulate cluster", "26379 --emulate sentinel:main --one-slot"].map(|options| {
            let printed = [1, 2].map(|id| {
                lab.dkc(&format!("register slave -n c0 --id {id} --host 10.77.0.1{id}")).ok();
                lab.dkc(&format!(
                    "register pair --id {id} --protocol redis --password --listen 0.0.0.0:{options}"
                ))
                .ok()
                .stdout
            });
            let password = printed[0].lines().next().expect("a password").to_owned();
            assert!(
                !printed[1].lines().any(|line| line.len() == password.len() && !line.contains(' ')),
                "siblings share it"
            );
            password
        });
    ["h1", "h2"].iter().for_each(|host| preinstall(&lab.path_on(host, "/var/lib/dkc")));
    for line in ["deploy", "start cluster -n c0", "start slave --id 1", "start slave --id 2"] {
        lab.dkc(&format!("{line} --yes")).ok();
    }
    lab.sh("admin", &format!("{} tls show -n c0 --ca > /root/ca", lab.dkc_line())).ok();
    let environment = LIBRARIES.map(|(name, value)| format!("{name}={value}")).join(" ");
    let environment = format!("{environment} PYTHONPATH={}/target/python/newer", env!("CARGO_MANIFEST_DIR"));
    let (lab, clients) = (&lab, concat!(env!("CARGO_MANIFEST_DIR"), "/tests/clients"));
    let has_counted = |password: &str, text: &str| {
        let line = format!("REDISCLI_AUTH={password} redis-cli --tls --cacert /root/ca -h 10.77.0.11 {text}");
        let counts = lab.sh("admin", &line).stdout;
        !counts.is_empty() && counts.lines().all(|count| count.parse().is_ok_and(|count: u32| count > 5))
    };
    std::thread::scope(|scope| {
        let running = [(PYTHON, "py"), ("node", "js")].map(|(program, ending)| {
            let arguments = format!("ca {cluster} {sentinel} 10.77.0.12 10.77.0.11");
            let line =
                format!("cd /root; {environment} {program} -- {clients}/discovery.{ending} {arguments}");
            scope.spawn(move || drop(lab.sh("admin", &line).ok()))
        });
        wait_for_slowly("the clients to work", LIMIT, || {
            let all_work = has_counted(&cluster, "-p 7000 mget redis-py ioredis")
                && has_counted(&sentinel, "-p 26379 -n 2 mget redis-py ioredis celery");
            (all_work || running.iter().any(|client| client.is_finished())).then_some(())
        });
        // The supervisor dies too, so the slave does not come back.
        lab.sh("h2", "cd /var/lib/dkc/c0-slave2/run; kill -9 $(head -qn 1 dkcd.pid daemon.lock)").ok();
        lab.sh("admin", "touch /root/killed").ok();
    });
    assert!(lab.sh("admin", "redis-cli -h 10.77.0.12 -p 7000 ping").stderr.contains("Connection refused"));
}

#[test]
#[ignore = "needs Redis"]
fn every_database_can_be_selected_unless_another_pair_protects_it() {
    let loopback = Loopback::registered(1);
    let [plain, one_slot] = slaves(&loopback, [("c0", "default"), ("c0", "{app}")]);
    for port in [&plain, &one_slot] {
        for database in 0..16 {
            assert_eq!(ask(port, &format!("-n {database} incr first")), "1", "{database}");
        }
    }
    assert_eq!(ask(&one_slot, "-n 15 rename first second"), "OK");
    assert!(ask(&plain, "cluster slots").contains("cluster support disabled"));

    let guarded = free_port();
    loopback.ok(&format!(
        "register pair --id 1 --protocol redis --spread --namespace default-3 --listen 127.0.0.1:{guarded} --password"
    ));
    let cluster = pair(&loopback, "--protocol redis --emulate cluster");
    assert!(
        loopback.ok("token issue -n c0 --namespace {app}-5 --yes").contains("is a Redis database of slave 1")
    );
    loopback.ok("deploy --yes");
    for (port, line) in [(&plain, "select 3"), (&cluster, "select 3"), (&one_slot, "select 5")] {
        assert!(ask(port, line).starts_with("ERR"), "{line}: {}", ask(port, line));
    }
    // The pairs of slave 0 do not change here.
    loopback.ok(&format!("register pair --id 1 --namespace default-6 --listen 127.0.0.1:{}", free_port()));
    loopback.ok("apply config -n c0 --yes");
    assert!(ask(&plain, "select 6").starts_with("ERR"));
    assert!(loopback.ok("deploy --yes").contains("nothing to do"));
    assert_eq!(ask(&plain, "-n 4 get first"), "1");
    assert!(ask(&cluster, "cluster slots").starts_with(&format!("0\n16383\n127.0.0.1\n{cluster}\n")));
    assert!(ask(&cluster, "cluster nodes").ends_with("myself,master - 0 0 1 connected 0-16383"));
    assert!(ask(&cluster, "cluster shards").contains("role\nmaster"));
    assert!(ask(&cluster, "cluster info").starts_with("cluster_state:ok"));
    assert_eq!(
        ["readonly", "asking", "cluster keyslot {foo}bar"].map(|line| ask(&cluster, line)),
        ["OK", "OK", "12182"]
    );
}
