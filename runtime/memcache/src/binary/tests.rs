//! Tests the binary protocol on a real tablet against the replies of memcached 1.6.18. The slave's tests
//! compare the replies to random packets.

use super::BINARY_REQUEST;
use crate::testing::Server;
use crate::tests::check;

/// A request: opcode, opaque, extras, key and value.
fn packet(opcode: u8, opaque: u32, extras: &[u8], key: &[u8], value: &[u8]) -> Vec<u8> {
    let mut bytes = vec![BINARY_REQUEST, opcode];
    bytes.extend((key.len() as u16).to_be_bytes());
    bytes.extend([extras.len() as u8, 0, 0, 0]);
    bytes.extend(((extras.len() + key.len() + value.len()) as u32).to_be_bytes());
    bytes.extend(opaque.to_be_bytes());
    bytes.extend(0_u64.to_be_bytes());
    [&bytes, extras, key, value].concat()
}

fn answer(opcode: u8, opaque: u32, status: u8, version: u64, parts: [&[u8]; 3]) -> Vec<u8> {
    let [extras, key, value] = parts;
    let mut bytes = packet(opcode, opaque, extras, key, value);
    (bytes[0], bytes[7]) = (0x81, status);
    bytes[16..24].copy_from_slice(&version.to_be_bytes());
    bytes
}

const FLAGS: &[u8] = &[0, 0, 0, 7];
const FLAGS_AND_NEVER: &[u8] = &[0, 0, 0, 7, 0, 0, 0, 0];

#[test]
fn a_value_is_stored_and_read_in_packets() {
    let sent = [
        packet(0x01, 1, FLAGS_AND_NEVER, b"k", b"v"),
        packet(0x00, 2, b"", b"k", b""),
        packet(0x0c, 3, b"", b"k", b""),
        packet(0x0c, 4, b"", b"none", b""),
        packet(0x07, 5, b"", b"", b""),
    ];
    let want = [
        answer(0x01, 1, 0, 1, [b"", b"", b""]),
        answer(0x00, 2, 0, 1, [FLAGS, b"", b"v"]),
        answer(0x0c, 3, 0, 1, [FLAGS, b"k", b"v"]),
        answer(0x0c, 4, 1, 0, [b"", b"none", b""]),
        answer(0x07, 5, 0, 0, [b"", b"", b""]),
        b"<closed>".to_vec(),
    ];
    check(&sent.concat(), &want.concat());
}

/// Clients send many quiet requests followed by a `noop`, and wait for the reply to the `noop`.
#[test]
fn quiet_packets_omit_their_default_reply() {
    let sent = [
        packet(0x11, 1, FLAGS_AND_NEVER, b"k", b"v"),
        packet(0x09, 2, b"", b"none", b""),
        packet(0x09, 3, b"", b"k", b""),
        packet(0x12, 4, FLAGS_AND_NEVER, b"k", b"again"),
        packet(0x0a, 5, b"", b"", b""),
    ];
    let want = [
        answer(0x09, 3, 0, 1, [FLAGS, b"", b"v"]),
        answer(0x12, 4, 2, 0, [b"", b"", b"Data exists for key."]),
        answer(0x0a, 5, 0, 0, [b"", b"", b""]),
    ];
    check(&sent.concat(), &want.concat());
}

#[test]
fn a_malformed_packet_closes_the_connection_and_an_unknown_opcode_does_not() {
    let unknown = packet(0x55, 1, b"", b"k", b"flush_all\r\n");
    let noop = packet(0x0a, 2, b"", b"", b"");
    let want =
        [answer(0x55, 1, 0x81, 0, [b"", b"", b"Unknown command"]), answer(0x0a, 2, 0, 0, [b"", b"", b""])];
    check(&[unknown, noop.clone()].concat(), &want.concat());
    let refused = answer(0x00, 1, 4, 0, [b"", b"", b"Invalid arguments"]);
    let wrong = [packet(0x00, 1, b"", b"", b""), packet(0x00, 1, b"", &[b'k'; 251], b"")];
    for wrong in wrong {
        check(&[wrong, noop.clone()].concat(), &[&refused[..], b"<closed>"].concat());
    }
    check(&[&noop[..], b"\x16\x03\x01 no request at all, and long enough"].concat(), &{
        [&answer(0x0a, 2, 0, 0, [b"", b"", b""])[..], b"<closed>"].concat()
    });
}

#[test]
fn a_value_that_is_too_large_removes_the_old_one() {
    const MAX: usize = dkc_kv::VALUE_MAX_BYTES_DEFAULT;
    let mut too_large = packet(0x01, 2, FLAGS_AND_NEVER, b"k", b"");
    let body_bytes = (FLAGS_AND_NEVER.len() + 1 + MAX + 1) as u32;
    too_large[8..12].copy_from_slice(&body_bytes.to_be_bytes());
    let mut server = Server::new(0);
    server.receive(&packet(0x11, 1, FLAGS_AND_NEVER, b"k", b"old"));
    server.receive(&too_large);
    vec![b'x'; MAX + 1].chunks(100_000).for_each(|piece| server.receive(piece));
    server.receive(&packet(0x00, 3, b"", b"k", b""));
    let want =
        [answer(0x01, 2, 3, 0, [b"", b"", b"Too large."]), answer(0x00, 3, 1, 0, [b"", b"", b"Not found"])];
    assert_eq!(server.said(), want.concat().escape_ascii().to_string());
}
