//! Tests the faults that a cluster must survive. A server is killed while applications write. A server is cut
//! off from the other servers but not from its clients. All servers lose power at once, also during an
//! ingestion.

use std::time::Duration;

use crate::loopback::Loopback;
use crate::support::cluster::{bootstrapped_on_disks, registered, start};
use crate::support::lab::{DISK, Lab};
use crate::support::writer::{
    Writer, acknowledged, assert_acknowledged_writes_present, end_writer, start_fast_writer,
    wait_until_acknowledged,
};
use crate::support::{wait_for, wait_for_state};

#[test]
fn a_server_killed_during_writes_loses_nothing_and_service_resumes() {
    let (loopback, port) = Loopback::bootstrapped();
    let writer = Writer::start_fast(port);
    writer.wait_for_more(200);
    let server = |number| loopback.ask(number, r#"{"do":"status"}"#)["status"]["role"]["server"].take();
    let killed = server(1)["node_id"].take();
    loopback.kill_node("c0-1");
    writer.wait_for_more(200);
    // Writes do not wait for the meta group, so its election may still be running.
    wait_for("a leader of the meta group", Duration::from_secs(30), || {
        let leaders = [0, 2].map(|number| server(number)["meta_leader"].take());
        leaders.iter().all(|leader| !leader.is_null() && *leader != killed).then_some(())
    });
    loopback.dkc("status cluster --short").says("c0: degraded");
    writer.end_and_verify();
    loopback.ok("start cluster -n c0 --yes");
    wait_for_state("running", Duration::from_secs(30), |line| loopback.dkc(line));
}

#[test]
#[ignore = "needs root for a lab"]
fn a_leader_partitioned_from_its_peers_loses_nothing_and_serves_no_stale_read() {
    let lab = bootstrapped_on_disks();
    start_fast_writer(&lab);
    wait_until_acknowledged(&lab, 200);
    // h1 leads a third of the tablets, and the slave can still reach it.
    lab.run(&["cut", "h1", "h2"]).ok();
    lab.run(&["cut", "h1", "h3"]).ok();
    let before = acknowledged(&lab).len();
    wait_until_acknowledged(&lab, before + 200);
    // Read while h1 is still cut off. A reply from its old state would lack the later writes.
    assert_acknowledged_writes_present(&lab);
    // The requests that were sent to h1 did not wait there until their deadline. The slave asked the other
    // servers, which executed them.
    lab.sh("h4", "cat /tmp/refused 2>/dev/null || true").ok().prints("");
    lab.run(&["heal"]).ok();
    let before = acknowledged(&lab).len();
    wait_until_acknowledged(&lab, before + 200);
    end_writer(&lab);
    assert_acknowledged_writes_present(&lab);
    wait_for_state("running", Duration::from_secs(30), |line| lab.dkc(line));
}

/// Waits until h1 is writing the tables of an ingestion that its engine does not reference yet. The check
/// runs on the host itself.
fn wait_for_an_ingestion(lab: &Lab) {
    // The loop starts no process, so that it leaves the processors to the servers.
    let script = r#"exec 4<> <(:); n=0
        look() { tables=(/var/lib/dkc/c0-*/data/state/fjall/keyspaces/*/tables/*); }
        look; before=${tables[*]}
        while look; [ "${tables[*]}" = "$before" ]; do
            n=$((n+1)); [ $n -lt 30000 ] || exit 1; read -r -t 0.005 -u 4; done; true"#;
    lab.on("h1", &["bash", "-c", script]).ok();
}

/// With values of this size, a server with the minimum memory fills a generation within seconds.
const FILLING_VALUE_BYTES: usize = 8192;

#[test]
#[ignore = "needs root for a lab"]
fn power_cuts_of_all_servers_while_they_ingest_lose_nothing_acknowledged() {
    let lab = Lab::up_with_disk(4, DISK);
    registered(&lab);
    lab.dkc("modify cluster -n c0 --config memory_bytes=67108864").ok();
    start(&lab);
    start_fast_writer(&lab);
    for round in 1..=2 {
        let load = format!(
            "setsid /var/lib/dkc/bin/*/dkc bench --address 127.0.0.1:11211 --clients 8 --size {FILLING_VALUE_BYTES} \
             --keys 20000 --reads 0 --keep --seconds 60 >/tmp/load 2>&1 </dev/null & echo $! > /tmp/load.pid"
        );
        lab.sh("h4", &load).ok();
        wait_until_acknowledged(&lab, acknowledged(&lab).len() + 200);
        wait_for_an_ingestion(&lab);
        lab.run(&["powercut", "h1", "h2", "h3"]).ok();
        lab.sh("h4", "kill -9 $(cat /tmp/load.pid)").ok();
        for host in ["h1", "h2", "h3"] {
            lab.run(&["boot", host]).ok();
        }
        lab.dkc("start cluster -n c0 --yes").ok();
        wait_until_acknowledged(&lab, acknowledged(&lab).len() + 100);
        println!("round {round}: {} acknowledged", acknowledged(&lab).len());
    }
    end_writer(&lab);
    lab.dkc("status cluster --short").ok().prints("c0: running");
    assert_acknowledged_writes_present(&lab);
}
