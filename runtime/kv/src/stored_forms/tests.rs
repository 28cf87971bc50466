//! Pins the stored forms, and checks that each decodes to its own variant.

use bytes::{Bytes, BytesMut};

use crate::codec::{decode_command, decode_reply, encode_command, encode_reply};
use crate::layout::{LayoutAction, LayoutWrite, Moved, Serving, Twins, twin_query};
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
fn a_table_and_a_layout_have_the_forms_of_older_writes() {
    let load = Write::LoadTable { key: key(), table: "rows".into(), keeps_existing: false };
    assert!(!load.only_frees() && !load.needs_evaluation() && !load.may_lack_effect());
    let watched_version = b"\xfe\xff\xff\xff\xff\xff\xff\xff\x3f";
    assert!(bytes_of(&Command::Write(load)).windows(9).any(|bytes| bytes == watched_version));

    let layout = |action| {
        let slots = crate::change::Slots { first: 0, last: 9 };
        let write = LayoutWrite { action, twins: twins(), epoch: 1, number: 1, slots, versions_above: 0 };
        Write::Layout(Box::new(write))
    };
    let write = layout(LayoutAction::Unlink);
    assert!(write.is_from_driver() && write.only_frees() && !write.needs_evaluation());
    assert!(!layout(LayoutAction::Apply(Vec::new())).only_frees());
    let (value_bytes, stored) = (write.value_bytes(), bytes_of(&Command::Write(write)));
    // The tag and the length are followed by the reserved epoch, no slots, and the variant of a note.
    assert_eq!((stored[0], &stored[5..17]), (29, &b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01\0\x02"[..]));
    assert!(stored.len() - 5 <= value_bytes);
}

#[test]
fn the_reads_about_layouts_have_the_forms_of_older_reads() {
    assert!(bytes_of(&Command::Read(Read::LayoutReport)).ends_with(b"settings\0\0\0\x07\xffreport\0\0\0\0"));
    let query = Read::Channels(Box::new(twin_query(&twins().spread)));
    assert!(bytes_of(&Command::Read(query)).ends_with(b"\x04twin\x05"));
    let scan = Read::Scan {
        namespace: crate::layout::records().clone(),
        prefix: Bytes::new(),
        after: Bytes::new(),
        limit: 0,
    };
    bytes_of(&Command::Read(scan));
}

#[test]
fn a_move_survives_its_reply_and_its_text() {
    let stored = |reply: Reply| {
        let mut out = BytesMut::new();
        encode_reply(&reply, &mut out);
        let out = out.freeze();
        assert_eq!(decode_reply(&out), Ok(reply));
        out
    };
    for serving in [Serving::OneSlot, Serving::Spread] {
        let moved = Moved { twins: twins(), serving };
        let text = moved.to_string();
        assert!(stored(moved.to_reply()).ends_with(format!("{text}\x01\0\0\0\0").as_bytes()));
        assert_eq!(moved.to_reply(), Reply::Moved(Box::new(moved.clone())));
        assert_eq!(Refusal::of(&text), Refusal::Moved(moved));
    }
    assert_eq!(Moved { twins: twins(), serving: Serving::Neither }.to_reply(), Reply::Switching);
    assert_eq!(stored(Reply::Switching), b"\x0c\0\0\0\0\x01\0\0\0\0"[..]);
    stored(Reply::Keys { keys: Vec::new(), next: None });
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
