//! Tests that everything which a release has stored opens whole: its inventory, audit log and journals, the
//! directory of a server that was killed, and a backup. `tests/stored/record` writes the samples with the
//! release's real program. A sample never changes.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;

use sha2::{Digest, Sha256};

use crate::loopback::Loopback;
use crate::support::program::preinstall;
use crate::support::{STATE_WAIT_MAX, shared};

/// The data directory of the recorded host.
const RECORDED_DIR: &str = "/tmp/dkc-stored/nodes";

/// A request, and the reply that the release gave after it had replayed its own log.
#[derive(serde::Deserialize)]
struct Answer {
    pair: String,
    request: String,
    bytes: usize,
    sha256: String,
}

fn ask(host: &str, pair: &str, request: &str, reply_bytes: usize) -> Vec<u8> {
    let port = match pair {
        "memcache" => 20079,
        "redis" => 20080,
        _ => 20081,
    };
    let mut stream = TcpStream::connect((host, port)).expect("the slave listens");
    stream.set_read_timeout(Some(STATE_WAIT_MAX)).expect("a timeout");
    stream.write_all(request.as_bytes()).expect("sent");
    let mut reply = Vec::new();
    let read = stream.take(reply_bytes as u64).read_to_end(&mut reply);
    assert!(read.is_ok(), "{request:?} has the short reply {:?}", String::from_utf8_lossy(&reply));
    reply
}

fn check_answers(host: &str, answers: &[Answer]) {
    for Answer { pair, request, bytes, sha256 } in answers {
        let reply = ask(host, pair, request, *bytes);
        let text = String::from_utf8_lossy(&reply[..reply.len().min(1000)]);
        assert_eq!(hex::encode(Sha256::digest(&reply)), *sha256, "{request:?} has the reply {text:?}");
    }
}

fn opens_whole(commit: &str, host: &str) {
    let _address = shared::lock(commit);
    let loopback = Loopback::empty();
    let (state, inventory) = (loopback.stage.state(), loopback.stage.inventory());
    let sample = fs::File::open(format!("tests/stored/{commit}.tar.gz")).expect("the sample");
    tar::Archive::new(flate2::read::GzDecoder::new(sample)).unpack(&state).expect("unpacked");
    fs::rename(state.join("inventory"), inventory).expect("moved");
    fs::rename(state.join("nodes"), loopback.data()).expect("moved");
    let file = inventory.join("inventory.yaml");
    let text = fs::read_to_string(&file).expect("the inventory");
    fs::write(&file, text.replace(RECORDED_DIR, &loopback.data())).expect("written");
    fs::remove_file(Path::new(&loopback.data()).join(".dkc-root")).expect("the marker");
    preinstall(Path::new(&loopback.data()));

    loopback.ok("audit verify");
    assert!(loopback.ok("audit list").contains("deploy"));
    assert!(loopback.ok("history").contains("(current)"));
    assert!(loopback.exits("resume", 3).contains("no unfinished operation"));

    loopback.ok("upgrade c0 --yes");
    // The sample has no private keys.
    let saved = dkc::store::Store::at(inventory.to_owned()).load().expect("the inventory");
    loopback.ok(&format!("tls rotate c0 --ca --yes --confirm c0@g{}", saved.generation));
    loopback.ok("-y -c 'start cluster -n c0; start slave --id 0'");
    let answers = fs::read_to_string(state.join("answers.jsonl")).expect("the answers");
    let answers =
        Vec::from_iter(answers.lines().map(|line| serde_json::from_str::<Answer>(line).expect("JSON")));
    assert!(!answers.is_empty());
    check_answers(host, &answers);
    let load = || dkc::store::Store::at(inventory.to_owned()).load().expect("the inventory");
    let before = load();
    loopback.dkc("upgrade c0 --finish --yes").ok().says("converted the inventory file to version 2");
    assert!(load().slaves.values().map(|it| &it.pairs).eq(before.slaves.values().map(|it| &it.pairs)));
    check_answers(host, &answers);

    // The first release has neither backups nor Redis pairs.
    if inventory.join("backups").exists() {
        for (pair, flush) in
            [("memcache", "flush_all\r\n"), ("redis", "FLUSHALL\r\n"), ("one-slot", "FLUSHALL\r\n")]
        {
            assert!(String::from_utf8_lossy(&ask(host, pair, flush, 4)).contains("OK"));
        }
        loopback.ok("restore -n c0 --backup kept --yes");
        check_answers(host, &answers);
    }
}

macro_rules! releases {
    ($($test:ident: $commit:literal on $host:literal,)*) => {$(
        #[test]
        fn $test() {
            opens_whole($commit, $host);
        }
    )*};
}

releases! {
    state_format_1_opens_whole: "52e6835" on "127.78.0.1",
    state_format_4_opens_whole: "873eb1a" on "127.78.0.2",
    state_format_6_opens_whole: "98922438" on "127.78.0.3",
    state_format_9_opens_whole: "98fc62ec" on "127.78.0.4",
    state_format_11_opens_whole: "31370d22" on "127.78.0.5",
    state_format_12_opens_whole: "96a7c0ae" on "127.78.0.6",
    state_format_13_opens_whole: "045455f5" on "127.78.0.7",
}
