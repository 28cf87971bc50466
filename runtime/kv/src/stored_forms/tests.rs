//! Pins the stored forms, and checks the adapters against the views.

use bytes::{Bytes, BytesMut};

use crate::codec::{decode_command, encode_command};
use crate::kind::{ReadKind, ReplyKind, WriteKind};
use crate::layout::{LayoutAction, LayoutWrite, Moved, Report, Serving, Twins, twin_query};
use crate::{Command, Key, Read, Refusal, Reply, Write};

fn twins() -> Twins {
    Twins::of(&"{app}x".parse().unwrap()).unwrap()
}

fn key() -> Key {
    Key { namespace: Default::default(), bytes: "k".into() }
}

/// Returns the command's bytes, after checking that they decode to the same command.
fn bytes_of(command: &Command) -> Bytes {
    let mut out = BytesMut::new();
    encode_command(command, &mut out);
    let out = out.freeze();
    assert_eq!(decode_command(&out).as_ref(), Ok(command));
    out
}

#[test]
fn a_table_and_a_layout_are_writes_of_their_own_kinds() {
    let load = Write::load_table(key(), "rows".into());
    assert!(matches!(load.kind(), WriteKind::LoadTable { table, .. } if table == "rows"));
    let watched_version = b"\xfe\xff\xff\xff\xff\xff\xff\xff\x3f";
    assert!(bytes_of(&Command::Write(load)).windows(9).any(|bytes| bytes == watched_version));

    let layout = |action| {
        let slots = crate::change::Slots { first: 0, last: 9 };
        LayoutWrite { action, twins: twins(), epoch: 1, number: 1, slots, versions_above: 0 }.to_write()
    };
    let write = layout(LayoutAction::Unlink);
    assert!(matches!(write.kind(), WriteKind::Layout(_)));
    assert!(write.is_from_driver() && write.only_frees() && !write.needs_evaluation());
    assert!(!layout(LayoutAction::Apply(Vec::new())).only_frees());
    assert_eq!(bytes_of(&Command::Write(write))[0], 29);
    assert_eq!(Write::Delete { key: key(), version: None }.kind(), WriteKind::Plain);
}

#[test]
fn the_reads_about_layouts_have_kinds() {
    assert!(Report::read().kind() == ReadKind::LayoutReport);
    let (namespace, scan) =
        (twins().spread, |namespace| Read::Scan { namespace, after: Bytes::new(), limit: 0 });
    assert_eq!(Read::Channels(Box::new(twin_query(&namespace))).kind(), ReadKind::HasTwin(&namespace));
    assert_eq!(scan(crate::layout::records().clone()).kind(), ReadKind::Plain);
}

#[test]
fn a_move_survives_its_reply_and_its_text() {
    for serving in [Serving::OneSlot, Serving::Spread] {
        let moved = Moved { twins: twins(), serving };
        let (reply, text) = (moved.to_reply(), moved.to_string());
        assert_eq!(
            (reply.kind(), Refusal::of(&text)),
            (ReplyKind::Moved(moved.clone()), Refusal::Moved(moved))
        );
    }
    assert_eq!(Moved { twins: twins(), serving: Serving::Neither }.to_reply().kind(), ReplyKind::Switching);
    assert_eq!(Reply::Keys { keys: Vec::new(), next: None }.kind(), ReplyKind::Plain);
}

#[test]
fn the_refusals_of_release_0_4_0_are_recognised() {
    let moved = Moved { twins: twins(), serving: Serving::Spread };
    for (text, want) in [
        ("READONLY this cluster is a standby and accepts no writes; write to its primary", Refusal::ReadOnly),
        ("LOADING this cluster is a standby that is still copying its primary", Refusal::Loading),
        ("this cluster is fenced, because its standby was promoted; see dkc standby status", Refusal::Fenced),
        (
            "namespace {app}x has moved to appx; use that name, or a slave of dkc 0.4.0 or later",
            Refusal::Moved(moved),
        ),
        ("OOM the servers' disks are full; delete keys, free space or add servers", Refusal::DisksFull),
        ("OOM the namespace a has used its quota of 5 bytes (parameter quotas)", Refusal::QuotaUsed),
        (&decode_command(&Bytes::from_static(&[255])).unwrap_err().to_string(), Refusal::Undecodable),
        ("bad bytes in command at byte 9: operations are unknown here", Refusal::Undecodable),
        (
            "a server of the cluster runs a release that does not know this command; upgrade it",
            Refusal::NotEverywhere,
        ),
        ("namespace a has moved", Refusal::Other),
    ] {
        assert_eq!(Refusal::of(text), want, "{text}");
    }
}
