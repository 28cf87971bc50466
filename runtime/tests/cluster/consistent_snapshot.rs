//! The consistent snapshot that servers keep for a backup.

use std::time::{Duration, Instant};

use dkc_cluster::control::packed::{self, PackedString};
use dkc_cluster::control::{
    Blob, ControlReply, ControlRequest, ExportedContent, ExportedRecord, SnapshotPart,
};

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

/// Mostly strings, between which lie small collections, collections that fill pages, and some of several
/// parts.
fn mixed_record(number: u32) -> ExportedRecord {
    let blob = |length: u32| Blob::compact(&vec![number as u8; length as usize]);
    let content = match (number % 1000, number % 10) {
        (1, _) => ExportedContent::List(vec![blob(100); 12_000]),
        (2..12, _) => ExportedContent::String(blob(200_000)),
        (12..100, _) => ExportedContent::List(vec![blob(50_000)]),
        (_, 0) => ExportedContent::Set(vec![blob(3)]),
        _ => ExportedContent::String(blob(number % 300)),
    };
    let key = Blob::from_bytes(&number.to_le_bytes());
    let expires_at_ms = [Some(1), None, None, Some(1 << 45)][number as usize % 4];
    ExportedRecord {
        flags: number % 3,
        expires_at_ms,
        ..ExportedRecord::new(key, content, Default::default(), false)
    }
}

#[test]
fn packed_pages_have_the_records_of_ordinary_pages_in_the_same_order() {
    let lab = Lab::bootstrapped(1, 1, |_| {});
    lab.wait_for_leaders();
    let server = &lab.servers[0];
    for (namespace, numbers) in [("a", 0..900), ("a", 1001..1012), ("b", 12..900), ("b", 1012..1900)] {
        let (namespace, records) = (namespace.parse().unwrap(), numbers.map(mixed_record).collect());
        let reply = server.ask(&ControlRequest::Import { namespace, records, keeps_existing: false });
        assert!(matches!(reply, ControlReply::Imported { .. }), "{reply:?}");
    }
    let ControlReply::Cut { id, parts, .. } = server.ask(&ControlRequest::Cut { id: 1 }) else {
        panic!("no snapshot was taken");
    };
    let read_all = |is_packed: bool| {
        let (tablet, mut all, mut runs, mut next) = (parts[0].tablet, Vec::new(), 0, None::<String>);
        loop {
            let cursor = if is_packed { Some(packed::cursor(tablet, next.as_deref())) } else { next };
            let reply = server.ask(&ControlRequest::CutPage { id, tablet, cursor });
            let ControlReply::CutPage(Some(page)) = reply else { panic!("{reply:?}") };
            for record in page.records {
                let Some(run) = packed::run_in(&record).map(|run| run.to_bytes().unwrap()) else {
                    all.push((page.namespace.clone(), record));
                    continue;
                };
                runs += 1;
                let mut rest = &run[..];
                while let Some(PackedString { key, value, attributes }) = PackedString::unpack(&mut rest) {
                    let content = ExportedContent::String(Blob::compact(value));
                    let record = ExportedRecord::new(Blob::from_bytes(key), content, attributes, false);
                    all.push((page.namespace.clone(), record));
                }
            }
            next = page.next;
            if next.is_none() {
                assert_eq!(runs > 0, is_packed);
                return all;
            }
        }
    };
    let ordinary = read_all(false);
    assert!(ordinary.len() > 2000 && ordinary.iter().any(|(_, record)| record.continues));
    assert!(read_all(true) == ordinary);
}
