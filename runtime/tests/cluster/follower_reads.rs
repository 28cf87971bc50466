//! Tests reads from any replica. No reply is older than the staleness bound, and a replica that cannot
//! guarantee this does not answer. After a change of layout, followers and relays admit only the twins.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use dkc_base::ids::GroupId;
use dkc_cluster::control::ControlReply;
use dkc_cluster::wire::{Answer, Kind, ReadAny, Relay, Request};
use dkc_kv::{Command, Key, Read, Reply};
use dkc_net::Client;
use nix::sys::signal::Signal;
use tokio::runtime::Runtime;

use super::lab::{Lab, TIMEOUT, wait_for};
use crate::layout_switch::switch;
use crate::misbehaving_slaves::{connect, request};

const BOUND: Duration = Duration::from_millis(100);
const NOT_CERTIFIED: &str = "certificate is not for namespace";

/// Returns the value that a replica reads, or `None` if the replica does not answer the read itself.
async fn read(client: &Client, (group, body): &(GroupId, Bytes), staleness_max: Duration) -> Option<String> {
    let request = Request::decode(body.clone()).expect("as it was written");
    let mut any = BytesMut::new();
    ReadAny::encode(staleness_max.as_millis() as u32, &request, &mut any);
    let frame = client.request(Kind::ReadAny, *group, &any, TIMEOUT).await.expect("an answer");
    match Answer::decode(frame.body).expect("an answer") {
        Answer::Reply(Reply::Record(record)) => Some(String::from_utf8_lossy(&record.value).into_owned()),
        Answer::NotLeader { .. } => None,
        other => panic!("unexpected: {other:?}"),
    }
}

#[test]
fn follower_reads_respect_the_staleness_bound_and_stop_in_a_partition() {
    let lab = Lab::bootstrapped(3, 1, |_| {});
    lab.wait_for_leaders();
    let set = |value: &str| {
        wait_for("a write", || {
            matches!(lab.servers[0].set("k", value), ControlReply::Data(Reply::Stored { .. }))
        });
    };
    set("0");
    let led_by = lab.servers[0].status().tablets[0].leader;
    let (others, followers): (Vec<_>, Vec<_>) =
        lab.servers.iter().partition(|server| Some(server.entry.node_id) == led_by);
    let (follower, others) = (followers[0], [others[0], followers[1]]);
    let get = request(follower, get_in("default"));
    let (runtime, tls) = (Runtime::new().expect("a runtime"), lab.foreign_slave_tls());
    let client = runtime.block_on(connect(follower, &tls));
    let ask = |staleness_max| runtime.block_on(read(&client, &get, staleness_max));
    for round in 1..20 {
        set(&round.to_string());
        std::thread::sleep(BOUND);
        if let Some(value) = ask(BOUND) {
            assert_eq!(value, round.to_string(), "acknowledged before the bound began");
        }
    }
    wait_for("the follower answers by itself", || ask(BOUND).is_some());
    others.iter().for_each(|server| server.pause());
    assert_eq!(ask(TIMEOUT * 10).as_deref(), Some("19"), "it knew that much within this bound");
    std::thread::sleep(BOUND * 2);
    assert_eq!(ask(BOUND), None);
    assert_eq!(ask(TIMEOUT * 10).as_deref(), Some("19"));
    others.iter().for_each(|server| server.signal(Signal::SIGCONT));
    set("after");
    wait_for("the follower hears from a leader again", || ask(BOUND).as_deref() == Some("after"));

    let get_twin = request(follower, get_in("{one}"));
    check_access(&lab, &runtime, "{one}", NOT_CERTIFIED);
    switch(&lab, "default", "{one}");
    wait_for("the follower answers for the twin", || {
        runtime.block_on(read(&client, &get_twin, BOUND)).as_deref() == Some("after")
    });
    for (namespace, want) in [
        ("{one}", "after"),
        ("default", "has moved to {one}"),
        ("{one}-1", NOT_CERTIFIED),
        ("{default}", NOT_CERTIFIED),
        ("one", NOT_CERTIFIED),
    ] {
        check_access(&lab, &runtime, namespace, want);
    }
}

fn get_in(namespace: &str) -> Command {
    let key = Key { namespace: namespace.parse().expect("a valid name"), bytes: "k".into() };
    Command::Read(Read::Get { key })
}

/// Reads from every server with a certificate for `default`: directly, as a follower read and through a
/// relay. A follower may only redirect the first two, and every other answer must contain `want`.
fn check_access(lab: &Lab, runtime: &Runtime, namespace: &str, want: &str) {
    let tls = lab.foreign_slave_tls();
    for server in &lab.servers {
        let client = runtime.block_on(connect(server, &tls));
        let (group, plain) = request(server, get_in(namespace));
        let request = Request::decode(plain).expect("as it was written");
        for kind in [Kind::Request, Kind::ReadAny, Kind::Relay] {
            wait_for(&format!("an answer to {kind:?} for {namespace}"), || {
                let Some(leader) = server.status().tablets[0].leader else { return false };
                let (is_leader, mut body) = (leader == server.entry.node_id, BytesMut::new());
                match kind {
                    Kind::Relay if is_leader => return true,
                    Kind::Relay => Relay::encode(leader, &request, &mut body),
                    Kind::ReadAny => ReadAny::encode(1, &request, &mut body),
                    _ => request.encode(&mut body),
                }
                let frame = runtime.block_on(async { client.request(kind, group, &body, TIMEOUT).await });
                match Answer::decode(frame.expect("an answer").body).expect("a valid answer") {
                    Answer::NotLeader { .. } | Answer::Busy => !is_leader && kind != Kind::Relay,
                    answer => {
                        assert!(format!("{answer:?}").contains(want), "{kind:?} for {namespace}: {answer:?}");
                        true
                    }
                }
            });
        }
    }
}
