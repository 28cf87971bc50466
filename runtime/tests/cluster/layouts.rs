//! Moves a namespace between its layouts on real servers, while a client writes to it.

use dkc_base::ids::Namespace;
use dkc_cluster::config::Role;
use dkc_cluster::control::{ControlReply, DataRequest};
use dkc_cluster::feed::{FeedReply, FeedRequest, Order};
use dkc_cluster::layout::{LayoutChange, LayoutError, LayoutRecord, LayoutReply, LayoutRequest, Link, Phase};
use dkc_kv::{Command, Key, Read, Reply};

use crate::lab::{Lab, Server, wait_for};
use crate::redis_client::Client;
use crate::split::split_widest;
use crate::standby::{ROUND_TRIP_MS, primary_of};

const SPREAD: &str = "default";
const ONE_SLOT: &str = "{one}";

const WRITES: &str = "set text v pxat 9000000000000|setrange paged 900000 end|hset hash b 1 a 2|\
    hpexpireat hash 9000000000000 fields 1 a|sadd set 1 2|zadd sorted 1.5 a|xadd stream 1-1 f v|\
    xgroup create stream g 0|xreadgroup group g c streams stream >|config set notify-keyspace-events Kx";
const READS: &str = "get text|pexpiretime text|getrange paged 899999 -1|hgetall hash|smembers set|\
    hpexpiretime hash fields 2 a b|zrange sorted 0 -1 withscores|xrange stream - +|xpending stream g|\
    lrange {t}large 0 -1";

fn name(text: &str) -> Namespace {
    text.parse().unwrap()
}

fn ask(server: &Server, request: LayoutRequest) -> LayoutReply {
    let mut reply = None;
    wait_for("a reply about layouts", || {
        let reply = reply.insert(server.layout(request.clone()));
        !matches!(reply, Err(LayoutError::Unavailable(_)))
    });
    reply.unwrap()
}

fn start(server: &Server, from: &str, to: &str) -> LayoutReply {
    ask(server, LayoutRequest::Start(name(from), name(to)))
}

/// An application with keys of all types, and a large queue that it keeps changing.
struct Application {
    client: Client,
    answers: Vec<Vec<u8>>,
    queue: std::ops::Range<u32>,
}

impl Application {
    fn of(lab: &Lab) -> Application {
        let mut client = Client::of(lab);
        WRITES.split('|').for_each(|write| drop(client.run(write)));
        for batch in 0..8 {
            let values: String = (batch * 400..(batch + 1) * 400).map(|n| format!(" {n:0100}")).collect();
            for command in ["rpush queue", "rpush {t}large", "mset"] {
                client.run(&format!("{command}{values}"));
            }
        }
        let answers = READS.split('|').map(|read| client.run(read)).collect();
        Application { client, answers, queue: 0..3_200 }
    }

    /// Writes until the change meets a condition or has ended.
    fn write_until(&mut self, server: &Server, is_met: impl Fn(&LayoutChange) -> bool) -> LayoutChange {
        let mut last = None;
        wait_for("the progress of the change", || {
            self.client.run(&format!("rpush queue {:0100}", self.queue.end));
            self.client.run("lpop queue");
            self.client.run(&format!("set brief{} v px 50", self.queue.end));
            self.queue = self.queue.start + 1..self.queue.end + 1;
            let change = ask(server, LayoutRequest::Status).unwrap().change.unwrap();
            if last.as_ref() != Some(&change) {
                eprintln!("{change:?}");
            }
            let change = last.insert(change);
            change.phase.is_final() || is_met(change)
        });
        last.unwrap()
    }

    fn finish(&mut self, server: &Server, phase: Phase) {
        assert_eq!(self.write_until(server, |_| false).phase, phase);
        self.check();
    }

    fn queue_text(&self) -> Vec<u8> {
        let values: String = self.queue.clone().map(|n| format!("$100\r\n{n:0100}\r\n")).collect();
        format!("*{}\r\n{values}", self.queue.len()).into_bytes()
    }

    fn check(&mut self) {
        for (read, answer) in READS.split('|').zip(&self.answers) {
            assert!(self.client.run(read) == *answer, "{read}");
        }
        assert!(self.client.run("lrange queue 0 -1") == self.queue_text());
        wait_for("only the lasting keys", || self.client.run("dbsize") == b":1608\r\n");
    }
}

#[test]
fn all_keys_survive_an_abort_a_split_and_a_killed_driver_in_both_directions() {
    // A small buffer makes the rounds small, so that a large key takes several.
    let mut lab = Lab::bootstrapped(3, 2, |parameters| {
        parameters.feed_buffer_bytes = 4 << 20;
        parameters.round_trip_ms = ROUND_TRIP_MS;
    });
    lab.wait_for_leaders();
    let (mut app, server) = (Application::of(&lab), &lab.servers[0]);
    assert!(start(server, ONE_SLOT, SPREAD).unwrap_err().to_string().contains("already has keys"));

    start(server, SPREAD, ONE_SLOT).unwrap();
    app.write_until(server, |change| change.copied_keys > 0);
    // A fast driver may have committed by now.
    if ask(server, LayoutRequest::Abort(name(SPREAD))).is_ok_and(|record| record.running().is_some()) {
        app.finish(server, Phase::Aborted);
        assert_eq!(ask(server, LayoutRequest::Status).unwrap().links, []);
    }

    // This is refused if the abort has left a key.
    start(server, SPREAD, ONE_SLOT).unwrap();
    app.write_until(server, |change| change.copied_keys > 0);
    split_widest(&lab, 0);
    app.client.run("rename {t}large {t}other");
    app.write_until(server, |change| change.phase == Phase::CatchingUp);
    app.client.run("rename {t}other {t}large");
    app.finish(server, Phase::Done);

    start(server, ONE_SLOT, SPREAD).unwrap();
    app.write_until(server, |change| change.copied_keys > 0);
    let drives = |it: &Server| it.layout(LayoutRequest::LocalStatus).is_ok();
    let driver = lab.servers.iter().position(drives).unwrap_or(0);
    lab.servers[driver].kill();
    let server = &lab.servers[(driver + 1) % 3];
    app.finish(server, Phase::Done);

    start(server, SPREAD, ONE_SLOT).unwrap();
    app.write_until(server, |change| change.copied_keys > 0);
    app.client.run("flushdb");
    app.client.run("set after flush");
    assert_eq!(app.write_until(server, |_| false).phase, Phase::Done);
    wait_for("only the key after the flush", || app.client.run("keys *") == b"*1\r\n$5\r\nafter\r\n");
}

#[test]
fn the_switch_waits_while_a_large_key_exceeds_its_tablets_share_of_the_quota() {
    let lab = Lab::bootstrapped(1, 4, |parameters| parameters.quotas = format!("{SPREAD}:1MB:lru"));
    lab.wait_for_leaders();
    let (mut client, server) = (Client::of(&lab), &lab.servers[0]);
    let change = || ask(server, LayoutRequest::Status).unwrap().change.unwrap();
    start(server, SPREAD, ONE_SLOT).unwrap();
    wait_for("one slot", || change().phase == Phase::Done);
    client.run("setrange large 599999 v");

    start(server, ONE_SLOT, SPREAD).unwrap();
    wait_for("the obstacle", || change().obstacle.is_some_and(|text| text.contains("would evict keys")));
    server.reconfigure(|parameters| parameters.quotas = format!("{SPREAD}:4MB:lru"));
    server.ask(&dkc_cluster::control::ControlRequest::Reload);
    wait_for("the switch", || change().phase == Phase::Done);
    assert_eq!(client.run("strlen large"), b":600000\r\n");
}

#[test]
fn a_write_just_before_an_adoption_is_kept_and_prevents_the_link() {
    let mut lab = Lab::new(1, 2, |_| {});
    let faults = lab.servers[0].directory.join("injected-faults");
    std::fs::write(&faults, format!("hold-layout {}", Phase::Linking)).unwrap();
    lab.start_all();
    lab.found();
    lab.wait_for_leaders();
    let server = &lab.servers[0];
    let record = || ask(server, LayoutRequest::Status).unwrap();
    let adoption = LayoutRequest::Adopt(Link { serving: name(ONE_SLOT), other: name(SPREAD) });
    std::thread::scope(|scope| {
        let adopting = scope.spawn(|| ask(server, adoption));
        wait_for("the order", || record().running().is_some());
        server.set("early", "kept");
        std::fs::write(&faults, "").unwrap();
        assert!(adopting.join().unwrap().unwrap_err().to_string().contains("already has keys"));
    });
    assert!(record().links.is_empty());
    assert_eq!(server.get("early").as_deref(), Some("kept"));
}

#[test]
fn an_adoption_does_not_keep_healthy_tablets_paused_while_another_is_down() {
    let mut lab = Lab::new(3, 3, |_| {});
    for server in &lab.servers {
        server.rewrite(|config| {
            let Role::Server(role) = &mut config.role else { panic!("a server") };
            role.replicas = 1;
        });
    }
    lab.start_all();
    lab.found();
    lab.wait_for_leaders();
    let ring = lab.servers[0].meta().ring;
    let host_of = |key: &Key| {
        let is_host = |server: &Server| ring.route(key).voters == [server.entry.node_id];
        lab.servers.iter().position(is_host).expect("one replica")
    };
    let key_in =
        |namespace: &str, key: &str| Key { namespace: name(namespace), bytes: key.to_owned().into() };
    let needed = [host_of(&LayoutRecord::key()), host_of(&key_in(ONE_SLOT, ""))];
    let healthy =
        (0..).map(|n| format!("k{n}")).find(|key| host_of(&key_in(SPREAD, key)) == needed[0]).unwrap();
    lab.servers[(0..3).find(|number| !needed.contains(number)).unwrap()].kill();

    let server = &lab.servers[needed[0]];
    let adoption = LayoutRequest::Adopt(Link { serving: name(SPREAD), other: name(ONE_SLOT) });
    wait_for("the end of the attempt", || {
        let change = ask(server, LayoutRequest::Status).unwrap().change;
        if change.is_none() {
            server.try_ask(&dkc_cluster::control::ControlRequest::Layout(adoption.clone()));
        }
        change.is_some_and(|change| change.phase == Phase::Unlinking)
    });
    wait_for("a write", || matches!(server.set(&healthy, "v"), ControlReply::Data(Reply::Stored { .. })));
}

#[test]
fn a_standby_follows_a_change_and_finishes_the_next_one_after_its_promotion() {
    let standby = Lab::bootstrapped(1, 3, |parameters| parameters.round_trip_ms = ROUND_TRIP_MS);
    standby.wait_for_leaders();
    let primary = primary_of(&standby);
    let server = &primary.servers[0];
    let (mut app, mut reader) = (Application::of(&primary), Client::of(&standby));
    wait_for("the order", || start(server, SPREAD, ONE_SLOT).is_ok());
    app.finish(server, Phase::Done);
    let (record, follower) = (ask(server, LayoutRequest::Status), &standby.servers[0]);
    wait_for("the record", || ask(follower, LayoutRequest::Status) == record);
    wait_for("the queue under its old name", || reader.run("lrange queue 0 -1") == app.queue_text());

    start(server, ONE_SLOT, SPREAD).unwrap();
    let mut number = 1;
    wait_for("the promotion", || {
        number += 1;
        let promote = FeedRequest::Order(number, Order::Promote).to_control();
        FeedReply::of_control(follower.ask(&promote)) == FeedReply::Done
    });
    app.client = reader;
    app.finish(follower, Phase::Done);

    ask(follower, LayoutRequest::Adopt(Link { serving: name("b"), other: name("{b}") })).unwrap();
    let key = |namespace| Key { namespace: name(namespace), bytes: "k".into() };
    let (mode, expiry) = (dkc_kv::StoreMode::Set, dkc_kv::Expiry::Never);
    let store = dkc_kv::Write::Store { key: key("{b}"), mode, flags: 0, expiry, value: "v".into() };
    follower.data(DataRequest::Command(Command::Write(store)));
    let found = follower.data(DataRequest::Command(Command::Read(Read::Get { key: key("b") })));
    assert!(matches!(found, ControlReply::Data(Reply::Record(_))), "{found:?}");
}
