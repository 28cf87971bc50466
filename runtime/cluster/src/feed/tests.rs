//! Pins the bytes of the messages between a primary and its standby, which may run different releases.
//! A later release adds lines here, and never changes one.

use dkc_base::ids::NodeId;
use dkc_kv::change::{Change, Slots};
use dkc_kv::codec::{pack, unpack};
use serde::de::DeserializeOwned;
use uuid::Uuid;

use super::*;

#[track_caller]
fn check<T: Serialize + DeserializeOwned + PartialEq + std::fmt::Debug>(message: T, want: &str) {
    let packed = pack(&message);
    assert_eq!(hex::encode(&packed), want.replace(' ', ""), "{message:?}");
    assert_eq!(unpack(&packed, "message"), Ok(message));
}

const SLOTS: Slots = Slots { first: 1, last: 2 };
const TABLET: TabletPosition = TabletPosition { tablet: TabletId(3), slots: SLOTS, index: 4 };
const CURSOR: ChangeCursor = ChangeCursor { tablet: TabletId(3), index: 5, offset: 6 };
const COPY: CopyId = CopyId { node: NodeId(7), number: 8 };
const UUID: Uuid = Uuid::from_u128(9);
const UUID_BYTES: &str = "10 00000000000000000000000000000009";

fn copy_cursor() -> Option<CopyCursor> {
    Some(CopyCursor { row: "r".into(), within: Some("w".into()) })
}

fn namespace() -> Namespace {
    "n".parse().unwrap()
}

#[test]
fn the_encoding_of_feed_requests_never_changes() {
    let report = ConsumerReport { name: "s".into(), kind: ConsumerKind::Standby, stored_ms: Some(2) };
    check(FeedRequest::Mark(Some(report)), "00 01 0173 01 0102");
    let (from, to) = (FeedPosition::default(), FeedPosition(vec![TABLET]));
    let request = ChangesRequest { from, to, cursor: Some(CURSOR), namespace: Some(namespace()) };
    check(FeedRequest::ChangesIn(ChangeForm::Compact, request), "0a 02 00 0103010204 01030506 01016e");
    let holes = vec![Hole { from_ms: 3, to_ms: 4, cause: HoleCause::MissingFiles }];
    let window = Some(RestoreWindow { from_ms: 2, to_ms: 5, holes, omitted_holes: 6 });
    let report = BackupCheck { checked_ms: 1, window, problem: Some("p".into()), lost_ms: Some(7) };
    check(FeedRequest::ReportCheck("b".into(), report), "0b 0162 01 01 0205 01030403 06 010170 0107");
    check(FeedRequest::OpenCopy(1), "04 01");
    let scope = CopyScope { slots: SLOTS, buckets: vec![true, false], is_for_deletion: false };
    for (request, want) in [
        (CopyRequest::Describe, "00"),
        (CopyRequest::Digest(SLOTS, 3, None), "01 0102 03 00"),
        (CopyRequest::Read(scope, copy_cursor()), "02 0102 020100 00 010172010177"),
        (CopyRequest::Close, "03"),
    ] {
        check(FeedRequest::Copy(COPY, request), &format!("05 0708 {want}"));
    }
    check(FeedRequest::Role, "06");
    check(FeedRequest::Order(1, Order::Fence(2)), "07 01 04 02");
    check(FeedRequest::PartnerCertificate("r".into(), vec![namespace()]), "08 0172 01016e");
    let certify = FeedRequest::Certify(NodeUuid(UUID), "r".into(), vec![namespace()]);
    check(certify, &format!("09 {UUID_BYTES} 0172 01016e"));
}

#[test]
fn the_encoding_of_feed_replies_never_changes() {
    let changes = vec![Change::Flush(namespace(), SLOTS)];
    let entry = EntryChanges { tablet: TabletId(3), index: 4, changes: changes.clone() };
    let cluster = dkc_base::ids::ClusterId(UUID);
    check(FeedReply::Done, "00");
    check(FeedReply::Unavailable("u".into()), "01 0175");
    check(FeedReply::Refused("r".into()), "02 0172");
    let marker = Marker { time_ms: 9, position: FeedPosition(vec![TABLET]) };
    check(FeedReply::Marker(marker, 5), "03 09 0103010204 05");
    check(FeedReply::Changes(vec![entry], Some(CURSOR)), "04 01 0304 01 01016e0102 01030506");
    check(FeedReply::Gap, "05");
    check(
        FeedReply::CopySource(CopySource { id: COPY, position: TABLET, records: 9 }),
        "07 0708 03010204 09",
    );
    check(FeedReply::Digests(vec![1], None), "08 0101 00");
    check(FeedReply::CopyPage(CopyPage { changes, next: copy_cursor() }), "09 01 01016e0102 010172010177");
    let role = RoleView {
        role: ClusterRole::Fenced,
        generation: 1,
        partner: Some(cluster),
        link: Some(crate::token::TokenId(UUID)),
    };
    check(FeedReply::Role(role), &format!("0a 02 01 01 {UUID_BYTES} 01 {UUID_BYTES}"));
    let (node, anchors, chain) = (NodeUuid(UUID), "a".into(), "c".into());
    let certificate = PartnerCertificate { cluster, node, anchors, chain, servers: Vec::new() };
    check(FeedReply::Certificate(certificate), &format!("0b {UUID_BYTES} {UUID_BYTES} 0161 0163 00"));
}
