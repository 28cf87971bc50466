//! Tests `bench` from the admin's machine, which has no slave. The load runs on a slave's host, or through a
//! temporary slave.

use crate::applications::LIMIT;
use crate::loopback::Loopback;
use crate::support::cluster::preinstall_on;
use crate::support::lab::Lab;
use crate::support::wait_for;

const LOAD: &str = "--seconds 1 --clients 4 --keys 1 -o json";

#[test]
#[ignore = "needs root for a lab"]
fn bench_runs_on_the_host_of_a_slave_or_starts_a_temporary_slave() {
    let lab = Lab::up(2, &[]);
    lab.dkc("register host --accept-new 10.77.0.11 10.77.0.12").ok();
    lab.dkc("register cluster -n c0 10.77.0.11:8020").ok();
    lab.dkc("bench -n c0").exits(1).says("it is not founded").says("start cluster -n c0");
    preinstall_on(&lab, &["h1"]);
    lab.dkc("--yes -c 'deploy; start cluster -n c0'").ok();
    // The admin host sees this machine's /tmp, which other tests use at the same time.
    let dkc = format!("TMPDIR=/root {}", lab.dkc_line());
    let bench = |options: &str| lab.sh("admin", &format!("{dkc} bench {options} {LOAD}"));
    let nothing_is_left = || {
        lab.sh("admin", "ls -d /root/dkc-bench-* 2>/dev/null; pgrep -af '[d]kcd run' || true").prints("");
    };

    // Without any slave, `bench` starts one for this run.
    let ran = bench("").ok();
    assert!(ran.stdout.contains("\"target\": \"c0 (own slave)\""), "{}", ran.stdout);
    assert!(
        !ran.stdout.contains("\"operations\": 0,") && ran.stdout.contains("\"errors\": 0,"),
        "{}",
        ran.stdout
    );
    nothing_is_left();
    lab.dkc("data keys -n c0 --namespace dkc-bench").ok().never_says("bench:0");
    bench("--keep").ok();
    lab.dkc("data print -n c0 --namespace dkc-bench bench:0").ok().says("xxx");
    lab.dkc("data keys -n c0 --namespace default").ok().never_says("bench:0");

    let ran = bench("--idle-slaves 30").ok();
    ran.says("30 idle slaves follow the ring of c0");
    lab.sh("admin", &format!("ulimit -n 200; {dkc} bench --idle-slaves 150 {LOAD}"))
        .exits(1)
        .says("they need 250 open files, and this user may have 200");
    nothing_is_left();

    // With a slave on another host, the load runs on that host.
    lab.dkc("register slave --cluster c0 --host 10.77.0.12").ok();
    lab.dkc("register pair --id 0 --listen 127.0.0.1:11211 --namespace dkc-bench").ok();
    bench("").exits(1).says("slave 0 on 10.77.0.12").says("status slave");
    preinstall_on(&lab, &["h2"]);
    lab.dkc("deploy --yes").ok();
    bench("").exits(1).says("refused").says("is it deployed and running?");
    lab.dkc("start slave --id 0 --yes").ok();
    let ran = bench("").ok();
    assert!(ran.stdout.contains("\"target\": \"slave 0 on 10.77.0.12\""), "{}", ran.stdout);
    assert!(
        !ran.stdout.contains("\"operations\": 0,") && ran.stdout.contains("\"errors\": 0,"),
        "{}",
        ran.stdout
    );

    // If the slave's host does not answer, `bench` does not guess another host, and it names the alternative.
    lab.run(&["freeze", "h2"]).ok();
    bench("").exits(7).says("no host with a slave answers").says("--own-slave");
    let own = bench("--own-slave").ok();
    assert!(own.stdout.contains("own slave"), "{}", own.stdout);
    lab.run(&["thaw", "h2"]).ok();

    // Without the cluster's key the shell cannot sign a certificate, and without servers there is nothing to
    // connect to.
    lab.sh("admin", "mv /root/inventory/authority/c0/ca.key /root/ca.key").ok();
    bench("--own-slave").exits(1).says("no ca.key in").says("no request was sent");
    lab.sh("admin", "mv /root/ca.key /root/inventory/authority/c0/ca.key").ok();
    lab.dkc("--yes -c 'stop slave --id 0; stop cluster -n c0'").ok();
    bench("--own-slave").exits(1).says("server 0 at 10.77.0.11:8020");
    nothing_is_left();
}

#[test]
fn many_unregistered_slaves_are_counted_on_a_terminal_and_listed_for_scripts() {
    let loopback = Loopback::running(1);
    let mut bench =
        loopback.terminal(&["bench", "--idle-slaves", "45", "--seconds", "120", "--clients", "1"]);
    bench.expect("45 idle slaves follow the ring of c0");
    // The count includes the slave that carries the load.
    let listed = || {
        String::from_utf8_lossy(&loopback.run("status -o table").stdout).matches("to disconnect it").count()
    };
    wait_for("all are listed", LIMIT, || (listed() == 46).then_some(()));
    let mut status = loopback.terminal(&["status"]);
    status.expect("46 unknown slaves").expect("(-o table lists them)").ends();
    bench.type_text("\x03").ends();
}

#[test]
fn an_interrupted_fill_reports_its_writes() {
    let loopback = Loopback::running(1);
    let mut bench = loopback.terminal(&["bench", "--fill", "--keys", "100000000", "--clients", "1"]);
    let has_written = || loopback.ok("data keys -n c0 --namespace dkc-bench --limit 1").contains("bench:");
    wait_for("the first key", LIMIT, || has_written().then_some(()));
    assert_eq!(bench.type_text("\x03").expect("writes were sent").ends(), 130);
    assert!(!bench.text().contains("nothing changed"), "{}", bench.text());
}
