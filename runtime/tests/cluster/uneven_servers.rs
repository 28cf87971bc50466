//! Tests servers that differ in their files, their zones and the latency of their disks.

use std::fs;
use std::process::Command;

use dkc_base::ids::Namespace;
use dkc_cluster::control::{ControlReply, ControlRequest};
use dkc_cluster::ring::{SLOTS, slot_of};

use crate::lab::{Lab, Server, wait_for};

#[test]
fn a_lower_limit_in_a_servers_file_undoes_no_write_of_its_log() {
    let mut lab = Lab::bootstrapped(1, 1, |_| {});
    let value = "v".repeat(5_000);
    lab.servers[0].set("k", &value);
    lab.kill_all();
    lab.servers[0].reconfigure(|parameters| parameters.value_max_bytes = 1_024);
    lab.start_all();
    lab.wait_for_leaders();
    assert_eq!(lab.servers[0].get("k"), Some(value));
}

#[test]
fn tablets_are_led_in_the_zone_of_the_applications_while_a_server_is_up_there() {
    let mut lab = Lab::new(3, 3, |_| {});
    for server in &lab.servers {
        server.rewrite(|config| config.servers[1].zone = Some("west".into()));
    }
    lab.start_all();
    lab.found();
    for server in &lab.servers {
        server.reconfigure(|parameters| parameters.leader_zone = "west".into());
        assert!(matches!(server.ask(&ControlRequest::Reload), ControlReply::Reloaded { .. }));
    }
    let leads_all = |server: &Server| {
        server.try_status().is_some_and(|status| {
            status.tablets.iter().filter(|tablet| tablet.leader == Some(server.entry.node_id)).count() == 3
        })
    };
    wait_for("the west leads", || leads_all(&lab.servers[1]));
    lab.servers[1].kill();
    lab.servers[0].set("k", "v");
    assert_eq!(lab.servers[2].get("k").as_deref(), Some("v"));
    lab.servers[1].start();
    wait_for("the west leads again", || leads_all(&lab.servers[1]));
}

/// The state store syncs its directory while it holds the lock that every read of a blob file needs.
#[test]
#[ignore = "needs strace"]
fn a_hanging_sync_of_the_state_store_blocks_only_reads_of_its_blob_files() {
    let mut lab = Lab::bootstrapped(1, 2, |parameters| parameters.persist_interval_ms = 200);
    let in_tablet = |tablet: bool| {
        let is_there = |key: &String| {
            (u32::from(slot_of(&Namespace::default(), key.as_bytes()).0) >= SLOTS / 2) == tablet
        };
        (0..100).map(|number| format!("{{{number}}}")).find(is_there).unwrap()
    };
    let (near, other) = (&in_tablet(false), &in_tablet(true));
    // After the restart, the values are only in the files. The large ones are too large for the row cache.
    for (suffix, bytes) in [("", 20_000), ("1", 20_000), ("2", 1)] {
        lab.servers[0].set(&format!("{other}{suffix}"), &"v".repeat(bytes));
    }
    lab.servers[0].stop();
    lab.servers[0].start();
    let server = &lab.servers[0];
    for key in [near, &format!("{other}0")] {
        wait_for("the tablet serves", || crate::lab::set_at(&server.socket(), key, "v"));
    }
    let trace = server.directory.join("trace");
    let mut strace = Command::new("strace");
    strace.args(["-f", "-qqy", "-e", "trace=fsync", "-e", "inject=fsync:delay_enter=200s", "-o"]).arg(&trace);
    for keyspace in fs::read_dir(server.directory.join("data/state/fjall/keyspaces")).unwrap() {
        strace.arg("-P").arg(keyspace.unwrap().path());
    }
    let mut strace = strace.arg("-p").arg(server.pid().to_string()).spawn().unwrap();
    wait_for("a sync hangs", || {
        server.set(near, "v");
        fs::read_to_string(&trace).is_ok_and(|output| output.contains("fsync("))
    });
    let from_a_table = server.try_get(&format!("{other}2"));
    std::thread::scope(|scope| {
        let reading = scope.spawn(|| server.try_get(&format!("{other}1")));
        let writing = scope.spawn(|| server.set(other, "w"));
        let is_served = (0..50).map(|round| round.to_string()).all(|value| {
            crate::lab::set_at(&server.socket(), near, &value) && server.try_get(near) == Some(value)
        });
        let have_waited = [!reading.is_finished(), !writing.is_finished()];
        strace.kill().unwrap();
        strace.wait().unwrap();
        assert_eq!((is_served, have_waited), (true, [true; 2]), "{:?}", fs::read_to_string(&trace));
    });
    assert_eq!(from_a_table.as_deref(), Some("v"));
    wait_for("the write that waited", || server.try_get(other).as_deref() == Some("w"));
}
