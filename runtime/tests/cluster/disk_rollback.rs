//! Tests that a server whose directory is rolled back to an older copy does not rejoin, whichever other
//! servers are down. A cluster that is rolled back as a whole keeps working.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use dkc_cluster::config::paths;
use dkc_cluster::control::ControlReply;
use dkc_kv::Reply;

use crate::lab::{Lab, Server, wait_for};
use crate::membership::{service_in, service_out};

const ROLLBACK_MESSAGE: &str = "was restored from an older copy";
const ADVICE: &str = "replace it: dkc replace -n c0 --no";

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("a folder");
    for item in fs::read_dir(from).expect("a folder") {
        let item = item.expect("an item");
        if item.file_type().expect("a type").is_dir() {
            copy(&item.path(), &to.join(item.file_name()))
        } else {
            fs::copy(item.path(), to.join(item.file_name())).expect("copied");
        }
    }
}

fn data_of(server: &Server) -> PathBuf {
    server.directory.join(paths::DATA_DIR)
}

/// Copies the data of a stopped server.
pub fn save(server: &Server) -> PathBuf {
    let place = server.directory.join("copy");
    copy(&data_of(server), &place);
    place
}

pub fn put_back(server: &Server, from: &Path) {
    fs::remove_dir_all(data_of(server)).expect("removed");
    copy(from, &data_of(server));
}

fn write(at: &Server, key: &str) {
    let reply = at.set(key, "value");
    assert!(matches!(reply, ControlReply::Data(Reply::Stored { .. })), "{reply:?}");
}

fn is_refused(server: &mut Server) {
    wait_for("it ends", || server.has_ended() == Some(78));
    let log = server.log();
    let last_line = log.lines().last().unwrap_or_default();
    assert!(last_line.contains(ROLLBACK_MESSAGE) && last_line.contains(ADVICE), "{log}");
}

#[test]
fn a_server_with_an_older_copy_of_its_data_is_refused_and_replaced() {
    let mut lab = Lab::bootstrapped(3, 3, |_| {});
    write(&lab.servers[0], "before");
    lab.servers[2].kill();
    let old = save(&lab.servers[2]);
    lab.servers[2].start();
    lab.servers[2].wait_until_responsive();
    lab.wait_for_leaders();
    write(&lab.servers[0], "after");
    wait_for("it has applied as much as the others", || {
        let applied = |server: &Server| -> Vec<u64> {
            server.status().tablets.iter().map(|tablet| tablet.applied_index).collect()
        };
        applied(&lab.servers[2]) == applied(&lab.servers[0])
    });

    // A copy of the newest data is accepted, even after a kill.
    lab.servers[2].kill();
    let newest = lab.servers[2].directory.join("newest");
    copy(&data_of(&lab.servers[2]), &newest);
    put_back(&lab.servers[2], &newest);
    lab.servers[2].start();
    lab.servers[2].wait_until_responsive();
    lab.wait_for_leaders();

    // An older copy is refused. With one server down, the remaining server cannot form a quorum with it, so
    // there is no leader at all.
    lab.servers[2].kill();
    lab.servers[0].kill();
    put_back(&lab.servers[2], &old);
    lab.servers[2].start();
    is_refused(&mut lab.servers[2]);
    assert!(
        fs::read_to_string(lab.servers[2].directory.join(paths::PUT_BACK))
            .expect("a mark")
            .contains(ROLLBACK_MESSAGE)
    );
    // After a restart, the server refuses again, without asking another server and without binding its port.
    lab.servers[1].kill();
    let taken = std::net::TcpListener::bind(lab.servers[2].entry.address.to_string()).expect("free");
    lab.servers[2].start();
    is_refused(&mut lab.servers[2]);
    drop(taken);

    lab.servers[0].start();
    lab.servers[1].start();
    lab.servers[0].wait_until_responsive();
    lab.servers[1].wait_until_responsive();
    wait_for("both serve", || lab.servers[0].try_get("after") == Some("value".into()));
    let new = lab.join(0);
    assert_eq!(lab.servers[0].change(dkc_cluster::meta::MemberChange::SuspendMerge), ControlReply::Ok);
    service_in(&lab.servers[0], &lab.servers[new]);
    service_out(&lab.servers[0], &lab.servers[2]);
    assert_eq!(lab.servers[0].change(dkc_cluster::meta::MemberChange::NoSuspendMerge), ControlReply::Ok);
    lab.wait_until_merged(0);
    wait_for("one failure is tolerated", || lab.servers[0].status().tolerates == 1);
    assert_eq!(lab.servers[new].get("before"), Some("value".into()));
    assert_eq!(lab.servers[new].get("after"), Some("value".into()));
}

#[test]
fn a_clone_stops_and_its_original_keeps_serving() {
    let mut lab = Lab::bootstrapped(3, 1, |_| {});
    let mut clone = lab.twin_of(2);
    lab.servers[2].pause();
    copy(&data_of(&lab.servers[2]), &data_of(&clone));
    lab.servers[2].signal(nix::sys::signal::Signal::SIGCONT);
    clone.start();
    wait_for("the clone ends", || clone.has_ended() == Some(78));
    assert!(clone.log().contains("this is a clone of server No.3 of c0"), "{}", clone.log());
    for peer in &lab.servers[..2] {
        let lineage = fs::read_to_string(peer.directory.join(paths::LINEAGE)).expect("readable");
        assert!(!lineage.contains(" run 2 "), "the clone's run was recorded: {lineage}");
    }
    // A quorum now needs the original.
    lab.servers[0].kill();
    wait_for("a write succeeds", || {
        matches!(lab.servers[2].set("key", "value"), ControlReply::Data(Reply::Stored { .. }))
    });
    assert_eq!(lab.servers[2].has_ended(), None);
}

#[test]
fn an_empty_data_directory_with_the_same_identity_is_refused() {
    let mut lab = Lab::bootstrapped(3, 1, |_| {});
    write(&lab.servers[0], "before");
    let server = &mut lab.servers[2];
    server.kill();
    fs::remove_dir_all(data_of(server)).expect("removed");
    let (status, text) = server.dkcd(&["init", "--uuid", &server.entry.node_uuid.to_string()]);
    assert_eq!((status, text.trim()), (0, "made"));
    // The systemd unit has this umask, and the operator reads the reason as another user.
    server.start_under(&["sh", "-c", "umask 077; exec \"$@\"", "sh"]);
    is_refused(server);
    let mark = fs::metadata(server.directory.join(paths::PUT_BACK)).expect("a mark");
    assert_eq!(mark.permissions().mode() & 0o777, 0o644);
}

#[test]
fn a_cluster_rolled_back_to_one_moment_runs_but_one_of_mixed_moments_does_not() {
    let mut lab = Lab::bootstrapped(3, 1, |_| {});
    write(&lab.servers[0], "before");
    lab.kill_all();
    let copies: Vec<PathBuf> = lab.servers.iter().map(save).collect();
    lab.start_all();
    lab.wait_for_leaders();
    write(&lab.servers[0], "after");
    let put_all_back = |lab: &mut Lab| {
        lab.kill_all();
        for (server, copy) in lab.servers.iter().zip(&copies) {
            put_back(server, copy);
        }
        lab.start_all();
        lab.wait_for_leaders();
        assert_eq!(lab.servers[0].get("before"), Some("value".into()));
    };
    put_all_back(&mut lab);
    assert_eq!(lab.servers[0].get("after"), None);

    // Now two servers get copies that are older than the third server's data.
    write(&lab.servers[0], "later");
    lab.kill_all();
    for (server, copy) in lab.servers.iter().zip(&copies).take(2) {
        put_back(server, copy);
    }
    // The server that knows of the later writes must be running, so that the other servers can learn of them.
    lab.servers[2].start();
    lab.servers[2].wait_until_responsive();
    lab.servers[0].start();
    lab.servers[1].start();
    is_refused(&mut lab.servers[0]);
    is_refused(&mut lab.servers[1]);
    put_all_back(&mut lab);
}

#[test]
fn a_damaged_lineage_file_is_refused() {
    let mut lab = Lab::bootstrapped(1, 1, |_| {});
    let server = &mut lab.servers[0];
    server.kill();
    let path = server.directory.join(paths::LINEAGE);
    let text = fs::read_to_string(&path).expect("readable");
    fs::write(&path, text.replacen("begins 4", "begins 5", 1)).expect("written");
    let (status, output) = server.dkcd(&["run"]);
    assert!(status == 74 && output.contains("its checksum does not match"), "{status}: {output}");
}
