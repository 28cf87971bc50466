//! Tests members that join and leave while clients write. No acknowledged write is lost, and a removed server
//! cannot return.

use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dkc_base::ids::NodeId;
use dkc_cluster::config::paths;
use dkc_cluster::control::{ControlReply, ControlRequest};
use dkc_cluster::meta::{LEAVE_TEXT, MemberChange, OperationId};
use dkc_kv::Reply;

use crate::formats::formats_of;
use crate::lab::{Lab, Server, wait_for};

/// The pause between two writes. All writes are read back at the end.
const WRITE_PACE: Duration = Duration::from_millis(10);

/// The messages of a removed server when it learns of its removal from another server, and when it finds its
/// own marker file.
const REMOVED_MESSAGE: &str = "this node was removed from the cluster and can never return, says";
const MARKED: &str = "REMOVED: removed from its cluster";

pub fn service_in(at: &Server, who: &Server) {
    assert_eq!(at.change(MemberChange::ServiceIn { node: who.entry.node_id }), ControlReply::Ok);
}
pub fn service_out(at: &Server, who: &Server) {
    assert_eq!(at.change(MemberChange::ServiceOut { node: who.entry.node_id }), ControlReply::Ok);
}
pub fn remove(at: &Server, who: &Server) {
    assert_eq!(at.change(MemberChange::RemoveNode { node: who.entry.node_id }), ControlReply::Ok);
}

/// Stops the writer even if the test fails, because a scope waits for its threads before it propagates a
/// panic.
struct SetOnDrop<'a>(&'a AtomicBool);
impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Writes through server `at` while `action` runs. Checks that most writes were acknowledged, and that every
/// acknowledged write is present.
pub fn while_writing(lab: &mut Lab, at: usize, action: impl FnOnce(&mut Lab)) {
    let is_over = AtomicBool::new(false);
    let socket = lab.servers[at].socket();
    let name = format!("{}", lab.servers[at].meta().ring.version);
    let acknowledged = std::thread::scope(|scope| {
        let writing = scope.spawn(|| {
            let mut acknowledged = Vec::new();
            let mut number = 0;
            while !is_over.load(Ordering::Relaxed) {
                let (key, value) = (format!("{name}-{number}"), format!("value-{number}"));
                if crate::lab::set_at(&socket, &key, &value) {
                    acknowledged.push((key, value));
                }
                number += 1;
                std::thread::sleep(WRITE_PACE);
            }
            (number, acknowledged)
        });
        let over = SetOnDrop(&is_over);
        action(lab);
        drop(over);
        writing.join().expect("the writer ends")
    });
    let (tried, acknowledged) = acknowledged;
    assert!(acknowledged.len() * 10 >= tried * 9, "only {} of {tried} were acknowledged", acknowledged.len());
    for (key, value) in &acknowledged {
        assert_eq!(lab.servers[at].get(key).as_ref(), Some(value), "{key}");
    }
}

fn voters(at: &Server) -> Vec<Vec<NodeId>> {
    at.meta().ring.tablets.into_iter().map(|place| place.voters).collect()
}

#[test]
fn one_server_grows_to_three_and_five_and_shrinks_to_three_while_others_write() {
    let mut lab = Lab::bootstrapped(1, 6, |_| {});
    while_writing(&mut lab, 0, |lab| {
        assert_eq!(lab.servers[0].change(MemberChange::SuspendMerge), ControlReply::Ok);
        for _ in 0..2 {
            let new = lab.join(0);
            service_in(&lab.servers[0], &lab.servers[new]);
        }
        assert_eq!(lab.servers[0].change(MemberChange::NoSuspendMerge), ControlReply::Ok);
        lab.wait_until_merged(0);
    });
    assert!(voters(&lab.servers[0]).iter().all(|voters| voters.len() == 3));
    wait_for("one failure is tolerated", || lab.servers[0].status().tolerates == 1);

    while_writing(&mut lab, 0, |lab| {
        for _ in 0..2 {
            let new = lab.join(0);
            service_in(&lab.servers[0], &lab.servers[new]);
            lab.wait_until_merged(0);
        }
    });
    let held = |node| voters(&lab.servers[0]).iter().filter(|voters| voters.contains(&node)).count();
    assert_eq!((1..=5).map(|node| held(NodeId(node))).sum::<usize>(), 18);
    assert!((1..=5).all(|node| (3..=4).contains(&held(NodeId(node)))));

    // The first two servers leave, one of them by a request to another server. The writer uses the third
    // server.
    while_writing(&mut lab, 2, |lab| {
        service_out(&lab.servers[2], &lab.servers[0]);
        lab.wait_until_merged(2);
        service_out(&lab.servers[4], &lab.servers[1]);
        lab.wait_until_merged(2);
        for gone in 0..2 {
            wait_for("its replicas are dropped", || {
                lab.servers[gone].status().tablets.is_empty() && lab.servers[2].meta().leaving.is_empty()
            });
            remove(&lab.servers[3], &lab.servers[gone]);
        }
    });
    assert!(voters(&lab.servers[2]).iter().all(|voters| *voters == [NodeId(3), NodeId(4), NodeId(5)]));
    wait_for("one failure is tolerated", || lab.servers[2].status().tolerates == 1);
    // A removed server records its removal and exits. After a restart it does not even bind its port, which
    // another server may need. If it starts with an older disk, it learns of its removal again.
    for server in &mut lab.servers[..2] {
        let mark = server.directory.join(paths::REMOVED);
        let ends_saying = |server: &mut Server, text: &str, times: usize| {
            wait_for("it ends", || server.has_ended() == Some(78));
            assert_eq!(server.log().matches(text).count(), times, "{}", server.log());
            let marked = fs::read_to_string(&mark).expect("the mark");
            assert!(marked.starts_with("removed from its cluster"), "{marked}");
        };
        ends_saying(server, REMOVED_MESSAGE, 1);
        server.start();
        ends_saying(server, MARKED, 1);
        fs::remove_file(&mark).expect("removed");
        server.start();
        ends_saying(server, REMOVED_MESSAGE, 2);
    }
    let reply = lab.servers[2].set("after", "all");
    assert!(matches!(reply, ControlReply::Data(Reply::Stored { .. })), "{reply:?}");
}

#[test]
fn the_meta_voters_spread_over_zones_and_follow_the_number_of_replicas() {
    let mut lab = Lab::new(5, 2, |_| ());
    for server in &lab.servers {
        server.rewrite(|config| {
            for (entry, zone) in config.servers.iter_mut().zip(["a", "a", "a", "b", "c"]) {
                entry.zone = Some(zone.into());
            }
        });
    }
    lab.start_all();
    lab.found();
    let voters = |lab: &Lab| lab.servers[0].status().meta_voters.iter().map(|it| it.0).collect::<Vec<_>>();
    wait_for("a voter in each zone", || matches!(voters(&lab)[..], [_, 4, 5]));

    // The first two servers become the only ones in their zones.
    let zones = lab.servers.iter().zip(["a", "b", "c", "c", "c"]);
    let zones = Vec::from_iter(zones.map(|(server, zone)| (server.entry.node_id, Some(zone.to_owned()))));
    let rezone = MemberChange::SetZones { zones: zones.clone() };
    wait_for("the zones are accepted", || lab.servers[0].change(rezone.clone()) == ControlReply::Ok);
    wait_for("a voter in each new zone", || matches!(voters(&lab)[..], [1, 2, _]));
    wait_for("the merge has ended", || lab.servers[0].meta().merge.is_none());
    let ring = lab.servers[0].meta().ring;
    assert!(ring.has_zones(&zones));
    assert!(ring.tablets.iter().all(|place| place.voters[1].0 == 2 && place.voters[2].0 >= 3), "{ring:?}");

    let five = MemberChange::SetReplicas { replicas: 5 };
    wait_for("the change is accepted", || lab.servers[0].change(five.clone()) == ControlReply::Ok);
    wait_for("five voters", || voters(&lab).len() == 5);
    lab.servers[3].kill();
    lab.servers[4].kill();
    let leader = || lab.servers[0].status().meta_leader.filter(|leader| leader.0 <= 3);
    wait_for("the meta group has a leader without two servers", || leader().is_some());
}

#[test]
fn a_changed_zone_survives_a_restart() {
    let mut lab = Lab::bootstrapped(3, 1, |_| ());
    let zones = vec![(lab.servers[0].entry.node_id, Some("east".to_owned()))];
    let rezone = MemberChange::SetZones { zones: zones.clone() };
    wait_for("the change is accepted", || lab.servers[0].change(rezone.clone()) == ControlReply::Ok);
    wait_for("the new format", || lab.servers.iter().all(|server| formats_of(server).meta == 9));

    // The server's file has no zone, and a restart does not bring that into the ring.
    lab.servers[0].stop();
    lab.servers[0].start();
    lab.servers[0].wait_until_responsive();
    lab.wait_for_leaders();
    wait_for("the zone in every ring map", || lab.servers.iter().all(|it| it.meta().ring.has_zones(&zones)));
}

#[test]
fn the_servers_end_only_a_leave_whose_holder_is_silent() {
    let id = OperationId::of_speaking_holder(uuid::Uuid::new_v4());
    let locked = |servers, what: &str| {
        let lab = Lab::bootstrapped(servers, 1, |_| {});
        let begin = ControlRequest::BeginOperation { id, holder: "ann".into(), what: what.into() };
        assert_eq!(lab.servers[0].ask(&begin), ControlReply::Ok);
        lab
    };
    let is_locked = |lab: &Lab| lab.servers[0].try_meta().expect("a ring").operation.is_some();
    // The silent leave is the youngest, so the other locks would end before it.
    let (growing, held, silent) = (locked(1, "grow"), locked(2, LEAVE_TEXT), locked(2, LEAVE_TEXT));
    wait_for("the silent leave ends", || {
        // The first server has bootstrapped the meta group, so this one is usually a follower.
        held.servers[1].ask(&ControlRequest::HoldOperation { id });
        std::thread::sleep(Duration::from_millis(500));
        !is_locked(&silent)
    });
    assert!(is_locked(&growing) && is_locked(&held));
}
