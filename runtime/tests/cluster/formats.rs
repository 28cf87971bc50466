//! Tests data directories in every format that has been merged. Each one starts with this program, contains
//! the written data and accepts more writes. A directory from a later program is refused before anything is
//! changed.
//!
//! `KEEP=node-9 cargo test -p dkcd --test cluster -- --ignored keeps_a_directory` created
//! `tests/formats/node-9`. Such a directory holds the data of a server that was stopped by `kill -9` after
//! writes and a split. Later directories add a token (from `node-4` on), a stale record (5), a script with a
//! stream (6), a user and a field that expires (7), a page of enrolled slaves (8), a planned merge (9),
//! collections as trees (10), a changed number of replicas (11), a reusable token (12), a changed zone (13)
//! and maintenance (14). A release that changes a format adds one more directory, and leaves the existing
//! ones unchanged.

use std::fs;
use std::path::{Path, PathBuf};

use dkc_base::ids::{ClusterId, Namespace, NodeUuid, TabletId};
use dkc_cluster::config::paths;
use dkc_cluster::control::{Blob, ControlReply, ControlRequest, ExportedContent, ExportedRecord};
use dkc_cluster::meta::{MemberChange, NewToken, TOKEN_USES_UNLIMITED};
use dkc_cluster::token::{SecretHash, TokenId};
use dkc_cluster::versions::{DiskFormats, STATE_FORMAT_NEWEST};
use dkc_kv::{Capability, Recache};
use uuid::Uuid;

use crate::lab::{Lab, Server, wait_for};
use crate::membership::{remove, service_in, service_out};
use crate::scripts::redis;

/// The server's address, which is also stored in the ring of the kept data. No other test uses an address in
/// this part of the loopback range.
pub const ADDRESS: &str = "127.77.0.1:20077";
/// The files beside the data. They hold the cluster's id, and the original length of each file whose trailing
/// zeros were removed.
const CLUSTER: &str = "cluster";
const LENGTHS: &str = "lengths";
/// Trailing zeros are removed only if a file has more than this many, because each shortened file needs a
/// line in `LENGTHS`.
const ZEROS_KEPT: usize = 1024;
/// The number of keys that are written before and after the split.
const KEYS: usize = 30;
/// The label of the token that the cluster knows.
const TOKEN: &str = "for the rack";
/// The zone that the server was given while it ran.
const ZONE: &str = "east";

/// Leaves an entry of a stream that its consumer has not acknowledged.
const SCRIPT: &str = "redis.call('xadd', 's', '1-1', 'f', 'v') redis.call('xgroup', 'create', 's', 'g', 0) \
    redis.call('xreadgroup', 'group', 'g', 'c', 'streams', 's', '>') return redis.call('publish', 'c', 'm')";

/// Waits until no other test uses `ADDRESS`, and reserves it until the result is dropped.
#[must_use]
pub fn reserve_address() -> fs::File {
    crate::shared::lock("formats-address")
}

pub fn kept(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/formats").join(name)
}

fn key(number: usize) -> (String, String) {
    (format!("key-{number:02}"), format!("value of {number}"))
}

/// Returns the relative path of every file below a directory.
fn files(root: &Path, below: &Path) -> Vec<PathBuf> {
    let items = fs::read_dir(root.join(below)).expect("a folder").map(|item| item.expect("an item"));
    let inside = items.flat_map(|item| {
        let path = below.join(item.file_name());
        if item.file_type().expect("a type").is_dir() { files(root, &path) } else { vec![path] }
    });
    inside.collect()
}

/// Copies `data` without the trailing zeros of its files, which would take megabytes.
pub fn keep(server: &Server, cluster: &str, to: &Path) {
    let data = server.directory.join(paths::DATA_DIR);
    let mut lengths = String::new();
    for path in files(&data, Path::new("")) {
        let name = path.display().to_string();
        if name.contains("spare-") {
            continue;
        }
        let bytes = fs::read(data.join(&path)).expect("read");
        let used = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        let used = if bytes.len() - used > ZEROS_KEPT { used } else { bytes.len() };
        if used < bytes.len() {
            lengths.push_str(&format!("{name} {}\n", bytes.len()));
        }
        let target = to.join(paths::DATA_DIR).join(&path);
        fs::create_dir_all(target.parent().expect("a folder")).expect("made");
        fs::write(target, &bytes[..used]).expect("written");
    }
    fs::write(to.join(LENGTHS), lengths).expect("written");
    fs::write(to.join(CLUSTER), format!("{cluster}\n")).expect("written");
}

/// Returns a server with a copy of the kept data. The server is not started.
pub fn server_of(kept: &Path) -> Lab {
    let read = |name: &str| fs::read_to_string(kept.join(name)).expect("kept");
    let cluster = read(CLUSTER).trim().parse().expect("an id");
    let node = read(paths::IDENTITY).trim().parse().expect("an id");
    let lab = Lab::of_one((cluster, node), ADDRESS, |_| {});
    let data = lab.servers[0].directory.join(paths::DATA_DIR);
    let from = kept.join(paths::DATA_DIR);
    for path in files(&from, Path::new("")) {
        let target = data.join(&path);
        fs::create_dir_all(target.parent().expect("a folder")).expect("made");
        fs::copy(from.join(&path), &target).expect("copied");
    }
    for line in read(LENGTHS).lines() {
        let (name, length) = line.split_once(' ').expect("a name and a length");
        let file = fs::OpenOptions::new().write(true).open(data.join(name)).expect("kept");
        file.set_len(length.parse().expect("a length")).expect("as long as it was");
    }
    lab
}

pub fn formats_of(server: &Server) -> DiskFormats {
    let status = server.try_node_status().expect("it answers");
    status.program.and_then(|program| program.disk).expect("a server says it")
}

pub fn split(server: &Server) -> TabletId {
    let ring = server.meta().ring;
    let child = ring.next_tablet(0);
    let change = MemberChange::SplitTablet { tablet: ring.tablets[0].tablet, child };
    assert_eq!(server.change(change), ControlReply::Ok);
    wait_for("the new tablet is in the ring map", || server.meta().ring.place_of(child).is_some());
    child
}

/// Makes the ring large for the duration of one merge, and aborts that merge.
fn plan_a_merge(lab: &mut Lab) {
    (0..dkc_net::ALL_CONNECTED_MAX).for_each(|_| _ = lab.join(0));
    let [server, others @ ..] = &lab.servers[..] else { panic!("no server") };
    let change = |change| assert_eq!(server.change(change), ControlReply::Ok);
    wait_for("all are up", || server.status().members.iter().all(|member| member.is_up));
    change(MemberChange::SuspendMerge);
    service_in(server, &others[0]);
    change(MemberChange::Merge);
    change(MemberChange::AbortMerge);
    service_out(server, &others[0]);
    wait_for("its replicas are dropped", || server.meta().leaving.is_empty());
    others.iter().for_each(|other| remove(server, other));
}

/// Leaves the merge of the change running, because `plan_a_merge` has suspended automerge. The state then
/// contains the previous zone.
fn set_zone(server: &Server) {
    let zones = vec![(server.entry.node_id, Some(ZONE.into()))];
    assert_eq!(server.change(MemberChange::SetZones { zones }), ControlReply::Ok);
    assert!(server.meta().merge.is_some());
}

fn issue_token(server: &Server, uses: u32) {
    let token = NewToken {
        id: TokenId(Uuid::new_v4()),
        hash: SecretHash([7; 32]),
        namespaces: vec![Namespace::default()],
        uses,
        ttl_ms: 3_600_000,
        label: TOKEN.into(),
        by: "ann@admin1".into(),
    };
    assert_eq!(server.ask(&ControlRequest::IssueToken { token }), ControlReply::Ok);
}

fn import_stale(key: &str) -> ControlRequest {
    let record = ExportedRecord {
        key: Blob::Text(key.into()),
        content: ExportedContent::String(Blob::Text("value".into())),
        flags: 0,
        expires_at_ms: None,
        continues: false,
        recache: Recache { is_stale: true, ..Recache::default() },
    };
    ControlRequest::Import { namespace: Namespace::default(), records: vec![record], keeps_existing: false }
}

/// The labels of the tokens that the cluster knows, sorted, and how many slaves they have enrolled.
fn tokens(server: &Server) -> (Vec<String>, usize) {
    match server.ask(&ControlRequest::Tokens { is_brief: false }) {
        ControlReply::Tokens(view) => {
            let mut labels = Vec::from_iter(view.tokens.into_iter().map(|token| token.label));
            labels.sort();
            (labels, view.enrolled.len())
        }
        other => panic!("no list of tokens: {other:?}"),
    }
}

#[test]
#[ignore = "writes into the project; see the head of the file"]
fn keeps_a_directory_of_the_current_format_as_a_fixture() {
    let name = std::env::var("KEEP").expect("KEEP=NAME names it");
    let ids = (ClusterId(Uuid::new_v4()), NodeUuid(Uuid::new_v4()));
    let mut lab = Lab::of_one(ids, ADDRESS, |parameters| parameters.persist_interval_ms = 100);
    lab.start_all();
    let server = &lab.servers[0];
    assert_eq!(server.ask(&ControlRequest::Found), ControlReply::Ok);
    let write = |numbers: std::ops::Range<usize>| {
        numbers.map(key).for_each(|(key, value)| drop(server.set(&key, &value)));
    };
    issue_token(server, 1);
    crate::enrolment::enrol_a_fleet(&lab);
    write(0..KEYS / 2);
    let child = split(server);
    assert!(matches!(server.ask(&import_stale("stale")), ControlReply::Imported { .. }));
    write(KEYS / 2..KEYS);
    let (_slave, mut application) = redis(&lab);
    application.check(&format!("EVAL \"{SCRIPT}\" 1 s\r\n"), ":0\r\n");
    application.check("HSET h f v\r\nHEXPIREAT h 9000000000 FIELDS 1 f\r\n", ":1\r\n*1\r\n:1\r\n");
    application.check("ACL SETUSER shop on\r\n", "+OK\r\n");
    wait_for("the new tablet has records", || {
        server.status().tablets.iter().any(|tablet| tablet.tablet == child && tablet.records > 0)
    });
    plan_a_merge(&mut lab);
    assert_eq!(lab.servers[0].change(MemberChange::SetReplicas { replicas: 5 }), ControlReply::Ok);
    issue_token(&lab.servers[0], TOKEN_USES_UNLIMITED);
    set_zone(&lab.servers[0]);
    let change = MemberChange::SetMaintenance { nodes: vec![ids.1], is_on: true };
    assert_eq!(lab.servers[0].change(change), ControlReply::Ok);
    lab.kill_all();
    let to = kept(&name);
    assert!(!to.exists(), "{} is there: what is landed stays as it is", to.display());
    keep(&lab.servers[0], &ids.0.to_string(), &to);
}

#[test]
fn a_directory_of_each_earlier_format_starts_and_has_its_data() {
    let _address = reserve_address();
    let landed = [
        ("node-3", DiskFormats { state: 3, log: 1, meta: 3 }, vec![]),
        ("node-4", DiskFormats { state: 3, log: 1, meta: 4 }, vec![TOKEN]),
        ("node-5", DiskFormats { state: 4, log: 1, meta: 4 }, vec![TOKEN]),
        ("node-6", DiskFormats { state: 5, log: 1, meta: 4 }, vec![TOKEN]),
        ("node-7", DiskFormats { state: 6, log: 1, meta: 4 }, vec![TOKEN]),
        ("node-8", DiskFormats { state: 6, log: 1, meta: 5 }, vec![TOKEN, "test", "test"]),
        ("node-9", DiskFormats { state: 6, log: 1, meta: 6 }, vec![TOKEN, "test", "test"]),
        ("node-10", DiskFormats { state: 7, log: 1, meta: 6 }, vec![TOKEN, "test", "test"]),
        ("node-11", DiskFormats { state: 7, log: 1, meta: 7 }, vec![TOKEN, "test", "test"]),
        ("node-12", DiskFormats { state: 7, log: 1, meta: 8 }, vec![TOKEN, TOKEN, "test", "test"]),
        ("node-13", DiskFormats { state: 7, log: 1, meta: 9 }, vec![TOKEN, TOKEN, "test", "test"]),
        ("node-14", DiskFormats { state: 7, log: 1, meta: 10 }, vec![TOKEN, TOKEN, "test", "test"]),
    ];
    for (name, formats, labels) in landed {
        let mut lab = server_of(&kept(name));
        let (status, output) = lab.servers[0].dkcd(&["check-directory"]);
        assert_eq!((status, output.trim()), (0, "ok"), "{name}");
        lab.start_all();
        lab.wait_for_leaders();
        let server = &lab.servers[0];
        for (key, value) in (0..KEYS).map(key) {
            assert_eq!(server.get(&key), Some(value), "{name}: {key}");
        }
        let state = Capability::BASELINE.state_format();
        wait_for("the leader starts today's format", || formats_of(server).state >= state);
        assert_eq!(formats_of(server), DiskFormats { state, ..formats }, "{name}");
        assert_eq!(server.meta().ring.replicas == 5, formats.meta >= 7, "{name}");
        assert_eq!(server.meta().maintenance.contains(&server.entry.node_uuid), formats.meta >= 10, "{name}");
        if formats.meta >= 9 {
            let zone = || server.meta().ring.nodes[0].zone.clone();
            assert_eq!(zone().as_deref(), Some(ZONE), "{name}");
            assert_eq!(server.change(MemberChange::AbortMerge), ControlReply::Ok, "{name}");
            assert_eq!(zone(), None, "{name}: the abort restores the previous zone");
        }
        let (known, enrolled) = tokens(server);
        assert_eq!(known, labels, "{name}");
        assert_eq!(enrolled, if formats.meta >= 5 { 1030 } else { 0 }, "{name}");
        assert!(matches!(server.set("more", "room"), ControlReply::Data(_)));
        assert_eq!(server.get("more").as_deref(), Some("room"));
        assert!(matches!(server.ask(&ControlRequest::STATUS), ControlReply::Status(_)));
        assert_eq!(server.ask(&import_stale("old")), ControlReply::Imported { kept: vec![] });
        let (_slave, mut application) = redis(&lab);
        application.check("PUBLISH c m\r\n", ":0\r\n");
        application.check("PFADD p a\r\n", ":1\r\n");
        let kept = u8::from(formats.state >= 5);
        application.check("XLEN s\r\n", &format!(":{kept}\r\n"));
        let want = if formats.state >= 6 { "*1\r\n:9000000000\r\n:1\r\n" } else { "*1\r\n:-2\r\n:0\r\n" };
        application.check("HEXPIRETIME h FIELDS 1 f\r\nACL DELUSER shop\r\n", want);
        application.check("SADD members a\r\n", ":1\r\n");
        application.check("XACK s g 1-1\r\n", &format!(":{kept}\r\n"));
    }
}

#[test]
fn a_directory_of_a_later_format_is_refused_and_left_unchanged() {
    let _address = reserve_address();
    let mut lab = server_of(&kept("node-3"));
    let data = lab.servers[0].directory.join(paths::DATA_DIR);
    let mut check = |path: &Path, change: &dyn Fn(&mut Vec<u8>), want: &str| {
        let before = fs::read(path).expect("read");
        let mut later = before.clone();
        change(&mut later);
        fs::write(path, &later).expect("written");
        let (status, output) = lab.servers[0].dkcd(&["check-directory"]);
        assert!(status == 74 && output.contains(want), "{status}: {output}");
        lab.servers[0].start();
        wait_for("it ends", || lab.servers[0].has_ended() == Some(74));
        lab.servers[0].kill();
        assert!(lab.servers[0].log().contains(want), "{}", lab.servers[0].log());
        assert_eq!(fs::read(path).expect("read"), later);
        fs::write(path, before).expect("written");
    };
    let catalog = data.join("state/catalog");
    let next = STATE_FORMAT_NEWEST + 1;
    let later = |bytes: &mut Vec<u8>| {
        let text = String::from_utf8(bytes.clone()).expect("text");
        *bytes = text.replace("dkcd state 3", &format!("dkcd state {next}")).into_bytes();
    };
    check(&catalog, &later, &format!("has state format {next}, this program knows {STATE_FORMAT_NEWEST}"));
    let is_segment = |path: &PathBuf| path.extension().is_some_and(|end| end == "seg");
    let log = data.join("log");
    let segment = files(&log, Path::new("")).into_iter().find(is_segment).expect("a segment");
    check(&log.join(segment), &|bytes| bytes[8] = 2, "has log format 2, this program knows 1");
    let (status, _) = lab.servers[0].dkcd(&["check-directory"]);
    assert_eq!(status, 0, "and as it was it is taken");
}

#[test]
fn a_new_cluster_has_todays_format_before_its_first_write() {
    let lab = Lab::bootstrapped(3, 4, |_| {});
    lab.wait_for_leaders();
    let has_format = |server: &Server| formats_of(server).state == Capability::BASELINE.state_format();
    wait_for("the format", || lab.servers.iter().all(has_format));
}
