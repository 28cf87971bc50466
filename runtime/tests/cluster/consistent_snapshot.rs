//! The consistent snapshot that servers keep for a backup.

use std::time::{Duration, Instant};

use dkc_cluster::control::{ControlReply, ControlRequest, SnapshotPart};

use super::lab::{Lab, wait_for};

/// Longer than the time after which another backup may replace an unread snapshot.
const READING: Duration = Duration::from_secs(22);

#[test]
fn servers_keep_their_snapshot_parts_while_a_backup_reads_another_server() {
    let lab = Lab::bootstrapped(3, 6, |_| {});
    lab.wait_for_leaders();
    wait_for("leaders on two servers", || {
        let tablets = lab.servers[0].status().tablets;
        tablets.iter().any(|tablet| tablet.leader.is_some() && tablet.leader != tablets[0].leader)
    });
    let ControlReply::Cut { id, parts, .. } = lab.servers[0].ask(&ControlRequest::Cut { id: 1 }) else {
        panic!("no snapshot was taken");
    };
    assert!(parts.iter().any(|part| part.node != parts[0].node), "{parts:?}");
    let is_kept = |part: &SnapshotPart| {
        let owner = lab.servers.iter().find(|server| server.entry.node_id == part.node).expect("a member");
        let page = owner.ask(&ControlRequest::CutPage { id, tablet: part.tablet, cursor: None });
        matches!(page, ControlReply::CutPage(Some(_)))
    };

    let started = Instant::now();
    while started.elapsed() < READING {
        assert!(is_kept(&parts[0]));
        std::thread::sleep(Duration::from_millis(500));
    }
    let refusal = format!("{:?}", lab.servers[1].ask(&ControlRequest::Cut { id: 2 }));
    assert!(refusal.contains("another backup of this cluster runs"), "{refusal}");
    for part in &parts {
        assert!(is_kept(part), "{part:?} was replaced");
    }
}

#[test]
fn a_refused_backup_releases_its_own_parts() {
    let mut lab = Lab::bootstrapped(1, 1, |_| {});
    lab.wait_for_leaders();
    let ControlReply::Cut { id, parts, .. } = lab.servers[0].ask(&ControlRequest::Cut { id: 1 }) else {
        panic!("no snapshot was taken");
    };
    // The new server has no part of the first snapshot, so it accepts the second one.
    let new = lab.join(0);
    let (initial, new_member) = (&lab.servers[0], &lab.servers[new]);
    wait_for("the new server is in its own ring map", || {
        let reply = new_member.ask(&ControlRequest::Ring);
        matches!(reply, ControlReply::Ring(Some(ring)) if ring.nodes.len() == 2)
    });
    let page = initial.ask(&ControlRequest::CutPage { id, tablet: parts[0].tablet, cursor: None });
    assert!(matches!(page, ControlReply::CutPage(Some(_))), "{page:?}");
    let refusal = format!("{:?}", new_member.ask(&ControlRequest::Cut { id: 2 }));
    assert!(refusal.contains("another backup of this cluster runs"), "{refusal}");

    assert_eq!(initial.ask(&ControlRequest::EndCut { id }), ControlReply::Ok);
    let third = new_member.ask(&ControlRequest::Cut { id: 3 });
    assert!(matches!(third, ControlReply::Cut { .. }), "{third:?}");
}
