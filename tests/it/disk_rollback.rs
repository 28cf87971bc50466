//! Tests a server whose data is rolled back to an older copy, as by a restored disk or a snapshot of a
//! virtual machine. The server refuses to run, the shell shows the remedy, and `replace` repairs the cluster
//! while an application writes.

use std::fs;
use std::process::Command;

use crate::loopback::Loopback;
use crate::support::shared::free_port;
use crate::support::writer::Writer;

const ROLLBACK_MESSAGE: &str = "was restored from an older copy";

#[test]
fn an_older_copy_of_a_servers_data_is_refused_shown_and_replaced() {
    let (loopback, port) = Loopback::bootstrapped();
    let (data, copy) = (loopback.dir("c0-2").join("data"), loopback.stage.state().join("copy"));
    let writer = Writer::start(port);
    writer.wait_for_more(100);
    loopback.ok("stop cluster -n c0 --no 2 --yes");
    assert!(Command::new("cp").arg("-a").arg(&data).arg(&copy).status().expect("cp runs").success());
    loopback.ok("start cluster -n c0 --no 2 --yes");
    loopback.wait_until_running();
    writer.wait_for_more(200);
    loopback.ok("stop cluster -n c0 --no 2 --yes");
    fs::remove_dir_all(&data).expect("removed");
    fs::rename(&copy, &data).expect("put back");
    loopback.dkc("start cluster -n c0 --no 2 --yes").exits(8).says(ROLLBACK_MESSAGE);
    writer.wait_for_more(200);
    loopback.dkc("status cluster -n c0 --short").says("c0: degraded");
    loopback.dkc("status cluster -n c0").says(ROLLBACK_MESSAGE);
    loopback
        .dkc("check host 127.0.0.1")
        .says(ROLLBACK_MESSAGE)
        .says("replace -n c0 --no 2 --address HOST:PORT");
    loopback
        .dkc("start cluster -n c0 --no 2 --yes")
        .exits(4)
        .says("DKC-E0470")
        .says("replace -n c0 --no 2 --address HOST:PORT");
    let replace = format!("replace -n c0 --no 2 --address 127.0.0.1:{} --yes", free_port());
    loopback.dkc(&replace).ok().says("tolerates 1 failure");
    loopback.wait_until_running();
    writer.wait_for_more(200);
    writer.end_and_verify();
}
