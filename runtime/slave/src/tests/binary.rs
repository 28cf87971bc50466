//! Tests memcached's binary protocol and its login. Replies to random packets must match the real server's
//! byte for byte.

use dkc_cluster::config::PasswordHash;

use super::differential::{Memcached, Random, commands};
use super::passwords::{connect, rest};
use super::*;

const PIPELINE_MAX: u64 = 40;
pub(super) const NOOP: u8 = 0x0a;
/// Opaque of the packet that ends a pipeline.
pub(super) const END: u32 = u32::MAX;

/// Builds a request packet. `parts` holds the extras, the key and the value, each of which may be empty.
pub(super) fn packet(opcode: u8, opaque: u32, version: u64, parts: [&[u8]; 3]) -> Vec<u8> {
    let [extras, key, value] = parts;
    let mut bytes = vec![0x80, opcode];
    bytes.extend((key.len() as u16).to_be_bytes());
    bytes.extend([extras.len() as u8, 0, 0, 0]);
    bytes.extend(((extras.len() + key.len() + value.len()) as u32).to_be_bytes());
    bytes.extend(opaque.to_be_bytes());
    bytes.extend(version.to_be_bytes());
    [&bytes, extras, key, value].concat()
}

/// Returns a random request, and whether it is an increment or a decrement.
fn request(random: &mut Random, sent: u32) -> (Vec<u8>, bool) {
    let key = random.pick(&["a", "b", "c", "n", "m"]).as_bytes();
    let value = random.pick(&["", "x", "0", "5", "99", "007", "abc", "12345"]).as_bytes();
    let seconds: u32 = [0, 0, 0, 1_000, 100_000][random.below(5) as usize];
    let version = if random.below(4) == 0 { 1 + random.below(u64::from(sent).max(4)) } else { 0 };
    let pick_opcode =
        |opcodes: &[u8], random: &mut Random| opcodes[random.below(opcodes.len() as u64) as usize];
    match random.below(12) {
        0..=3 => {
            let opcode = pick_opcode(&[0x01, 0x01, 0x02, 0x03, 0x11, 0x12, 0x13], random);
            let extras = [(random.below(9) as u32).to_be_bytes(), seconds.to_be_bytes()].concat();
            (packet(opcode, sent, version, [&extras, key, value]), false)
        }
        4 => {
            (packet(pick_opcode(&[0x0e, 0x0f, 0x19, 0x1a], random), sent, version, [b"", key, value]), false)
        }
        5 | 6 => (packet(pick_opcode(&[0x00, 0x09, 0x0c, 0x0d], random), sent, 0, [b"", key, b""]), false),
        7 => {
            let opcode = pick_opcode(&[0x1c, 0x1d, 0x1e, 0x23, 0x24], random);
            (packet(opcode, sent, 0, [&seconds.to_be_bytes(), key, b""]), false)
        }
        8 => (packet(pick_opcode(&[0x04, 0x14], random), sent, version, [b"", key, b""]), false),
        9 => (packet(pick_opcode(&[0x55, NOOP, 0x20], random), sent, 0, [b"", b"", b""]), false),
        _ => {
            let (by, initial) = (random.below(20), random.below(200));
            let seconds = if random.below(2) == 0 { u32::MAX } else { seconds };
            let extras = [&by.to_be_bytes()[..], &initial.to_be_bytes(), &seconds.to_be_bytes()].concat();
            (packet(pick_opcode(&[0x05, 0x06, 0x15, 0x16], random), sent, version, [&extras, key, b""]), true)
        }
    }
}

/// Sends the packets and returns all replies, up to the reply to the last packet.
pub(super) async fn answers(
    stream: &mut (impl AsyncReadExt + AsyncWriteExt + Unpin),
    sent: &[u8],
) -> Vec<String> {
    stream.write_all(sent).await.unwrap();
    let mut got = Vec::new();
    let reading = async {
        loop {
            let mut packet = vec![0; 24];
            stream.read_exact(&mut packet).await.unwrap();
            let body_bytes = u32::from_be_bytes(packet[8..12].try_into().unwrap());
            packet.resize(24 + body_bytes as usize, 0);
            stream.read_exact(&mut packet[24..]).await.unwrap();
            let is_last = packet[12..16] == END.to_be_bytes();
            got.push(packet.escape_ascii().to_string());
            if is_last {
                return;
            }
        }
    };
    tokio::time::timeout(LIMIT, reading).await.expect("answers in time");
    got
}

#[tokio::test]
#[ignore = "needs memcached"]
async fn random_packets_are_answered_as_memcached_answers_them() {
    let store = Store::at_time_of_day();
    let script = move |_: NodeId, request: &Request, tablet: TabletId| store.carry_out(request, tablet);
    let slave = TestSlave::start(Cluster::start(1, 1, script).await, 10_000).await;
    let memcached = Memcached::start();
    let (mut ours, mut theirs) = (slave.connect().await, memcached.connect().await);
    let (mut random, mut sent, mut next) = (Random(3), 0, None);
    while (sent as usize) < commands() / 2 {
        let mut pipeline: Vec<Vec<u8>> = next.take().into_iter().collect();
        for _ in 0..=random.below(PIPELINE_MAX) {
            let (request, counts) = request(&mut random, sent);
            sent += 1;
            // memcached updates a counter in place only if no earlier reply still refers to the value.
            if counts && !pipeline.is_empty() {
                next = Some(request);
                break;
            }
            pipeline.push(request);
        }
        pipeline.push(packet(NOOP, END, 0, [b"", b"", b""]));
        let want = answers(&mut theirs, &pipeline.concat()).await;
        let got = answers(&mut ours, &pipeline.concat()).await;
        let shown: Vec<String> = pipeline.iter().map(|packet| packet.escape_ascii().to_string()).collect();
        assert_eq!(got, want, "after {sent}, to {shown:#?}");
    }
}

#[tokio::test]
async fn binary_and_text_protocols_are_detected_by_the_first_byte_and_share_values() {
    let store = Store::default();
    let script = move |_: NodeId, request: &Request, tablet: TabletId| store.carry_out(request, tablet);
    let slave = TestSlave::start(Cluster::start(1, 1, script).await, 10_000).await;
    let mut text = slave.connect().await;
    exchange(&mut text, b"set a 5 0 3\r\nold\r\n", "STORED\r\n").await;
    let mut packets = slave.connect().await;
    let read = packet(0x00, END, 0, [b"", b"a", b""]);
    let got = answers(&mut packets, &read).await;
    assert!(got[0].ends_with("\\x00\\x00\\x00\\x05old"), "{got:?}");
    let stats = answers(&mut packets, &[packet(0x10, 1, 0, [b"", b"", b""]), read.clone()].concat()).await;
    assert!(stats.iter().any(|packet| packet.contains("curr_items")), "{stats:?}");
    let flush = [packet(0x08, 1, 0, [b"", b"", b""]), read].concat();
    assert!(answers(&mut packets, &flush).await[1].ends_with("Not found"));
    exchange(&mut text, b"get a\r\n", "END\r\n").await;
}

#[tokio::test]
async fn a_client_logs_in_with_sasl_and_is_refused_before() {
    let store = Store::default();
    let script = move |_: NodeId, request: &Request, tablet: TabletId| store.carry_out(request, tablet);
    let protect = |pairs: &mut Vec<Pair>| {
        let over_tcp = pairs.iter_mut().filter(|pair| !pair.listen.starts_with('/'));
        over_tcp.for_each(|pair| pair.password_sha256 = Some(PasswordHash::of(b"secret")));
    };
    let parameters = Parameters { connections_max: 8, ..Parameters::default() };
    let slave = TestSlave::start_pairs(Cluster::start(1, 1, script).await, parameters, protect).await;
    let mut refused = connect(&slave, &slave.listen).await;
    let read = packet(0x00, END, 0, [b"", b"a", b""]);
    assert!(answers(&mut refused, &read).await[0].ends_with("Auth failure."));
    assert!(rest(refused).await.is_empty(), "and closed");
    let mut client = connect(&slave, &slave.listen).await;
    let mechanisms = answers(&mut client, &packet(0x20, END, 0, [b"", b"", b""])).await;
    assert!(mechanisms[0].ends_with("PLAIN"), "{mechanisms:?}");
    for (login, want) in
        [(&b"\0default\0wrong"[..], "Auth failure."), (b"\0default\0secret", "Authenticated")]
    {
        let answered = answers(&mut client, &packet(0x21, END, 0, [b"", b"PLAIN", login])).await;
        assert!(answered[0].ends_with(want), "{answered:?}");
    }
    assert!(answers(&mut client, &read).await[0].ends_with("Not found"));
}
