//! Tests the encodings of frames and bodies, including their exact bytes.

use bytes::{BufMut, BytesMut};
use dkc_base::ids::Namespace;
use dkc_kv::{Expiry, Key, Read, Recache, Record, StoreMode, Write};
use proptest::prelude::*;

use super::*;
use crate::ring::{RingMap, SlotId, TabletPlace};

fn key(text: &str) -> Key {
    Key { namespace: Namespace::default(), bytes: Bytes::copy_from_slice(text.as_bytes()) }
}

fn request(command: Command) -> Request {
    Request {
        ring_version: RingVersion(1),
        epoch: 2,
        session: 3,
        sequence: 4,
        answered_below: 5,
        is_retry: true,
        reply_is_bounded: false,
        is_tracked: false,
        timeout_ms: 6,
        command,
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn encoded(encode: impl Fn(&mut BytesMut)) -> Bytes {
    let mut out = BytesMut::new();
    encode(&mut out);
    out.freeze()
}

/// Decodes one frame that is completely in the buffer.
fn decode(bytes: &[u8], max: usize) -> Result<Option<Frame>, BadFrame> {
    FrameDecoder::new(WIRE_VERSION, max).decode(&mut BytesMut::from(bytes))
}

#[test]
fn the_encoding_of_a_frame_never_changes() {
    let frame = Frame::new(Kind::Request, 0x0102_0304_0506_0708, GroupId(9), Bytes::from_static(b"ab"));
    let bytes = encoded(|out| frame.encode(out));
    assert_eq!(hex(&bytes), "0000000e160a010203040506070800096162");
    let released = |wire| {
        encoded(|out| encode_with(wire, frame.kind, frame.id, frame.group, out, |body| body.put_slice(b"ab")))
    };
    assert_eq!(hex(&released(4)), "0000000e040a010203040506070800096162");
    assert_eq!(hex(&released(15)), "0000000e0f0a010203040506070800096162");
    assert_eq!(hex(&released(19)), "0000000e130a010203040506070800096162");
    assert_eq!(hex(&released(20)), "0000000e140a010203040506070800096162");
    assert_eq!(hex(&released(21)), "0000000e150a010203040506070800096162");
    assert_eq!(decode(&bytes, 100), Ok(Some(frame.clone())));
    let written_in_place = encoded(|out| {
        encode_with(WIRE_VERSION, frame.kind, frame.id, frame.group, out, |body| body.put_slice(b"ab"))
    });
    assert_eq!(written_in_place, bytes);
}

#[test]
fn the_number_of_each_kind_never_changes() {
    let numbers: Vec<u8> = Kind::ALL.iter().map(|kind| *kind as u8).collect();
    assert_eq!(
        numbers,
        [
            1, 2, 3, 10, 11, 12, 13, 14, 15, 16, 17, 18, 19, 20, 21, 22, 23, 24, 25, 26, 27, 28, 29, 30, 31,
            32, 33, 34, 35, 36, 37, 38, 39, 40, 41, 42, 43, 44
        ]
    );
    assert!(Kind::ALL.iter().all(|kind| Kind::from_number(*kind as u8) == Some(*kind)));
}

#[test]
fn the_encoding_of_progress_states_never_changes() {
    for (progress, byte) in [(Progress::NotLeading, 0), (Progress::Replicating, 1), (Progress::Executing, 2)]
    {
        assert_eq!(progress.encode(), [byte]);
        assert_eq!(Progress::decode(&[byte]), Ok(progress));
    }
    assert!([&[][..], &[3], &[1, 0]].iter().all(|body| Progress::decode(body).is_err()));
}

#[test]
fn the_encoding_of_requests_never_changes() {
    let head = "0000000000000001 00000002 0000000000000003 0000000000000004 0000000000000005 01 00000006";
    let check = |command: Command, want: &str| {
        let bytes = encoded(|out| request(command.clone()).encode(out));
        assert_eq!(hex(&bytes), format!("{head}{want}").replace(' ', ""));
        assert_eq!(Request::decode(bytes), Ok(request(command)));
    };
    check(Command::Read(Read::Get { key: key("k") }), "01 07 64656661756c74 00000001 6b");
    let store = Write::Store {
        key: key("k"),
        mode: StoreMode::Set,
        flags: 7,
        expiry: Expiry::Never,
        value: Bytes::from_static(b"v"),
    };
    check(Command::Write(store), "10 07 64656661756c74 00000001 6b 01 00000007 00 00000001 76");
    for flags in 0..8 {
        let [is_retry, reply_is_bounded, is_tracked] = [1, 2, 4].map(|flag| flags & flag != 0);
        let command = Command::Read(Read::Get { key: key("k") });
        let request = Request { is_retry, reply_is_bounded, is_tracked, ..request(command) };
        let bytes = encoded(|out| request.encode(out));
        assert_eq!(bytes[36], flags);
        assert_eq!(Request::decode(bytes), Ok(request));
    }
}

#[test]
fn the_encoding_of_invalidations_never_changes() {
    let keys = [key("k"), key("key-1"), Key { namespace: "other".parse().unwrap(), ..key("k") }];
    let fingerprints = keys.map(|key| key.fingerprint());
    let bytes = encoded(|out| encode_invalidate(&fingerprints, out));
    assert_eq!(hex(&bytes), "0dd7b9fa0f9933ecacb194c1d22f8e87bd3079221db491bb");
    assert_eq!(decode_invalidate(bytes.clone()), Ok(fingerprints.to_vec()));
    assert_eq!(decode_invalidate(Bytes::new()), Ok(vec![]));
    assert!(decode_invalidate(bytes.slice(..20)).is_err());
}

#[test]
fn batched_reads_of_one_tablet_and_their_answers_each_use_one_body() {
    let get = |name: &str| Command::Read(Read::Get { key: key(name) });
    let commands = vec![get("k"), get("kk")];
    let bytes = encoded(|out| Reads::encode(2, 6, true, commands.iter(), out));
    let want = "00000002 00000006 01 0000000e 01 07 64656661756c74 00000001 6b 0000000f 01 07 64656661756c74 00000002 6b6b";
    assert_eq!(hex(&bytes), want.replace(' ', ""));
    assert_eq!(
        Reads::decode(bytes.clone()),
        Ok(Reads { epoch: 2, timeout_ms: 6, are_tracked: true, commands })
    );
    // A body that is truncated exactly between two reads is still valid.
    let is_complete = |length: usize| length == 9 + 4 + 14;
    let bad = (0..bytes.len()).filter(|length| !is_complete(*length));
    bad.for_each(|length| assert!(Reads::decode(bytes.slice(..length)).is_err(), "{length} bytes"));
    let delete = Command::Write(Write::Delete { key: key("k"), version: None });
    for refused in [vec![], vec![delete], vec![get("k"); READS_MAX + 1]] {
        assert!(Reads::decode(encoded(|out| Reads::encode(2, 6, false, refused.iter(), out))).is_err());
    }

    let answers = vec![Answer::Busy, Answer::TooLarge { bytes: 9 }];
    let bytes = encoded(|out| encode_answers(answers.iter(), out));
    assert_eq!(hex(&bytes), "000000010500000009070000000000000009");
    assert_eq!(decode_answers(bytes.clone(), false), Ok(answers));
    assert!(decode_answers(bytes.slice(..bytes.len() - 1), false).is_err());
}

#[test]
fn a_relay_frame_is_the_leader_id_and_the_unchanged_request() {
    let request = request(Command::Read(Read::Get { key: key("k") }));
    let bytes = encoded(|out| Relay::encode(NodeId(7), &request, out));
    let unchanged = encoded(|out| request.encode(out));
    assert_eq!(hex(&bytes), format!("0000000000000007{}", hex(&unchanged)));
    assert_eq!(Relay::decode(bytes.clone()), Ok(Relay { leader: NodeId(7), request }));
    (0..bytes.len())
        .for_each(|length| assert!(Relay::decode(bytes.slice(..length)).is_err(), "{length} bytes"));
}

#[test]
fn the_encoding_of_answers_never_changes() {
    let check = |answer: Answer, want: &str| {
        let bytes = encoded(|out| answer.encode(out));
        assert_eq!(hex(&bytes), want.replace(' ', ""));
        assert_eq!(Answer::decode(bytes), Ok(answer));
    };
    let record = Record {
        value: Bytes::from_static(b"v"),
        flags: 1,
        version: 2,
        expires_at_ms: Some(3),
        modified_at_ms: 4,
        recache: Recache::default(),
    };
    check(Answer::Reply(Reply::NotFound), "01 02");
    check(Answer::Reply(Reply::Stored { version: 9 }), "01 03 0000000000000009");
    check(
        Answer::Reply(Reply::Record(record)),
        "01 01 00000001 0000000000000002 01 0000000000000003 0000000000000004 00000001 76",
    );
    check(Answer::Refused("no".into()), "02 6e6f");
    let ring_version = RingVersion(5);
    check(
        Answer::NotLeader { leader: Some(NodeId(2)), ring_version },
        "03 0000000000000002 0000000000000005",
    );
    check(Answer::NotLeader { leader: None, ring_version }, "03 0000000000000000 0000000000000005");
    check(Answer::NotHere { ring_version }, "04 0000000000000005");
    check(Answer::Busy, "05");
    let message = "too many slaves write to this tablet for a slave of this release; upgrade it";
    let [mut refused, mut no_session] = [bytes::BytesMut::new(), bytes::BytesMut::new()];
    Answer::Refused(message.into()).encode(&mut refused);
    Answer::NoSession.encode(&mut no_session);
    assert_eq!(no_session, refused);
    assert_eq!(Answer::decode(refused.freeze()), Ok(Answer::NoSession));
    check(Answer::Unknown, "06");
    check(Answer::TooLarge { bytes: 0x1_0000 }, "07 0000000000010000");
}

#[test]
fn the_encoding_of_hello_and_refusal_never_changes() {
    let hello = Hello {
        cluster: "11111111-1111-4111-8111-111111111111".parse().unwrap(),
        node: "22222222-2222-4222-8222-222222222222".parse().unwrap(),
        node_id: NodeId(3),
        ring_version: RingVersion(4),
        release: "0.1.0".into(),
    };
    let want =
        "01 10 11111111111141118111111111111111 10 22222222222242228222222222222222 03 04 05 302e312e30";
    assert_eq!(hex(&hello.encode()), want.replace(' ', ""));
    assert_eq!(Hello::decode(&hello.encode()), Ok(hello));
    let check = |refusal: Refusal, want: &str| {
        assert_eq!(hex(&refusal.encode()), want);
        assert_eq!(Refusal::decode(&refusal.encode()), Ok(refusal));
    };
    check(Refusal::ForeignCluster, "0100");
    check(Refusal::Removed, "0101");
    check(Refusal::UnknownNode, "0102");
    check(Refusal::WireVersion { ours: 1 }, "010301");
    check(Refusal::Full { connections_max: 5 }, "010405");
    check(Refusal::Other("no".into()), "0105026e6f");
    let check = |certified: CertifyOutcome, want: &str| {
        assert_eq!(hex(&certified.encode()), want);
        assert_eq!(CertifyOutcome::decode(&certified.encode()), Ok(certified));
    };
    check(CertifyOutcome::Chain("x".into()), "01000178");
    check(CertifyOutcome::Refused("no".into()), "0101026e6f");
}

fn ring(tablets: Vec<TabletPlace>) -> RingMap {
    let cluster = "11111111-1111-4111-8111-111111111111".parse().unwrap();
    RingMap { cluster, version: RingVersion(7), replicas: 1, nodes: Vec::new(), tablets }
}

fn tablet(id: u16, first: u16, last: u16) -> TabletPlace {
    TabletPlace {
        tablet: dkc_base::ids::TabletId(id),
        first_slot: SlotId(first),
        last_slot: SlotId(last),
        epoch: 1,
        voters: vec![NodeId(1)],
        learners: Vec::new(),
        preferred_leader: NodeId(1),
    }
}

#[test]
fn the_encoding_of_ring_messages_never_changes() {
    assert_eq!(hex(&encode_ring_watch(RingVersion(7))), "0000000000000007");
    assert_eq!(decode_ring_watch(encode_ring_watch(RingVersion(7))), Ok(RingVersion(7)));
    let map = ring(vec![tablet(0, 0, 16383)]);
    let want = "01 10 11111111111141118111111111111111 07 01 00 01  00 00 ff7f 01 01 01 00 01";
    assert_eq!(hex(&encode_ring(&map)), want.replace(' ', ""));
    assert_eq!(decode_ring(&encode_ring(&map)), Ok(map));
}

#[test]
fn a_ring_map_with_a_gap_is_refused() {
    let check = |tablets: Vec<TabletPlace>| {
        let error = decode_ring(&encode_ring(&ring(tablets))).unwrap_err().to_string();
        assert_eq!(error, "bad ring map: the tablets do not cover every slot once");
    };
    check(vec![]);
    check(vec![tablet(0, 0, 100)]);
    check(vec![tablet(0, 0, 100), tablet(1, 102, 16383)]);
    check(vec![tablet(0, 0, 100), tablet(1, 100, 16383)]);
    check(vec![tablet(0, 1, 16383)]);
    check(vec![tablet(0, 0, 16384)]);
}

#[test]
fn a_bad_frame_is_refused_before_it_is_fully_received() {
    let check = |bytes: &[u8], want: &str| {
        assert_eq!(decode(bytes, 4096).unwrap_err().to_string(), want);
    };
    check(&[0xff, 0xff, 0xff, 0xff], "a frame of 4294967299 bytes; at most 4096 are allowed here");
    check(&[0, 0, 0x0f, 0xfd], "a frame of 4097 bytes; at most 4096 are allowed here");
    check(&[0, 0, 0, 11], "a frame of 11 bytes is shorter than a frame's header");
    let next = WIRE_VERSION + 1;
    check(
        &[0, 0, 0, 12, next],
        &format!("a frame of wire version {next} on a connection of version {WIRE_VERSION}"),
    );
    check(&[0, 0, 0, 12, WIRE_VERSION, 99], "frame kind 99 is unknown");
    check(b"GET / HTTP/1.1\r\n\r\n", "a frame of 1195725860 bytes; at most 4096 are allowed here");
}

#[test]
fn the_buffer_for_a_large_frame_grows_in_steps() {
    let head = header(WIRE_VERSION, Kind::Request, 1, GroupId(1), 60 * 1024 * 1024);
    let mut input = BytesMut::from(&head[..]);
    assert_eq!(FrameDecoder::new(WIRE_VERSION, FRAME_MAX_BYTES).decode(&mut input), Ok(None));
    assert!(input.capacity() < 4 * 1024 * 1024, "{}", input.capacity());
}

#[test]
fn values_stay_slices_of_the_frame_they_came_in() {
    let command = Command::Write(Write::Store {
        key: key("key"),
        mode: StoreMode::Set,
        flags: 0,
        expiry: Expiry::Never,
        value: Bytes::from(vec![7; 100_000]),
    });
    let mut wire = BytesMut::new();
    encode_with(WIRE_VERSION, Kind::Request, 1, GroupId(1), &mut wire, |body| request(command).encode(body));
    let inside = wire.as_ptr_range();
    let frame = FrameDecoder::new(WIRE_VERSION, FRAME_MAX_BYTES).decode(&mut wire).unwrap().unwrap();
    let Command::Write(Write::Store { value, .. }) = Request::decode(frame.body).unwrap().command else {
        panic!("another command")
    };
    assert!(inside.contains(&value.as_ptr()));
}

proptest! {
    #[test]
    fn frames_round_trip_however_the_input_is_split(
        bodies in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..200), 1..10),
        cut in 1..50_usize,
    ) {
        let frame = |(n, body): (usize, &Vec<u8>)| {
            let kind = Kind::ALL[n % Kind::ALL.len()];
            Frame::new(kind, n as u64, GroupId(n as u16), Bytes::copy_from_slice(body))
        };
        let frames: Vec<Frame> = bodies.iter().enumerate().map(frame).collect();
        let wire = encoded(|out| frames.iter().for_each(|frame| frame.encode(out)));
        let (decoder, mut input, mut got) = (FrameDecoder::new(WIRE_VERSION, 4096), BytesMut::new(), Vec::new());
        for piece in wire.chunks(cut) {
            input.put_slice(piece);
            while let Some(frame) = decoder.decode(&mut input).unwrap() {
                got.push(frame);
            }
        }
        prop_assert_eq!(got, frames);
        prop_assert!(input.is_empty());
    }

    #[test]
    fn garbage_never_panics_anywhere(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
        let _ = decode(&bytes, 4096);
        let whole = Bytes::from(bytes);
        let _ = (Relay::decode(whole.clone()), Request::decode(whole.clone()), Answer::decode(whole.clone()), decode_ring_watch(whole.clone()));
        let _ = (Reads::decode(whole.clone()), decode_invalidate(whole.clone()));
        let _ = (Hello::decode(&whole), Refusal::decode(&whole), decode_ring(&whole), CertifyOutcome::decode(&whole));
        let with_version = [&[1][..], &whole].concat();
        let _ = (Hello::decode(&with_version), Refusal::decode(&with_version), decode_ring(&with_version));
    }

    #[test]
    fn a_damaged_request_never_panics(at in 0..60_usize, byte in any::<u8>(), cut in 0..60_usize) {
        let whole = encoded(|out| request(Command::Read(Read::Get { key: key("some-key") })).encode(out));
        let mut damaged = whole.to_vec();
        damaged[at % whole.len()] = byte;
        let _ = Request::decode(damaged.into());
        let cut = cut % whole.len();
        prop_assert!(Request::decode(whole.slice(..cut)).is_err());
    }
}

#[test]
fn an_enrolment_request_and_its_answers_round_trip() {
    use crate::token::{Secret, TokenId};
    let cluster = "11111111-1111-4111-8111-111111111111".parse().unwrap();
    let enrol = EnrolRequest {
        cluster,
        token: TokenId(uuid::Uuid::nil()),
        secret: Secret([1; 32]),
        request: vec![7],
    };
    assert_eq!(EnrolRequest::decode(&enrol.encode()), Ok(enrol.clone()));
    assert!(EnrolRequest::decode(&enrol.encode()[..20]).is_err());
    let enrolment = Enrolment {
        cluster: "c0".parse().unwrap(),
        node: NodeUuid(uuid::Uuid::nil()),
        slave: SlaveId(1_000_000),
        namespaces: vec!["sessions".parse().unwrap()],
        chain: "PEM".into(),
        servers: vec![],
        parameters: "heartbeat_ms: 75\n".into(),
    };
    let answer = EnrolAnswer::Enrolled(Box::new(enrolment));
    assert_eq!(EnrolAnswer::decode(&answer.encode()), Ok(answer));
    let refused = EnrolAnswer::Refused("used up".into());
    assert_eq!(EnrolAnswer::decode(&refused.encode()), Ok(refused));
    let not_now = EnrolAnswer::NotNow("no leader".into());
    assert_eq!(EnrolAnswer::decode(&not_now.encode()), Ok(not_now));
}

#[test]
fn the_encoding_of_a_run_of_writes_never_changes() {
    let key = dkc_kv::Key { namespace: Default::default(), bytes: Bytes::from_static(b"k") };
    let delete = Write::Delete { key: key.clone(), version: None };
    let numbered = |sequence, command| Request {
        epoch: 1,
        session: 2,
        sequence,
        answered_below: 3,
        is_retry: sequence == 5,
        timeout_ms: 6,
        ..request(command)
    };
    let [first, second] = [4, 5].map(|sequence| numbered(sequence, Command::Write(delete.clone())));
    let bytes = encoded(|out| Run::encode(&first, [&second].into_iter(), out));
    let command = hex(&encoded(|out| dkc_kv::codec::encode_command(&first.command, out)));
    let length = command.len() / 2;
    let want = format!(
        "00000001 0000000000000002 0000000000000003 01 00000006 \
         0000000000000004 {length:08x} {command} 0000000000000005 {length:08x} {command}"
    );
    assert_eq!(hex(&bytes), want.replace(' ', ""));
    let writes = vec![(4, delete.clone()), (5, delete)];
    let run = Run { epoch: 1, session: 2, answered_below: 3, is_retry: true, timeout_ms: 6, writes };
    assert_eq!(Run::decode(bytes.clone()), Ok(run));
    let complete_lengths = (0..bytes.len()).filter(|end| Run::decode(bytes.slice(..*end)).is_ok());
    assert_eq!(complete_lengths.count(), 1, "only the end of the first write is the end of a run");
    assert!(Run::decode(encoded(|out| Run::encode(&first, [&second; RUN_MAX].into_iter(), out))).is_err());
    let read = numbered(5, Command::Read(dkc_kv::Read::Get { key }));
    assert!(Run::decode(encoded(|out| Run::encode(&first, [&read].into_iter(), out))).is_err());
}

#[test]
fn a_witnessed_read_has_its_golden_bytes_and_no_shorter_head_decodes() {
    let mut out = BytesMut::new();
    Witnessed::encode(7, &[NodeId(2)], Kind::Reads, b"x", &mut out);
    let body = out.freeze();
    assert_eq!(body[..], *b"\0\0\0\0\0\0\0\x07\x01\0\0\0\0\0\0\0\x02\x1dx");
    let want = Witnessed { term: 7, witnesses: vec![NodeId(2)], kind: Kind::Reads, body: "x".into() };
    assert_eq!(Witnessed::decode(body.clone()), Ok(want));
    assert!((0..body.len() - 1).all(|end| Witnessed::decode(body.slice(..end)).is_err()));
}
