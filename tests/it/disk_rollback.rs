//! Tests a server whose data is rolled back to an older copy, as by a restored disk or a snapshot of a
//! virtual machine. The server refuses to run, the shell shows the remedy, and `replace` repairs the cluster
//! while an application writes.

use std::fs;
use std::process::Command;

use crate::loopback::Here;
use crate::support::shared::free_port;
use crate::support::writer::Writer;

const TOLD: &str = "was restored from an older copy";

#[test]
fn an_older_copy_of_a_servers_data_is_refused_shown_and_replaced() {
    let (here, port) = Here::founded();
    let (data, copy) = (here.dir("c0-2").join("data"), here.stage.state().join("copy"));
    let writer = Writer::start(port);
    writer.wait_for_more(100);
    here.ok("stop cluster -n c0 --no 2 --yes");
    assert!(Command::new("cp").arg("-a").arg(&data).arg(&copy).status().expect("cp runs").success());
    here.ok("start cluster -n c0 --no 2 --yes");
    here.wait_until_running();
    writer.wait_for_more(200);
    here.ok("stop cluster -n c0 --no 2 --yes");
    fs::remove_dir_all(&data).expect("removed");
    fs::rename(&copy, &data).expect("put back");
    here.dkc("start cluster -n c0 --no 2 --yes").exits(8).says(TOLD);
    writer.wait_for_more(200);
    here.dkc("status cluster -n c0 --short").says("c0: degraded");
    here.dkc("status cluster -n c0").says(TOLD);
    here.dkc("check host 127.0.0.1").says(TOLD).says("replace -n c0 --no 2 --address HOST:PORT");
    here.dkc("start cluster -n c0 --no 2 --yes")
        .exits(4)
        .says("DKC-E0470")
        .says("replace -n c0 --no 2 --address HOST:PORT");
    let replace = format!("replace -n c0 --no 2 --address 127.0.0.1:{} --yes", free_port());
    here.dkc(&replace).ok().says("tolerates 1 failure");
    here.wait_until_running();
    writer.wait_for_more(200);
    writer.end_and_verify();
}
