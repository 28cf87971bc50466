//! `grow` and `shrink` while applications write. A server that has left stays out.

use std::fs;
use std::process::Command;

use crate::loopback::Loopback;
use crate::support::Ran;
use crate::support::load::Load;
use crate::support::shared::free_port;
use crate::support::writer::Writer;

#[test]
#[ignore = "needs Python"]
fn three_servers_grow_to_seven_and_shrink_back_and_removed_servers_stay_out() {
    let (loopback, port) = Loopback::bootstrapped();
    let redis = free_port();
    loopback.ok(&format!("register pair --id 0 --protocol redis --spread --listen 127.0.0.1:{redis}"));
    loopback.ok("deploy --yes");
    let (writer, load) = (Writer::start(port), Load::start(port, redis));
    writer.wait_for_more(200);
    let joining: Vec<String> = (0..4).map(|_| format!("127.0.0.1:{}", free_port())).collect();
    loopback.dkc(&format!("grow -n c0 {} --stage", joining.join(" "))).ok().says("version 1");
    loopback
        .dkc("plan show")
        .ok()
        .says("joins")
        .says("plan apply 1 -n c0")
        .says("impact: while the data moves");
    loopback.exits("plan apply 2 -n c0 --yes", 6);
    loopback
        .dkc("plan apply 1 -n c0 --yes")
        .ok()
        .says("tablets become 14, nothing to copy")
        .says("c0: running, 7 servers");
    loopback.dkc("plan list").ok().never_says("c0");
    writer.wait_for_more(200);
    loopback
        .dkc("shrink -n c0 --no 1 --no 4 --no 5 --no 6 --yes")
        .ok()
        .says("c0: running, 3 servers")
        .says("tolerates 1 failure");
    writer.wait_for_more(200);
    let removed = loopback.dir("c0-1");
    let mark = || fs::read_to_string(removed.join("REMOVED")).expect("a mark");
    assert!(mark().contains("it can never return"), "{}", mark());
    loopback
        .dkc("show cluster c0")
        .ok()
        .says(&format!("port: {}", loopback.port(0)))
        .never_says(&format!("port: {}", loopback.port(1)))
        .says("No.: 3");
    loopback.dkc("shrink -n c0 --no 1 --yes").ok().says("nothing to do");
    loopback.dkc("shrink -n c0 --no 3 --yes").exits(5).says("to confirm: c0@g");
    loopback.dkc("shrink -n c0 --no 0 --no 2 --no 3 --yes").exits(4).says("left without a server");
    // If the removed daemon is started by hand, it does not even listen. Without its marker file, as on a
    // restored disk, it learns of its removal from the other servers.
    let manually = || {
        let mut daemon = Command::new("timeout");
        daemon.arg("60").arg(removed.join("dkcd")).args(["run", "--dir"]).arg(&removed);
        Ran::of("dkcd run".to_owned(), &daemon.output().expect("it runs"))
    };
    manually().exits(78).says("REMOVED: removed from its cluster by");
    fs::remove_file(removed.join("REMOVED")).expect("removed");
    manually().exits(78).says("this node was removed from the cluster and can never return");
    assert!(mark().contains("removed from its cluster, says"), "{}", mark());
    writer.wait_for_more(200);
    let checked = loopback.ok("check cluster -n c0");
    // The random name of the directory may contain any two letters.
    let checked = checked.replace(&loopback.data(), "");
    assert!(checked.contains(&format!("OK  No.3 {}", joining[0])) && !checked.contains("NG"), "{checked}");
    load.end_and_verify();
    writer.wait_for_more(200);
    writer.end_and_verify();
}
